# Sets up two boxes with the lines that Primer prints, and attacks them with the login of a stolen sensor.
# Arguments: directory, debian or image; the program; the folder packaging. This shell is a laptop in their network,
# which has no default route. Both boxes have the same host name.
set -eux
kind=$1 program=$2 packaging=$3
shared=10.9.0.100
trap 'tail -n 20 log.* >&2' EXIT

mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/bin /run/primer /run/data
touch /run/bin/primer
mount --bind "$program" /run/bin/primer
printf '#!/bin/sh\nexec "$@"\n' >/run/bin/sudo
chmod +x /run/bin/sudo
export PATH=/run/bin:$PATH TMPDIR=/run/data XDG_CONFIG_HOME=/run/data/.config
as_broker='setpriv --reuid=10001 --regid=10001 --clear-groups'
as_nobody='setpriv --reuid=65534 --regid=65534 --clear-groups'
eventually() { for _ in $(seq 300); do "$@" && return; sleep 0.1; done; return 1; }
says() { local words=$1; shift; "$@" 2>&1 | tee /dev/stderr | grep -i -- "$words" >/dev/null; }
on() { nsenter -t "${holder[$1]}" -m -n sh -ec "cd /run/data; $2"; }
printed() { grep -m 1 "^  .*$1" "$2"; }

operator=$as_broker install= files=/run/data
case $kind in
debian)
    operator= install=--install files=/etc/primer
    service=$(sed -n 's|^ExecStart=/usr/bin/||p' "$packaging/primer.service")
    ;;
image)
    operator="$as_broker env $(grep -o 'PRIMER_[A-Z_]*=[^ ]*' "$packaging/Dockerfile" | sed 's|=/data|=/run/data|' | xargs)"
    service="primer $(sed -n 's/^CMD //p' "$packaging/Dockerfile" | tr -d '[]",')"
    ;;
esac
serve() {
    on "$1" "exec ${operator:-$as_broker} ${service:-$(printed 'primer serve' "said.$1")}" 2>"log.$1" &
    eventually grep -q "dashboard started" "log.$1"
}

ip link add switch up type bridge
ip address add 10.9.0.9/24 dev switch
for box in 1 2; do
    unshare -mn sh -c "touch ready.$box; exec sleep 300" &
    holder[box]=$!
    eventually test -e ready.$box
    ip link add port$box up master switch type veth peer name eth0 netns "${holder[box]}"
    on $box "ip link set lo up; ip address add 10.9.0.$box/24 dev eth0; ip link set eth0 up"
    on $box 'for own in /run/data /run/primer; do mount -t tmpfs -o uid=10001,gid=10001,mode=755 tmpfs $own; done'
    [ "$kind" = debian ] || continue
    on $box "mkdir upper work; mount -t overlay -o lowerdir=/etc,upperdir=upper,workdir=work overlay /etc
        rm -rf /etc/primer; install -d -g 10001 -m 750 /etc/primer
        install -g 10001 -m 640 '$packaging/primer.toml' /etc/primer
        mount -t tmpfs tmpfs /var/lib; install -d -o 10001 -g 10001 -m 700 /var/lib/primer"
done

# As installed, before `init`.
if [ "$kind" != directory ]; then
    serve 1
    says refused mosquitto_pub -h 10.9.0.1 -t hello -m stranger
    says "permission denied to manage\|failed to connect to" on 1 "$as_nobody primer backup -"
    says 'stop the broker before' on 1 "$operator primer init $install"
    kill "$(pgrep -x primer)"
    wait $!
    rm log.1
fi

on 1 "$operator primer init $install --host $shared" >said.1
serve 1
on 1 "cat $files/ca.crt" >ca.crt
on 1 "echo stolen | $operator $(printed 'user create' said.1)"
on 1 "$operator $(printed 'cluster invite' said.1)" >invitation
on 2 "$operator primer init --join $(cat invitation) $install" >said.2
serve 2
eventually says connected on 1 "$operator primer cluster status"

# The line for a device works unchanged while the second box has the shared address.
on 2 "ip address add $shared/24 dev eth0"
on 1 "$(printed mosquitto_pub said.1)"
admin=$(printed 'user admin, password' said.1 | sed 's/.* //; s/)$//')
device=$(printed mosquitto_pub said.1 | sed 's/.* -P \([^ ]*\) .*/\1/')

on 1 "$operator primer bridge create up mqtt://10.9.0.9:1883 --out 'plant/#'"
report() { mosquitto_pub -h 10.9.0.2 -u device -P "$device" -q 1 -t plant/7 -m reading --repeat "$1"; }
outbox_has() { says "\"messages\":$1," on 1 "$operator primer queue show bridge/up --json"; }
report 20

for box in 1 2; do
    tls="-h 10.9.0.$box -p 8883 --cafile ca.crt"
    sensor="$tls -V 5 -q 1 -u boiler -P stolen"
    sign_in() {
        curl -sS --noproxy '*' --cacert ca.crt "https://10.9.0.$box:18083/api/v5/login" \
            -H 'content-type: application/json' -d "{\"username\":\"$1\",\"password\":\"$2\"}"
    }
    says '"administrator"' sign_in admin "$admin"
    says BAD_USERNAME sign_in boiler stolen
    says 'not authori' mosquitto_pub $tls -t hello -m stranger
    says 'not authori' on $box "$as_nobody primer key create mine"
    says "permission denied to manage" on $box "$as_nobody primer backup - -u boiler -P stolen"
    mosquitto_pub $sensor -r -t devices/boiler/celsius -m "8$box"
    says "8$box" mosquitto_sub $sensor -t '#' -C 1 -W 20
    for topic in door/open '$delayed/1/door/open' '$queue/jobs' '$queue/bridge/up' '$CONTROL/access/v1'; do
        says 'not authori' mosquitto_pub $sensor -t "$topic" -m forged
    done
    for filter in 'plant/#' '$queue/jobs' '$share/bridge/$queue/bridge/up' '$browse/bridge/up' '$SYS/#'; do
        says denied mosquitto_sub $sensor -t "$filter" -W 20
    done
done
outbox_has 20

# A new password at the first box throws the thief out of the second.
mosquitto_sub $sensor -t '#' >loot &
thief=$!
eventually test -s loot
on 1 "echo new | $operator primer user passwd boiler"
wait $thief || true
says 'bad user name' mosquitto_pub $sensor -t devices/boiler/celsius -m 0

# Both boxes are destroyed. The first one is rebuilt from a backup, and a device reconnects with its old ca.crt.
if [ "$kind" = debian ]; then
    all_stopped() { ! pgrep -x primer; }
    on 1 "primer backup site.jsonl.gz"
    kill -9 $(pgrep -x primer)
    eventually all_stopped
    rm log.1
    on 1 "rm -r /etc/primer/* /var/lib/primer/*; install -g 10001 -m 640 '$packaging/primer.toml' /etc/primer"
    says 'keep their ca.crt' on 1 "primer restore site.jsonl.gz --install --connect"
    serve 1
    mosquitto_pub -h 10.9.0.1 -p 8883 --cafile ca.crt -u device -P "$device" -q 1 -t hello -m again
    says boiler on 1 "primer user ls"
fi
