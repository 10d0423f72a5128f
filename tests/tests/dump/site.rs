//! Rebuilding a site from a backup: its data, configuration and certificates.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use primer_harness::{
    Broker, Client, Launch, ScratchDir,
    cli::{self, CommandOutput, against},
    eventually,
    port::free_port,
    program,
    wire::{Version, connect},
};

use crate::dump::fixture::{files, stop};

fn run(arguments: &[&str]) -> CommandOutput {
    cli::run(arguments, b"")
}

fn read(dir: &ScratchDir, name: &str) -> String {
    fs::read_to_string(dir.file(name)).expect("a file")
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("a file").permissions().mode() & 0o777
}

/// Runs `primer init` in `old`, adds `tables` to the configuration, and returns the port of the TLS listener.
fn init(dir: &ScratchDir, tables: &str) -> u16 {
    run(&["init", &dir.arg("old"), "--node", "gateway-7", "--host", "mqtt.example.com"]).assert_stderr(0, &[]);
    let port = free_port();
    let config = read(dir, "old/primer.toml").replace("\":8883\"", &format!("\"127.0.0.1:{port}\""));
    dir.write("old/primer.toml", config + tables);
    port
}

fn serve(dir: &ScratchDir, site: &str) -> Broker {
    let config = dir.arg(&format!("{site}/primer.toml"));
    let broker = Launch::new().args(&["--config", &config, "--set", "node.drain_timeout=0"]).start();
    // The dashboard starts last, so backups are available by then.
    let _line = broker.wait_for_line("dashboard started");
    broker
}

fn add_user(broker: &Broker) {
    let port = broker.port().to_string();
    cli::run(&["user", "create", "pump", "--permissions", "device", "-p", &port], b"secret").assert_stderr(0, &[]);
}

fn open_session(broker: &Broker) -> Client {
    let login = connect(Version::V5, "pump-1").user("pump").password(b"secret");
    Client::open(broker.addr(), &login.clean(false).session_expiry(3600))
}

/// Publishes like a device: over TLS, with its own copy of the CA certificate.
fn publish_over_tls(dir: &ScratchDir, port: u16, payload: &str) -> CommandOutput {
    let options = format!("pub -h 127.0.0.1 -p {port} -u pump -P secret -q 1 -t plant/1 -m {payload} --cafile");
    let cafile = dir.arg("device-ca.crt");
    run(&options.split(' ').chain([&*cafile]).collect::<Vec<_>>())
}

/// Backs up the stopped site in `old`, and returns the path of the backup.
fn back_up_stopped(dir: &ScratchDir) -> String {
    let backup = dir.arg("backup.jsonl");
    run(&["backup", "--data", &dir.arg("old/data"), &backup]).printed(0, &["includes secrets", "old/primer.toml"]);
    backup
}

/// Regression: the default backup omitted the CA, so devices failed the TLS handshake after a restore. The restore also
/// printed nothing, required `--data`, and wrote no configuration.
#[test]
fn tls_device_reconnects_unchanged_after_restore() {
    let dir = ScratchDir::new("site");
    let port = init(&dir, "");
    dir.write("device-ca.crt", read(&dir, "old/ca.crt"));
    let (config, key) = (read(&dir, "old/primer.toml"), read(&dir, "old/server.key"));
    let mut broker = serve(&dir, "old");
    add_user(&broker);
    let mut subscriber = open_session(&broker);
    subscriber.subscribe("plant/#", 1);
    subscriber.disconnect();
    publish_over_tls(&dir, port, "before").assert_stderr(0, &[]);
    let backup = dir.arg("backup.jsonl.gz");
    against(&broker, &format!("backup {backup}")).printed(0, &["includes secrets", "old/primer.toml"]);
    assert_eq!(mode(Path::new(&backup)), 0o600);
    broker.kill9();
    fs::remove_dir_all(dir.file("old")).expect("the site");

    let restored = run(&["restore", &backup, &dir.arg("new")]);
    restored.printed(0, &["\"gateway-7\"", "1 session", "keep their ca.crt", "mqtt.example.com", "primer serve -c"]);
    assert_eq!((read(&dir, "new/primer.toml"), read(&dir, "new/server.key")), (config, key));
    assert_eq!(read(&dir, "new/ca.crt"), read(&dir, "device-ca.crt"));
    assert_eq!(mode(&dir.file("new/server.key")), 0o600);

    let broker = serve(&dir, "new");
    publish_over_tls(&dir, port, "after").assert_stderr(0, &[]);
    let mut subscriber = open_session(&broker);
    assert_eq!(subscriber.recv().text(), "before");
    assert_eq!(subscriber.recv().text(), "after");
}

/// Regression: after a restore, `init --renew` and `init --join` created a new CA.
#[test]
fn renew_and_join_keep_restored_ca() {
    let dir = ScratchDir::new("site");
    init(&dir, &format!("\n[cluster]\nbind = \"127.0.0.1:{}\"\n", free_port()));
    run(&["restore", &back_up_stopped(&dir), &dir.arg("new")]).assert_stderr(0, &[]);
    run(&["init", &dir.arg("new"), "--renew"]).assert_stderr(0, &[]);
    let broker = serve(&dir, "new");
    let invitation = against(&broker, "cluster invite --json").json();
    let mut join = program::command();
    join.args(["init", &dir.arg("second"), "--join", invitation["join"].as_str().expect("an invitation")]);
    let joined = join.env("PRIMER_CLUSTER__BIND", format!("127.0.0.1:{}", free_port())).output().expect("init runs");
    assert!(joined.status.success(), "{joined:?}");
    for site in ["new", "second"] {
        assert_eq!(read(&dir, &format!("{site}/ca.crt")), read(&dir, "old/ca.crt"), "{site}");
    }
}

#[test]
fn restore_relocates_referenced_files() {
    let dir = ScratchDir::new("site");
    let password = dir.write("elsewhere/up.password", "hunter2");
    init(&dir, &format!("\n[rules]\ndirectory = {:?}\n", dir.arg("old/rules")));
    dir.write("old/primer.toml", format!("include = \"conf.d/*.toml\"\n{}", read(&dir, "old/primer.toml")));
    let bridge = "[bridges.up]\naddress = \"mqtt://127.0.0.1:1\"\nusername = \"u\"";
    dir.write(
        "old/conf.d/up.toml",
        format!("{bridge}\npassword_file = {password:?}\n[[bridges.up.out]]\ntopic = \"plant/#\"\n"),
    );
    dir.write("old/rules/limits.csv", "name,limit\npump,80\n");
    dir.write("old/notes.txt", "unrelated");
    let backup = back_up_stopped(&dir);
    for directory in ["old", "elsewhere"] {
        fs::remove_dir_all(dir.file(directory)).expect("a directory");
    }

    run(&["restore", &backup, &dir.arg("new")]).assert_stderr(0, &[]);
    run(&["config", "check", "-c", &dir.arg("new/primer.toml")]).printed(0, &["ok"]);
    assert_eq!(read(&dir, &format!("new/external{}", password.display())), "hunter2");
    assert!(read(&dir, "new/rules/limits.csv").contains("pump"));
    assert!(["old", "elsewhere", "new/notes.txt"].iter().all(|name| !dir.file(name).exists()));
}

/// Regression: after `init`, a restore failed unless it was given `--merge`, and then kept the wrong certificates.
#[test]
fn restore_replaces_unused_site_and_saves_it() {
    let dir = ScratchDir::new("site");
    init(&dir, "");
    run(&["init", &dir.arg("new")]).assert_stderr(0, &[]);
    let unused_ca = read(&dir, "new/ca.crt");
    run(&["restore", &back_up_stopped(&dir), &dir.arg("new")]).printed(0, &["replaced-site.jsonl", "ca.crt.old"]);
    assert_eq!(read(&dir, "new/ca.crt"), read(&dir, "old/ca.crt"));
    assert_eq!(read(&dir, "new/ca.crt.old"), unused_ca);

    run(&["restore", &dir.arg("new/replaced-site.jsonl"), &dir.arg("undone")]).printed(0, &["default primer.toml"]);
    assert_eq!(read(&dir, "undone/ca.crt"), unused_ca);
}

#[test]
fn restore_rejects_used_site_and_merge_keeps_its_ca() {
    let (dir, other) = (ScratchDir::new("site"), ScratchDir::new("site"));
    init(&other, "");
    let backup = back_up_stopped(&other);
    init(&dir, "");
    let broker = serve(&dir, "old");
    add_user(&broker);
    open_session(&broker).disconnect();
    stop(broker);
    let (site, ca) = (dir.arg("old"), read(&dir, "old/ca.crt"));
    let before = files(Path::new(&site));
    run(&["restore", &backup, &site]).failed(1, &["nothing was restored", "1 session", "--merge"]);
    assert!(files(Path::new(&site)) == before);

    run(&["restore", &backup, &site, "--merge"]).printed(0, &["Kept 1 session"]);
    run(&["init", &site, "--renew"]).assert_stderr(0, &[]);
    assert_eq!(read(&dir, "old/ca.crt"), ca);
}

#[test]
fn backup_without_secrets_restores_with_new_ca_and_says_so() {
    let dir = ScratchDir::new("site");
    init(&dir, "");
    let broker = serve(&dir, "old");
    let backup = dir.arg("backup.jsonl");
    against(&broker, &format!("backup --without-secrets {backup}")).printed(0, &["has no secrets"]);
    let text = read(&dir, "backup.jsonl");
    assert!(!text.contains("$cluster") && !text.contains("server.key"), "{text}");

    let restored = run(&["restore", &backup, &dir.arg("new")]);
    restored.assert_stderr(0, &["without secrets", "will need a new ca.crt"]);
    restored.printed(0, &["\"gateway-7\"", "default primer.toml"]);
    let ca = read(&dir, "new/ca.crt");
    assert_ne!(ca, read(&dir, "old/ca.crt"));
    run(&["init", &dir.arg("new"), "--renew"]).assert_stderr(0, &[]);
    assert_eq!(read(&dir, "new/ca.crt"), ca);
    run(&["restore", &backup, "--data", &dir.arg("data")]).assert_stderr(0, &["will need a new ca.crt"]);
}

#[test]
fn failed_restore_changes_nothing() {
    let dir = ScratchDir::new("site");
    init(&dir, "");
    dir.write("old/rules/limits.csv", "name,limit\n");
    dir.write("old/primer.toml", read(&dir, "old/primer.toml") + "\n[rules]\ndirectory = \"rules\"\n");
    let backup = back_up_stopped(&dir);

    // On a stream, truncation is detected only after the directories have been created.
    let contents = fs::read(&backup).expect("the backup");
    cli::run(&["restore", "-", &dir.arg("a/b")], &contents[..contents.len() - 20]).failed(1, &["is truncated"]);
    assert!(!dir.file("a").exists());

    // This file blocks the rules directory, which is created after primer.toml has been replaced.
    run(&["init", &dir.arg("new")]).assert_stderr(0, &[]);
    dir.write("new/rules", "not a directory");
    let before = files(&dir.file("new"));
    run(&["restore", &backup, &dir.arg("new")]).failed(1, &["nothing was restored", "failed to create"]);
    assert!(files(&dir.file("new")) == before);
}

#[test]
fn backup_with_invalid_configuration_is_reported_as_incomplete() {
    let dir = ScratchDir::new("site");
    init(&dir, "");
    let broker = serve(&dir, "old");
    dir.write("old/primer.toml", "[node");
    let backup = dir.arg("backup.jsonl");
    against(&broker, &format!("backup {backup}")).assert_stderr(2, &["backup is missing the configuration"]);
    run(&["restore", &backup, &dir.arg("new")]).printed(0, &["default primer.toml", "mqtt.example.com"]);
    assert_eq!(read(&dir, "new/ca.crt"), read(&dir, "old/ca.crt"));
}

/// Regression: `init --join` did not save the cluster port that it was given, so after the README's "Five minutes" both
/// nodes tried to bind the same port.
#[test]
fn init_join_persists_cluster_bind_address() {
    let dir = ScratchDir::new("site");
    init(&dir, &format!("\n[cluster]\nbind = \"127.0.0.1:{}\"\n", free_port()));
    let first = serve(&dir, "old");
    let invitation = against(&first, "cluster invite --json").json();
    let address = format!("127.0.0.1:{}", free_port());
    let mut join = program::command();
    join.args(["init", &dir.arg("second"), "--join", invitation["join"].as_str().expect("an invitation")]);
    assert!(join.env("PRIMER_CLUSTER__BIND", &address).output().expect("init runs").status.success());
    dir.write("second/primer.toml", read(&dir, "second/primer.toml").replace("\":8883\"", "\"127.0.0.1:0\""));

    let second = serve(&dir, "second");
    assert!(second.wait_for_line("listening for cluster connections").contains(&address));
    eventually("both nodes are connected", || against(&first, "cluster ready").code == Some(0));
}

/// Regression: the error was "failed to read backup after line 0".
#[test]
fn restore_explains_swapped_arguments() {
    let dir = ScratchDir::new("site");
    init(&dir, "");
    let backup = back_up_stopped(&dir);
    let hint = format!("hint: {backup} is a file; try swapping");
    run(&["restore", &dir.arg("new"), &backup]).failed(1, &["backup file not found", &hint]);
    run(&["restore", &dir.arg("old"), &backup]).failed(1, &["but found a directory", &hint]);
}
