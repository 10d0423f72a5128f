# A mosquitto site with users, an ACL, TLS, a dashboard over WebSocket and a VPN that comes late moves to Primer, as
# docs/guides/from-mosquitto.md has it. systemd runs this, and both brokers.
exec >/packages/site.log 2>&1
set -eu
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
says() { echo "$@"; systemctl status --no-pager primer; systemctl exit; exit 1; }
trap 'says "it ends early"' EXIT
# With this file of container images, a package would start and stop no service.
rm -f /usr/sbin/policy-rc.d

cd /etc/mosquitto
mosquitto_passwd -b -c passwd admin secret
mosquitto_passwd -b passwd boiler hot
printf '%s\n' 'user admin' 'topic readwrite #' 'user boiler' 'topic readwrite plant/#' >acl
openssl req -x509 -newkey rsa:2048 -nodes -keyout certs/server.key -out certs/server.crt -days 30 -subj /CN=localhost \
    -addext subjectAltName=DNS:localhost
# As Debian's mosquitto wants it: for its own user alone.
chown mosquitto: passwd acl certs/server.key
chmod 600 passwd acl certs/server.key
cat >conf.d/site.conf <<'SITE'
allow_anonymous false
password_file /etc/mosquitto/passwd
acl_file /etc/mosquitto/acl
listener 1883
listener 8883
certfile /etc/mosquitto/certs/server.crt
keyfile /etc/mosquitto/certs/server.key
listener 9001
protocol websockets
SITE
systemctl start mosquitto
mosquitto_pub -u boiler -P hot -t 'plant/a b/state' -m on -r -q 1
echo 'listener 1884 10.99.0.1' >conf.d/vpn.conf

# The guide's five minutes.
dpkg -i /packages/old.deb
systemctl --quiet is-active primer && says "both want port 1883"
primer import /etc/mosquitto/mosquitto.conf --install
systemctl disable --now mosquitto
primer import /var/lib/mosquitto/mosquitto.db --data /var/lib/primer
systemctl enable --now primer

read_it() { [ "$("$@" -C 1 -W 20)" = on ] || says "nothing came: $*"; }
read_it mosquitto_sub -u admin -P secret -t 'plant/#'
read_it mosquitto_sub -h localhost -p 8883 --cafile certs/server.crt -u admin -P secret -t 'plant/#'
for path in / /ws /mqtt; do read_it primer sub -L 'ws://admin:secret@localhost:9001/plant/#' --ws-path "$path"; done
primer queue create jobs
primer queue ls | grep -q jobs

ip address add 10.99.0.1/32 dev lo
for _ in $(seq 100); do primer pub -h 10.99.0.1 -p 1884 -u boiler -P hot -t plant/x -m y && break; sleep 0.2; done
read_it primer sub -h 10.99.0.1 -p 1884 -u admin -P secret -t 'plant/a b/#'

# A second broker is told what has its port.
(cd /tmp && timeout 60 primer serve 2>&1) | grep -q 'systemctl stop primer' || says "the service is not named"

dpkg -r primer
dpkg -i /packages/old.deb
systemctl --quiet is-active primer || says "a new installation leaves the service stopped"

rm -f /bin/kill # a small system lacks it
systemctl reload primer
kill -9 "$(systemctl show -P MainPID primer)"
for _ in $(seq 300); do [ "$(systemctl show -P NRestarts primer)" = 1 ] && break; sleep 0.2; done
for _ in $(seq 300); do systemctl --quiet is-active primer && break; sleep 0.2; done
read_it mosquitto_sub -u admin -P secret -t 'plant/#'
trap - EXIT
echo "the site has moved"
systemctl exit
