# shellcheck shell=sh
# Opens the newest pages and uploads of a restored site; see `restore.create_open_script`.
socket=$1 schema=$2 vip=$3 folder=$4 count=$5

query() { mysql --no-defaults --socket="$socket" --user=root --batch --skip-column-names "$schema" -e "$1"; }
visit() { curl --write-out '%{http_code}' --silent --location --max-time 60 --connect-to ::127.0.0.1:80 "$@"; }

query "SELECT ID FROM wp_posts WHERE post_status = 'publish' AND post_type IN ('post', 'page')
        AND ID NOT IN (SELECT option_value FROM wp_options WHERE option_name = 'page_for_posts')
        ORDER BY post_date DESC LIMIT $count" | while read -r id; do
    code=$(visit --output /tmp/page "http://$vip/?p=$id" < /dev/null)
    grep -Eq "(postid|page-id)-${id}[^0-9]" /tmp/page && shown=shown || shown=missing
    echo "page $id $code $shown"
done
query "SELECT meta_value FROM wp_postmeta WHERE meta_key = '_wp_attached_file'
        ORDER BY post_id DESC LIMIT $count" | while read -r name; do
    code=$(visit --output /tmp/upload "http://$vip/wp-content/uploads/$name" < /dev/null)
    cmp -s /tmp/upload "$folder/wp-content/uploads/$name" && shown=shown || shown=missing
    echo "upload $name $code $shown"
done
