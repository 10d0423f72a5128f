//! Tests `primer user --file`, including password file compatibility with mosquitto in both directions.

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
};

use primer_harness::{Launch, cli, cli::CommandOutput, peers};

use crate::access::test_dir::TestDir;

/// Hint printed after each change.
const RELOAD: &str = "hint: if the broker is running, apply this change with `primer reload`\n";

/// Runs `primer user` on a file, with a password on standard input.
#[track_caller]
fn user(words: &str, file: &str, password: &str) -> CommandOutput {
    cli::run(&[&["user"], &Vec::from_iter(words.split(' '))[..], &["--file", file]].concat(), password.as_bytes())
}

#[test]
fn user_edits_preserve_rest_of_file() {
    let dir = TestDir::new();
    let file = dir.path("users");
    let created = user("create alice", &file, "secret\nsecond line\n");
    assert_eq!(created.text(), format!("created user \"alice\"\n{RELOAD}"));
    let mode = fs::metadata(&file).expect("the file").permissions().mode() & 0o777;
    assert_eq!(mode, 0o600, "{mode:o}");
    assert!(dir.read("users").starts_with("alice:$argon2id$v=19$m=7168,t=5,p=1$"));
    fs::write(&file, format!("# people\n{}\n# devices\n", dir.read("users"))).expect("the file");
    fs::set_permissions(&file, PermissionsExt::from_mode(0o640)).expect("its mode");
    let owner = fs::metadata(&file).expect("the file").uid();
    user("create dev --hash-function sha512", &file, "a:b").text();
    user("passwd alice", &file, "new").text();
    let text = dir.read("users");
    assert!(text.starts_with("# people\nalice:$argon2id$") && text.contains("\n\n# devices\ndev:$6$"), "{text}");
    assert_eq!(dir.accepts([("alice", "new"), ("dev", "a:b"), ("alice", "secret")]), [true, true, false]);
    assert_eq!(user("ls", &file, "").text(), "alice\ndev\n");
    user("rm dev", &file, "").text();
    assert_eq!(dir.accepts([("alice", "new"), ("dev", "a:b")]), [true, false]);
    let after = fs::metadata(&file).expect("the file");
    assert_eq!(
        (after.permissions().mode() & 0o777, after.uid()),
        (0o640, owner),
        "the file must keep its mode and owner"
    );
    assert_eq!(dir.names(), ["users"], "no other files must be left behind");
}

#[test]
fn edit_through_symlink_updates_target() {
    let dir = TestDir::new();
    let link = dir.path("link");
    fs::write(dir.path("users"), "").expect("a file");
    std::os::unix::fs::symlink("users", &link).expect("a link");
    user("create alice --hash-function sha512", &link, "x").text();
    assert!(fs::symlink_metadata(&link).expect("the link").is_symlink());
    assert_eq!(dir.accepts([("alice", "x")]), [true]);
}

#[test]
fn hash_converts_only_plaintext_passwords() {
    let dir = TestDir::new();
    let file = dir.path("users");
    fs::write(&file, "alice:secret\n# bob is next\nbob:pass word\n").expect("a file");
    let hashed = user("hash --hash-function sha512-pbkdf2 --iterations 1000", &file, "");
    assert_eq!(hashed.text(), format!("2 passwords hashed\n{RELOAD}"));
    let text = dir.read("users");
    assert!(text.contains("\n# bob is next\nbob:$7$1000$"), "{text}");
    assert_eq!(dir.accepts([("bob", "pass word")]), [true]);
    assert_eq!(user("hash", &file, "").text(), "0 passwords hashed\n");
    assert_eq!(dir.read("users"), text);
}

#[test]
fn errors_are_reported_and_leave_file_unchanged() {
    let dir = TestDir::new();
    let file = dir.path("users");
    let missing = dir.path("nowhere");
    fs::write(&file, "alice:secret\nbob\n").expect("a file");
    for (words, file, password, expected) in [
        ("passwd a", &missing, "x", "No such file"),
        ("create a", &file, "x", "users: line 2"),
        ("hash", &file, "", "users: line 2"),
        ("rm alice", &file, "", "users: line 2"),
        ("create a:b", &missing, "x", "invalid username \"a:b\""),
        ("create a", &missing, "\n", "password must not be empty"),
        ("create a", &missing, "", "no password on standard input"),
        ("create a --iterations 5", &missing, "x", "`--iterations` requires"),
        ("create a", &dir.path("no/folder"), "x", "No such file"),
    ] {
        user(words, file, password).failed(1, &[expected]);
    }
    fs::write(&file, "alice:x\n").expect("a file");
    user("create alice", &file, "y").failed(1, &["already", "primer user passwd"]);
    user("rm carol", &file, "").failed(1, &["user \"carol\" not found", "users"]);
    user("passwd carol", &file, "y").failed(1, &["user \"carol\" not found"]);
    assert_eq!(dir.read("users"), "alice:x\n");
    fs::write(&file, b"alice:x\nb\xff:x\n").expect("a file");
    user("rm alice", &file, "").failed(1, &["users: line 2: invalid UTF-8"]);
    assert_eq!(dir.names(), ["users"]);
}

#[test]
#[ignore = "needs mosquitto"]
fn mosquitto_passwd_file_can_be_read_and_edited() {
    let dir = TestDir::new();
    let file = dir.path("users");
    for arguments in [&["-c", "-b"][..], &["-c", "-b", "-H", "sha512"]] {
        let mut theirs = peers::command("mosquitto_passwd");
        let status = theirs.args(arguments).arg(&file).args(["alice", "sécret"]).status();
        assert!(status.expect("mosquitto_passwd").success());
        assert_eq!(dir.accepts([("alice", "sécret")]), [true]);
    }
    user("create bob", &file, "bobs").text();
    assert_eq!(dir.accepts([("alice", "sécret"), ("bob", "bobs")]), [true, true]);
}

#[test]
#[ignore = "needs mosquitto"]
fn mosquitto_accepts_primer_password_file() {
    let dir = TestDir::new();
    let mosquitto = Launch::mosquitto();
    let file = dir.path("users");
    let config = dir.path("conf");
    user("create alice --hash-function sha512-pbkdf2 --iterations 1000", &file, "secret").text();
    user("create bob --hash-function sha512", &file, "secret").text();
    fs::set_permissions(&dir.0, PermissionsExt::from_mode(0o755)).expect("its mode");
    fs::set_permissions(&file, PermissionsExt::from_mode(0o644))
        .expect("failed to make the file readable for mosquitto");
    fs::write(&config, format!("password_file {file}\nallow_anonymous false\n")).expect("a file");
    let broker = mosquitto.args(&["-c", &config]).start();
    for (user, password, wanted) in
        [("alice", "secret", true), ("bob", "secret", true), ("alice", "wrong", false), ("carol", "secret", false)]
    {
        let port = broker.port().to_string();
        let mut mosquitto_pub = peers::command("mosquitto_pub");
        let output = mosquitto_pub
            .args(["-h", "127.0.0.1", "-p", &port, "-u", user, "-P", password, "-t", "a", "-m", "x"])
            .output()
            .expect("mosquitto_pub");
        assert_eq!(output.status.success(), wanted, "{user} {password}: {output:?}");
    }
}
