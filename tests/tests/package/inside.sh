# What is done with the package, in a copy of a machine.
exec 2>&1
export DEBIAN_FRONTEND=noninteractive XDG_CONFIG_HOME=/dev/null
old=/packages/old.deb
# A broker that outlives a failure would keep the test waiting for its output.
trap '[ -z "${broker:-}" ] || kill "$broker"' EXIT
says() { echo "$@"; exit 1; }
mode() { stat -c '%U:%G %a' "$1"; }
is() { [ "$1" = "$2" ] || says "$1, and not $2"; }

dpkg -i "$old"
is "$(mode /etc/primer)" "root:primer 750"
is "$(mode /etc/primer/primer.toml)" "root:primer 640"
is "$(mode /var/lib/primer)" "primer:primer 700"
is "$(dpkg -S /usr/share/man/man1/primer-serve.1.gz)" "primer: /usr/share/man/man1/primer-serve.1.gz"
for named in $(grep -o '/usr/share/[^ ,]*' /etc/primer/primer.toml); do
    [ -e "$named" ] || says "the configuration names $named, which is missing"
done
primer config check | grep -qx 'checked /etc/primer/primer.toml' || says "the service's file is not checked"
primer queue ls 2>&1 | grep -q 'systemctl start primer' || says "the advice is not to start the service"
[ -L /etc/systemd/system/multi-user.target.wants/primer.service ] || says "the service does not start at boot"

# As the unit starts it.
install -d -o primer -g primer /run/primer
serve() {
    setpriv --reuid=primer --regid=primer --init-groups primer serve --config /etc/primer/primer.toml 2>/run/log &
    broker=$!
    for _ in $(seq 600); do
        grep -q 'MQTT connections listener=tcp:default ' /run/log && [ -S /run/primer/primer.sock ] && return
        sleep 0.05
    done
    cat /run/log
    says "it does not serve"
}
stop() { kill "$broker"; wait "$broker"; broker=; }
serve
primer pub -t kept -m here -r -q 1
primer queue create jobs
stop

# The operator's changes and the messages survive an upgrade.
echo '# mine' >>/etc/primer/primer.toml
chmod 600 /etc/primer/primer.toml
chown primer /etc/primer/primer.toml
dpkg-deb -R "$old" /run/tree
sed -i 's/^Version: .*/&+1/' /run/tree/DEBIAN/control
echo '# a new default' >>/run/tree/etc/primer/primer.toml
dpkg-deb -Znone -b /run/tree /run/new.deb
dpkg --force-confdef --force-confold -i /run/new.deb
tail -n 1 /etc/primer/primer.toml | grep -qx '# mine' || says "the configuration was replaced"
is "$(mode /etc/primer/primer.toml)" "primer:primer 600"
serve
is "$(primer sub -t kept -C 1 -W 20)" here
primer queue ls | grep -q jobs || says "the queue is gone"
stop

dpkg -r primer
[ ! -e /usr/bin/primer ] || says "the program is still there"
[ -e /etc/primer/primer.toml ] && [ -e /var/lib/primer/LOCK ] || says "removing took more than the program"
dpkg -P primer
[ ! -e /etc/primer ] && [ ! -e /var/lib/primer ] || says "purging left something"
echo "all is well"
