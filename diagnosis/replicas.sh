# shellcheck shell=sh
# Prints what each replica on this worker does with the requests of a visitor and an editor.
# Variables: SELECTION (of Pods, for crictl), HOSTS, VIP, LIMIT_S and RETRY_S (of requests), ROOT, EDITOR_PHP, PAGE_PHP.
# It asks the container runtime, so that it works while the Kubernetes API is down.

# By default, crictl gives up after 2 s, and a busy worker would seem to have no replica.
crictl() {
    command crictl --timeout "${LIMIT_S}s" "$@"
}

run_php() {
    timeout "$1" crictl --timeout "$1s" exec "$container" \
        setpriv --reuid=33 --regid=33 --clear-groups php -r "$2" -- "$ROOT" "$3"
}

fetch() {
    curl --silent --noproxy '*' --max-time "$3" --output "$body" --write-out '%{http_code}' \
        --header "Host: $1" "http://$address$2"
}

# Prints `response PATH STATUS BODY`, the body in base64; status 000 is no response. Fails if it is a wrong page.
request() {
    body=$(mktemp -p /run)
    status=$(fetch "$1" "$2" "$LIMIT_S")
    # The first request after a pause compares all of PHP's files with the file server.
    if [ "$status" = 000 ] && grep -q '"done"' "$folder/editor"; then status=$(fetch "$1" "$2" "$RETRY_S"); fi
    echo "response $2 $status $(base64 -w 0 "$body")"
    [ "$status" = 000 ] || [ "${status%??}" = 3 ] || { [ "$status" = 200 ] && grep -qi '</html' "$body"; }
    is_well=$?
    rm -f "$body"
    return $is_well
}

# shellcheck disable=SC2086 # several options
pods=$(crictl pods --quiet --state ready $SELECTION < /dev/null)
for pod in $pods; do
    identity=$(crictl inspectp -o go-template --template '{{.status.metadata.name}} {{.status.network.ip}}' "$pod")
    address=${identity#* } container=$(crictl ps --quiet --pod "$pod" --name '^wordpress$')
    echo "replica $identity"
    if [ -z "$container" ]; then
        container=$(crictl ps --all --quiet --pod "$pod" | head -n 1)
        [ -z "$container" ] || crictl logs --tail 20 "$container" 2>&1 | sed 's/^/log /'
        continue
    fi
    folder=$(mktemp -d -p /run) since=$(date -u +%FT%TZ)
    run_php "$LIMIT_S" "$EDITOR_PHP" "$VIP" > "$folder/editor" 2> /dev/null &
    request "$VIP" /wp-admin/admin-ajax.php > "$folder/administration" &
    for host in $HOSTS; do
        { request "$host" / || echo "$host" > "$folder/.failed"; } > "$folder/page-$host" &
    done
    wait
    cat "$folder"/*
    crictl logs --since "$since" --tail 200 "$container" 2>&1 > /dev/null | sed 's/^/log /'
    if [ -e "$folder/.failed" ] && ! grep -q '^probe .*"number"' "$folder/editor"; then
        run_php "$LIMIT_S" "$PAGE_PHP" "$(cat "$folder/.failed")" 2>&1 > /dev/null | grep '^rendering '
    fi
    rm -rf "$folder"
done < /dev/null
