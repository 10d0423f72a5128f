//! TLS: versions, client certificates and their names, server names, and rejected connections.

use std::{
    io::{Read, Write},
    process::Stdio,
    time::Duration,
};

use primer_harness::{
    Client, Version,
    certificates::{Authority, write},
    peers,
    wire::{connect, subscribe},
};

use crate::transports::fixture::{TestDir, address, assert_client_rejected, assert_publish_delivered, port, run};

const PLAIN: &str = "[listeners.ssl.default]\nbind = '127.0.0.1:0'\ncertfile = 'server.pem'\nkeyfile = 'server.key'\n";

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: loopback addresses other than 127.0.0.1")]
fn clients_connect_with_tls_1_2_and_1_3() {
    let (dir, _) = TestDir::with_certificates();
    let broker = dir.serve(PLAIN);
    let port = port(&broker, "ssl:default");
    let authority = dir.arg("ca.pem");
    for version in ["tlsv1.2", "tlsv1.3"] {
        assert_publish_delivered(
            &broker,
            &["-h", "localhost", "-p", &port, "--cafile", &authority, "--tls-version", version],
        );
    }
    let foreign = Authority::new("somebody else");
    let foreign = write(dir.path(), "foreign.pem", &foreign.certificate_pem);
    assert_client_rejected(&["-h", "localhost", "-p", &port, "--cafile", foreign.to_str().unwrap()]);
    assert_client_rejected(&["-h", "127.0.0.2", "-p", &port, "--cafile", &authority]); // not a host of the certificate
}

#[test]
fn tls_1_3_only_listener_rejects_tls_1_2() {
    let (dir, _) = TestDir::with_certificates();
    let broker = dir.serve(&format!("{PLAIN}tls_version = '1.3'\n"));
    let port = port(&broker, "ssl:default");
    let authority = dir.arg("ca.pem");
    assert_publish_delivered(&broker, &["-h", "localhost", "-p", &port, "--cafile", &authority]);
    assert_client_rejected(&["-h", "localhost", "-p", &port, "--cafile", &authority, "--tls-version", "tlsv1.2"]);
}

#[test]
#[ignore = "needs mosquitto"]
fn mosquitto_clients_connect_with_and_without_certificate() {
    let (dir, _) = TestDir::with_certificates();
    let broker = dir.serve(&format!("{PLAIN}cafile = 'ca.pem'\nuse_identity_as_username = true\n"));
    let port = port(&broker, "ssl:default");
    let authority = dir.arg("ca.pem");
    let certified = ["--cert", &*dir.arg("van.pem"), "--key", &*dir.arg("van.key")].map(str::to_owned);
    let mut sub = Client::v5(broker.addr(), "sub");
    sub.subscribe("m/#", 1);
    for (topic, more) in [("m/plain", &[][..]), ("m/certified", &certified[..])] {
        let mut command = peers::command("mosquitto_pub");
        command.args(["-h", "localhost", "-p", &port, "--cafile", &authority, "-q", "1", "-t", topic, "-m", "x"]);
        let output = command.args(more).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(sub.recv().topic, topic);
    }
    assert!(broker.wait_for_line("u'van7'").contains("New client connected"));
}

/// Queue and rule commands use the same connections as ordinary clients.
#[test]
fn commands_work_over_tls_with_client_certificate() {
    let (dir, _) = TestDir::with_certificates();
    let broker = dir.serve(&format!("{PLAIN}cafile = 'ca.pem'\nrequire_certificate = true\n"));
    let port = port(&broker, "ssl:default");
    let authority = dir.arg("ca.pem");
    let cert = dir.arg("van.pem");
    let key = dir.arg("van.key");
    let over_tls = |words: &[&str], more: &[&str]| {
        run(&[words, &["-h", "localhost", "-p", &port, "--cafile", &authority], more].concat())
    };
    let certified = ["--cert", &*cert, "--cert-key", &key];
    let made = over_tls(&["queue", "create", "jobs"], &certified);
    assert_eq!(made.code, Some(0), "{made:?}");
    let put = over_tls(&["queue", "put", "jobs", "-m", "over TLS"], &certified);
    assert_eq!(put.code, Some(0), "{put:?}");
    let got = over_tls(&["queue", "get", "jobs"], &certified);
    assert_eq!((got.code, &*got.stdout), (Some(0), "over TLS\n"), "{got:?}");
    let without = over_tls(&["queue", "ls"], &[]);
    assert!(without.stderr.contains("requires a client certificate"), "{without:?}");
    let swapped = over_tls(&["queue", "ls"], &["--cert", &cert, "--cert-key", &authority]);
    assert!(swapped.stderr.contains("--cert-key"), "{swapped:?}");
}

#[test]
fn expiring_client_certificate_raises_alarm() {
    let (dir, mut authority) = TestDir::with_certificates();
    let _paths = authority.expiring_client("pump", Duration::from_hours(84)).write(dir.path(), "pump");
    let broker = dir.serve(&format!("{PLAIN}cafile = 'ca.pem'\nrequire_certificate = true\n"));
    let port = port(&broker, "ssl:default");
    let [ca, cert, key] = ["ca.pem", "pump.pem", "pump.key"].map(|name| dir.arg(name));
    let top =
        run(&["top", "--json", "-h", "localhost", "-p", &port, "--cafile", &ca, "--cert", &cert, "--cert-key", &key]);
    assert!(top.stdout.contains(r#"client \"CN=pump\": certificate expires in 3 days"#), "{top:?}");
}

/// The name in a client's certificate becomes its username for the ACL. That name can't be claimed with a password.
#[test]
fn client_certificate_determines_username() {
    let (dir, mut authority) = TestDir::with_certificates();
    let _path = write(dir.path(), "acl", "user van7\ntopic through/#\nuser boat\ntopic boats/#\n");
    let config = format!(
        "{PLAIN}cafile = 'ca.pem'\nrequire_certificate = true\nuse_identity_as_username = true\n\
         [access]\nacl_file = 'acl'\nallow_anonymous = false\nusers = ['sub:secret']\n"
    );
    let _path = write(dir.path(), "acl", "user sub\ntopic #\nuser van7\ntopic through/#\n");
    let broker = dir.serve(&config);
    let port = port(&broker, "ssl:default");
    let ca = dir.arg("ca.pem");
    let base = ["-V", "5", "-h", "localhost", "-p", &*port, "--cafile", &*ca];
    let certified = |name: &str| {
        [&base[..], &["--cert", &*dir.arg(&format!("{name}.pem")), "--key", &*dir.arg(&format!("{name}.key"))]]
            .concat()
            .iter()
            .map(|word| (*word).to_owned())
            .collect::<Vec<String>>()
    };
    let publish = |words: &[String], topic: &str| {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        run(&[&["pub", "-q", "1", "-m", "x", "-t", topic][..], &words].concat())
    };
    assert_eq!(publish(&certified("van"), "through/1").code, Some(0));
    let denied = publish(&certified("van"), "boats/1");
    assert!(denied.stderr.to_lowercase().contains("not authori"), "{denied:?}");
    assert_client_rejected(&base);
    let _paths = authority.expired_client("van7").write(dir.path(), "old");
    assert_ne!(publish(&certified("old"), "through/1").code, Some(0));
    let mut foreign = Authority::new("somebody else");
    let _paths = foreign.client("van7", None).write(dir.path(), "forged");
    assert_ne!(publish(&certified("forged"), "through/1").code, Some(0));
    let _line = broker.wait_for_line("TLS handshake failed:");
}

#[test]
fn certificate_subject_can_be_username() {
    let (dir, _) = TestDir::with_certificates();
    let broker = dir.serve(&format!("{PLAIN}cafile = 'ca.pem'\nuse_subject_as_username = true\n"));
    let port = port(&broker, "ssl:default");
    let ca = dir.arg("ca.pem");
    let cert = dir.arg("van.pem");
    let key = dir.arg("van.key");
    assert_publish_delivered(
        &broker,
        &["-h", "localhost", "-p", &port, "--cafile", &ca, "--cert", &cert, "--key", &key],
    );
    let _line = broker.wait_for_line("u'CN=van7,O=Vans'");
}

#[test]
fn revoked_certificate_is_rejected_and_disconnected() {
    let (dir, mut authority) = TestDir::with_certificates();
    let good = authority.client("good", None);
    let bad = authority.client("bad", None);
    let _paths = (good.write(dir.path(), "good"), bad.write(dir.path(), "bad"));
    let _path = write(dir.path(), "revoked.pem", &authority.revoke(&[&bad]));
    let config = format!("{PLAIN}cafile = 'ca.pem'\nrequire_certificate = true\ncrlfile = 'revoked.pem'\n");
    let mut broker = dir.serve(&config);
    let port = port(&broker, "ssl:default");
    let ca = dir.arg("ca.pem");
    let base = ["-h", "localhost", "-p", &*port, "--cafile", &*ca];
    let both_revoked = authority.revoke(&[&bad, &good]);
    let with = |name: &str| {
        ["--cert", &*dir.arg(&format!("{name}.pem")), "--key", &*dir.arg(&format!("{name}.key"))].map(str::to_owned)
    };
    let good = with("good");
    let good: Vec<&str> = base.iter().copied().chain(good.iter().map(String::as_str)).collect();
    assert_publish_delivered(&broker, &good);
    let bad = with("bad");
    let bad: Vec<&str> = base.iter().copied().chain(bad.iter().map(String::as_str)).collect();
    assert_client_rejected(&bad);

    // Regression: a connection stayed open after its certificate was revoked.
    let mut stolen = primer_harness::cli::start(&[&["sub", "-i", "stolen", "-t", "a", "-W", "60"][..], &good].concat());
    let _line = broker.wait_for_line("stolen");
    let _path = write(dir.path(), "revoked.pem", &both_revoked);
    broker.sighup_and_wait_for("client is no longer authorized to connect");
    stolen.kill().expect("a signal");
    stolen.wait().expect("its end");
}

/// A listener with several certificates presents the one that matches the server name the client requested.
#[test]
fn sni_selects_certificate() {
    let (dir, _) = TestDir::with_certificates();
    let mut other = Authority::new("another");
    let _path = write(dir.path(), "other-ca.pem", &other.certificate_pem);
    let _paths = other.server(&["*.localhost"]).write(dir.path(), "other");
    let config = format!("{PLAIN}certificates = [{{ certfile = 'other.pem', keyfile = 'other.key' }}]\n");
    let broker = dir.serve(&config);
    let port = port(&broker, "ssl:default");
    assert_publish_delivered(&broker, &["-h", "localhost", "-p", &port, "--cafile", &dir.arg("ca.pem")]);
    let other = dir.arg("other-ca.pem");
    assert_client_rejected(&["-h", "localhost", "-p", &port, "--cafile", &other]);
    // Subdomains of localhost resolve to this machine if the resolver supports RFC 6761.
    if std::net::ToSocketAddrs::to_socket_addrs(&("a.localhost", 1)).is_ok() {
        assert_publish_delivered(&broker, &["-h", "a.localhost", "-p", &port, "--cafile", &other]);
    }
}

/// Sends messages in both directions that are larger than a socket accepts in one write, to check that data buffered by
/// TLS is flushed.
#[test]
fn large_messages_round_trip_over_tls() {
    let (dir, _) = TestDir::with_certificates();
    let broker = dir.serve(PLAIN);
    let port = port(&broker, "ssl:default");
    let ca = dir.arg("ca.pem");
    let payload: Vec<u8> = (0..3_000_000_u32).map(|n| (n % 251) as u8).collect();
    std::fs::write(dir.path().join("payload"), &payload).unwrap();
    let mut keeper = Client::v5(broker.addr(), "keeper");
    keeper.subscribe("big", 1);
    let file = dir.arg("payload");
    let tls = ["-h", "localhost", "-p", &*port, "--cafile", &*ca, "-q", "1", "-t", "big"];
    assert_eq!(run(&[&["pub", "-r", "-f", &file][..], &tls].concat()).code, Some(0));
    assert!(keeper.recv().payload == payload, "another payload");
    let mut command = primer_harness::program::command();
    let output = command.args(["sub", "-N", "-C", "1"]).args(tls).output().unwrap();
    assert!(output.status.success() && output.stdout == payload, "{:?}", output.stderr);
}

#[test]
fn tls_and_plaintext_mismatch_is_logged() {
    let (dir, _) = TestDir::with_certificates();
    let broker = dir.serve(PLAIN);
    let mut plain = primer_harness::Raw::connect(address(&broker, "ssl:default"));
    plain.send(b"\x10\x10\0\x04MQTT\x04\x02\0\x3c\0\x04test");
    let _line = broker.wait_for_line("TLS handshake failed:");
    assert_client_rejected(&["-h", "localhost", "-p", &broker.port().to_string(), "--cafile", &dir.arg("ca.pem")]);
    let _line = broker.wait_for_line("expected MQTT, but received a TLS handshake");
}

/// On a listener that takes usernames from certificates, a client without a certificate has no username, whatever it
/// claims. A client whose certificate has no name is rejected.
#[test]
fn claimed_username_is_ignored_without_certificate() {
    let (dir, mut authority) = TestDir::with_certificates();
    let _path = write(dir.path(), "acl", "topic read through/#\ntopic write through/#\nuser van7\ntopic vans/van7\n");
    let _paths = authority.client("", Some("Vans")).write(dir.path(), "nameless");
    let config = "cafile = 'ca.pem'\nuse_identity_as_username = true\n[access]\nacl_file = 'acl'\n";
    let broker = dir.serve(&format!("{PLAIN}{config}"));
    let port = port(&broker, "ssl:default");
    let ca = dir.arg("ca.pem");
    let base = ["-V", "5", "-h", "localhost", "-p", &*port, "--cafile", &*ca, "-q", "1", "-m", "x"];
    let publish = |more: &[&str]| run(&[&["pub"][..], &base, more].concat());
    let cert = dir.arg("van.pem");
    let key = dir.arg("van.key");
    let with_certificate = publish(&["-t", "vans/van7", "--cert", &cert, "--key", &key]);
    assert_eq!((with_certificate.code, &*with_certificate.stderr), (Some(0), ""));
    let liar = publish(&["-t", "vans/van7", "-u", "van7", "-P", "x"]);
    assert!(liar.stderr.to_lowercase().contains("not authori"), "{liar:?}");
    let cert = dir.arg("nameless.pem");
    let key = dir.arg("nameless.key");
    let nameless = publish(&["-t", "through/1", "-u", "van7", "--cert", &cert, "--key", &key]);
    assert_ne!(nameless.code, Some(0), "{nameless:?}");
    let _line = broker.wait_for_line("has no name");
}

/// Regression: a device with a 1 KiB record buffer closed its connection when several small retained messages arrived
/// in one record. Such a device advertises its limit (Maximum Fragment Length, RFC 6066).
#[test]
#[ignore = "needs openssl"]
fn records_respect_max_fragment_length() {
    let mut openssl = peers::command("openssl");
    let (dir, _) = TestDir::with_certificates();
    let broker = dir.serve(PLAIN);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for n in 0..20 {
        publisher.publish_retained(&format!("kept/{n:02}"), [b'x'; 400], 1);
    }
    let address = format!("localhost:{}", port(&broker, "ssl:default"));
    openssl.args(["s_client", "-connect", &address, "-tls1_2", "-maxfraglen", "1024", "-msg", "-ign_eof"]);
    openssl.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut device = openssl.spawn().unwrap();
    let packets = [connect(Version::V311, "device").build(), subscribe(Version::V311, 1, &[("kept/#", 0)])].concat();
    device.stdin.as_mut().unwrap().write_all(&packets).unwrap();
    let mut output = Vec::new();
    let mut stdout = device.stdout.take().unwrap();
    while !output.windows(7).any(|text| text == b"kept/19") {
        let mut some = [0; 4096];
        let n = stdout.read(&mut some).unwrap();
        assert!(n > 0, "openssl ended:\n{}", String::from_utf8_lossy(&output));
        output.extend(&some[..n]);
    }
    device.kill().unwrap();
    device.wait().unwrap();
    // openssl prints `<<< TLS 1.2, RecordHeader [length 0005]`, followed by a line like `    17 03 03 04 00`.
    let text = String::from_utf8_lossy(&output);
    let mut lines = text.lines();
    let mut lengths = Vec::new();
    while let Some(line) = lines.next() {
        if line.contains("<<< TLS 1.2, RecordHeader") || line.contains("<<< TLS 1.0, RecordHeader") {
            let header = lines.next().unwrap().split_ascii_whitespace().map(|byte| u16::from_str_radix(byte, 16));
            lengths.push(header.skip(3).fold(0, |length, byte| length << 8 | byte.unwrap()));
        }
    }
    const CIPHER_BYTES: u16 = 24; // nonce and tag of AES-GCM
    assert!(lengths.len() >= 9 && lengths.iter().all(|length| *length <= 1024 + CIPHER_BYTES), "{lengths:?}");
}
