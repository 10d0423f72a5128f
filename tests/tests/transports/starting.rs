//! Errors that prevent startup produce one clear message with the listener, the file and a remedy.

use primer_harness::certificates::Authority;

use crate::transports::fixture::TestDir;

#[track_caller]
fn assert_startup_fails(dir: &TestDir, config: &str, words: &[&str]) {
    let story = dir.launch(config).refusal();
    for word in words {
        assert!(story.contains(word), "no {word:?} in: {story}");
    }
    assert!(!story.contains("panicked"), "{story}");
    // `primer config check` reports the same errors.
    let path = dir.arg("primer.toml");
    let checked = primer_harness::cli::run(&["config", "check", "--config", &path], b"");
    assert_eq!(checked.code, Some(1), "{checked:?}");
    for word in words {
        assert!(checked.stderr.contains(word), "no {word:?} in: {checked:?}");
    }
}

fn ssl(certificate: &str, key: &str) -> String {
    format!("[listeners.ssl.default]\nbind = '127.0.0.1:0'\ncertfile = '{certificate}'\nkeyfile = '{key}'\n")
}

#[test]
fn unusable_tls_files_are_named_in_error() {
    let (dir, mut authority) = TestDir::with_certificates();
    let _paths = authority.server(&["localhost"]).write(dir.path(), "other");
    std::fs::write(dir.path().join("empty.pem"), "").unwrap();
    std::fs::write(dir.path().join("noise.pem"), b"\x30\x82\x01\x02binary").unwrap();
    let locked = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMIIB\n-----END ENCRYPTED PRIVATE KEY-----\n";
    std::fs::write(dir.path().join("locked.key"), locked).unwrap();
    assert_startup_fails(&dir, &ssl("missing.pem", "server.key"), &["listeners.ssl.default.certfile", "missing.pem"]);
    assert_startup_fails(&dir, &ssl("empty.pem", "server.key"), &["ssl:default", "empty.pem", "certificate"]);
    assert_startup_fails(&dir, &ssl("noise.pem", "server.key"), &["ssl:default", "noise.pem", "PEM"]);
    assert_startup_fails(&dir, &ssl("server.pem", "other.key"), &["ssl:default", "other.key"]);
    assert_startup_fails(&dir, &ssl("server.pem", "locked.key"), &["locked.key", "openssl pkey"]);
    assert_startup_fails(&dir, &ssl("server.pem", "server.pem"), &["server.pem", "key"]);
    let authorities =
        format!("{}cafile = 'missing-ca.pem'\nrequire_certificate = true\n", ssl("server.pem", "server.key"));
    assert_startup_fails(&dir, &authorities, &["listeners.ssl.default.cafile", "missing-ca.pem"]);
}

/// Rejecting an expired certificate is up to the client. A gateway with a wrong clock must still start.
#[test]
fn expired_certificate_only_warns() {
    let (dir, mut authority) = TestDir::with_certificates();
    let _paths = authority.expired_server(&["localhost"]).write(dir.path(), "old");
    let broker = dir.serve(&ssl("old.pem", "old.key"));
    let _line = broker.wait_for_line("2001");
    drop(broker);
    drop(Authority::new("unused"));
}

#[test]
fn port_in_use_error_has_address_and_hint() {
    let dir = TestDir::new();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let config = format!("[listeners.tcp.second]\nbind = '{address}'\n");
    let story = dir.launch(&config).refusal();
    for word in ["tcp:second", &address.to_string(), "ss -tlnp"] {
        assert!(story.contains(word), "no {word:?} in: {story}");
    }
}

#[test]
fn invalid_password_or_acl_file_error_has_line_number() {
    let dir = TestDir::new();
    std::fs::write(dir.path().join("passwords"), "# users\nboat:plain\n").unwrap();
    std::fs::write(dir.path().join("acl"), "user van\ntopic reed a/#\n").unwrap();
    assert_startup_fails(&dir, "[access]\npassword_file = 'passwords'\n", &["passwords", "line 2", "primer user hash"]);
    assert_startup_fails(&dir, "[access]\npassword_file = 'gone'\n", &["gone"]);
    assert_startup_fails(&dir, "[access]\nacl_file = 'acl'\n", &["acl", "line 2", "reed"]);
}

#[test]
fn invalid_data_directory_is_named_in_error() {
    let dir = TestDir::new();
    std::fs::write(dir.path().join("file"), "mine").unwrap();
    assert_startup_fails(&dir, "[storage]\ndirectory = 'file'\n", &["data directory", "file"]);
}

#[test]
fn all_config_errors_are_reported_together() {
    let dir = TestDir::new();
    let config = "[mqtt]\nmax_qos = 3\nmax_pcket_size = '1M'\n[listeners.ssl.x]\nbind = '127.0.0.1:0'\n";
    assert_startup_fails(&dir, config, &["primer.toml:2", "primer.toml:3", "max_packet_size", "certfile"]);
    assert_startup_fails(&dir, "[mqtt\nmax_qos = 1\n", &["primer.toml:1"]);
}
