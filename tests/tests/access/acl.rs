//! Compares access control with mosquitto: given the same files, clients get the same results from both brokers.

use std::{fs, os::unix::fs::PermissionsExt};

use primer_harness::{Launch, cli, peers};

use crate::access::test_dir::TestDir;

const RULES: &str = "# nobody's
topic read public/#
topic deny public/secret

user alice
topic readwrite alice/#
topic  deny  alice/secret/+
topic read with space/a b

user writer
topic write #
topic write $other/#
pattern read dev/%c/+
pattern read mine/%u
pattern read all
";

/// Topics that the writer publishes to. Every reader may read the last one.
const TOPICS: [&str; 14] = [
    "public/a",
    "public/secret",
    "alice",
    "alice/b",
    "alice/secret",
    "alice/secret/x",
    "with space/a b",
    "dev/c1/x",
    "dev/c1/x/y",
    "dev/c2/x",
    "mine/alice",
    "mine/bob",
    "$other/x",
    "all",
];

/// A client that subscribes to everything: its client ID, its username, and the topics it should receive.
type Reader = (&'static str, Option<&'static str>, &'static [&'static str]);

const READERS: [Reader; 3] = [
    ("c1", Some("alice"), &["alice", "alice/b", "alice/secret", "with space/a b", "dev/c1/x", "mine/alice", "all"]),
    ("c2", None, &["public/a", "dev/c2/x", "all"]),
    ("c3", Some("bob"), &["mine/bob", "all"]),
];

/// mosquitto lets this client read `dev/c1/x/+`. Primer ignores the pattern, because a name in a pattern must be
/// a single topic level.
const STRICTER: Reader = ("c1/x", Some("bob"), &["mine/bob", "all"]);

/// Writes the password file and the ACL file, and returns their paths.
fn files(dir: &TestDir) -> (String, String) {
    let passwords = dir.path("users");
    let rules = dir.path("acl");
    for user in ["alice", "bob", "writer"] {
        let arguments =
            ["user", "create", user, "--file", &passwords, "--hash-function", "sha512-pbkdf2", "--iterations", "101"];
        cli::run(&arguments, user.as_bytes()).text();
    }
    fs::write(&rules, RULES).expect("a file");
    fs::set_permissions(&dir.0, PermissionsExt::from_mode(0o755)).expect("its mode");
    fs::set_permissions(&passwords, PermissionsExt::from_mode(0o644))
        .expect("failed to make the file readable for mosquitto");
    (passwords, rules)
}

/// Runs a mosquitto client to completion. Returns whether it succeeded, and its output lines.
fn client(program: &str, port: u16, user: Option<&str>, arguments: &[&str]) -> (bool, Vec<String>) {
    let mut command = peers::command(program);
    command.args(["-h", "127.0.0.1", "-p", &port.to_string(), "-q", "1"]).args(arguments);
    if let Some(user) = user {
        command.args(["-u", user, "-P", user]);
    }
    let output = command.output().expect("the client");
    let lines = String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect();
    (output.status.success(), lines)
}

/// Subscribes each reader to everything and disconnects it, publishes to all topics as the writer, and checks what the
/// readers receive when they reconnect.
fn assert_offline_delivery(port: u16, readers: &[Reader]) {
    for (id, user, _) in readers.iter().copied() {
        let subscribed = client("mosquitto_sub", port, user, &["-c", "-i", id, "-t", "#", "-E"]);
        assert!(subscribed.0, "{id} must be able to subscribe to a partly readable filter");
    }
    for topic in TOPICS {
        let published = client("mosquitto_pub", port, Some("writer"), &["-V", "5", "-t", topic, "-m", topic]);
        assert!(published.0, "{topic}");
    }
    for (id, user, wanted) in readers.iter().copied() {
        let count = wanted.len().to_string();
        let (_, lines) = client("mosquitto_sub", port, user, &["-c", "-i", id, "-t", "#", "-C", &count, "-W", "20"]);
        assert_eq!(lines, wanted, "{id} {user:?}");
    }
    for (user, password) in [("alice", "wrong"), ("carol", "carol"), ("alice", "")] {
        let arguments = ["-u", user, "-P", password, "-t", "alice/b", "-m", "x"];
        assert!(!client("mosquitto_pub", port, None, &arguments).0, "{user} {password}");
    }
}

#[test]
#[ignore = "needs mosquitto"]
fn mosquitto_matches_expected_acl_results() {
    let mosquitto = Launch::mosquitto();
    let dir = TestDir::new();
    let (passwords, rules) = files(&dir);
    let config = dir.path("conf");
    let text = format!("password_file {passwords}\nacl_file {rules}\nallow_anonymous true\n");
    fs::write(&config, text).expect("a file");
    let broker = mosquitto.args(&["-c", &config]).start();
    assert_offline_delivery(broker.port(), &READERS);
}

#[test]
#[ignore = "needs mosquitto"]
fn primer_matches_expected_acl_results() {
    let dir = TestDir::new();
    let (passwords, rules) = files(&dir);
    let broker = Launch::new()
        .env("PRIMER_ACCESS__PASSWORD_FILE", &passwords)
        .env("PRIMER_ACCESS__ACL_FILE", &rules)
        .env("PRIMER_ACCESS__ALLOW_ANONYMOUS", "true")
        .start();
    assert_offline_delivery(broker.port(), &[&READERS[..], &[STRICTER]].concat());
}
