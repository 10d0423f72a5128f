//! Tests of the accepted and refused values of each type of key.

use std::path::Path;

use toml::de::DeValue;

use crate::schema::{Checked, Given, find};

const ANY: &str = "mqtt.max_inflight";
const BYTES: &str = "sessions.max_outbox";
const TIME: &str = "rules.timeout";
const SECONDS: &str = "devices.grace";
const WORDS: &str = "sessions.overflow";

/// Parses a TOML value, as a file has it.
fn read(key: &str, toml: &str) -> Result<Checked, String> {
    let value = DeValue::parse(toml).unwrap_or_else(|error| panic!("{toml}: {error}"));
    find(key).unwrap().read(Given::Toml(value.get_ref()), Path::new("etc"))
}

fn word(key: &str, text: &str) -> Result<Checked, String> {
    find(key).unwrap().read(Given::Word(text), Path::new(""))
}

#[test]
fn what_is_allowed_is_read_and_written_back() {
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
fn variables_and_options_are_words() {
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
    assert_eq!(users.exact, vec!["a:1, 2 "].into(), "a password is kept as it is");
}

#[test]
fn what_is_not_allowed_is_shown_with_what_is() {
    for (key, toml, says) in [
        ("mqtt.retain_available", "'yes'", "\"yes\" is not true or false"),
        (ANY, "0", "0 is too little: it is a whole number from 1 to 65,535"),
        (ANY, "65536", "65536 is too much"),
        (ANY, "-99999999999", "-99999999999 is too little"),
        (ANY, "99999999999999999999", "a number of this size is not a whole number"),
        (ANY, "'7'", "\"7\" is not a whole number"),
        (ANY, "7.5", "7.5 is not a whole number"),
        (ANY, "1979-05-27", "a date is not"),
        (BYTES, "'1k'", ""),
        (BYTES, "'7 apples'", "\"7 apples\" is not a size from 1K up"),
        ("storage.directory", "'~/data'", "needs a shell"),
        ("cluster.seeds", "['secret@gate']", "what is given is refused: SECRET@HOST belongs in cluster.join"),
        (BYTES, "12", "12 is too little"),
        (TIME, "'2m'", "\"2m\" is too much: it is a time from 1ms to 1m"),
        (TIME, "nan", "nan is not a time"),
        (SECONDS, "'1500ms'", "is not a time from 1s to 1d in whole seconds"),
        (WORDS, "'drop'", "\"drop\" is not \"drop_oldest\", \"dead_letter\" or \"reject\""),
        ("jwt.user_claim", "''", "\"\" is not a text that is not empty"),
        ("jwt.user_claim", "\"a\\u0000\"", "is not a text"),
        ("node.name", "'a/b'", "\"a/b\" is not a name without / + #"),
        ("listeners.ws.a.path", "'mqtt'", "is not a path that begins with /"),
        ("access.acl_file", "['a']", "[\"a\"] is not the path of a file"),
        ("http.bind", "'example.org:1883'", "\"example.org:1883\" is not an address with its port"),
        ("http.bind", "'127.0.0.1'", "is not an address with its port"),
        ("http.bind", "70000", "70000 is not an address"),
        ("http.bind", "[]", "is not an address"),
        ("listeners.tcp.a.proxies", "'10.0.0.0/8'", "is not a list"),
        ("listeners.tcp.a.proxies", "['10.0.0.0/33']", "[\"10.0.0.0/33\"] is not a list"),
        ("listeners.ws.a.origins", "['example.org']", "is not a list of origins"),
        ("listeners.ws.a.origins", "['https://example.org/']", "is not a list of origins"),
        ("access.users", "[':secret']", "what is given is not a list of users, each with a name"),
        ("access.users", "'ann:secret'", "what is given is not"),
        ("listeners.ssl.a.certificates", "[{ certfile = 'a' }]", "a list is not a list of certificates"),
        (
            "listeners.ssl.a.certificates",
            "[{ certfile = 'a', keyfile = 'b', more = 1 }]",
            "is not a list of certificates",
        ),
        ("listeners.unix.a.mode", "660", "660 is not rights as for chmod: \"0660\""),
        ("listeners.unix.a.mode", "'0888'", "is not rights"),
        ("listeners.unix.a.mode", "'7777'", "is not rights"),
    ] {
        match read(key, toml) {
            Ok(value) => assert!(says.is_empty(), "{toml} is read as {value:?}"),
            Err(why) => assert!(!says.is_empty() && why.contains(says), "{toml}: {why}"),
        }
    }
    assert!(!read("access.users", "[':secret']").unwrap_err().contains("secret"), "no password is shown");
}
