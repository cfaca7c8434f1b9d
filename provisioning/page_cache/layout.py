"""The ports, units and files of the page cache."""

UNIT, CRAWLER_UNIT, RULES_UNIT = "varnish", "haproof-crawler", "haproof-page-cache"
TUNNEL_LISTENER = "127.0.0.1:8080"  # for cloudflared; visitors inside use port 80
# On each worker, it leads to that worker's own replicas. Kubernetes assigns ports below 30086 last.
NODE_PORT = 30080
CHECK_PATH = "/haproof-page-cache"  # the cache itself responds to it, if the request has no Host header
EDITION_PATH = "/wp-load.php?haproof-edition"  # page-cache.php responds to it, before WordPress loads
URL_HEADER = "X-Haproof-Stored-Url"  # of stored pages, for bans; visitors do not get it

SYSTEMD = "/etc/systemd/system"
CONFIG, RULES = "/etc/varnish/haproof.vcl", "/etc/haproof-page-cache.nft"
CRAWLER, RELOAD = "/usr/local/lib/haproof-crawler.py", "/usr/local/lib/haproof-reload-page-cache"
# Workers and tunnel machines get this file first and lose it last: it shows that they have parts of a cache.
RULES_UNIT_FILE = f"{SYSTEMD}/{RULES_UNIT}.service"
UNIT_FILE, CRAWLER_UNIT_FILE = f"{SYSTEMD}/{UNIT}.service", f"{SYSTEMD}/{CRAWLER_UNIT}.service"
CRAWLER_TIMER_FILE = f"{SYSTEMD}/{CRAWLER_UNIT}.timer"
MOUNT_UNIT = "var-lib-varnish.mount"
MOUNT_UNIT_FILE = f"{SYSTEMD}/{MOUNT_UNIT}"
# The first exists from a stop of the cache to the end of the next crawl; the second is keepalived's check for it.
EMPTIED, FILLED_CHECK = "/run/haproof-page-cache-emptied", "/etc/keepalived/check-filled"
LOG_UNIT_FILE = f"{SYSTEMD}/varnishncsa.service"
CONNECTOR_DROP_IN = f"{SYSTEMD}/cloudflared.service.d/haproof-page-cache.conf"
KEEPALIVED_DROP_IN = f"{SYSTEMD}/keepalived.service.d/haproof-page-cache.conf"
# keepalived starts only with this file, which `provisioning.page_cache.address` creates.
HAS_ADDRESS = "/etc/keepalived/has-address"
RESETS_UNIT, RESETS = "haproof-resets", "/usr/local/lib/haproof-resets.py"
RESETS_UNIT_FILE = f"{SYSTEMD}/{RESETS_UNIT}.service"
