//! Access for operators and consumers at the memory and connection limits, on a site made by `primer init`.

use primer_harness::{Broker, Client, eventually, ran::against};

use super::{
    init::{add_user, site_with},
    login::{code, login, stop},
    place::Place,
};

const SERVER_BUSY: u8 = 0x89;
const BANNED: u8 = 0x8a;
const QUOTA_EXCEEDED: u8 = 0x97;

fn connect(broker: &Broker, client_id: &str, user: &str) -> Client {
    Client::open(broker.addr(), &login(client_id, user, "secret"))
}

/// Regression: workers and `primer status` were rejected with 0x89, and only a restart helped.
#[test]
#[ignore = "slow"]
fn operators_and_consumers_connect_at_memory_limit() {
    let place = Place::new();
    let mut broker = site_with(&place, "");
    for (user, permissions) in [("hog", "app"), ("worker", "app"), ("boss", "admin"), ("sensor", "sensor")] {
        add_user(&broker, &[user, "--permissions", permissions]).text();
    }
    against(&broker, "queue create jobs --bind plant/#").text();
    let mut hog = Client::open(broker.addr(), &login("hog", "hog", "secret").clean(false).session_expiry(3600));
    assert_eq!(hog.publish("plant/a", "job", 1), 0);
    // These subscriptions are charged over 10 MB, and are restored even under a lower limit.
    for number in 0..60 {
        assert_eq!(hog.subscribe(&format!("{number}/{}", "x".repeat(60_000)), 1), 1);
    }
    hog.disconnect();
    stop(&mut broker);
    broker.add_args(&["--memory-limit", "8M"]);
    broker.start_again();

    assert_eq!(code(&broker, &login("sensor", "sensor", "secret")), SERVER_BUSY);
    against(&broker, "health").failed(1, &["memory limit reached; rejecting new sessions"]);

    // The reserve is bounded, and a login that exhausts its part does not affect other logins.
    let _idle: Vec<_> = (0..16).map(|number| connect(&broker, &format!("idle-{number}"), "hog")).collect();
    assert_eq!(code(&broker, &login("extra", "hog", "secret")), SERVER_BUSY);

    let mut admin = connect(&broker, "boss", "boss");
    assert_eq!(admin.subscribe("alarms/#", 0), 0);
    let mut worker = connect(&broker, "worker", "worker");
    assert_eq!(worker.subscribe("other/#", 1), QUOTA_EXCEEDED);
    assert_eq!(worker.subscribe("$queue/jobs", 1), 1);
    assert_eq!(worker.recv().text(), "job");

    against(&broker, "ban create --user hog").printed(0, &[]);
    assert_eq!(code(&broker, &login("extra", "hog", "secret")), BANNED);
}

/// Regression: the operator socket shared the connection limit, so the login that had reached it could not be banned.
#[test]
#[ignore = "slow"]
fn operator_bans_login_at_connection_limit() {
    let place = Place::new();
    let broker = site_with(&place, "[mqtt]\nmax_connections = 3\n");
    add_user(&broker, &["hog", "--permissions", "app"]).text();
    let mut clients = Vec::new();
    eventually("one login has every connection", || {
        clients.extend(Client::try_open(broker.addr(), &login("", "hog", "secret")).ok());
        clients.len() == 3
    });
    against(&broker, "health").failed(1, &["connection limit reached"]);
    against(&broker, "ban create --user hog").printed(0, &[]);
    drop(clients);
    eventually("the broker is ready", || against(&broker, "health").code == Some(0));
    assert_eq!(code(&broker, &login("", "hog", "secret")), BANNED);
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn operator_bans_login_without_free_file_descriptors() {
    use std::{net::TcpStream, process::Command};

    let place = Place::new();
    let broker = site_with(&place, "[mqtt]\nconnect_timeout = '60s'\n");
    let lowered = Command::new("prlimit").args(["--nofile=100", "--pid", &broker.pid().to_string()]).status();
    assert!(lowered.expect("prlimit runs").success());
    let _idle: Vec<_> = (0..120).map(|_| TcpStream::connect(broker.addr()).expect("a connection")).collect();
    let _ = broker.wait_for_line("failed to accept connection");
    // More commands than there are spare descriptors.
    for number in 0..6 {
        against(&broker, &format!("ban create --user hog-{number}")).printed(0, &[]);
    }
}
