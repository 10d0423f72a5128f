//! Rebuilding a site from a backup: its data, configuration and certificates.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use primer_harness::{
    Broker, Client, Launch, ScratchDir, eventually,
    port::free_port,
    program,
    ran::{self, Ran, against},
    wire::{Version, connect},
};

use crate::dump::fixture::{files, stop};

fn run(arguments: &[&str]) -> Ran {
    ran::run(arguments, b"")
}

fn read(place: &ScratchDir, name: &str) -> String {
    fs::read_to_string(place.file(name)).expect("a file")
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("a file").permissions().mode() & 0o777
}

/// Runs `primer init` in `old`, adds `tables` to the configuration, and returns the port of the TLS listener.
fn init(place: &ScratchDir, tables: &str) -> u16 {
    run(&["init", &place.arg("old"), "--node", "gateway-7", "--host", "mqtt.example.com"]).said(0, &[]);
    let port = free_port();
    let config = read(place, "old/primer.toml").replace("\":8883\"", &format!("\"127.0.0.1:{port}\""));
    place.write("old/primer.toml", config + tables);
    port
}

fn serve(place: &ScratchDir, site: &str) -> Broker {
    let config = place.arg(&format!("{site}/primer.toml"));
    let broker = Launch::new().args(&["--config", &config, "--set", "node.drain_timeout=0"]).start();
    // The dashboard starts last, so backups are available by then.
    let _line = broker.wait_for_line("dashboard started");
    broker
}

fn add_user(broker: &Broker) {
    let port = broker.port().to_string();
    ran::run(&["user", "create", "pump", "--permissions", "device", "-p", &port], b"secret").said(0, &[]);
}

fn open_session(broker: &Broker) -> Client {
    let login = connect(Version::V5, "pump-1").user("pump").password(b"secret");
    Client::open(broker.addr(), &login.clean(false).session_expiry(3600))
}

/// Publishes like a device: over TLS, with its own copy of the CA certificate.
fn publish_over_tls(place: &ScratchDir, port: u16, payload: &str) -> Ran {
    let options = format!("pub -h 127.0.0.1 -p {port} -u pump -P secret -q 1 -t plant/1 -m {payload} --cafile");
    let cafile = place.arg("device-ca.crt");
    run(&options.split(' ').chain([&*cafile]).collect::<Vec<_>>())
}

/// Backs up the stopped site in `old`, and returns the path of the backup.
fn back_up_stopped(place: &ScratchDir) -> String {
    let backup = place.arg("backup.jsonl");
    run(&["backup", "--data", &place.arg("old/data"), &backup]).printed(0, &["includes secrets", "old/primer.toml"]);
    backup
}

/// Regression: the default backup omitted the CA, so devices failed the TLS handshake after a restore. The restore also
/// printed nothing, required `--data`, and wrote no configuration.
#[test]
fn tls_device_reconnects_unchanged_after_restore() {
    let place = ScratchDir::new("site");
    let port = init(&place, "");
    place.write("device-ca.crt", read(&place, "old/ca.crt"));
    let (config, key) = (read(&place, "old/primer.toml"), read(&place, "old/server.key"));
    let mut broker = serve(&place, "old");
    add_user(&broker);
    let mut subscriber = open_session(&broker);
    subscriber.subscribe("plant/#", 1);
    subscriber.disconnect();
    publish_over_tls(&place, port, "before").said(0, &[]);
    let backup = place.arg("backup.jsonl.gz");
    against(&broker, &format!("backup {backup}")).printed(0, &["includes secrets", "old/primer.toml"]);
    assert_eq!(mode(Path::new(&backup)), 0o600);
    broker.kill9();
    fs::remove_dir_all(place.file("old")).expect("the site");

    let restored = run(&["restore", &backup, &place.arg("new")]);
    restored.printed(0, &["\"gateway-7\"", "1 session", "keep their ca.crt", "mqtt.example.com", "primer serve -c"]);
    assert_eq!((read(&place, "new/primer.toml"), read(&place, "new/server.key")), (config, key));
    assert_eq!(read(&place, "new/ca.crt"), read(&place, "device-ca.crt"));
    assert_eq!(mode(&place.file("new/server.key")), 0o600);

    let broker = serve(&place, "new");
    publish_over_tls(&place, port, "after").said(0, &[]);
    let mut subscriber = open_session(&broker);
    assert_eq!(subscriber.recv().text(), "before");
    assert_eq!(subscriber.recv().text(), "after");
}

/// Regression: after a restore, `init --renew` and `init --join` created a new CA.
#[test]
fn renew_and_join_keep_restored_ca() {
    let place = ScratchDir::new("site");
    init(&place, &format!("\n[cluster]\nbind = \"127.0.0.1:{}\"\n", free_port()));
    run(&["restore", &back_up_stopped(&place), &place.arg("new")]).said(0, &[]);
    run(&["init", &place.arg("new"), "--renew"]).said(0, &[]);
    let broker = serve(&place, "new");
    let invitation = against(&broker, "cluster invite --json").json();
    let mut join = program::command();
    join.args(["init", &place.arg("second"), "--join", invitation["join"].as_str().expect("an invitation")]);
    let joined = join.env("PRIMER_CLUSTER__BIND", format!("127.0.0.1:{}", free_port())).output().expect("init runs");
    assert!(joined.status.success(), "{joined:?}");
    for site in ["new", "second"] {
        assert_eq!(read(&place, &format!("{site}/ca.crt")), read(&place, "old/ca.crt"), "{site}");
    }
}

#[test]
fn restore_relocates_referenced_files() {
    let place = ScratchDir::new("site");
    let password = place.write("elsewhere/up.password", "hunter2");
    init(&place, &format!("\n[rules]\ndirectory = {:?}\n", place.arg("old/rules")));
    place.write("old/primer.toml", format!("include = \"conf.d/*.toml\"\n{}", read(&place, "old/primer.toml")));
    let bridge = "[bridges.up]\naddress = \"mqtt://127.0.0.1:1\"\nusername = \"u\"";
    place.write(
        "old/conf.d/up.toml",
        format!("{bridge}\npassword_file = {password:?}\n[[bridges.up.out]]\ntopic = \"plant/#\"\n"),
    );
    place.write("old/rules/limits.csv", "name,limit\npump,80\n");
    place.write("old/notes.txt", "unrelated");
    let backup = back_up_stopped(&place);
    for directory in ["old", "elsewhere"] {
        fs::remove_dir_all(place.file(directory)).expect("a directory");
    }

    run(&["restore", &backup, &place.arg("new")]).said(0, &[]);
    run(&["config", "check", "-c", &place.arg("new/primer.toml")]).printed(0, &["ok"]);
    assert_eq!(read(&place, &format!("new/external{}", password.display())), "hunter2");
    assert!(read(&place, "new/rules/limits.csv").contains("pump"));
    assert!(["old", "elsewhere", "new/notes.txt"].iter().all(|name| !place.file(name).exists()));
}

/// Regression: after `init`, a restore failed unless it was given `--merge`, and then kept the wrong certificates.
#[test]
fn restore_replaces_unused_site_and_saves_it() {
    let place = ScratchDir::new("site");
    init(&place, "");
    run(&["init", &place.arg("new")]).said(0, &[]);
    let unused_ca = read(&place, "new/ca.crt");
    run(&["restore", &back_up_stopped(&place), &place.arg("new")]).printed(0, &["replaced-site.jsonl", "ca.crt.old"]);
    assert_eq!(read(&place, "new/ca.crt"), read(&place, "old/ca.crt"));
    assert_eq!(read(&place, "new/ca.crt.old"), unused_ca);

    run(&["restore", &place.arg("new/replaced-site.jsonl"), &place.arg("undone")]).printed(0, &["default primer.toml"]);
    assert_eq!(read(&place, "undone/ca.crt"), unused_ca);
}

#[test]
fn restore_rejects_used_site_and_merge_keeps_its_ca() {
    let (place, other) = (ScratchDir::new("site"), ScratchDir::new("site"));
    init(&other, "");
    let backup = back_up_stopped(&other);
    init(&place, "");
    let broker = serve(&place, "old");
    add_user(&broker);
    open_session(&broker).disconnect();
    stop(broker);
    let (site, ca) = (place.arg("old"), read(&place, "old/ca.crt"));
    let before = files(Path::new(&site));
    run(&["restore", &backup, &site]).failed(1, &["nothing was restored", "1 session", "--merge"]);
    assert!(files(Path::new(&site)) == before);

    run(&["restore", &backup, &site, "--merge"]).printed(0, &["Kept 1 session"]);
    run(&["init", &site, "--renew"]).said(0, &[]);
    assert_eq!(read(&place, "old/ca.crt"), ca);
}

#[test]
fn backup_without_secrets_restores_with_new_ca_and_says_so() {
    let place = ScratchDir::new("site");
    init(&place, "");
    let broker = serve(&place, "old");
    let backup = place.arg("backup.jsonl");
    against(&broker, &format!("backup --without-secrets {backup}")).printed(0, &["has no secrets"]);
    let text = read(&place, "backup.jsonl");
    assert!(!text.contains("$cluster") && !text.contains("server.key"), "{text}");

    let restored = run(&["restore", &backup, &place.arg("new")]);
    restored.said(0, &["without secrets", "will need a new ca.crt"]);
    restored.printed(0, &["\"gateway-7\"", "default primer.toml"]);
    let ca = read(&place, "new/ca.crt");
    assert_ne!(ca, read(&place, "old/ca.crt"));
    run(&["init", &place.arg("new"), "--renew"]).said(0, &[]);
    assert_eq!(read(&place, "new/ca.crt"), ca);
    run(&["restore", &backup, "--data", &place.arg("data")]).said(0, &["will need a new ca.crt"]);
}

#[test]
fn failed_restore_changes_nothing() {
    let place = ScratchDir::new("site");
    init(&place, "");
    place.write("old/rules/limits.csv", "name,limit\n");
    place.write("old/primer.toml", read(&place, "old/primer.toml") + "\n[rules]\ndirectory = \"rules\"\n");
    let backup = back_up_stopped(&place);

    // On a stream, truncation is detected only after the directories have been created.
    let contents = fs::read(&backup).expect("the backup");
    ran::run(&["restore", "-", &place.arg("a/b")], &contents[..contents.len() - 20]).failed(1, &["is truncated"]);
    assert!(!place.file("a").exists());

    // This file blocks the rules directory, which is created after primer.toml has been replaced.
    run(&["init", &place.arg("new")]).said(0, &[]);
    place.write("new/rules", "not a directory");
    let before = files(&place.file("new"));
    run(&["restore", &backup, &place.arg("new")]).failed(1, &["nothing was restored", "failed to create"]);
    assert!(files(&place.file("new")) == before);
}

#[test]
fn backup_with_invalid_configuration_is_reported_as_incomplete() {
    let place = ScratchDir::new("site");
    init(&place, "");
    let broker = serve(&place, "old");
    place.write("old/primer.toml", "[node");
    let backup = place.arg("backup.jsonl");
    against(&broker, &format!("backup {backup}")).said(2, &["backup is missing the configuration"]);
    run(&["restore", &backup, &place.arg("new")]).printed(0, &["default primer.toml", "mqtt.example.com"]);
    assert_eq!(read(&place, "new/ca.crt"), read(&place, "old/ca.crt"));
}

/// Regression: `init --join` did not save the cluster port that it was given, so after the README's "Five minutes" both
/// nodes tried to bind the same port.
#[test]
fn init_join_persists_cluster_bind_address() {
    let place = ScratchDir::new("site");
    init(&place, &format!("\n[cluster]\nbind = \"127.0.0.1:{}\"\n", free_port()));
    let first = serve(&place, "old");
    let invitation = against(&first, "cluster invite --json").json();
    let address = format!("127.0.0.1:{}", free_port());
    let mut join = program::command();
    join.args(["init", &place.arg("second"), "--join", invitation["join"].as_str().expect("an invitation")]);
    assert!(join.env("PRIMER_CLUSTER__BIND", &address).output().expect("init runs").status.success());
    place.write("second/primer.toml", read(&place, "second/primer.toml").replace("\":8883\"", "\"127.0.0.1:0\""));

    let second = serve(&place, "second");
    assert!(second.wait_for_line("listening for cluster connections").contains(&address));
    eventually("both nodes are connected", || against(&first, "cluster ready").code == Some(0));
}

/// Regression: the error was "failed to read backup after line 0".
#[test]
fn restore_explains_swapped_arguments() {
    let place = ScratchDir::new("site");
    init(&place, "");
    let backup = back_up_stopped(&place);
    let hint = format!("hint: {backup} is a file; try swapping");
    run(&["restore", &place.arg("new"), &backup]).failed(1, &["backup file not found", &hint]);
    run(&["restore", &place.arg("old"), &backup]).failed(1, &["but found a directory", &hint]);
}
