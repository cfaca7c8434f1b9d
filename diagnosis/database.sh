# shellcheck shell=sh
# Runs the queries on standard input; exits with 9 if this SQL node lacks the address that the site uses.
# Arguments: that address, the number of attempts, the seconds for each attempt, and the words of the client's command.
address=$1 attempts=$2 limit_s=$3
shift 3
ip -o address | grep -qF " $address/" || exit 9
sql=$(cat)
exec 3>&1
for _ in $(seq "$attempts"); do
    error=$(printf %s "$sql" | timeout "$limit_s" "$@" --force --unbuffered 2>&1 >&3) && break
    case $error in
    *"ERROR 1040 "*) error="root cannot connect either: $error"; sleep 0.02 ;; # too many connections
    *) error=$(printf '%s\n' "$error"; journalctl -u mysql -n 20 --since -10min --no-pager -q -o cat); break ;;
    esac
done
printf %s "$error" >&2
