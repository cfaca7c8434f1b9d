#!/bin/sh
# The command of a replica: prepares the shared volume, starts the scheduler and the keeper of sessions, and
# runs the image's entrypoint.
set -eu

volume=/var/www/html

# With root_squash, the file server does not let root write.
as_site() {
    setpriv --reuid=www-data --regid=www-data --clear-groups "$@"
}

as_site sh /etc/haproof/fill-volume.sh
as_site mkdir -p -m 700 $volume/.haproof-sessions || true # see sessions.ini
as_site php /etc/haproof/scheduler.php &
until as_site php /etc/haproof/sessions-keeper.php; do sleep 1; done &
exec docker-entrypoint.sh "$@"
