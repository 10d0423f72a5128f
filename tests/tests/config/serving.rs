//! Tests of `primer serve` with configuration files, environment variables and options.

use primer_harness::{Client, Launch, wire::prop};

use crate::config::fixture::Folder;

#[test]
fn options_override_environment_and_environment_overrides_file() {
    let folder = Folder::new(&[("primer.toml", "[mqtt]\nreceive_maximum = 11\ntopic_alias_maximum = 3\n")]);
    let launch = Launch::new()
        .args(&["--config", &folder.path("primer.toml"), "--set", "mqtt.max_keep_alive=20"])
        .env("PRIMER_MQTT__TOPIC_ALIAS_MAXIMUM", "4")
        .env("PRIMER_MQTT__MAX_KEEP_ALIVE", "30");
    let broker = launch.start();
    let client = Client::v5_with(broker.addr(), "anybody", |connect| connect.keep_alive(60));
    let props = client.connack_props();
    assert_eq!(prop::number(props, prop::RECEIVE_MAXIMUM), Some(11), "the file");
    assert_eq!(prop::number(props, prop::TOPIC_ALIAS_MAXIMUM), Some(4), "the variable");
    assert_eq!(prop::number(props, prop::SERVER_KEEP_ALIVE), Some(20), "the option");
}

#[test]
fn configured_queues_exist_at_startup() {
    let folder = Folder::new(&[("primer.toml", "[queues.jobs]\npriority = 7\n")]);
    let broker = Launch::new().args(&["-c", &folder.path("primer.toml")]).start();
    let info = format!("queue show jobs --json -p {}", broker.port());
    folder.run(&info, &[]).assert_success(&["\"priority\":7"]);
}

#[test]
fn users_file_admits_only_listed_users() {
    let folder = Folder::new(&[("secret", "ann:pass:word\n")]);
    let broker = Launch::new().env("PRIMER_ACCESS__USERS_FILE", &folder.path("secret")).start();
    let list = |arguments: &str| folder.run(&format!("queue ls -p {} {arguments}", broker.port()), &[]);
    list("-u ann -P pass:word").assert_failure(&["permission denied to manage"]);
    list("-u ann -P other").assert_failure(&["bad user name or password"]);
    list("-h 127.0.0.1").assert_failure(&["-u NAME -P PASSWORD"]);
    assert!(!broker.stderr().contains("pass:word"), "{}", broker.stderr());
}

#[test]
fn reload_applies_live_settings_and_rejects_invalid_config() {
    let file = "[log]\nlevel = 'info'\n[queues.a]\npriority = 1\n";
    let folder = Folder::new(&[("primer.toml", file)]);
    let mut broker = Launch::new().args(&["-c", &folder.path("primer.toml")]).start();
    folder.write("primer.toml", "[mqtt]\nmax_qos = 9\n");
    broker.sighup();
    let _ = broker.wait_for_line("failed to reload configuration; keeping current settings");
    assert!(broker.wait_for_line("primer.toml:2: ").contains("mqtt.max_qos"));
    folder.write(
        "primer.toml",
        "[log]\nlevel = 'debug'\n[node]\nname = 'n'\n[queues.a]\npriority = 1\n[queues.b]\npriority = 8\n",
    );
    broker.sighup();
    let _ = broker.wait_for_line("setting=log.level change=changed from \"info\" to \"debug\"");
    assert!(
        broker
            .wait_for_line("setting=node.name change=changed from \"primer\" to \"n\"")
            .contains("requires a restart")
    );
    let _ = broker.wait_for_line("setting=queues.b change=added");
    folder.run(&format!("queue put b -m x -p {}", broker.port()), &[]).assert_success(&[]);
    folder.run(&format!("queue show b --json -p {}", broker.port()), &[]).assert_success(&["\"priority\":8"]);
}

#[test]
fn log_format_can_be_json() {
    let broker = Launch::new().env("PRIMER_LOG__FORMAT", "json").start();
    let line = broker.wait_for_line("listening for MQTT");
    let value: serde_json::Value = serde_json::from_str(&line).expect("JSON");
    assert_eq!(value["level"], "INFO");
}
