//! Both nodes of a pair made by `primer init` agree on whether a session has ended.

use std::{fs, thread, time::Duration};

use primer_harness::{
    Broker, Client, Launch, ScratchDir, eventually,
    port::free_port,
    program,
    ran::{self, against},
    wire::{Connect, Version, connect},
};

/// Runs `primer init` with further arguments, and starts the node on free ports.
fn init_and_start(place: &ScratchDir, name: &str, arguments: &[&str]) -> Broker {
    let bind = format!("127.0.0.1:{}", free_port());
    let mut init = program::command();
    init.args(["init", &place.arg(name), "--node", name]).args(arguments).env("PRIMER_CLUSTER__BIND", &bind);
    let output = init.output().expect("init runs");
    assert!(output.status.success(), "{output:?}");
    let path = format!("{name}/primer.toml");
    let config = fs::read_to_string(place.file(&path)).expect("a configuration");
    place.write(&path, config.replace("\":8883\"", &format!("\"127.0.0.1:{}\"", free_port())));
    Launch::new().args(&["--config", &place.arg(&path)]).env("PRIMER_CLUSTER__BIND", &bind).start()
}

fn login(id: &str, expiry_s: u32) -> Connect {
    connect(Version::V5, id).user("valve").password(b"secret").clean(false).session_expiry(expiry_s)
}

/// Regression: the returning node restarted the expiry interval of the clients that it had when it was killed.
#[test]
#[ignore = "slow"]
fn returning_node_reports_ended_sessions_as_absent() {
    let place = ScratchDir::new("pair");
    let mut first = init_and_start(&place, "first", &[]);
    let port = first.port().to_string();
    ran::run(&["user", "create", "valve", "--permissions", "device", "-p", &port], b"secret").said(0, &[]);
    let invitation = against(&first, "cluster invite --json").json();
    let second = init_and_start(&place, "second", &["--join", invitation["join"].as_str().expect("an invitation")]);
    eventually("the pair is ready", || against(&second, "cluster ready").code == Some(0));

    let sessions = [("expired", 4), ("cleaned", 3600), ("kept", 3600)];
    let _clients = sessions.map(|(id, expiry_s)| Client::open(first.addr(), &login(id, expiry_s)));
    first.kill9();
    let _line = second.wait_for_line("failing over its sessions");
    Client::open(second.addr(), &login("cleaned", 0).clean(true)).disconnect();
    // Nothing shows the expiry, because the second node keeps the session in case the first is only partitioned.
    thread::sleep(Duration::from_secs(8));

    first.start_again();
    let is_present = sessions.map(|(id, expiry_s)| Client::open(first.addr(), &login(id, expiry_s)).session_present());
    assert_eq!(is_present, [false, false, true]);
}
