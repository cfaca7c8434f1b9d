# shellcheck shell=sh
# Prints rules of nftables that drop every frame but SSH, and ARP for the machine's address.
# Family netdev sees ARP too: otherwise the machine would go on claiming a virtual address.
address=$1 ssh_port=$2
# The card with the machine's address, and other cards with an address; not the bridges and tunnels of Pods.
cards=$(ip -o -4 address show scope global |
    awk -v prefix="$address/" '$2 ~ /^(eth|en|bond|wl)/ || index($4, prefix) == 1 { print $2 }' | sort -u)
n=0
for card in $cards; do
    n=$((n + 1))
    echo "table netdev haproof {
chain in$n { type filter hook ingress device \"$card\" priority -500; policy drop;
arp daddr ip $address accept; ip daddr $address tcp dport $ssh_port accept; }
chain out$n { type filter hook egress device \"$card\" priority -500; policy drop;
arp saddr ip $address accept; ip saddr $address tcp sport $ssh_port accept; }
}"
done
