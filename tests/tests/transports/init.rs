//! `primer init`, on a switch without a default route.

use primer_harness::{Client, Launch, peers, program, ran::against};

use crate::transports::fixture::{Place, run};

/// Script for a separate network namespace. It runs the lines that `primer init` has printed.
const SCRIPT: &str = r#"
PATH="$(dirname "$1"):$PATH"
ip link set lo up
ip address add 198.51.100.7/32 dev lo
ip route add 198.51.100.0/24 dev lo src 198.51.100.7
primer init >said
eval "exec $(grep 'primer serve' said)" 2>log &
trap "kill $!" EXIT
for _ in $(seq 600); do grep -q /login log && break; sleep 0.05; done
eval "$(grep mosquitto_pub said)"
mosquitto_pub -h 198.51.100.7 -t hello -m stranger && exit 1
eval "$(grep export said)"
curl --silent --show-error --fail --noproxy '*' --cacert ca.crt "$(grep -o 'https://[^ ]*' said)/api/v5/login" \
    -H 'content-type: application/json' -d "{\"username\":\"admin\",\"password\":\"$PRIMER_PASSWORD\"}"
primer cluster create
"#;

#[test]
#[ignore = "needs network namespaces"]
fn the_printed_lines_work_without_a_default_route() {
    let place = Place::new();
    let mut command = peers::command("unshare");
    command.args(["-rn", "sh", "-ec", SCRIPT, "sh"]).arg(program::command().get_program());
    let ran = command.current_dir(place.path()).output().unwrap();
    let log = std::fs::read_to_string(place.path().join("log")).unwrap_or_default();
    assert!(ran.status.success(), "{ran:?}\n{log}");
    assert!(String::from_utf8_lossy(&ran.stdout).contains("@198.51.100.7"), "{ran:?}");
}

#[test]
fn no_file_is_replaced() {
    let place = Place::new();
    std::fs::write(place.path().join("server.key"), "mine").unwrap();
    run(&["init", &place.arg(".")]).failed(1, &["server.key exists"]);
    assert_eq!(std::fs::read_dir(place.path()).unwrap().count(), 1);
}

/// Regression: on the broker's own machine, the password of the devices was enough to create keys and to take backups.
#[test]
fn a_device_may_use_all_topics_and_only_the_administrator_gives_commands() {
    let place = Place::new();
    run(&["init", &place.arg(".")]).said(0, &[]);
    for name in ["admin", "device"] {
        run(&["passwd", "-b", &place.arg("passwd"), name, "secret"]).said(0, &[]);
    }
    let path = place.arg("primer.toml");
    let config = std::fs::read_to_string(&path).unwrap();
    let (without_fixed_ports, _) = config.split_once("[listeners").unwrap();
    std::fs::write(&path, without_fixed_ports).unwrap();
    let broker = Launch::new().args(&["--config", &path]).start();
    against(&broker, "key add mine -u device -P secret").failed(1, &["$CONTROL/#"]);
    against(&broker, "log create events -u admin -P secret").said(0, &[]);
    let mut device = Client::v5_with(broker.addr(), "lamp/1", |connect| connect.user("device").password(b"secret"));
    for topic in ["home/lamp", "$queue/jobs", "$log/events", "$stream/events", "$aws/things/lamp/shadow/get"] {
        assert_eq!(device.subscribe(topic, 1), 1, "{topic}");
        assert_eq!(device.publish(topic, "{}", 1), 0, "{topic}");
    }
    for filter in ["$device/+/presence", "$SYS/broker/uptime", "$browse/jobs", "$dead/jobs"] {
        assert!(device.subscribe(filter, 1) <= 1, "{filter}");
    }
}
