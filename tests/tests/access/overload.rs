//! Tests operator and consumer access at the memory and connection limits, on a site created by `primer init`.

use std::net::TcpStream;

use primer_harness::{Broker, Client, cli::against, eventually, http::Http};

use super::{
    init::{add_user, site_with},
    login::{code, login, stop},
    test_dir::TestDir,
};

const SERVER_BUSY: u8 = 0x89;
const BANNED: u8 = 0x8a;
const QUOTA_EXCEEDED: u8 = 0x97;

fn connect(broker: &Broker, client_id: &str, user: &str) -> Client {
    Client::open(broker.addr(), &login(client_id, user, "secret"))
}

fn connect_persistent(broker: &Broker, client_id: &str, user: &str) -> Client {
    Client::open(broker.addr(), &login(client_id, user, "secret").clean(false).session_expiry(3600))
}

/// Starts a site on which the user `hog` uses about 11 MB. The queues `jobs` and `reports` and the share group `pool`
/// each have a backlog.
fn overloaded_site(dir: &TestDir, memory_limit: &str) -> Broker {
    let mut broker = site_with(dir, "");
    for (user, permissions) in
        [("hog", "app"), ("worker", "app"), ("boss", "admin"), ("sensor", "sensor"), ("member", "device")]
    {
        add_user(&broker, &[user, "--permissions", permissions]).text();
    }
    against(&broker, "queue create jobs --bind plant/#").text();
    let mut member = connect_persistent(&broker, "absent", "member");
    assert_eq!(member.subscribe("$share/pool/plant/#", 1), 1);
    member.disconnect();
    let mut hog = connect_persistent(&broker, "hog", "hog");
    assert_eq!(hog.publish("plant/a", "job", 1), 0);
    assert_eq!(hog.publish("$queue/reports", "report", 1), 0);
    // These subscriptions are restored even under a lower limit.
    for number in 0..60 {
        assert_eq!(hog.subscribe(&format!("{number}/{}", "x".repeat(60_000)), 1), 1);
    }
    hog.disconnect();
    stop(&mut broker);
    broker.add_args(&["--memory-limit", memory_limit]);
    broker.start_again();
    broker
}

/// Connects a consumer of `reports` that never acknowledges, so that the backlog remains.
fn connect_consumer(broker: &Broker, client_id: &str, user: &str) -> Client {
    let mut client = connect(broker, client_id, user);
    client.manual_ack();
    assert_eq!(client.subscribe("$queue/reports", 1), 1);
    client
}

/// Regression: workers and `primer status` were rejected with 0x89, and only a restart helped.
#[test]
#[ignore = "slow"]
fn operators_and_consumers_connect_at_memory_limit() {
    let dir = TestDir::new();
    let broker = overloaded_site(&dir, "16M");
    assert_eq!(code(&broker, &login("sensor", "sensor", "secret")), SERVER_BUSY);
    against(&broker, "health").failed(1, &["memory limit reached; rejecting new sessions"]);

    // The reserve is bounded, and a login that exhausts its share does not affect other logins.
    let _busy: Vec<_> = (0..16).map(|number| connect_consumer(&broker, &format!("busy-{number}"), "hog")).collect();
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

/// Regression: devices and offline sessions with the workers' login filled the reserve.
#[test]
#[ignore = "slow"]
fn consumer_replaces_idle_sessions_beyond_fair_share() {
    let dir = TestDir::new();
    let broker = overloaded_site(&dir, "24M");
    assert_eq!(code(&broker, &login("sensor", "sensor", "secret")), 0);
    let mut first = connect_consumer(&broker, "first", "hog");
    for number in 0..20 {
        let mut offline = connect_persistent(&broker, &format!("offline-{number}"), "hog");
        assert_eq!(offline.subscribe("$queue/reports", 1), 1);
        offline.disconnect();
    }
    let mut devices: Vec<_> =
        (0..20).map(|number| connect_persistent(&broker, &format!("device-{number}"), "hog")).collect();
    let _workers: Vec<_> =
        (0..15).map(|number| connect_consumer(&broker, &format!("worker-{number}"), "hog")).collect();
    for device in &mut devices {
        assert_eq!(device.expect_closed(), Some(SERVER_BUSY));
    }
    first.ping();
    // The replaced sessions are discarded. Otherwise their clients could reconnect.
    for client_id in ["offline-0", "device-0"] {
        eventually("the session is discarded", || {
            !against(&broker, "client ls").text().contains(&format!("{client_id} "))
        });
        assert_eq!(code(&broker, &login(client_id, "hog", "secret")), QUOTA_EXCEEDED);
    }
}

#[test]
#[ignore = "slow"]
fn share_group_member_connects_at_memory_limit() {
    let dir = TestDir::new();
    let broker = overloaded_site(&dir, "16M");
    let mut member = connect(&broker, "member", "member");
    assert_eq!(member.subscribe("$share/new/plant/#", 1), QUOTA_EXCEEDED);
    assert_eq!(member.subscribe("$share/pool/plant/#", 1), 1);
}

/// Regression: the remote CLI uses MQTT, so its connection was closed before it could log in.
#[test]
#[ignore = "slow"]
fn remote_administrator_bans_login_at_connection_limit() {
    let dir = TestDir::new();
    let broker = site_with(&dir, "[mqtt]\nmax_connections = 3\nconnect_timeout = '60s'\n");
    for (user, permissions) in [("hog", "app"), ("boss", "admin")] {
        add_user(&broker, &[user, "--permissions", permissions]).text();
    }
    let http = Http::as_role(&broker, "administrator");
    let mut clients = Vec::new();
    eventually("one login holds every connection", || {
        clients.extend(Client::try_open(broker.addr(), &login("", "hog", "secret")).ok());
        clients.len() == 3
    });
    let _silent: Vec<_> = (0..40).map(|_| TcpStream::connect(broker.addr()).expect("a connection")).collect();
    http.expect(r#"POST banned {"as":"username","who":"pest"}"#, 200, &[]);
    eventually("the administrator can connect", || against(&broker, "ban ls -u boss -P secret").code == Some(0));
    assert_eq!(code(&broker, &login("", "hog", "secret")), SERVER_BUSY);
    against(&broker, "ban create --user hog -u boss -P secret").printed(0, &[]);
}

/// Regression: the operator socket shared the connection limit, so the login that had reached it could not be banned.
#[test]
#[ignore = "slow"]
fn operator_bans_login_at_connection_limit() {
    let dir = TestDir::new();
    let broker = site_with(&dir, "[mqtt]\nmax_connections = 3\n");
    add_user(&broker, &["hog", "--permissions", "app"]).text();
    let mut clients = Vec::new();
    eventually("one login holds every connection", || {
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
    use std::process::Command;

    let dir = TestDir::new();
    let broker = site_with(&dir, "[mqtt]\nconnect_timeout = '60s'\n");
    let http = Http::as_role(&broker, "administrator");
    let lowered = Command::new("prlimit").args(["--nofile=100", "--pid", &broker.pid().to_string()]).status();
    assert!(lowered.expect("prlimit runs").success());
    let _idle: Vec<_> = (0..120).map(|_| TcpStream::connect(broker.addr()).expect("a connection")).collect();
    let _ = broker.wait_for_line("failed to accept connection");
    // More commands than there are spare descriptors.
    for number in 0..10 {
        http.expect(&format!(r#"POST banned {{"as":"username","who":"pest-{number}"}}"#), 200, &[]);
        against(&broker, &format!("ban create --user hog-{number}")).printed(0, &[]);
    }
}
