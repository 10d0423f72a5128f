//! The output of `primer reload` and the response to `POST /api/v5/reload`.

use std::net::TcpListener;

use primer_harness::{cli::against, http::Http};
use serde_json::json;

use super::fixture::{Site, tcp};

#[test]
fn reload_reports_applied_failed_and_restart_required() {
    let site = Site::start("");
    against(&site.broker, "reload").printed(0, &["no settings changed"]);
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let listener = tcp("a", taken.local_addr().unwrap(), "");
    site.write("primer.toml", &format!("[mqtt]\nmax_qos = 1\nemqx_queues = true\n{listener}"));
    Http::as_role(&site.broker, "operator").expect("POST reload", 403, &[]);
    let http = Http::as_role(&site.broker, "administrator");
    let answer = http.expect("POST reload", 400, &["BAD_REQUEST", "failed to bind listener"]).json();
    assert_eq!(
        answer["applied"],
        json!([{"key": "mqtt.max_qos", "change": "changed from 2 to 1; applies to new connections only"}])
    );
    assert_eq!(answer["needs_restart"], json!([{"key": "mqtt.emqx_queues", "change": "changed from false to true"}]));

    let settings = http.get("config");
    let value = |key: &str| {
        settings.as_array().unwrap().iter().find(|setting| setting["key"] == key).map(|setting| &setting["value"])
    };
    assert_eq!(value("mqtt.max_qos"), Some(&json!("1")));
    assert_eq!(value("mqtt.emqx_queues"), Some(&json!("false")));
    assert_eq!(value("listeners.tcp.a.bind"), None);

    site.try_reload("[mqtt]\nmax_qso = 1\n").failed(1, &["configuration not reloaded", "primer.toml:2"]);
    http.expect("POST reload", 400, &["primer.toml:2"]);
    site.try_reload("").printed(0, &["Applied:\n  mqtt.max_qos: changed from 1 to 2"]);
    http.expect("POST reload", 200, &[r#""failed":[]"#]);
}

/// Regression: every command failed, including the reload that would have raised the limit again.
#[test]
fn commands_work_with_max_qos_0() {
    let site = Site::start("[mqtt]\nmax_qos = 0\n");
    against(&site.broker, "queue create jobs").assert_stderr(0, &[]);
    against(&site.broker, "queue put jobs -m one").failed(1, &["`mqtt.max_qos` is 0"]);
    site.try_reload("").printed(0, &["mqtt.max_qos: changed from 0 to 2"]);
}

/// Regression: every reload was attributed to the client `http_api`.
#[test]
fn reload_is_logged_with_its_trigger() {
    let mut site = Site::start("");
    site.reload("[mqtt]\nmax_qos = 1\n");
    let line = site.broker.wait_for_line("configuration reload (command), mqtt.max_qos");
    assert!(!line.contains("http_api"), "{line}");
    against(&site.broker, "audit").printed(0, &["(broker)", "configuration reload (command), mqtt.max_qos"]);
    site.broker.sighup_and_wait_for("configuration reload (SIGHUP)");
}

/// Regression: the report did not mention that a lower memory limit also lowers the packet size.
#[test]
fn reload_reports_derived_packet_size() {
    let site = Site::start("[node]\nmemory_limit = '1G'\n");
    let packet_size = "mqtt.max_packet_size: default changed from 16M to 8M with the memory limit; applies to new";
    site.try_reload("[node]\nmemory_limit = '128M'\n").printed(0, &[packet_size, "rules.memory_limit"]);
}
