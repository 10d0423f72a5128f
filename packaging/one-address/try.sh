#!/usr/bin/env bash
# Tries the three recipes in network namespaces: two nodes, a device, and a power cut of the node with the address.
# Needs root, iproute2, keepalived, haproxy and mosquitto-clients. Usage: try.sh PATH-TO-PRIMER
set -euo pipefail
here="$(dirname "$(realpath "$0")")"
work="$(mktemp -d /var/lib/primer-try.XXXXXX)" # keepalived runs no script below a folder that all may write to
chmod 755 "$work"
cp "$1" "$work/primer"
prefix="primer$$"

at() { ip netns exec "$prefix-$1" "${@:2}"; }
switch_off() { ip netns pids "$prefix-$1" | xargs -r kill -9; }
start() { (at "$@" >>"$work/log" 2>&1 &) 2>/dev/null; }
retry() { for _ in $(seq 15); do "$@" && return; sleep 0.5; done; cat "$work/log" >&2; return 1; }
end() {
    for host in device 5 6; do switch_off $host; ip netns delete "$prefix-$host"; done
    rm -r "$work" "/etc/netns/$prefix-device"
}
trap end EXIT

ip netns add "$prefix-device"
mkdir -p "/etc/netns/$prefix-device"
at device ip link add lan up type bridge
at device ip address add 10.0.0.1/24 dev lan
at device ip link set lo up
sed "s,/usr/bin,$work," "$here/keepalived.conf" >"$work/keepalived.conf"
secret=$(od -An -N16 -tx1 /dev/urandom | tr -d " ")
for host in 5 6; do
    ip netns add "$prefix-$host"
    at device ip link add "port$host" up master lan type veth peer name eth0 netns "$prefix-$host"
    at $host ip address add "10.0.0.$host/24" dev eth0
    for link in lo eth0; do at $host ip link set $link up; done
    start $host "$work/primer" serve --bind 0.0.0.0 --node "box$host" \
        --join "$secret@10.0.0.5,10.0.0.6"
    start $host keepalived -nlP -f "$work/keepalived.conf" -p "$work/$host.pid" -r "$work/$host-vrrp.pid"
done
start device haproxy -f "$here/haproxy.cfg"

declare -A addresses=([keepalived]=10.0.0.4 [haproxy]=10.0.0.1 [dns]=mqtt.test)
device() { at device timeout 15 mosquitto_sub -h "$1" -i "$2" -c -q 1 -t orders "${@:3}" 2>/dev/null; }
for recipe in "${!addresses[@]}"; do retry device 10.0.0.4 "$recipe" -E; done
at device mosquitto_pub -h 10.0.0.4 -q 1 -t orders -m kept

dead=6
if at 5 ip address show eth0 | grep 10.0.0.4 >/dev/null; then dead=5; fi
printf '10.0.0.%s mqtt.test\n' $dead $((11 - dead)) >"/etc/netns/$prefix-device/hosts"
at device ip link set "port$dead" down
switch_off $dead
SECONDS=0
trials=()
for recipe in "${!addresses[@]}"; do
    [ "$(retry device "${addresses[$recipe]}" "$recipe" -C 1)" = kept ] &&
        echo "$recipe: the session is back after $SECONDS s" &
    trials+=($!)
done
for trial in "${trials[@]}"; do wait "$trial"; done
