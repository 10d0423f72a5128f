//! Listen addresses that aren't yet assigned to the machine when the broker starts.

use primer_harness::{certificates::write, peers, program};

use crate::transports::fixture::{TestDir, run};

/// A script for a separate network namespace that starts with only the loopback address and gains a second one later.
const SCRIPT: &str = r#"
ip link set lo up
"$1" serve --config "$2" 2>"$3" &
broker=$!
trap 'kill $broker' EXIT
wait_for() {
    for _ in $(seq 600); do "$@" >/dev/null 2>&1 && return; sleep 0.05; done
    echo "never: $*"; cat "$0"; exit 1
}
wait_for grep -q 'address is not available yet' "$3"
wait_for "$1" pub -h 127.0.0.1 -p 2883 -t x -m y -q 1
ip address add 198.51.100.7/32 dev lo
wait_for "$1" pub -h 198.51.100.7 -p 2883 -t x -m y -q 1
echo served
"#;

/// When a gateway boots, its VPN or DHCP lease comes up shortly after the broker. The other listeners keep serving in
/// the meantime.
#[test]
#[ignore = "needs network namespaces"]
fn listener_waits_for_address_while_others_serve() {
    let dir = TestDir::new();
    let config = "[listeners.tcp.here]\nbind = '127.0.0.1:2883'\n[listeners.tcp.vpn]\nbind = '198.51.100.7:2883'\n";
    let config = write(dir.path(), "primer.toml", config);
    let program = program::command();
    let mut command = peers::command("unshare");
    command.args(["-rn", "sh", "-c", SCRIPT, "sh"]).arg(program.get_program()).arg(config).arg(dir.arg("log"));
    let output = command.output().expect("unshare");
    let log = std::fs::read_to_string(dir.path().join("log")).unwrap_or_default();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "served\n", "{output:?}\n{log}");
    assert!(log.contains("address is now available; listener started listener=\"tcp:vpn\""), "{log}");
}

/// With no usable listener, startup fails immediately and the service manager retries.
#[test]
fn startup_fails_if_only_listener_has_no_address() {
    let dir = TestDir::new();
    let config = "[listeners.tcp.vpn]\nbind = '198.51.100.7:2883'\n";
    let _path = write(dir.path(), "primer.toml", config);
    run(&["serve", "--config", &dir.arg("primer.toml")]).failed(1, &["use one of this machine's addresses"]);
    // The check only warns, because the address may exist by the time the broker starts.
    let checked = run(&["config", "check", "--config", &dir.arg("primer.toml")]);
    assert!(
        checked.text().contains("listener \"tcp:vpn\": address 198.51.100.7 is not assigned to this machine"),
        "{checked:?}"
    );
}
