//! Tests for the values that each key type accepts and rejects.

use std::path::Path;

use primer_diagnostic::Diagnostic;
use toml::de::DeValue;

use crate::schema::{CheckedValue, RawKeyValue, find};

const ANY: &str = "mqtt.max_inflight";
const BYTES: &str = "sessions.max_outbox";
const TIME: &str = "rules.timeout";
const SECONDS: &str = "devices.grace_period";
const WORDS: &str = "sessions.overflow";

/// Parses a TOML value as it would appear in a file.
fn read(key: &str, toml: &str) -> Result<CheckedValue, Diagnostic> {
    let value = DeValue::parse(toml).unwrap_or_else(|error| panic!("{toml}: {error}"));
    find(key).unwrap().read(RawKeyValue::Toml(value.get_ref()), Path::new("etc"))
}

fn word(key: &str, text: &str) -> Result<CheckedValue, Diagnostic> {
    find(key).unwrap().read(RawKeyValue::Word(text), Path::new(""))
}

#[test]
fn valid_values_parse_and_display_canonically() {
    for (key, toml, back) in [
        ("mqtt.retain_available", "true", "true"),
        (ANY, "0x10", "16"),
        (ANY, "65_535", "65535"),
        (BYTES, "1048576", "\"1M\""),
        (BYTES, "'64KB'", "\"64K\""),
        (BYTES, "0o2000", "\"1K\""),
        (BYTES, "1500", "1500"),
        (TIME, "10", "\"10s\""),
        (TIME, "1.5", "\"1500ms\""),
        (TIME, "'1m'", "\"1m\""),
        (SECONDS, "'1h'", "\"1h\""),
        (WORDS, "'drop-oldest'", "\"drop_oldest\""),
        ("jwt.user_claim", "'a \"b\"'", "'a \"b\"'"),
        ("listeners.ws.a.path", "'/mqtt'", "\"/mqtt\""),
        ("listeners.ws.a.path", "'*'", "\"*\""),
        ("access.acl_file", "'certs/a.pem'", "\"etc/certs/a.pem\""),
        ("access.acl_file", "'/certs/a.pem'", "\"/certs/a.pem\""),
        ("http.bind", "1883", "\":1883\""),
        ("http.bind", "'1883'", "\":1883\""),
        ("http.bind", "':1883'", "\":1883\""),
        ("http.bind", "'[::]:1883'", "\"[::]:1883\""),
        ("http.bind", "['localhost:0', '192.0.2.1:1']", "[\"localhost:0\", \"192.0.2.1:1\"]"),
        ("listeners.tcp.a.proxies", "['192.0.2.1', '10.0.0.0/8', '::1']", "[\"192.0.2.1\", \"10.0.0.0/8\", \"::1\"]"),
        ("listeners.ws.a.origins", "['https://example.org']", "[\"https://example.org\"]"),
        ("access.users", "['ann:s:e,c']", "[\"ann:***\"]"),
        (
            "listeners.ssl.a.certificates",
            "[{ certfile = 'a', keyfile = '/b' }]",
            "[{ certfile = \"etc/a\", keyfile = \"/b\" }]",
        ),
        ("listeners.unix.a.mode", "'0660'", "\"0660\""),
        ("listeners.unix.a.mode", "0o600", "\"0600\""),
    ] {
        assert_eq!(read(key, toml).map(|value| value.shown.to_string()), Ok(back.to_owned()), "{toml}");
    }
}

#[test]
fn untyped_strings_parse_as_key_type() {
    for (key, text, back) in [
        ("mqtt.retain_available", "on", "true"),
        ("mqtt.retain_available", "0", "false"),
        (ANY, "17", "17"),
        (BYTES, "1M", "\"1M\""),
        (TIME, "2", "\"2s\""),
        ("http.bind", "127.0.0.1:1, [::1]:2", "[\"127.0.0.1:1\", \"[::1]:2\"]"),
        ("http.bind", "[\":1\", \":2\"]", "[\":1\", \":2\"]"),
        ("access.users", "a:1,2\n[b:[3", "[\"a:***\", \"[b:***\"]"),
        ("listeners.tcp.a.proxies", "", "[]"),
    ] {
        assert_eq!(word(key, text).map(|value| value.shown.to_string()), Ok(back.to_owned()), "{text}");
    }
    let users = word("access.users", "a:1, 2 ").unwrap();
    assert_eq!(users.exact, vec!["a:1, 2 "].into(), "a password must be kept verbatim");
}

#[test]
fn invalid_values_report_requirement() {
    for (key, toml, expected) in [
        ("mqtt.retain_available", "'yes'", "must be true or false, got \"yes\""),
        (ANY, "0", "must be an integer from 1 to 65,535, got 0"),
        (ANY, "65536", "to 65,535, got 65536"),
        (ANY, "-99999999999", "to 65,535, got -99999999999"),
        (ANY, "99999999999999999999", "to 65,535, got a number that is too large"),
        (ANY, "'7'", "must be an integer from 1 to 65,535, got \"7\""),
        (ANY, "7.5", "must be an integer from 1 to 65,535, got 7.5"),
        (ANY, "1979-05-27", "got a date"),
        (BYTES, "'1k'", ""),
        (BYTES, "'7 apples'", "must be a size of at least 1K, got \"7 apples\""),
        ("storage.directory", "'~/data'", "must not start with `~` or `$`"),
        ("cluster.seeds", "['secret@gate']", "SECRET@HOST is only valid in `cluster.join`"),
        (BYTES, "12", "at least 1K, got 12"),
        (TIME, "'2m'", "must be a duration from 1ms to 1m, got \"2m\""),
        (TIME, "nan", "must be a duration from 1ms to 1m, got nan"),
        (SECONDS, "'1500ms'", "must be a duration from 1s to 1d in whole seconds"),
        (WORDS, "'drop'", "must be \"drop_oldest\", \"dead_letter\" or \"reject\", got \"drop\""),
        ("jwt.user_claim", "''", "must be a non-empty string, got \"\""),
        ("jwt.user_claim", "\"a\\u0000\"", "must be a non-empty string"),
        ("node.name", "'a/b'", "must be a name without `/`, `+` or `#`, got \"a/b\""),
        ("listeners.ws.a.path", "'mqtt'", "must be a path starting with `/`"),
        ("access.acl_file", "['a']", "must be a file path, got [\"a\"]"),
        ("http.bind", "'example.org:1883'", "or a list of them, got \"example.org:1883\""),
        ("http.bind", "'127.0.0.1'", "must be an address with a port"),
        ("http.bind", "70000", "must be an address with a port, or a list of them, got 70000"),
        ("http.bind", "[]", "must be an address"),
        ("listeners.tcp.a.proxies", "'10.0.0.0/8'", "must be a list"),
        ("listeners.tcp.a.proxies", "['10.0.0.0/33']", "or networks, got [\"10.0.0.0/33\"]"),
        ("listeners.ws.a.origins", "['example.org']", "must be a list of origins"),
        ("listeners.ws.a.origins", "['https://example.org/']", "must be a list of origins"),
        ("access.users", "[':secret']", "must be a list of \"NAME:PASSWORD\" strings"),
        ("access.users", "'ann:secret'", "must be a list of"),
        ("listeners.ssl.a.certificates", "[{ certfile = 'a' }]", "certificate and key pairs, got a list"),
        (
            "listeners.ssl.a.certificates",
            "[{ certfile = 'a', keyfile = 'b', more = 1 }]",
            "must be a list of certificate and key pairs",
        ),
        ("listeners.unix.a.mode", "660", "must be an octal file mode, got 660"),
        ("listeners.unix.a.mode", "'0888'", "must be an octal file mode"),
        ("listeners.unix.a.mode", "'7777'", "must be an octal file mode"),
    ] {
        match read(key, toml) {
            Ok(value) => assert!(expected.is_empty(), "{toml} was unexpectedly parsed as {value:?}"),
            Err(why) => assert!(!expected.is_empty() && why.message.contains(expected), "{toml}: {why}"),
        }
    }
    assert!(
        !format!("{:?}", read("access.users", "[':secret']").unwrap_err()).contains("secret"),
        "the error must not reveal the password"
    );
    let hint = read("listeners.unix.a.mode", "660").unwrap_err().hint;
    assert_eq!(hint.as_deref(), Some("use a value such as \"0660\""));
}
