//! Generates config/primer.toml from the structs, with each key's purpose, allowed values and default.

use std::{collections::BTreeSet, fmt::Write, fs, path::Path};

use crate::{
    Flags, ValueOrigin, explain,
    schema::{ConfigKey, Form, KeyDefault, ListenerTransport, sections},
    testing::FakeMachine,
    values::split_example,
};

const LINE_CHARS_MAX: usize = 118;

const HEAD: &str = "\
# Primer configuration file. Usage: primer serve --config primer.toml
#
# All settings are optional. Each is shown commented out, with its default value or an example. Settings are applied in
# this order, and later values override earlier ones: this file, included files in alphabetical order, environment
# variables (PRIMER_MQTT__MAX_QOS=1 sets mqtt.max_qos), and the command line. Relative paths are resolved against the
# directory of the file that contains them.
#
# Run `primer config check` to validate the configuration, and `primer config explain KEY` to see where a value is set.
#
# Sizes are in bytes, or have a unit: \"64K\", \"16M\", \"1G\" (powers of 1024).
# Durations are in seconds, or have a unit: \"500ms\", \"30s\", \"5m\".
#
# To apply changes, run `primer reload` or send SIGHUP. Settings marked (restart) require a restart instead.

# Additional configuration files, which override this one.
#include = \"conf.d/*.toml\"
";

const LISTENERS: &str = "
# Listeners accept client connections. Define any number of them as [listeners.TYPE.NAME]. If none is defined, Primer
# listens on localhost:1883. The -p and --bind options configure listeners.tcp.default and do not affect other
# listeners.
";

const QUEUES: &str = "
# Queues, by name or pattern. See config/queues.toml for all settings.
#[queues.jobs]
#max_deliveries = 5

# Logs. See docs/reference/logs.md for all settings.
#[logs.telemetry]
#bind = [\"plant/+/telemetry\"]
#max_age = \"30d\"

# Bridges to MQTT brokers, HTTP services, PostgreSQL and Kafka. See docs/reference/bridges.md for all settings.
#[bridges.office]
#address = \"mqtts://mqtt.example.com\"
#[[bridges.office.out]]
#topic = \"sensors/#\"
#to = \"sites/7/sensors/#\"
#[[bridges.office.in]]
#topic = \"sites/7/do/#\"
#to = \"do/#\"
";

/// Renders the sample file.
fn text() -> String {
    let mut text = HEAD.to_owned();
    for section in sections() {
        let _ = writeln!(text, "\n# {}\n[{}]", section.doc, section.name);
        for key in &section.keys {
            write_key(&mut text, key);
        }
    }
    text.push_str(LISTENERS);
    let mut documented = BTreeSet::new();
    for transport in ListenerTransport::ALL {
        let what = match transport {
            ListenerTransport::Tcp => "MQTT over TCP.",
            ListenerTransport::Ssl => "MQTT over TLS.",
            ListenerTransport::Ws => "MQTT over WebSocket.",
            ListenerTransport::Wss => "MQTT over WebSocket with TLS.",
            ListenerTransport::Unix => "MQTT over a Unix socket.",
        };
        let name = transport.name();
        let _ = writeln!(text, "\n# {what}\n#[listeners.{name}.default]");
        for key in transport.keys() {
            // Each key is described once for all listener types, except `bind`, which has a different meaning for Unix
            // sockets.
            let is_documented =
                !documented.insert((key.name, *transport == ListenerTransport::Unix && key.name == "bind"));
            if is_documented { write_line(&mut text, key) } else { write_key(&mut text, key) }
        }
    }
    text.push_str(QUEUES);
    text
}

fn write_key(text: &mut String, key: &ConfigKey) {
    let mark = if key.is_live { "" } else { " (restart)" };
    let bounds = bounds(key).map_or_else(String::new, |bounds| format!(" Must be {bounds}."));
    let absent = match key.default {
        KeyDefault::Nothing { means, .. } => format!(" Default: {means}."),
        KeyDefault::Value(_) => String::new(),
    };
    for line in wrapped(&format!("{}{bounds}{absent}{mark}", key.doc)) {
        let _ = writeln!(text, "# {line}");
    }
    write_line(text, key);
}

fn write_line(text: &mut String, key: &ConfigKey) {
    let value = match &key.default {
        KeyDefault::Nothing { example, .. } => (*example).to_owned(),
        KeyDefault::Value(value) => value.to_string(),
    };
    let _ = writeln!(text, "#{} = {value}", key.name);
}

fn wrapped(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= LINE_CHARS_MAX => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Returns the keywords or range that a key allows. Examples are omitted because the file has its own.
fn bounds(key: &ConfigKey) -> Option<&str> {
    let allowed = split_example(&key.allowed).0;
    let is_range = allowed.contains(" from ") || allowed.contains(" at least ");
    (matches!(key.form, Form::Word | Form::Integer) || is_range).then_some(allowed)
}

#[test]
fn checked_in_sample_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("primer.toml");
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, text()).unwrap();
    }
    let there = fs::read_to_string(&path).unwrap_or_default();
    assert!(there == text(), "config/primer.toml is out of date; run UPDATE=1 cargo test -p primer-config");
    assert!(text().lines().all(|line| line.chars().count() <= 120));
}

#[test]
fn sample_keeps_defaults_and_lists_every_key() {
    let machine = FakeMachine::default().file("primer.toml", &text());
    let settings = machine.load(&Flags::default()).unwrap();
    assert_eq!(explain::overview(&settings, false), "");
    // Once uncommented, each line sets a key.
    let uncommented: String = text()
        .lines()
        .map(|line| line.strip_prefix('#').filter(|rest| !rest.starts_with(' ')).unwrap_or(line))
        .map(|line| format!("{line}\n"))
        .collect();
    let names = [
        "passwords",
        "acl",
        "dynamic-security.json",
        "api-keys",
        "issuer.pem",
        "jwks.json",
        "server.crt",
        "server.key",
        "ca.crt",
        "revoked.crl",
        "other.crt",
        "other.key",
        "devices-ca.crt",
        "devices-ca.key",
    ];
    let machine = names.iter().fold(FakeMachine::default().folder("rules"), |machine, name| machine.file(name, ""));
    // The broker rejects the sample's placeholder secret.
    let machine = machine.file("primer.toml", &uncommented.replace("a-long-random-secret", "a-secret-of-our-own"));
    let settings = machine.load(&Flags::default()).unwrap();
    assert_eq!(settings.effective.listeners().count(), ListenerTransport::ALL.len());
    for (name, entry) in settings.effective.entries() {
        assert!(entry.value.is_some() && entry.origin != ValueOrigin::Default, "the sample is missing {name}");
    }
}
