//! Tests for converting mosquitto.conf files.

use std::path::Path;

use super::{FileCopy, ServicePaths, import, import_for};
use crate::{
    Flags,
    testing::{FakeMachine, problem_lines},
};

fn imported(text: &str) -> (String, String) {
    let machine = FakeMachine::default().file("m.conf", text);
    let imported = import(Path::new("m.conf"), &machine).unwrap_or_else(|faults| panic!("{text}: {faults}"));
    let notes: Vec<String> = imported.notes.iter().map(ToString::to_string).collect();
    let body: Vec<&str> = imported.toml.lines().filter(|line| !line.starts_with('#') && !line.is_empty()).collect();
    for note in &notes {
        assert!(
            imported.toml.contains(&format!("# {}\n", note.replace('\n', "\n# "))),
            "the imported file is missing the note {note}"
        );
    }
    (body.join("\n"), notes.join("\n"))
}

#[track_caller]
fn assert_imported(table: &[(&str, &str)]) {
    for (text, toml) in table {
        assert_eq!(imported(text).0, *toml, "{text}");
    }
}

#[test]
fn options_convert_to_equivalent_keys() {
    assert_imported(&[
        ("", ""),
        ("# a comment\n\n   \n", ""),
        ("allow_anonymous false\npassword_file /p", "[access]\nallow_anonymous = false\npassword_file = \"/p\""),
        ("acl_file /a", "[access]\nacl_file = \"/a\"\ndenied_publish = \"drop\""),
        ("max_inflight_messages 0", "[mqtt]\nreceive_maximum = 65535\nmax_inflight = 65535"),
        (
            "max_queued_messages 5\nmax_queued_bytes 4096",
            "[sessions]\nmax_queued_messages = 5\nmax_queued_bytes = 4096",
        ),
        ("max_queued_messages 0", ""),
        ("max_packet_size 2000", "[mqtt]\nmax_packet_size = 2000"),
        ("max_packet_size 0", "[mqtt]\nmax_packet_size = 268435460"),
        ("message_size_limit 1000", "[mqtt]\nmax_packet_size = 66536"),
        ("max_packet_size 2000\nmessage_size_limit 1000", "[mqtt]\nmax_packet_size = 2000"),
        ("max_keepalive 30", "[mqtt]\nmax_keep_alive = 30"),
        ("memory_limit 2000000", "[node]\nmemory_limit = 2000000"),
        ("memory_limit 0\nglobal_max_connections -1\nset_tcp_nodelay true", ""),
        ("queue_qos0_messages true", "[sessions]\nqueue_qos0 = true"),
        ("retain_available false", "[mqtt]\nretain_available = false"),
        ("persistent_client_expiration 2w", "[mqtt]\nmax_session_expiry = \"14d\""),
        ("persistent_client_expiration 6h", "[mqtt]\nmax_session_expiry = \"6h\""),
        ("sys_interval 0", "[sys]\ninterval = 0"),
        ("persistence true\npersistence_location /var/lib/mosquitto/", "[storage]\ndirectory = \"/var/lib/primer\""),
        ("persistence false\npersistence_location /x", ""),
        ("log_type error\nlog_type warning\nlog_dest stderr", "[log]\nlevel = \"info\""),
        ("log_type none", "[log]\nlevel = \"error\""),
        ("log_type all", "[log]\nlevel = \"debug\""),
        ("max_qos 1", "[mqtt]\nmax_qos = 1"),
        ("max_connections 7", "[mqtt]\nmax_connections = 7"),
    ]);
}

#[test]
fn listeners_and_access_settings_are_converted() {
    assert_imported(&[
        (
            "allow_anonymous true\nlistener 1883",
            "[access]\nallow_anonymous = true\n[listeners.tcp.1883]\nbind = \":1883\"",
        ),
        (
            "listener 1883\npassword_file /p",
            "[access]\nallow_anonymous = false\npassword_file = \"/p\"\n[listeners.tcp.1883]\nbind = \":1883\"",
        ),
        ("listener 1883", "[access]\nallow_anonymous = false\n[listeners.tcp.1883]\nenabled = false\nbind = \":1883\""),
        (
            "allow_anonymous true\nport 1\nlistener 2\nbind_address 127.0.0.1",
            "[access]\nallow_anonymous = true\n[listeners.tcp.default]\nbind = \"127.0.0.1:1\"\n\
             [listeners.tcp.2]\nbind = \":2\"",
        ),
        (
            "allow_anonymous true\nport 1884\nbind_address 127.0.0.1\nmax_connections 9",
            "[access]\nallow_anonymous = true\n[listeners.tcp.default]\nbind = \"127.0.0.1:1884\"\nmax_connections = 9",
        ),
        (
            "password_file /p\nlistener 1883\nuse_username_as_clientid true",
            "[access]\nallow_anonymous = false\npassword_file = \"/p\"\n[listeners.tcp.1883]\nbind = \":1883\"\n\
             use_username_as_clientid = true",
        ),
        (
            "allow_anonymous true\nlistener 1883 ::1",
            "[access]\nallow_anonymous = true\n[listeners.tcp.1883]\nbind = \"[::1]:1883\"",
        ),
        (
            "allow_anonymous true\nlistener 1883 localhost\nlistener 1883 127.0.0.2",
            "[access]\nallow_anonymous = true\n[listeners.tcp.1883]\nbind = \"localhost:1883\"\n\
             [listeners.tcp.1883-2]\nbind = \"127.0.0.2:1883\"",
        ),
        (
            "allow_anonymous true\nlistener 1\nsocket_domain ipv4",
            "[access]\nallow_anonymous = true\n[listeners.tcp.1]\nbind = \"0.0.0.0:1\"",
        ),
        (
            "allow_anonymous true\nlistener 0 /run/m.sock",
            "[access]\nallow_anonymous = true\n[listeners.unix.socket]\nbind = \"/run/m.sock\"",
        ),
        (
            "allow_anonymous true\nlistener 9001\nprotocol websockets\nwebsockets_origin https://a",
            "[access]\nallow_anonymous = true\n[listeners.ws.9001]\nbind = \":9001\"\npath = \"*\"\n\
             origins = [\"https://a\"]",
        ),
        (
            "allow_anonymous false\nlistener 8883\ncertfile /c\nkeyfile /k\ncafile /ca\ncrlfile /crl\n\
             require_certificate true\nuse_identity_as_username true\ntls_version tlsv1.3",
            "[access]\nallow_anonymous = false\n[listeners.ssl.8883]\nbind = \":8883\"\ncertfile = \"/c\"\n\
             keyfile = \"/k\"\n\
             cafile = \"/ca\"\ncrlfile = \"/crl\"\nuse_identity_as_username = true\ntls_version = \"1.3\"\n\
             require_certificate = true",
        ),
        (
            "per_listener_settings true\nlistener 1883 127.0.0.1\nallow_anonymous true\n\
             listener 8084\nprotocol websockets\n\
             certfile /c\nkeyfile /k\nallow_anonymous false\npassword_file /p",
            "[listeners.tcp.1883]\nbind = \"127.0.0.1:1883\"\nseparate_access = true\nallow_anonymous = true\n\
             [listeners.wss.8084]\nbind = \":8084\"\npath = \"*\"\ncertfile = \"/c\"\nkeyfile = \"/k\"\n\
             password_file = \"/p\"\nseparate_access = true\nallow_anonymous = false",
        ),
    ]);
}

#[test]
fn unsupported_options_are_reported_with_line_number() {
    for (text, note) in [
        ("\nautosave_interval 60", "m.conf:2: autosave_interval: Primer writes each message"),
        (
            "plugin /usr/lib/x.so\nplugin_opt_password secret",
            "m.conf:1: plugin: listeners disabled: Primer cannot load",
        ),
        ("upgrade_outgoing_qos true", "m.conf:1: upgrade_outgoing_qos: messages are delivered at the lower"),
        ("log_dest file /var/log/m.log", "m.conf:1: log_dest: Primer logs to stderr"),
        ("log_type warning", "m.conf:1: log_type: `log.level` is set to info"),
        ("persistence true", "m.conf:1: persistence: Primer uses its own data directory\nhint: stop mosquitto"),
        ("listener 1883", "m.conf:1: listener: listener disabled: it has no users"),
        ("listener 1883 eth0.example", "m.conf:1: listener: listener skipped: \"eth0.example\" is not an IP address"),
        ("listener 1883\nmount_point a/", "m.conf:2: mount_point: listener disabled: mount points are not supported"),
        ("listener 8883\ncafile /ca", "m.conf:2: cafile: ignored because the listener does not use TLS"),
        ("listener 8883\ncapath /ca", "m.conf:2: capath: client certificates are not required"),
        (
            "listener 80\nprotocol http_api",
            "m.conf:2: protocol: listener skipped: protocol \"http_api\" is not supported",
        ),
        ("listener 1883\nenable_proxy_protocol 2", "m.conf:2: enable_proxy_protocol: all addresses are trusted"),
        ("listener 1\nlistener 2\nmax_qos 1", "m.conf:3: max_qos: `mqtt.max_qos` applies to all listeners"),
        ("listener 8883\ncertfile c\nkeyfile /k", "m.conf:2: certfile: relative paths are resolved against"),
        ("listener 8883\ncertfile /c\nkeyfile /k\ntls_version tlsv1.1", "m.conf:4: tls_version: TLS 1.2 is the oldest"),
        ("max_queued_messages 100", "Primer drops the oldest message instead of the newest"),
    ] {
        let notes = imported(text).1;
        assert!(notes.contains(note), "{text}\n{notes}");
        assert!(!notes.contains("secret"), "{notes}");
    }
}

#[test]
fn invalid_lines_are_rejected() {
    for (text, fault) in [
        ("\nlistener abc", "m.conf:2: listener: must be a port number from 0 to 65535, got \"abc\""),
        ("port 70000", "m.conf:1: port: must be a port number from 0 to 65535, got \"70000\""),
        ("max_qos 3", "m.conf:1: max_qos: must be an integer from 0 to 2, got 3"),
        ("max_inflight_messages many", "m.conf:1: max_inflight_messages: must be an integer from 1 to 65,535"),
        ("retain_available perhaps", "m.conf:1: retain_available: must be true or false, got \"perhaps\""),
        (
            "persistent_client_expiration 5",
            "m.conf:1: persistent_client_expiration: must be a number followed by h, d, w, m or y",
        ),
        ("persistence maybe", "m.conf:1: persistence: must be true or false, got \"maybe\""),
        ("message_size_limit -1", "m.conf:1: message_size_limit: must be a number of bytes, got \"-1\""),
        ("include_dir /none", "m.conf:1: include_dir: failed to read /none"),
        ("clientid_prefixes a-", "m.conf:1: clientid_prefixes: not supported"),
        (
            "\nalow_anonymous true",
            "m.conf:2: alow_anonymous: unknown mosquitto option\nhint: did you mean `allow_anonymous`?",
        ),
        ("bridge_cafiel /x", "m.conf:1: bridge_cafiel: unknown mosquitto option\nhint: did you mean `bridge_cafile`?"),
        ("some_other_thing 1", "m.conf:1: some_other_thing: unknown mosquitto option\nhint: remove the line"),
        ("max_connections 1 2\n", "m.conf:1: max_connections: must be an integer of at least 1, got \"1 2\""),
    ] {
        let machine = FakeMachine::default().file("m.conf", text);
        let faults = import(Path::new("m.conf"), &machine).map(|it| it.toml).unwrap_err().to_string();
        assert!(faults.contains(fault), "{text}\n{faults}");
        assert!(problem_lines(&faults).iter().all(|line| line.starts_with("m.conf:")), "{faults}");
    }
    let faults = import(Path::new("none.conf"), &FakeMachine::default()).map(|it| it.toml).unwrap_err().to_string();
    assert!(faults.starts_with("none.conf: failed to read file"), "{faults}");
}

#[test]
fn listener_is_disabled_if_import_weakens_security() {
    const TLS: &str = "listener 8883\ncertfile /c\nkeyfile /k\n";
    for (text, word) in [
        ("psk_file /p\nlistener 8883\npsk_hint x".to_owned(), "psk_hint: listener disabled: TLS-PSK is not supported"),
        (
            "listener 8883\npsk_hint x\nuse_identity_as_username true".to_owned(),
            "is not supported\nhint: set `certfile`",
        ),
        (
            "per_listener_settings TRUE\nlistener 8883\npsk_file /p".to_owned(),
            "m.conf:3: psk_file: listener disabled: TLS-PSK",
        ),
        ("psk_hint x\nport 8883".to_owned(), "m.conf:1: psk_hint: listener disabled: TLS-PSK"),
        ("listener 8883\nprotocol websockets\npsk_hint x".to_owned(), "m.conf:3: psk_hint: listener disabled: TLS-PSK"),
        ("psk_hint x".to_owned(), "m.conf:1: psk_hint: listener disabled: TLS-PSK"),
        ("listener 8883\ncertfile /c".to_owned(), "m.conf:2: certfile: listener disabled: TLS requires a private key"),
        ("listener 8883\nkeyfile /c".to_owned(), "m.conf:2: keyfile: listener disabled: TLS requires a certificate"),
        (
            "listener 1883\nuse_identity_as_username 1".to_owned(),
            "m.conf:2: use_identity_as_username: listener disabled: client cert",
        ),
        ("listener 1883\nconnection b\naddress h\nrequire_certificate true".to_owned(), "m.conf:4: require_cert"),
        (format!("{TLS}capath /x\nrequire_certificate true"), "m.conf:4: capath: listener disabled: CA directories"),
        (format!("{TLS}tls_keyform engine"), "m.conf:4: tls_keyform: listener disabled: only PEM"),
        ("listener 1883\nmount_point a/".to_owned(), "m.conf:2: mount_point: "),
        ("listener 1883\nbind_interface eth0".to_owned(), "m.conf:2: bind_interface: "),
        ("listener 1883\nsocket_domain ipv6".to_owned(), "m.conf:2: socket_domain: "),
        ("listener 1883\nproxy_protocol_v2_require_tls true".to_owned(), "m.conf:2: proxy_protocol_v2_require_tls: "),
    ] {
        let (toml, notes) = imported(&text);
        assert!(toml.contains("]\nenabled = false\nbind = ") && notes.contains(word), "{text}\n{toml}\n{notes}");
        let tells_tls = text.contains("psk_") || text.contains("certfile") || text.contains("keyfile");
        assert!(!tells_tls || !toml.contains("listeners.tcp") && !toml.contains("listeners.ws."), "{toml}");
    }
    for text in [
        format!("{TLS}capath /x"),
        format!("{TLS}psk_hint x\ntls_keyform pem"),
        "psk_file /p\nlistener 1883\nuse_identity_as_username false".to_owned(),
        "listener 1883 127.0.0.1\nbind_interface lo\nuse_username_as_clientid false".to_owned(),
    ] {
        let (toml, _) = imported(&format!("allow_anonymous true\n{text}"));
        assert!(!toml.contains("enabled"), "{text}\n{toml}");
    }
}

#[test]
fn unknown_plugin_disables_its_listeners() {
    for plugin in ["auth_plugin /x.so", "plugin /x.so", "global_plugin /x.so"] {
        for rest in ["", "\nallow_anonymous true\nlistener 1883", "\npassword_file /p\nlistener 1883"] {
            let (toml, notes) = imported(&format!("{plugin}{rest}"));
            assert_eq!(toml.matches("]\nenabled = false").count(), toml.matches("[listeners.").count(), "{toml}");
            assert!(toml.contains("[listeners.") && notes.contains("listeners disabled"), "{toml}\n{notes}");
        }
    }
    let each = "listener 1\nallow_anonymous true\nplugin /x.so\nlistener 2\nallow_anonymous true";
    let (toml, _) = imported(&format!("per_listener_settings true\n{each}"));
    assert!(toml.contains("[listeners.tcp.1]\nenabled = false") && toml.contains("[listeners.tcp.2]\nbind"), "{toml}");
}

/// Regression test: both imports admitted anonymous clients that mosquitto rejects.
#[test]
fn include_order_and_listener_scope_match_mosquitto() {
    let with = |main: &str, files: [(&str, &str); 2]| {
        let machine =
            FakeMachine::default().folder("/d").file("/p", "").file("m.conf", &format!("{main}include_dir /d"));
        let machine = files.iter().fold(machine, |machine, (name, text)| machine.file(name, text));
        import(Path::new("m.conf"), &machine).unwrap()
    };
    let secure = ("/d/Security.conf", "allow_anonymous false\npassword_file /p");
    let imported = with("", [("/d/default.conf", "listener 1\nallow_anonymous true"), secure]);
    assert!(imported.toml.contains("allow_anonymous = false") && !imported.differs(), "{}", imported.toml);
    let files = [("/d/a.conf", "listener 1\npassword_file /p"), ("/d/b.conf", "allow_anonymous true")];
    let imported = with("per_listener_settings true\n", files);
    assert!(!imported.toml.contains("allow_anonymous = true") && imported.differs(), "{}", imported.toml);
}

#[test]
fn go_auth_http_backend_converts_to_hook() {
    let options = "backends http\nhttp_register user\nhttp_host auth\nhttp_port 81\nhttp_getuser_uri /user";
    let options: String = options.lines().flat_map(|line| ["\nauth_opt_", line]).collect();
    let (toml, _) = imported(&format!("listener 1\nauth_plugin /go-auth.so{options}"));
    assert!(toml.contains("url = \"http://auth:81/user\"") && !toml.contains("enabled"), "{toml}");
}

#[test]
fn report_lists_behavior_differences_first() {
    let text = "autosave_interval 1\nmax_queued_messages 0\nlog_dest syslog\nconnection a\naddress h\nbridge_psk 00\n\
                allow_zero_length_clientid false";
    let machine = FakeMachine::default().file("m.conf", text);
    let imported = import(Path::new("m.conf"), &machine).unwrap();
    let report = imported.report_text();
    let headings: Vec<&str> =
        problem_lines(&report).into_iter().map(|line| line.split(": ").nth(1).unwrap_or(line)).collect();
    assert_eq!(
        headings,
        [
            "Differences from mosquitto:",
            "bridge_psk",
            "allow_zero_length_clientid",
            "Notes:",
            "max_queued_messages",
            "Options that are no longer needed:",
            "autosave_interval",
            "log_dest"
        ]
    );
    for line in report.lines() {
        assert!(imported.toml.contains(&format!("# {line}\n")), "{line}");
    }
}

#[test]
fn generated_config_loads_successfully() {
    let text = "
per_listener_settings false
include_dir /etc/mosquitto/conf.d
persistence true
persistence_location /var/lib/mosquitto/
log_dest syslog
user mosquitto
max_inflight_messages 40
password_file /etc/mosquitto/passwd
";
    let machine = FakeMachine::default()
        .file("/etc/mosquitto/mosquitto.conf", text)
        .file("/etc/mosquitto/conf.d/20-tls.conf", "listener 8883\ncertfile /c\nkeyfile /k\n")
        .file("/etc/mosquitto/conf.d/10-plain.conf", "listener 1883 127.0.0.1\n")
        .file("/etc/mosquitto/conf.d/README", "this is no configuration")
        .file("/etc/mosquitto/passwd", "")
        .file("/c", "")
        .file("/k", "");
    let imported = import(Path::new("/etc/mosquitto/mosquitto.conf"), &machine).unwrap();
    let names: Vec<String> = imported.notes.iter().map(|note| note.problem.origin.to_string()).collect();
    let lines = [4, 6, 7].map(|line| format!("/etc/mosquitto/mosquitto.conf:{line}"));
    assert!(lines.iter().all(|line| names.contains(line)), "{names:?}");
    let machine = machine.file("primer.toml", &imported.toml);
    let settings = machine.load(&Flags::default()).unwrap();
    let names: Vec<&str> = settings.broker.listeners.iter().map(|it| it.name.as_str()).collect();
    assert_eq!(names, ["tcp:1883", "ssl:8883"]);
    assert_eq!(settings.access.files.password_file.as_deref(), Some(Path::new("/etc/mosquitto/passwd")));
    assert!(!settings.access.allow_anonymous);
    assert_eq!(settings.broker.protocol.inflight_max, 40);
}

/// On Debian, only the mosquitto user can read the passwords, ACLs and keys, and the Primer service runs as a different
/// user.
#[test]
fn service_import_copies_mosquitto_owned_files() {
    let text = "persistence true\npersistence_location /srv/mqtt\npassword_file /etc/mosquitto/passwd\n\
                acl_file /etc/mosquitto/acl\nlistener 8883\ncertfile /etc/mosquitto/certs/server.pem\n\
                keyfile /etc/mosquitto/private/server.pem\nlistener 9001\nprotocol websockets\n\
                certfile /etc/mosquitto/certs/server.pem\nkeyfile /etc/mosquitto/private/server.pem\n\
                listener 0 /run/mosquitto/m.sock\n";
    let machine = FakeMachine::default().file("m.conf", text);
    let imported = import_for(Path::new("m.conf"), &machine, Some(&ServicePaths::default())).unwrap();
    let copies = [
        ("/etc/mosquitto/passwd", "/etc/primer/passwd"),
        ("/etc/mosquitto/acl", "/etc/primer/acl"),
        ("/etc/mosquitto/certs/server.pem", "/etc/primer/server.pem"),
        ("/etc/mosquitto/private/server.pem", "/etc/primer/2-server.pem"),
    ];
    assert_eq!(imported.copies, copies.map(|(from, to)| FileCopy { from: from.into(), to: to.into() }));
    let body: String =
        imported.toml.lines().filter(|line| !line.starts_with('#')).map(|line| line.to_owned() + "\n").collect();
    assert!(!body.contains("mosquitto") && !body.contains("/srv"), "{body}");
    for expected in [
        "directory = \"/var/lib/primer\"",
        "bind = \"/run/primer/m.sock\"",
        "[listeners.unix.operators]\nbind = \"/run/primer/primer.sock\"\nmode = \"0600\"\noperators = true",
    ] {
        assert!(body.contains(expected), "{expected}: {body}");
    }
}

/// The operator socket is also a listener, but must not replace mosquitto's implicit local listener.
#[test]
fn service_import_keeps_default_localhost_listener() {
    let machine = FakeMachine::default().file("m.conf", "");
    let imported = import_for(Path::new("m.conf"), &machine, Some(&ServicePaths::default())).unwrap();
    assert!(imported.toml.contains("[listeners.tcp.default]\nbind = \"localhost:1883\""), "{}", imported.toml);
}
