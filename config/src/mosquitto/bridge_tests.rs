//! Tests for converting mosquitto bridges, covering each row of the table in docs/guides/from-mosquitto.md.

use std::path::Path;

use crate::{
    Flags,
    mosquitto::{ImportedConfig, ReportSection, ServicePaths, import, import_for},
    testing::{FakeMachine, problem_lines},
};

const HEAD: &str = "connection b\naddress h\n";

/// Keys emitted because mosquitto's defaults differ from Primer's.
const DEFAULTS: &str = "notify = \"$SYS/broker/connection/%c/state\"\nversion = \"3.1.1\"";

/// Imports a file, and checks that the result is a valid configuration.
#[track_caller]
fn imported(text: &str) -> ImportedConfig {
    let machine = FakeMachine::default().file("m.conf", text).file("/acl", "");
    let imported = import(Path::new("m.conf"), &machine).unwrap_or_else(|faults| panic!("{text}: {faults}"));
    let loaded = machine.file("primer.toml", &imported.toml).load(&Flags::default());
    assert!(!loaded.unwrap_or_else(|faults| panic!("{text}: {faults}")).bridges.is_empty(), "{text}");
    imported
}

/// Returns the lines of the primer.toml, without comments.
#[track_caller]
fn body(text: &str) -> String {
    let toml = imported(text).toml;
    toml.lines().filter(|line| !line.starts_with('#') && !line.is_empty()).collect::<Vec<_>>().join("\n")
}

/// Asserts which keys each set of options adds to the bridge defined by `head`.
#[track_caller]
fn assert_keys(head: &str, table: &[(&str, &str)]) {
    let defaults = body(head);
    for (text, keys) in table {
        let body = body(&format!("{head}{text}"));
        let added: Vec<_> = body.lines().filter(|line| !defaults.lines().any(|other| other == *line)).collect();
        assert_eq!(added.join("; "), *keys, "{text}");
    }
}

#[test]
fn connections_convert_to_bridge_tables() {
    assert_eq!(body(HEAD), format!("[bridges.b]\naddress = \"mqtt://h:1883\"\n{DEFAULTS}"));
    assert_eq!(
        body("connection a b\naddresses h:1 ::1:2 [::2]:3 # stand-ins\nconnection a/b\naddress i\nbridge_capath /c"),
        format!(
            "[bridges.a-b]\naddress = [\"mqtt://h:1\", \"mqtt://[::1]:2\", \"mqtt://[::2]:3\"]\n{DEFAULTS}\n\
             [bridges.a-b-2]\naddress = \"mqtts://i:1883\"\ncapath = \"/c\"\n{DEFAULTS}"
        )
    );
}

#[test]
fn topics_become_mappings() {
    assert_keys(
        HEAD,
        &[
            ("topic #", r##"[[bridges.b.out]]; topic = "#"; qos = 0"##),
            ("topic a/# out 1 l/ r/", r##"[[bridges.b.out]]; topic = "l/a/#"; to = "r/a/#"; qos = 1"##),
            ("topic +/t in 2 l/ r/", r#"[[bridges.b.in]]; topic = "r/+/t"; to = "l/+/t"; qos = 2"#),
            ("topic # out 1 \"\" r/", r##"[[bridges.b.out]]; topic = "#"; to = "r/#"; qos = 1"##),
            ("topic # in 1 l/ # a comment", r##"[[bridges.b.in]]; topic = "#"; to = "l/#"; qos = 1"##),
            ("topic \"\" out 1 one other", r#"[[bridges.b.out]]; topic = "one"; to = "other"; qos = 1"#),
            ("topic \"a b\" in", r#"[[bridges.b.in]]; topic = "a b"; qos = 0"#),
            (
                "topic t both 1 l/ r/",
                "[[bridges.b.out]]; topic = \"l/t\"; to = \"r/t\"; qos = 1; \
                 [[bridges.b.in]]; topic = \"r/t\"; to = \"l/t\"; qos = 1",
            ),
        ],
    );
}

#[test]
fn session_options_convert_to_keys() {
    let login = r#"client_id = "c"; password = "p w"; username = "u""#;
    assert_keys(
        HEAD,
        &[
            ("remote_clientid c\nremote_username u\nremote_password p w", login),
            ("clientid c\nusername u\npassword p w", login),
            ("cleansession false", ""),
            ("cleansession true\nbridge_session_expiry_interval 60", r#"session_expiry = "0s""#),
            ("bridge_session_expiry_interval 3600", r#"session_expiry = "1h""#),
            ("bridge_session_expiry_interval 4294967295", ""),
            ("keepalive_interval 20", r#"keep_alive = "20s""#),
            ("restart_timeout 20", r#"retry = ["20s"]"#),
            ("restart_timeout 5 30 60", r#"retry = ["5s", "30s", "1m"]"#),
            ("round_robin true", "prefer_first = false"),
            ("round_robin false\nstart_type automatic", ""),
            ("start_type lazy", r#"lazy = { age = "5m", idle = "1m", messages = 10 }"#),
            ("threshold 3\nstart_type lazy\nidle_timeout 7", r#"lazy = { age = "5m", idle = "7s", messages = 3 }"#),
            ("notification_topic up", r#"notify = "up""#),
            ("notifications true\nclientid c", r#"client_id = "c""#),
            ("notification_topic up\nnotifications false", ""),
            ("notification_topic up\nnotifications_local_only true", r#"notify = "up"; notify_remote = false"#),
            ("bridge_protocol_version mqttv31", r#"version = "3.1""#),
            ("bridge_protocol_version mqttv311", ""),
            ("bridge_protocol_version mqttv50", r#"version = "5.0""#),
            ("bridge_outgoing_retain false", "retain = false"),
            ("bridge_receive_maximum 7", "receive_maximum = 7"),
            ("bridge_max_packet_size 2048", r#"max_packet_size = "2K""#),
            ("bridge_max_packet_size 0\nbridge_tcp_user_timeout 0", ""),
            ("bridge_max_topic_alias 0", "topic_alias_maximum = 0"),
            ("bridge_bind_address 192.0.2.1", r#"bind = "192.0.2.1""#),
            ("bridge_tcp_keepalive 20 5 3", r#"tcp_user_timeout = "35s""#),
            ("bridge_tcp_user_timeout 9500\nbridge_tcp_keepalive 20 5 3", r#"tcp_user_timeout = "10s""#),
            ("bridge_tls_use_os_certs true", r#"address = "mqtts://h:1883"; tls_use_os_certs = true"#),
            ("bridge_identity i\nbridge_psk 00ff", r#"enabled = false; address = "mqtts://h:1883""#),
            ("bridge_certfile /c\nbridge_keyfile /k\nbridge_require_ocsp true", ""),
        ],
    );
}

#[test]
fn tls_options_convert_to_keys() {
    let head = format!("{HEAD}bridge_cafile /ca\n");
    assert_eq!(body(&head), format!("[bridges.b]\naddress = \"mqtts://h:1883\"\ncafile = \"/ca\"\n{DEFAULTS}"));
    assert_keys(
        &head,
        &[
            ("bridge_capath /d", r#"capath = "/d""#),
            ("bridge_certfile /c\nbridge_keyfile /k", r#"certfile = "/c"; keyfile = "/k""#),
            ("bridge_alpn mqtt\nbridge_insecure true", r#"alpn = "mqtt"; insecure = true"#),
            ("bridge_tls_version tlsv1.3", r#"tls_version = "1.3""#),
            ("bridge_ciphers ECDHE-RSA-AES128-GCM-SHA256:!aNULL", r#"ciphers = "ECDHE-RSA-AES128-GCM-SHA256""#),
            ("bridge_ciphers HIGH\nbridge_tls_version tlsv1.1\nbridge_require_ocsp false", ""),
            ("bridge_require_ocsp true", "enabled = false"),
        ],
    );
}

#[test]
fn unmapped_options_are_reported_in_correct_section() {
    use ReportSection::{Different, Needless, Other};
    for (line, group, expected) in [
        ("local_clientid secret", Needless, "do not log in"),
        ("local_username secret", Needless, "do not log in"),
        ("local_password secret", Needless, "do not log in"),
        ("remote_password secret", Other, "`password_file`"),
        ("local_cleansession true", Other, "`ttl`"),
        ("start_type once", Other, "always reconnect"),
        ("start_type lazy", Other, "5 minutes"),
        ("threshold 5", Needless, "start_type lazy"),
        ("try_private false", Needless, "detected automatically"),
        ("bridge_attempt_unsubscribe false", Needless, "automatically unsubscribe"),
        ("bridge_reload_type immediate", Needless, "immediately"),
        ("bridge_ciphers_tls1.3 TLS_AES_128_GCM_SHA256", Other, "all TLS 1.3 cipher suites"),
        ("bridge_ciphers HIGH", Other, "unsupported ciphers: HIGH"),
        ("bridge_tls_version tlsv1.1", Other, "oldest"),
        ("bridge_cafile ca.crt", Other, "relative path"),
        ("bridge_identity secret", Different, "bridge disabled"),
        ("bridge_psk secret", Different, "bridge disabled"),
        ("bridge_require_ocsp true", Different, "bridge disabled"),
        ("topic live/#", Other, "qos = 1"),
    ] {
        let imported = imported(&format!("{HEAD}bridge_capath /c\ntopic a/# both 1 l/ r/\n{line}"));
        let note = imported.notes.iter().find(|note| note.to_string().starts_with("m.conf:5: "));
        assert!(
            note.is_some_and(|note| note.group == group && note.to_string().contains(expected)),
            "{line}: {note:?}"
        );
        assert!(!imported.report_text().contains("secret"), "{line}");
    }
    assert!(body(&format!("acl_file /acl\n{HEAD}topic a/# both 1")).contains("restrict_bridges = false"));
}

#[test]
fn invalid_bridge_option_is_rejected() {
    for (text, fault) in [
        ("topic a/#/b", "3: topic: invalid topic filter \"a/#/b\""),
        ("topic a sideways", "3: topic: direction must be out, in or both, got \"sideways\""),
        ("topic a out 3", "3: topic: \"a\": `qos` must be 0, 1 or 2"),
        ("topic \"\" out 1 a", "3: topic: an empty pattern requires"),
        ("cleansession perhaps", "3: cleansession: must be true or false, got \"perhaps\""),
        ("keepalive_interval soon", "3: keepalive_interval: invalid or out-of-range integer \"soon\""),
        ("start_type manual", "3: start_type: must be automatic, lazy or once, got \"manual\""),
        ("bridge_protocol_version mqttv6", "3: bridge_protocol_version: MQTT version must be"),
        ("bridge_tcp_keepalive 5", "3: bridge_tcp_keepalive: must have the form IDLE INTERVAL COUNT"),
        ("restart_timeout 30 5", "1: connection: b: retry: "),
        ("connection c", "3: connection: c: address: "),
    ] {
        let machine = FakeMachine::default().file("m.conf", &format!("{HEAD}{text}"));
        let faults = import(Path::new("m.conf"), &machine).unwrap_err().to_string();
        assert!(
            faults.starts_with(&format!("m.conf:{fault}")) && problem_lines(&faults).len() == 1,
            "{text}\n{faults}"
        );
    }
    let faults = import(Path::new("m.conf"), &FakeMachine::default().file("m.conf", "topic #")).unwrap_err();
    assert!(faults.to_string().contains("must follow a `connection` line"), "{faults}");
}

#[test]
fn service_import_copies_certificates_except_system_cas() {
    let text = format!("{HEAD}bridge_cafile /etc/ssl/certs/all.crt\nbridge_certfile /m/a.crt\nbridge_keyfile /m/a.key");
    let machine = FakeMachine::default().file("m.conf", &text);
    let imported = import_for(Path::new("m.conf"), &machine, Some(&ServicePaths::default())).unwrap();
    let copied: Vec<_> = imported.copies.iter().map(|copy| copy.from.to_str().unwrap()).collect();
    assert_eq!(copied, ["/m/a.crt", "/m/a.key"]);
    let keys = "cafile = \"/etc/ssl/certs/all.crt\"\ncertfile = \"/etc/primer/a.crt\"\nkeyfile = \"/etc/primer/a.key\"";
    assert!(imported.toml.contains(keys), "{}", imported.toml);
}
