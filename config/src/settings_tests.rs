//! Tests for configuration layering, error reporting and the resulting options.

use std::net::Ipv4Addr;

use primer_broker::options::{Bind, CertificateName};

use super::*;
use crate::{
    explain,
    testing::{FakeMachine, problem_lines},
};

fn with(text: &str) -> FakeMachine {
    FakeMachine::default().file("primer.toml", text)
}

fn flags(keys: &[(&str, &str)]) -> Flags {
    let keys = keys.iter().map(|(name, text)| ((*name).to_owned(), vec![(*text).to_owned()])).collect();
    Flags { keys, ..Flags::default() }
}

fn load_text(text: &str) -> Settings {
    with(text).load(&Flags::default()).unwrap_or_else(|faults| panic!("{text}: {faults}"))
}

fn faults(machine: &FakeMachine) -> String {
    machine.load(&Flags::default()).map(|_| ()).unwrap_err().to_string()
}

fn binds(settings: &Settings) -> Vec<String> {
    let of = |bind: &Bind| match bind {
        Bind::Tcp(address) => address.to_string(),
        Bind::IfPresent(address) => format!("{address}?"),
        Bind::Unix { path, mode } => format!("{} {mode:o}", path.display()),
        _ => String::new(),
    };
    settings.broker.listeners.iter().map(|listener| format!("{} {}", listener.name, of(&listener.bind))).collect()
}

#[test]
fn empty_config_matches_broker_defaults() {
    let settings = FakeMachine::default().load(&Flags::default()).unwrap();
    assert_eq!(binds(&settings), ["tcp:default 127.0.0.1:1883", "tcp:default [::1]:1883?"]);
    let mut broker = settings.broker.clone();
    let defaults = Options::default();
    // Names and memory depend on the machine. All other options should match the crates' defaults.
    broker.listeners = defaults.listeners.clone();
    assert_eq!(broker.node.memory_bytes_max >> 29, if cfg!(target_pointer_width = "32") { 1 } else { 4 });
    broker.node.memory_bytes_max = defaults.node.memory_bytes_max;
    assert_eq!(format!("{broker:?}"), format!("{defaults:?}"));
    assert!(settings.access.allow_anonymous && settings.access.users.is_empty() && settings.warnings.is_empty());
    assert_eq!((settings.log.level.as_str(), settings.log.is_json), ("info", false));
    assert_eq!((settings.rules, settings.drain_timeout), (None, Duration::from_secs(5)));
    let stored = load_text("[storage]\ndirectory = 'd'").broker.data.unwrap();
    let defaults = StoreOptions { budget_bytes: 512 << 20, ..StoreOptions::default() };
    assert_eq!(
        format!("{:?}", stored.store),
        format!("{defaults:?}"),
        "the default budget must be half of the free space"
    );
    assert_eq!(stored.directory, Path::new("d"));
}

/// Regression test: the store's own files were not counted as free space, so the limit shrank on every start and the
/// next publish silently evicted acknowledged messages.
#[test]
fn default_disk_limit_accounts_for_existing_data() {
    const MIB: u64 = 1 << 20;
    let limit = |free, used| {
        let machine =
            FakeMachine::default().file("primer.toml", "[storage]\ndirectory = 'd'").disk(free * MIB, used * MIB);
        machine.load(&Flags::default()).unwrap().broker.data.unwrap().store.budget_bytes / MIB
    };
    assert_eq!(limit(150, 0), 75);
    assert_eq!(limit(110, 40), 75, "after a restart");
    assert_eq!(limit(60, 75), 112, "other data has filled the disk");
    assert_eq!(limit(0, 75), 75, "no free space");
    assert_eq!(limit(10, 0), 35, "the least");
    assert_eq!(limit(1 << 20, 0), 4096);
    assert_eq!(limit(1 << 20, 6000), 9000, "a previous run had a larger limit");
}

/// Regression test: restarting on a disk that another program had filled deleted the oldest records.
#[test]
fn default_limit_on_full_disk_fits_existing_logs() {
    let mut machine = with("[storage]\ndirectory = 'd'").disk(0, 700 << 20);
    machine.log_bytes = 690 << 20;
    assert_eq!(machine.load(&Flags::default()).unwrap().broker.data.unwrap().store.budget_bytes, 800 << 20);
}

#[test]
fn network_type_sets_default_failover_timeout() {
    for (keys, seconds) in [("", 3), ("network = 'wan'", 30), ("network = 'wan'\nfailover_timeout = '8s'", 8)] {
        let settings = with(&format!("[cluster]\n{keys}")).load(&Flags::default()).unwrap();
        assert_eq!(settings.broker.cluster.failover_timeout, Duration::from_secs(seconds));
    }
}

#[test]
fn later_layers_override_earlier_and_record_origin() {
    let file =
        "include = 'conf.d/*.toml'\n[mqtt]\nmax_qos = 0\nreceive_maximum = 1\nmax_inflight = 1\nmax_packet_size = 16\n";
    let machine = with(file)
        .file("conf.d/20.toml", "[mqtt]\nmax_inflight = 3\n")
        .file("conf.d/10.toml", "[mqtt]\nreceive_maximum = 2\nmax_inflight = 2\nmax_packet_size = 17")
        .file("conf.d/.hidden.toml", "nonsense")
        .file("conf.d/notes.txt", "nonsense")
        .variable("PRIMER_MQTT__MAX_INFLIGHT", "4")
        .variable("PRIMER_MQTT__MAX_PACKET_SIZE", "18");
    let settings =
        machine.load(&Flags { set: vec![("mqtt.max_packet_size".into(), "19".into())], ..flags(&[]) }).unwrap();
    let origins = explain::key(&settings, "mqtt").unwrap();
    for line in [
        "mqtt.max_qos = 0  # primer.toml:3",
        "mqtt.receive_maximum = 2  # conf.d/10.toml:2",
        "mqtt.max_inflight = 4  # PRIMER_MQTT__MAX_INFLIGHT",
        "mqtt.max_packet_size = 19  # --set",
        "mqtt.topic_alias_maximum = 32  # default",
    ] {
        assert!(origins.contains(line), "{line} not found in {origins}");
    }
    let protocol = &settings.broker.protocol;
    assert_eq!((protocol.qos_max, protocol.receive_maximum), (QoS::AtMostOnce, 2));
    assert_eq!((protocol.inflight_max, protocol.packet_bytes_max), (4, 19));
}

#[test]
fn listener_settings_merge_across_files() {
    let machine = with("include = 'conf.d/*.toml'\n[listeners.tcp.a]\nenabled = false\n[listeners.tcp.b]\nbind = ':1'")
        .file("conf.d/a.toml", "[listeners.tcp.a]\nbind = ':2'\n[listeners.tcp.b]\nmax_connections = 3\n");
    let settings = machine.load(&Flags::default()).unwrap();
    assert_eq!(binds(&settings), ["tcp:b [::]:1"], "a disabled listener must stay disabled");
    assert_eq!(settings.broker.listeners.first().map(|it| it.connections_max), Some(3));
    let machine = machine.variable("PRIMER_LISTENERS__TCP__A__ENABLED", "true");
    assert_eq!(binds(&machine.load(&Flags::default()).unwrap()), ["tcp:a [::]:2", "tcp:b [::]:1"]);
}

#[test]
fn settings_map_to_broker_options() {
    let text = "
[node]\nname = 'n'\nmemory_limit = '2M'\ndrain_timeout = 7
[log]\nlevel = 'warn'\nformat = 'json'
[access]\nallow_anonymous = true\nusers = ['ann:swordfish']
[mqtt]\nmax_keep_alive = 30\nmax_session_expiry = '1d'\nmax_qos = 1\nretain_available = false\ntopic_alias_maximum = 5
response_information = 'r'\nconnect_timeout = '2s'\nallow_duplicate_messages = true\nmax_connections = 3
max_connection_rate = 4
max_publish_rate = 5\nmax_byte_rate = '6K'
[sessions]\nmax_queued_messages = 8\nmax_queued_bytes = '9K'\noverflow = 'dead_letter'\nqueue_qos0 = true
max_outbox = '10K'
disconnect_slow_consumers = true\nshare_strategy = 'sticky'
[storage]\ndirectory = 'data'\nsync = 'each'\ndisk_limit = '1G'\ncommit_delay = '20ms'\ndaily_write_budget = '1G'
[sys]\ninterval = 0
";
    let settings = load_text(text);
    let broker = &settings.broker;
    assert_eq!((broker.node_name.as_str(), broker.node.memory_bytes_max), ("n", 1 << 20));
    assert_eq!(settings.drain_timeout, Duration::from_secs(7));
    assert_eq!(settings.log, LoggingSettings { level: "warn".to_owned(), is_json: true });
    assert_eq!(settings.access.users, [("ann".to_owned(), "swordfish".to_owned())]);
    assert!(settings.access.allow_anonymous);
    let protocol = &broker.protocol;
    assert_eq!((protocol.keep_alive_max_s, protocol.session_expiry_max_s, protocol.alias_maximum), (30, 86_400, 5));
    assert_eq!((protocol.qos_max, protocol.retain_available), (QoS::AtLeastOnce, false));
    assert_eq!(protocol.response_information.as_deref(), Some("r"));
    assert_eq!((broker.connect_timeout, broker.overlap), (Duration::from_secs(2), OverlapPolicy::CopyEach));
    assert_eq!((broker.connections_max, broker.connection_rate_max, broker.publish_rate_max), (3, 4, 5));
    assert_eq!((broker.byte_rate_max, broker.outbox_bytes_max), (6 << 10, 10 << 10));
    assert_eq!((broker.queue.messages_max, broker.queue.bytes_max), (8, 9 << 10));
    assert_eq!((broker.queue.overflow, broker.overflow_to_dead_letters), (OverflowPolicy::Reject, true));
    assert!(broker.queue_qos0 && broker.disconnect_slow_consumers);
    assert_eq!((broker.share, broker.sys_interval), (ShareStrategy::StickyByPublisher, Duration::ZERO));
    let store = &broker.data.as_ref().unwrap().store;
    assert_eq!((store.budget_bytes, store.gather), (1 << 30, Duration::from_millis(20)));
    assert!(matches!(store.sync, StoreSync::Each) && !store.evicts);
    assert_eq!(store.daily_write_budget_bytes, 1 << 30);
}

#[test]
fn listener_settings_map_to_broker_options() {
    let text = "
[listeners.tcp.lan]\nbind = ['127.0.0.1:1883', ':1884']\nmax_connections = 5
allow_anonymous = true\nproxies = ['10.0.0.0/8']
[listeners.tcp.off]\nenabled = false\nbind = 'localhost:1883'
[listeners.wss.web]\nbind = 8084\ncertfile = 'c'\nkeyfile = '/k'\ncafile = 'ca'\ncrlfile = 'crl'
require_certificate = true\nuse_subject_as_username = true\ntls_version = '1.3'
certificates = [{ certfile = 'c', keyfile = '/k' }]
path = '/m'\norigins = ['https://a']
[listeners.unix.here]\nbind = 's'\nmode = '0600'
[access]\nusers = ['a:b']
";
    let machine = FakeMachine::default()
        .file("etc/primer.toml", text)
        .file("etc/c", "")
        .file("/k", "")
        .file("etc/ca", "")
        .file("etc/crl", "");
    let settings = machine.load(&Flags { config: Some("etc/primer.toml".into()), ..Flags::default() }).unwrap();
    assert_eq!(
        binds(&settings),
        ["tcp:lan 127.0.0.1:1883", "tcp:lan [::]:1884", "wss:web [::]:8084", "unix:here etc/s 600"]
    );
    let [lan, _, web, here] = settings.broker.listeners.as_slice() else { panic!("four listeners") };
    assert_eq!((lan.connections_max, lan.allow_anonymous), (5, Some(true)));
    assert_eq!(lan.proxies, ["10.0.0.0/8".parse().unwrap()]);
    assert!(lan.tls.is_none() && lan.websocket.is_none() && here.allow_anonymous.is_none());
    let tls = web.tls.as_ref().unwrap();
    assert_eq!((tls.certificates.as_path(), tls.key.as_path()), (Path::new("etc/c"), Path::new("/k")));
    assert_eq!(
        (tls.client_authorities.as_deref(), tls.revoked.as_deref()),
        (Some(Path::new("etc/ca")), Some(Path::new("etc/crl")))
    );
    assert!(tls.requires_certificate && tls.only_tls13);
    assert_eq!(tls.others, [(PathBuf::from("etc/c"), PathBuf::from("/k"))]);
    let websocket = web.websocket.as_ref().unwrap();
    assert_eq!((websocket.path.as_str(), websocket.origins.as_slice()), ("/m", &["https://a".to_owned()][..]));
    assert_eq!(web.certificate_name, CertificateName::Subject);
    assert!(settings.warnings.iter().any(|it| it.key == "listeners.tcp.lan.bind"), "{:?}", settings.warnings);
}

/// A socket passed by the service manager replaces the default listener. A lone TLS listener was once mistaken for the
/// default, so the socket served plaintext MQTT.
#[test]
fn configured_listener_is_not_treated_as_default() {
    let only = "[listeners.ws.main]\nbind = '127.0.0.1:9001'\n[listeners.tcp.default]\nenabled = false\n";
    for (text, is_default) in [
        ("", true),
        ("[listeners.tcp.default]\nmax_connections = 7\n", true),
        ("[listeners.tcp.default]\nbind = '127.0.0.2:1883'\n", false),
        ("[listeners.ws.main]\nbind = '127.0.0.1:9001'\n", false),
        (only, false),
    ] {
        let settings = with(text).load(&Flags::default()).unwrap();
        assert_eq!(settings.has_default_listener(), is_default, "{text}: {:?}", binds(&settings));
    }
}

#[test]
fn port_and_bind_flags_affect_only_default_listener() {
    let bind = |port: Option<u16>, bind: &[Ipv4Addr]| Flags {
        port,
        bind: bind.iter().map(|address| (*address).into()).collect(),
        ..Flags::default()
    };
    let anywhere = Ipv4Addr::new(192, 0, 2, 1);
    let ws = "[listeners.ws.default]\n";
    let tcp = "[listeners.tcp.default]\nbind = '127.0.0.2:5000'\n";
    let off = "[listeners.tcp.default]\nenabled = false\n";
    for (text, flags, wanted) in [
        ("", bind(Some(7), &[]), vec!["tcp:default 127.0.0.1:7", "tcp:default [::1]:7?"]),
        ("", bind(None, &[anywhere]), vec!["tcp:default 192.0.2.1:1883"]),
        (tcp, bind(Some(7), &[]), vec!["tcp:default 127.0.0.2:7"]),
        (tcp, bind(None, &[anywhere]), vec!["tcp:default 192.0.2.1:5000"]),
        (ws, bind(None, &[]), vec!["ws:default 127.0.0.1:8083", "ws:default [::1]:8083?"]),
        (
            ws,
            bind(Some(7), &[anywhere]),
            vec!["tcp:default 192.0.2.1:7", "ws:default 127.0.0.1:8083", "ws:default [::1]:8083?"],
        ),
        (off, bind(Some(7), &[anywhere]), vec!["tcp:default 192.0.2.1:7"]),
    ] {
        let settings = with(text).load(&flags).unwrap();
        assert_eq!(binds(&settings), wanted, "{text} {flags:?}");
    }
    let machine = FakeMachine::default().variable("PRIMER_PORT", "9").variable("PRIMER_BIND", "0.0.0.0, [::1]");
    let settings = machine.load(&Flags::default()).unwrap();
    assert_eq!(binds(&settings), ["tcp:default 0.0.0.0:9", "tcp:default [::1]:9"]);
    let settings = machine.load(&bind(Some(8), &[])).unwrap();
    assert_eq!(binds(&settings), ["tcp:default 0.0.0.0:8", "tcp:default [::1]:8"]);
}

/// Regression: a Kubernetes Service named `primer` prevented startup.
#[test]
fn service_links_are_ignored() {
    let defaults = binds(&FakeMachine::default().load(&Flags::default()).unwrap());
    for service in ["PRIMER", "PRIMER_MQTT", "PRIMER_HTTP", "PRIMER_CLUSTER", "PRIMER_DATA", "PRIMER__BLUE"] {
        let links = [
            ("SERVICE_HOST", "10.96.0.10"),
            ("SERVICE_PORT", "8883"),
            ("SERVICE_PORT_MQTTS", "8883"),
            ("PORT", "tcp://10.96.0.10:8883"),
            ("PORT_8883_TCP", "tcp://10.96.0.10:8883"),
            ("PORT_8883_TCP_PROTO", "tcp"),
            ("PORT_8883_TCP_PORT", "8883"),
            ("PORT_8883_TCP_ADDR", "10.96.0.10"),
        ];
        let machine = links.iter().fold(FakeMachine::default(), |machine, (name, value)| {
            machine.variable(&format!("{service}_{name}"), value)
        });
        assert_eq!(binds(&machine.load(&Flags::default()).unwrap()), defaults, "{service}");
    }
}

#[test]
fn port_variable_applies_next_to_service_links() {
    let machine = FakeMachine::default()
        .variable("PRIMER_SERVICE_HOST", "10.96.0.10")
        .variable("PRIMER_PORT", "9")
        .variable("PRIMER_BIND", "0.0.0.0");
    assert_eq!(binds(&machine.load(&Flags::default()).unwrap()), ["tcp:default 0.0.0.0:9"]);
}

#[test]
fn env_vars_set_any_key_and_typos_are_rejected() {
    let machine = FakeMachine::default()
        .file("secrets", "ann:1\nbob:2,3\r\n")
        .file("pw", "")
        .variable("PRIMER_LISTENERS__TCP__DEFAULT__BIND", "0.0.0.0:1")
        .variable("PRIMER_LISTENERS__WS__MY_WEB__PATH", "/x")
        .variable("PRIMER_ACCESS__PASSWORD_FILE", "pw")
        .variable("PRIMER_ACCESS__USERS_FILE", "secrets")
        .variable("PRIMER_ACCESS__ACL_FILE", "")
        .variable("PRIMER_NODE", "short")
        .variable("PRIMER_NODE__NAME", "long")
        .variable("PRIMER_LOG", "debug")
        .variable("PRIMER_SOMETHING", "else")
        .variable("OTHER__THING", "else");
    let settings = machine.load(&Flags::default()).unwrap();
    assert_eq!(binds(&settings), ["tcp:default 0.0.0.0:1", "ws:my_web 127.0.0.1:8083", "ws:my_web [::1]:8083?"]);
    assert_eq!(settings.access.files.password_file.as_deref(), Some(Path::new("pw")));
    assert_eq!(settings.access.users, [("ann".to_owned(), "1".to_owned()), ("bob".to_owned(), "2,3".to_owned())]);
    assert_eq!(settings.broker.node_name, "long");
    for (name, value, expected) in [
        (
            "PRIMER_MQTT__MAX_QOSS",
            "1",
            "PRIMER_MQTT__MAX_QOSS: unknown environment variable\nhint: did you mean `PRIMER_MQTT__MAX_QOS`?",
        ),
        ("PRIMER_ACCESS_PASSWORD_FILE", "pw", "did you mean `PRIMER_ACCESS__PASSWORD_FILE`?"),
        ("PRIMER_PASSWORD_FILE", "pw", "did you mean `PRIMER_ACCESS__PASSWORD_FILE`?"),
        ("PRIMER_DATA_DIR", "d", "did you mean `PRIMER_DATA`?"),
        ("PRIMER_ACL_FILE", "acl", "did you mean `PRIMER_ACCESS__ACL_FILE`?"),
        ("PRIMER_USERS", "a:b", "did you mean `PRIMER_ACCESS__USERS`?"),
        ("PRIMER_USERS_FILE", "f", "did you mean `PRIMER_ACCESS__USERS_FILE`?"),
        ("PRIMER_ACCESS_USERS_FILE", "pw", "did you mean `PRIMER_ACCESS__USERS_FILE`?"),
        ("PRIMER_LISTENERS_SSL_MAIN_CERTFILE", "pw", "did you mean `PRIMER_LISTENERS__SSL__MAIN__CERTFILE`?"),
        ("PRIMER_LISTENERS__SSL__MAIN__CERTFIEL", "pw", "did you mean `PRIMER_LISTENERS__SSL__MAIN__CERTFILE`?"),
        ("PRIMER_access__users", "a:b", "did you mean `PRIMER_ACCESS__USERS`?"),
        ("PRIMER_NO__SUCH", "1", "unknown environment variable\nhint: run `primer config explain"),
        ("PRIMER_MQTT__MAX_QOS", "3", "PRIMER_MQTT__MAX_QOS: mqtt.max_qos: must be an integer from 0 to 2, got 3"),
        ("PRIMER_MQTT__MAX_QOS_FILE", "pw", "unknown environment variable"),
        ("PRIMER_USER_FILE", "none", "PRIMER_USER_FILE: failed to read none"),
        ("PRIMER_USER", "secret", "PRIMER_USER: access.users: must be a list of \"NAME:PASSWORD\" strings"),
        ("PRIMER_PORT", "tcp://10.0.0.1:1883", ""),
        ("PRIMER_PORT", "70000", "PRIMER_PORT: must be a port number from 0 to 65535, got \"70000\""),
        ("PRIMER_BIND", "example.org", "PRIMER_BIND: must be an IP address"),
        ("PRIMER_CONFIG", "none.toml", "PRIMER_CONFIG: failed to read none.toml"),
        ("PRIMER_DATA", "", ""),
        ("PRIMER_URL", "mqtt://gate", ""),
        ("PRIMER_TIMEOUT", "5", ""),
        ("PRIMER_PUBLIC_KEY", "pw", ""),
        ("PRIMER_HOOK_URL", "http://a/", "did you mean `PRIMER_HOOK__URL`?"),
        ("PRIMER_JWT_SECRET", "s", "did you mean `PRIMER_JWT__SECRET`?"),
        ("PRIMER_JWKS_URL", "http://a/", "did you mean `PRIMER_JWT__JWKS_URL`?"),
    ] {
        let loaded = FakeMachine::default().file("pw", "").variable(name, value).load(&Flags::default());
        match loaded {
            Ok(_) => assert!(expected.is_empty(), "{name}={value} was unexpectedly accepted"),
            Err(faults) => {
                let text = faults.to_string();
                assert!(!expected.is_empty() && text.contains(expected), "{name}: {text}");
                assert_eq!(problem_lines(&text).len(), 1, "{text}");
            }
        }
    }
}

/// Asserts that each configuration produces exactly one error, containing the expected text.
#[track_caller]
fn assert_faults(table: &[(&str, &str)]) {
    for (text, expected) in table {
        let errors = faults(&with(text).file("k", "").folder("dir"));
        assert!(errors.contains(expected), "{text}\n{errors}");
        assert_eq!(problem_lines(&errors).len(), 1, "{text}\n{errors}");
        assert!(!errors.contains("secret"), "{errors}");
    }
}

#[test]
fn errors_show_location_and_allowed_values() {
    assert_faults(&[
        ("[mqtt]\nmax_qos = 3", "primer.toml:2: mqtt.max_qos: must be an integer from 0 to 2, got 3"),
        (
            "[mqtt]\nmax_packet_sise = 1",
            "primer.toml:2: mqtt.max_packet_sise: unknown setting\nhint: did you mean `mqtt.max_packet_size`?",
        ),
        (
            "[mqtt]\n\nmax_queued_messages = 1",
            "primer.toml:3: mqtt.max_queued_messages: unknown setting\n\
             hint: did you mean `sessions.max_queued_messages`?",
        ),
        (
            "allow_anonymous = true",
            "primer.toml:1: allow_anonymous: unknown setting\nhint: did you mean `access.allow_anonymous`?",
        ),
        (
            "[log]\ncolour = 1",
            "primer.toml:2: log.colour: unknown setting\nhint: valid settings in [log] are level, format",
        ),
        ("[uplink]", "primer.toml:1: uplink: unknown table\nhint: valid tables are node, log,"),
        ("[listener.tcp.a]", "did you mean `listeners`?"),
        ("mqtt = 5", "primer.toml:1: mqtt: must be a table, such as [mqtt]"),
        ("listeners = 5", "primer.toml:1: listeners: must be a table"),
        ("[listeners]\ntcp = 1883", "primer.toml:2: listeners.tcp: must be a table, such as [listeners.tcp.NAME]"),
        (
            "[listeners.tcp]\nbind = ':1883'",
            "primer.toml:2: listeners.tcp.bind: missing listener name\n\
             hint: move the setting under [listeners.tcp.default]",
        ),
        ("[listeners.tls.a]", "primer.toml:1: listeners.tls: unknown listener type\nhint: "),
        ("[listeners.tcp.'My Name']", "lowercase letters, digits, `-` or `_`"),
        (
            "[listeners.tcp.a]\ncertfile = 'x'",
            "primer.toml:2: listeners.tcp.a.certfile: not supported by tcp listeners\n\
             hint: for TLS, use [listeners.ssl.a]",
        ),
        ("[listeners.ws.a]\ncertfile = 'x'", "for TLS, use [listeners.wss.a]"),
        ("[listeners.tcp.a]\norigins = []", "for WebSocket, use [listeners.ws.a]"),
        ("[listeners.tcp.a]\nbnid = ':1'", "did you mean `listeners.tcp.a.bind`?"),
        (
            "[listeners.tcp.a]\nport = 1",
            "unknown setting\nhint: valid settings in [listeners.tcp.a] are bind, proxies, enabled",
        ),
    ]);
}

/// Regression: the settings in the skipped table were also reported as missing.
#[test]
fn misspelled_table_causes_only_one_error() {
    assert_faults(&[
        ("[acess]\nusers = ['a:b']\n[listeners.tcp.a]\nallow_anonymous = false", "acess: unknown table"),
        ("[storag]\ndirectory = 'dir'\n[access]\nallow_anonymous = false", "storag: unknown table"),
        ("[listener.tcp.a]\n[listeners.tcp.default]\nenabled = false", "listener: unknown table"),
        ("[listeners.tpc.a]\nallow_anonymous = true\n[access]\nallow_anonymous = false", "unknown listener type"),
    ]);
}

#[test]
fn voters_must_be_three_or_five() {
    assert_faults(&[("[cluster]\nvoters = 4", "primer.toml:2: cluster.voters: must be 3 or 5, got 4")]);
    for voters in [3, 5] {
        load_text(&format!("[cluster]\nvoters = {voters}"));
    }
}

#[test]
fn inconsistent_settings_are_rejected() {
    assert_faults(&[
        ("[listeners.ssl.a]\nkeyfile = 'k'", "primer.toml:1: listeners.ssl.a.certfile: missing required setting"),
        (
            "[listeners.ssl.a]\nkeyfile = 'none'\ncertfile = 'k'",
            "primer.toml:2: listeners.ssl.a.keyfile: file none not found",
        ),
        (
            "[listeners.ssl.a]\ncertfile = 'dir'\nkeyfile = 'k'",
            "primer.toml:2: listeners.ssl.a.certfile: dir is a directory",
        ),
        (
            "[listeners.ssl.a]\ncertfile = 'k'\nkeyfile = 'k'\nrequire_certificate = true",
            "primer.toml:4: listeners.ssl.a.require_certificate: requires `cafile`",
        ),
        (
            "[listeners.ssl.a]\ncertfile = 'k'\nkeyfile = 'k'\ncrlfile = 'k'",
            "primer.toml:4: listeners.ssl.a.crlfile: requires `cafile`",
        ),
        (
            "[listeners.ssl.a]\ncertfile = 'k'\nkeyfile = 'k'\ncafile = 'k'\n\
             use_identity_as_username = true\nuse_subject_as_username = true",
            "primer.toml:6: listeners.ssl.a.use_subject_as_username: conflicts with",
        ),
        (
            "[listeners.ssl.a]\ncertfile = 'k'\nkeyfile = 'k'\ncertificates = [{ certfile = 'k', keyfile = 'none' }]",
            "primer.toml:4: listeners.ssl.a.certificates: file none not found",
        ),
        ("[listeners.unix.a]", "primer.toml:1: listeners.unix.a.bind: missing required setting"),
        (
            "[listeners.tcp.a]\nbind = ':5'\n[listeners.ws.b]\nbind = '127.0.0.1:5'",
            "primer.toml:4: listeners.ws.b.bind: 127.0.0.1:5 conflicts with `listeners.tcp.a.bind`, \
             which listens on [::]:5",
        ),
        (
            "[listeners.tcp.a]\nbind = 'localhost:5'\n[listeners.tcp.b]\nbind = 'localhost:5'",
            "primer.toml:4: listeners.tcp.b.bind: 127.0.0.1:5 conflicts with",
        ),
        (
            "[listeners.unix.a]\nbind = 's'\n[listeners.unix.b]\nbind = 's'",
            "primer.toml:4: listeners.unix.b.bind: s is already used by `listeners.unix.a.bind`",
        ),
        ("[listeners.tcp.a]\nenabled = false", "all listeners are disabled"),
        ("[access]\nallow_anonymous = false", "primer.toml:2: access.allow_anonymous: no client can connect"),
        (
            "[listeners.tcp.a]\nallow_anonymous = false",
            "primer.toml:2: listeners.tcp.a.allow_anonymous: no client can connect",
        ),
        ("[access]\npassword_file = 'none'", "primer.toml:2: access.password_file: file none not found"),
        ("[access]\nusers = ['secret']", "primer.toml:2: access.users: must be a list of"),
        ("[storage]\ndisk_limit = '1G'", "primer.toml:2: storage.disk_limit: requires a data directory"),
        ("[storage]\ndirectory = 'd'\ndisk_limit = '1M'", "disk_limit: must be a size of at least"),
        ("[rules]\ndirectory = 'none'", "primer.toml:2: rules.directory: directory none not found"),
    ]);
}

#[test]
fn malformed_file_is_rejected() {
    assert_faults(&[
        ("include = 'conf.d'", "primer.toml:1: include: must have the form DIRECTORY/*.toml, got conf.d"),
        ("include = 5", "primer.toml:1: include: must be a string"),
        ("queues = 5", "primer.toml:1: queues: must be a table"),
        ("[queues]\na = 5", "primer.toml:2: queues.a: must be a table"),
        ("[mqtt]\nmax_qos = ", "primer.toml:2: column 11: "),
        ("[mqtt]\nmax_qos = 1\nmax_qos = 2", "primer.toml:3: column 1: duplicate key: `max_qos = 2`"),
        ("[mqtt\nmax_qos = 1", "primer.toml:1: column 6: "),
        ("[access]\nusers = [ann:secret]", "`users =...`"),
        ("[access]\nusers = [\n 'ann:secret\n]", "`...`"),
    ]);
}

#[test]
fn all_errors_are_reported_together() {
    let machine = with("include = 'conf.d/*.toml'\n[mqtt]\nmax_qos = 9\nmax_inflight = 0\n[listeners.ssl.a]\n")
        .file("conf.d/a.toml", "include = 'x'\n[log]\nlevel = 'loud'\n")
        .file("conf.d/b.toml", "a = \nb = \n")
        .variable("PRIMER_SYS__INTERVAL", "often");
    let errors = faults(&machine);
    for word in [
        "primer.toml:3:",
        "primer.toml:4:",
        "conf.d/a.toml:1: include: nested includes are not supported",
        "conf.d/a.toml:3: log.level",
        "conf.d/b.toml:1:",
        "conf.d/b.toml:2:",
        "PRIMER_SYS__INTERVAL: sys.interval",
        "listeners.ssl.a.certfile",
        "listeners.ssl.a.keyfile",
    ] {
        assert!(errors.contains(word), "{word} not found in {errors}");
    }
    let many: String = (0..50).map(|number| format!("no_{number} = 1\n")).collect();
    assert!(faults(&with(&many)).ends_with("and 30 more"));
}

#[test]
fn suspicious_settings_produce_warnings() {
    for (text, key, expected) in [
        ("[listeners.tcp.a]\nbind = ':5'", "listeners.tcp.a.bind", "can connect without a password"),
        ("[listeners.tcp.a]\nbind = ':5'\n[access]\nusers = ['a:b']", "", ""),
        ("[listeners.tcp.a]\nbind = '127.0.0.9:5'", "", ""),
        ("[listeners.tcp.a]\nbind = ':5'\nenabled = false\n[listeners.tcp.b]", "", ""),
        ("include = 'conf.d/*.toml'", "include", "directory conf.d not found"),
    ] {
        let warnings = load_text(text).warnings;
        match warnings.as_slice() {
            [] => assert!(key.is_empty(), "{text}"),
            [warning] => assert!(warning.key == key && warning.message.contains(expected), "{text}: {warning}"),
            several => panic!("{text}: {several:?}"),
        }
    }
    // A listener that accepts clients by certificate alone needs no users.
    let text = "[access]\nallow_anonymous = false\n[listeners.ssl.a]\ncertfile = 'k'\nkeyfile = 'k'\ncafile = 'k'\n\
                require_certificate = true\nuse_identity_as_username = true";
    assert!(with(text).file("k", "").load(&Flags::default()).is_ok());
}

#[test]
fn last_queue_definition_wins_across_files() {
    let machine = with("include = 'conf.d/*.toml'\n[queues.a]\npriority = 1\n[queues.'x/+']\npriority = 2\n[queues.c]")
        .file("conf.d/q.toml", "[queues.a]\npriority = 3\n")
        .file("q.toml", "[queues.c]\npriority = 5\n");
    let settings = machine.load(&Flags { queues: Some("q.toml".into()), ..Flags::default() }).unwrap();
    let queues: Vec<_> = settings.effective.queues().map(|it| (it.pattern.as_str(), it.definition.priority)).collect();
    assert_eq!(queues, [("a", 3), ("c", 5), ("x/+", 2)]);
    let shown = explain::show(&settings);
    assert!(shown.contains("[queues.\"x/+\"]\n") && shown.contains("priority = 2\n"), "{shown}");
    assert!(explain::overview(&settings, false).contains("# conf.d/q.toml:1"));
    let faults = with("").file("q.toml", "[mqtt]\nmax_qos = 1\n");
    let errors = faults.load(&Flags { queues: Some("q.toml".into()), ..Flags::default() }).map(|_| ()).unwrap_err();
    assert!(errors.to_string().starts_with("q.toml:1: mqtt: a queues file may only contain"), "{errors}");
}

#[test]
fn shown_config_round_trips() {
    let text = "[mqtt]\nmax_session_expiry = '7d'\n[listeners.tcp.a]\nbind = ['localhost:1', '192.0.2.1:2']\n\
                proxies = ['10.0.0.0/8']\n[queues.'$dead/#']\nkey = 'property:p'\nttl = 5\nbind = ['a/+']\n";
    let settings = load_text(text);
    let again = load_text(&explain::show(&settings));
    assert_eq!(format!("{:?}", settings.broker), format!("{:?}", again.broker));
    assert_eq!(settings.differences(&again), []);
    let secret = load_text("[access]\nusers = ['ann:secret']");
    for text in
        [explain::show(&secret), explain::overview(&secret, true), explain::key(&secret, "access.users").unwrap()]
    {
        assert!(text.contains("[\"ann:***\"]") && !text.contains("swordfish"), "{text}");
    }
}

#[test]
fn explain_shows_value_origin_and_default() {
    let settings = load_text("[mqtt]\nmax_qos = 1");
    let text = explain::key(&settings, "mqtt.max_qos").unwrap();
    for line in [
        "mqtt.max_qos = 1\n",
        "  from      primer.toml:2\n",
        "  default   2\n",
        "  allowed   an integer from 0 to 2\n",
        "  variable  PRIMER_MQTT__MAX_QOS\n",
        "  reload    changes apply on reload; applies to new connections only\n",
    ] {
        assert!(text.contains(line), "{line} not found in {text}");
    }
    let text = explain::key(&settings, "node.memory_limit").unwrap();
    let limit = if cfg!(target_pointer_width = "32") { "1G" } else { "4G" };
    assert!(text.contains(&format!("node.memory_limit is not set (effective value: {limit})")), "{text}");
    assert!(explain::key(&settings, "listeners.tcp.default.bind").unwrap().contains("\"localhost:1883\""));
    assert!(explain::key(&settings, "mqtt.no").is_none() && explain::key(&settings, "mq").is_none());
    for (name, expected) in
        [("mqtt.maxqos", "`mqtt.max_qos`"), ("max_qos", "`mqtt.max_qos`"), ("bridge", "explain --all")]
    {
        assert!(explain::unknown(&settings, name).hint.unwrap().contains(expected), "{name}");
    }
}

#[test]
fn reload_reports_defaults_derived_from_memory_limit() {
    let [old, new] = ["1G", "128M"].map(|limit| load_text(&format!("[node]\nmemory_limit = '{limit}'")));
    let differences = old.differences(&new);
    let keys: Vec<_> = differences.iter().map(|difference| (&*difference.name, difference.is_live)).collect();
    assert_eq!(keys, [("node.memory_limit", true), ("mqtt.max_packet_size", true), ("rules.memory_limit", false)]);
    let wanted = "default changed from 16M to 8M with the memory limit; applies to new connections only";
    assert_eq!(differences[1].description, wanted);
}

/// A new key must be marked `Needs a restart.` or `On reload:` in the schema, or be listed here once it is known to
/// affect existing connections and sessions.
#[test]
fn every_key_declares_its_reload_behavior() {
    let immediate = [
        ("node", "drain_timeout"),
        ("log", "level"),
        ("access", "allow_anonymous password_file acl_file dynamic_security_file restrict_bridges users"),
        ("access", "share_sessions denied_publish reveal_denials"),
        ("mqtt", "connect_timeout allow_duplicate_messages max_connection_rate max_publish_rate max_byte_rate"),
        ("sessions", "max_queued_messages max_queued_bytes overflow queue_qos0 max_outbox"),
        ("sessions", "disconnect_slow_consumers share_strategy"),
        ("storage", "sync sync_interval delivery_wait commit_delay daily_write_budget"),
        ("storage", "topics_background topics_batch topics_each"),
        ("cluster", "topics_accept topics_wait topics_reject topics_copy_sync"),
        ("http", "viewers operators administrators keys_file hosts public_metrics"),
        ("jwt", "secret secret_base64 public_key jwks_file jwks_refresh"),
        ("hook", "timeout max_requests"),
        ("devices", "max_unregistered grace_period publish_quotas"),
        ("sys", "interval"),
    ];
    let immediate = immediate.iter().flat_map(|(table, keys)| keys.split(' ').map(move |key| format!("{table}.{key}")));
    let unmarked = crate::schema::named_keys().filter(|(_, key)| key.is_live && key.reload_note.is_none());
    let unmarked: BTreeSet<String> = unmarked.map(|(name, _)| name).collect();
    assert_eq!(unmarked, immediate.collect());
}

#[test]
fn differences_mark_reloadable_settings() {
    let old = load_text("[log]\nlevel = 'info'\n[listeners.tcp.a]");
    let new = load_text(
        "[log]\nlevel = 'debug'\n[mqtt]\nmax_qos = 1\n[access]\nusers = ['a:secret']\n\
         [node]\nname = 'n'\n[listeners.ws.b]",
    );
    let differences: Vec<_> =
        old.differences(&new).into_iter().map(|it| (it.name, it.is_live, it.description)).collect();
    let wanted = [
        ("node.name", false, "changed from \"primer\" to \"n\""),
        ("log.level", true, "changed from \"info\" to \"debug\""),
        ("access.users", true, "changed from [] to [\"a:***\"]"),
        ("mqtt.max_qos", true, "changed from 2 to 1; applies to new connections only"),
        ("listeners.tcp.a", true, "removed"),
        ("listeners.ws.b", true, "added"),
    ];
    let wanted: Vec<_> =
        wanted.map(|(name, is_live, expected)| (name.to_owned(), is_live, expected.to_owned())).to_vec();
    assert_eq!(differences, wanted);
    assert_eq!(old.differences(&old), []);
}

#[test]
fn explain_accepts_mosquitto_options_and_short_keys() {
    let machine = FakeMachine::default();
    let settings = machine.load(&Flags::default()).unwrap();
    for (word, expected) in [
        (
            "max_inflight_messages",
            &[
                "mosquitto's max_inflight_messages corresponds to mqtt.max_inflight and mqtt.receive_maximum\n",
                "mqtt.max_inflight = 512\n",
                "mqtt.receive_maximum = 65535\n",
            ][..],
        ),
        ("password_file", &["access.password_file is not set"]),
        (
            "allow_anonymous",
            &["corresponds to access.allow_anonymous\n", "access.allow_anonymous is not set (effective value: true)"],
        ),
        ("persistence_location", &["corresponds to storage.directory\n", "storage.directory is not set"]),
        ("port", &["listeners.tcp.default.bind = "]),
        ("receive_maximum", &["mqtt.receive_maximum = 65535\n", "reload"]),
        ("enabled", &["listeners.tcp.default.enabled = true", "http.enabled = true"]),
    ] {
        let text = explain::key(&settings, word).unwrap_or_else(|| panic!("{word} not found"));
        assert!(expected.iter().all(|wanted| text.contains(wanted)), "{word}: {text}");
    }
    for (word, message) in [
        ("autosave_interval", "has no equivalent setting\nhint: Primer writes each message"),
        ("certfile", "listener has this setting\nhint: it is available as listeners.ssl.NAME.certfile, "),
    ] {
        assert!(explain::key(&settings, word).is_none(), "{word}");
        let text = Problem::new(ValueOrigin::Default, "", explain::unknown(&settings, word)).to_string();
        assert!(text.contains(message), "{word}: {text}");
    }
}

#[test]
fn mosquitto_syntax_is_detected() {
    for (text, line) in [("listener 1883\nallow_anonymous true\n", 1), ("# mine\n\nport 1883\n", 3)] {
        let faults = FakeMachine::default().file("primer.toml", text).load(&Flags::default()).unwrap_err().to_string();
        let expected = format!(
            "primer.toml:{line}: this looks like a mosquitto.conf, not a TOML file\n\
             hint: convert it with `primer import primer.toml`"
        );
        assert_eq!(faults, expected);
    }
    for (text, expected) in [
        ("port = 1\n", "primer.toml:1: port: unknown setting\nhint: did you mean `listeners.tcp.default.bind`?"),
        ("max_inflight_messages = 1\n", "did you mean `mqtt.max_inflight`?"),
        ("port 1 = 2 = 3\n", "this looks like"),
        ("other 1\n", "primer.toml:1: column "),
        ("port = = 1\n", "primer.toml:1: column "),
    ] {
        let faults = FakeMachine::default().file("primer.toml", text).load(&Flags::default()).unwrap_err().to_string();
        assert!(faults.contains(expected), "{text}: {faults}");
    }
}

#[test]
fn error_message_does_not_leak_secret() {
    for text in ["[jwt]\nsecret = hush", "hook.authorization = hush", "[hook]\nurl = ['https://a/?key=hush']"] {
        let faults =
            FakeMachine::default().file("primer.toml", text).load(&Flags::default()).err().unwrap().to_string();
        assert!(!faults.contains("hush"), "{faults}");
    }
}
