//! Files that change while the broker is running: new clients see the new contents, and existing clients stay
//! connected.

use primer_harness::Client;
use primer_harness::certificates::{Authority, write};

use crate::transports::fixture::{TestDir, assert_client_rejected, assert_publish_delivered, port, run};

const CONFIG: &str = "[listeners.ssl.default]\nbind = '127.0.0.1:0'\ncertfile = 'server.pem'\nkeyfile = 'server.key'\n";

#[test]
#[ignore = "slow"]
fn changed_certificate_is_reloaded_without_disconnects() {
    let (dir, _) = TestDir::with_certificates();
    let broker = dir.serve(CONFIG);
    let port = port(&broker, "ssl:default");
    let old = dir.arg("ca.pem");
    let mut sub = Client::v5(broker.addr(), "watcher");
    sub.subscribe("stays", 1);
    let tls = ["-h", "localhost", "-p", &*port, "--cafile", &*old];
    // This client stays connected during the change, publishing each line that it reads.
    let mut stays = primer_harness::cli::start(&[&["pub", "-l", "-q", "1", "-t", "stays"][..], &tls].concat());
    let mut stdin = stays.stdin.take().unwrap();
    std::io::Write::write_all(&mut stdin, b"before\n").unwrap();
    assert_eq!(&*sub.recv().payload, b"before");

    let mut fresh = Authority::new("fresh");
    let new = write(dir.path(), "new-ca.pem", &fresh.certificate_pem);
    let _paths = fresh.server(&["localhost"]).write(dir.path(), "server");
    let _line = broker.wait_for_line("reloaded TLS certificates");
    assert_publish_delivered(&broker, &["-h", "localhost", "-p", &port, "--cafile", new.to_str().unwrap()]);
    assert_client_rejected(&tls);

    std::io::Write::write_all(&mut stdin, b"after\n").unwrap();
    assert_eq!(&*sub.recv().payload, b"after");
    drop(stdin);
    assert_eq!(primer_harness::cli::end(stays).code, Some(0));

    // An unusable file is logged, and the previous certificate stays in use.
    std::fs::write(dir.path().join("server.pem"), "no certificate").unwrap();
    let _line = broker.wait_for_line("failed to reload TLS certificates");
    assert_publish_delivered(&broker, &["-h", "localhost", "-p", &port, "--cafile", new.to_str().unwrap()]);
}

/// SIGHUP reloads passwords and permissions. A file with one invalid line changes nothing.
#[test]
fn sighup_reloads_passwords_and_acl_without_disconnects() {
    let dir = TestDir::new();
    let user = |name: &str, password: &str| {
        let file = dir.arg("passwords");
        let words =
            ["user", "create", name, "--file", &file, "--hash-function", "sha512-pbkdf2", "--iterations", "1000"];
        let output = primer_harness::cli::run(&words, password.as_bytes());
        assert_eq!(output.code, Some(0), "{output:?}");
    };
    std::fs::write(dir.path().join("passwords"), "").unwrap();
    user("watcher", "w");
    write_acl(&dir, "user watcher\ntopic read #\nuser van\ntopic write a/#\n");
    let mut broker = dir.serve("[access]\npassword_file = 'passwords'\nacl_file = 'acl'\n");
    let mut watcher = Client::v5_with(broker.addr(), "watcher", |connect| connect.user("watcher").password(b"w"));
    watcher.subscribe("#", 1);
    let port = broker.port().to_string();
    let publish = |topic: &str| {
        run(&["pub", "-V", "5", "-p", &port, "-u", "van", "-P", "secret", "-q", "1", "-t", topic, "-m", topic])
    };
    assert_ne!(publish("a/1").code, Some(0), "the user must not exist yet");
    user("van", "secret");
    broker.sighup_and_wait_for("reloaded configuration");
    assert_eq!(publish("a/1").code, Some(0));
    assert_eq!(watcher.recv().topic, "a/1");
    write_acl(&dir, "user watcher\ntopic read b/#\nuser van\ntopic write b/#\n");
    broker.sighup_and_wait_for("reloaded configuration");
    assert!(publish("a/1").stderr.to_lowercase().contains("not authori"));
    assert_eq!(publish("b/1").code, Some(0));
    assert_eq!(watcher.recv().topic, "b/1");

    write_acl(&dir, "user van\ntopic write #\nnonsense\n");
    broker.sighup_and_wait_for("line 3: \"nonsense\"");
    assert!(publish("a/1").stderr.to_lowercase().contains("not authori"), "the old permissions must still apply");
    assert_eq!(publish("b/2").code, Some(0));
    assert_eq!(watcher.recv().topic, "b/2");
    watcher.expect_no_publish_before_ping();
}

fn write_acl(dir: &TestDir, text: &str) {
    let _path = write(dir.path(), "acl", text);
}

#[test]
fn invalid_config_leaves_running_broker_unchanged() {
    let dir = TestDir::new();
    let mut broker = dir.serve("[mqtt]\nmax_qos = 2\n");
    let _path = write(dir.path(), "primer.toml", "[mqtt]\nmax_qso = 2\n");
    broker.sighup_and_wait_for("primer.toml:2");
    assert_publish_delivered(&broker, &["-p", &broker.port().to_string()]);
    // The log names settings that need a restart.
    let _path = write(dir.path(), "primer.toml", "[mqtt]\nemqx_queues = true\n");
    broker.sighup_and_wait_for("requires a restart setting=mqtt.emqx_queues change=changed from false to true");
}

/// A full disk, or an editor in the middle of a write, must not open the broker to everyone.
#[test]
fn emptied_config_does_not_enable_anonymous_access() {
    let dir = TestDir::new();
    let mut broker = dir.serve("[access]\nusers = ['van:secret']\n");
    let _path = write(dir.path(), "primer.toml", "");
    broker.sighup_and_wait_for("has no users");
    let port = broker.port().to_string();
    assert_client_rejected(&["-p", &port]);
    let _path = write(dir.path(), "primer.toml", "[access]\nallow_anonymous = true\n");
    broker.sighup_and_wait_for("reloaded configuration");
    assert_publish_delivered(&broker, &["-p", &port]);
}

/// The broker doesn't block on a FIFO that has replaced a file.
#[test]
fn fifo_in_place_of_file_is_rejected() {
    let dir = TestDir::new();
    write_acl(&dir, "topic #\n");
    let mut broker = dir.serve("[access]\nacl_file = 'acl'\n");
    for name in ["acl", "primer.toml"] {
        std::fs::remove_file(dir.path().join(name)).unwrap();
        let made = std::process::Command::new("mkfifo").arg(dir.path().join(name)).status().unwrap();
        assert!(made.success());
        broker.sighup_and_wait_for("not a regular file");
    }
    assert_publish_delivered(&broker, &["-p", &broker.port().to_string()]);
    broker.terminate();
    assert!(broker.wait(primer_harness::TIMEOUT).is_some_and(|status| status.success()));
}
