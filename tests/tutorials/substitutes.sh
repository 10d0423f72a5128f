# Everything in which the shell of run.py differs from a reader's shell.

set -o pipefail
ulimit -c 0

# The machine has an address in a local network.
ip link set lo up
ip address add 192.168.1.10/32 dev lo
ip route add default dev lo src 192.168.1.10

# Commands must not find the socket of a broker that is installed on this machine.
if [ -d /run/primer ]; then mount -t tmpfs tmpfs /run/primer; fi

# A process is gone before a reader has typed the next command.
kill() {
    builtin kill "$@" || return
    wait "${@: -1}" || true
} 2>/dev/null

no_substitute() {
    echo "tests/tutorials/substitutes.sh has no substitute for: $*"
    return 1
}

# Nothing is downloaded: the interpreter of run.py, which has paho-mqtt, stands in for the reader's environment.
python3() {
    [ "$*" = "-m venv venv" ] || no_substitute python3 "$@" || return
    mkdir -p venv/bin
    printf '#!/bin/bash\nexec %q "$@"\n' "$PYTHON" >venv/bin/python
    chmod +x venv/bin/python
}

venv/bin/pip() {
    [ "$*" = "install --quiet paho-mqtt>=2" ] || no_substitute pip "$@" || return
    venv/bin/python -c 'from paho.mqtt.client import CallbackAPIVersion'
}

# Nothing is compiled: cargo has built the tested program already.
cargo() {
    case "$*" in
    test) ;; # CI runs this command by itself.
    demo) "$TESTED" demo --for 1s --manual >demo.log ;; # The reader ends it with a key.
    "new --quiet spooler") mkdir -p spooler/src ;;
    "build --quiet") check_spooler ;;
    "run --quiet -- "*) { "$TESTED" "${@:4}" 2>&1; } 2>/dev/null ;; # Without the shell's notice of a crash.
    *) no_substitute cargo "$@" ;;
    esac
}

# The page shows the source of the tested program, and a path that leads to the crate.
check_spooler() {
    diff src/main.rs "$WORKSPACE/examples/src/bin/spooler.rs" || return
    local crate
    crate=$(sed -n 's|^primer-mq = { path = "../primer/\(.*\)" }$|\1|p' Cargo.toml)
    grep -qx 'name = "primer-mq"' "$WORKSPACE/$crate/Cargo.toml"
}
