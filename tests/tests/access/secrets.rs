//! Tests what the log and the audit trail reveal, and where saved credentials are sent.

use primer_harness::{
    Broker, Client,
    cli::{self, against},
    http::link,
    program,
};
use serde_json::json;

use super::{
    init::{add_user, site_with},
    login::login,
    test_dir::TestDir,
};

#[test]
fn log_contains_sign_in_link_only_on_open_site() {
    let dir = TestDir::new();
    let closed = site_with(&dir, "");
    let line = closed.wait_for_line("dashboard started");
    assert!(line.contains("primer dashboard") && !closed.stderr().contains("token="), "{line}");
    assert!(link(&closed).contains("/login?token="));
    assert!(Broker::start().wait_for_line("dashboard started").contains("/login?token="));
}

#[test]
fn named_context_withholds_credentials_from_other_broker() {
    let home = TestDir::new();
    let [own, other] = [(); 2].map(|()| Broker::with_args(&["--user", "van:SEKRET"]));
    let run = |line: &str| {
        let mut command = program::command();
        command.args(line.split(' ')).env("XDG_CONFIG_HOME", home.path(".")).env("PRIMER_CONTEXT", "van");
        command.output().expect("failed to run the binary").status.code()
    };
    assert_eq!(run(&format!("context create van -h 127.0.0.1 -p {} -u van -P SEKRET", own.port())), Some(0));
    assert_eq!(run(&format!("pub a b -h 127.0.0.1 -p {}", own.port())), Some(0));
    // Both brokers would accept the saved password.
    assert_eq!(run(&format!("pub a b -h 127.0.0.1 -p {}", other.port())), Some(135));
    assert_eq!(run(&format!("pub a b -h localhost -p {}", own.port())), Some(135));
    assert_eq!(run(&format!("pub a b -p {} -u van -P SEKRET", other.port())), Some(0));
}

#[test]
fn audit_records_arguments_and_verified_author() {
    let dir = TestDir::new();
    let broker = site_with(&dir, "");
    against(&broker, "device create d --user admin").text();
    let line = broker.wait_for_line("addDevices d");
    assert!(line.contains("(operator)") && !line.contains("client="), "{line}");

    add_user(&broker, &["alice", "--permissions", "admin"]).text();
    let mut alice = Client::open(broker.addr(), &login("forged", "alice", "secret"));
    let request = json!({"commands": [{"command": "createUser", "name": "bob", "password": "hunter2"}]});
    assert_eq!(alice.publish("$CONTROL/access/v1", request.to_string().as_str(), 1), 0);
    let line = broker.wait_for_line("createUser bob");
    assert!(line.contains("alice") && !line.contains("forged"), "{line}");

    let port = broker.port().to_string();
    let url = "mqtt://127.0.0.1:1";
    let bridge =
        ["bridge", "create", "up", url, "--out", "a/#", "--remote-username", "u", "--remote-password", "hunter2"];
    cli::run(&[&bridge[..], &["-p", &port]].concat(), b"").text();
    let audit = against(&broker, "audit");
    audit.printed(0, &["addDevices d user=admin", "createUser bob password=***", "definition.password=***", url]);
    assert!(!audit.stdout.contains("hunter2") && !broker.stderr().contains("hunter2"));
}
