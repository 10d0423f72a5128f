//! Addresses, TLS, health checks, files, and the log level.

use std::net::TcpListener;

use primer_harness::{
    Broker, Client, Launch,
    certificates::{Authority, write},
    cli::{self, against},
    eventually,
    http::{Http, link},
    peers,
};

use crate::http::fixture::{configured, resume};

#[test]
fn port_in_use_warns_by_default_and_fails_if_configured() {
    let brokers = [(); 2].map(|()| {
        let broker = Launch::new().default_http().start();
        let line = broker.wait_for_line("127.0.0.1:18083");
        (broker, line)
    });
    let (broker, _) =
        brokers.iter().find(|(_, line)| line.contains("WARN")).expect("one broker must warn that the port is in use");
    Client::v5(broker.addr(), "x").ping();
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    cli::run(&["serve", "-p", "0", "--http-bind", &taken.local_addr().expect("an address").to_string()], b"")
        .failed(1, &["HTTP listener", "in use"]);
    against(&Broker::with_args(&["--no-http"]), "dashboard")
        .failed(1, &["without support for managing the HTTP server"]);
}

#[test]
fn metrics_require_key_on_public_address() {
    let broker = Broker::with_args(&["--http-bind", ":0"]);
    let _warning = broker.wait_for_line("unencrypted");
    Http::of(&broker).expect("GET /metrics", 401, &[]);
    Http::of(&broker).expect("GET /livez", 200, &[]);
}

#[test]
#[ignore = "needs curl"]
fn https_reloads_certificate_without_restart() {
    let mut authority = Authority::new("ca");
    let old = authority.expired_server(&["127.0.0.1"]);
    let broker = configured(
        "[http]\ncertfile = 'c'\nkeyfile = 'k'",
        &[("c", &old.certificate_pem), ("k", &old.key_pem), ("ca", &authority.certificate_pem)],
    );
    let fetch = || {
        peers::command("curl")
            .current_dir(broker.dir())
            .args(["-si", "--noproxy", "*", "--cacert", "ca", &link(&broker)])
            .output()
            .expect("curl")
    };
    assert!(!fetch().status.success());
    against(&broker, "top --once").printed(0, &["listener http: certificate", "has expired"]);
    let new = authority.server(&["127.0.0.1"]);
    let _paths = [("c", new.certificate_pem), ("k", new.key_pem)].map(|(name, text)| write(broker.dir(), name, &text));
    eventually("the new certificate is served", || String::from_utf8_lossy(&fetch().stdout).contains("; Secure"));
    let plain =
        peers::command("curl").args(["-si", "--noproxy", "*", &link(&broker).replace("https", "http")]).output();
    assert!(String::from_utf8_lossy(&plain.expect("curl").stdout).contains("this port requires HTTPS"));
}

#[test]
#[ignore = "slow"]
fn full_or_stopping_broker_is_live_but_not_ready() {
    let mut broker = Broker::with_args(&["--data", "data", "--disk-limit", "40M", "--set", "sessions.overflow=reject"]);
    let http = Http::as_role(&broker, "operator");
    assert_eq!(
        ["livez", "readyz", "clusterz"].map(|path| http.expect(&format!("GET /{path}"), 200, &[]).body),
        ["ok\n", "ok\n", "alone\n"]
    );
    let mut stuck = resume(&broker, "stuck");
    stuck.manual_ack();
    stuck.subscribe("t", 1);
    stuck.publish("t", "x", 1);
    let request = format!(r#"POST publish {{"topic":"$queue/q","qos":1,"payload":"{}"}}"#, "x".repeat(200_000));
    assert!((0..500).any(|_| http.send(&request).status == 503));
    http.poll_until_body_contains("alarms", &["have used up their disk space"]);
    assert!((0..500).any(|_| http.send(&request.replace("$queue/q", "t")).status == 503));
    http.poll_until_body_contains("/readyz?verbose", &["[+]listeners ok", "[-]store failed"]);
    http.poll_until_body_contains("alarms", &[r#""name":"store""#]);
    broker.terminate();
    http.poll_until_body_contains("/readyz?verbose", &["[-]shutdown"]);
    assert_eq!(http.expect("GET /readyz", 503, &[]).body, "unready\n");
    http.expect("GET /livez", 200, &[]);
}

#[test]
fn files_are_compressed_and_cached() {
    let broker = Broker::start();
    let http = Http::of(&broker);
    let reply = http.with("Accept-Encoding: gzip").expect("GET /app.js", 200, &["content-encoding: gzip"]);
    http.with(&format!("If-None-Match: {}", reply.header("etag"))).expect("GET /app.js", 304, &[]);
    http.expect("GET /../Cargo.toml", 404, &["NOT_FOUND"]);
    http.expect("DELETE /livez", 405, &["METHOD_NOT_ALLOWED", "allow: GET"]);
}

#[test]
fn temporary_log_level_reverts_automatically() {
    let broker = Broker::start();
    let is_debug = |mark: &str| {
        let before = broker.stderr().len();
        against(&broker, "log-level").printed(0, &[]);
        Client::v5(broker.addr(), mark).ping();
        let _flushed = broker.wait_for_line(mark);
        broker.stderr()[before..].contains("DEBUG")
    };
    against(&broker, "log-level debgu").failed(1, &["one of error"]);
    for (at, level) in ["debug", "primer_broker=debug"].iter().enumerate() {
        against(&broker, &format!("log-level {level} --for 10m")).printed(0, &["for 600 s"]);
        assert!(is_debug(&format!("mark{at}")));
    }
    against(&broker, "log-level debug --for 1").printed(0, &[]);
    let _back = broker.wait_for_line("restored configured log level filter=\"info\"");
    assert!(!is_debug("last-mark"));
}
