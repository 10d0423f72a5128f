//! Tests for `[bridges.NAME]`.

use std::{path::Path, time::Duration};

use crate::{
    Flags, Settings, explain,
    testing::{FakeMachine, problem_lines},
};

const CLOUD: &str = r#"[bridges.cloud]
address = ["mqtts://one.example", "wss://two.example/mqtt?token=secret"]
password = "secret"
proxy = "http://me:secret@proxy.example:3128"
headers = { Authorization = "secret" }
rate = 90
lazy = { idle = "2m" }

[[bridges.cloud.out]]
topic = "sensors/#"
to = "vans/17/sensors/#"
except = ["sensors/debug/#"]

[[bridges.cloud.out]]
topic = "alarms/#"
lane = "alarms"
ttl = "7d"

[[bridges.cloud.in]]
topic = "vans/17/do/#"
to = "do/#"
"#;

fn load(text: &str) -> Result<Settings, String> {
    FakeMachine::default().file("primer.toml", text).load(&Flags::default()).map_err(|faults| faults.to_string())
}

#[test]
fn bridge_with_mappings_loads_and_round_trips() {
    let settings = load(CLOUD).unwrap();
    let [(name, cloud)] = &settings.bridges[..] else { panic!("{:?}", settings.bridges) };
    assert_eq!((&**name, cloud.address.0.len(), cloud.rate), ("cloud", 2, Some(90.0)));
    assert_eq!(cloud.password.as_deref(), Some("secret"));
    assert_eq!(cloud.out[1].ttl.map(|time| time.0), Some(Duration::from_secs(7 * 86_400)));
    assert_eq!(cloud.inward[0].to.as_deref(), Some("do/#"));
    assert_eq!(load(&super::to_toml(name, cloud)).unwrap().bridges, settings.bridges);
}

#[test]
fn included_file_replaces_bridge_and_resolves_relative_paths() {
    let later = "[bridges.cloud]\naddress = \"mqtts://h\"\ncafile = \"ca.crt\"\npassword_file = \"/p\"";
    let machine = FakeMachine::default().file("primer.toml", &format!("include = \"d/*.toml\"\n{CLOUD}"));
    let settings = machine.file("d/a.toml", later).load(&Flags::default()).unwrap();
    let cloud = &settings.bridges[0].1;
    assert_eq!(cloud.cafile.as_deref(), Some(Path::new("d/ca.crt")));
    assert_eq!(cloud.password_file.as_deref(), Some(Path::new("/p")));
    assert!(cloud.out.is_empty());
    assert_eq!(settings.effective.bridge_origin("cloud", "cafile").to_string(), "d/a.toml:3");
}

#[test]
fn errors_report_line_key_and_allowed_values() {
    for (rest, fault) in [
        ("rtae = 5", "3: bridges.b.rtae: unknown setting\nhint: did you mean `rate`?"),
        ("bridge_cafile = \"c\"", "3: bridges.b.bridge_cafile: unknown setting\nhint: did you mean `cafile`?"),
        ("colour = 1", "3: bridges.b.colour: unknown setting\nhint: valid settings are "),
        ("topic = \"#\"", "3: bridges.b.topic: only valid in a mapping"),
        ("timestamp = \"yes\"", "3: bridges.b.timestamp: invalid type: string \"yes\", expected true or false"),
        ("receive_maximum = 70000", "3: bridges.b.receive_maximum: invalid value: integer `70000`, expected an int"),
        ("overflow = \"drop\"", "3: bridges.b.overflow: unknown value `drop`, expected `drop_oldest` or `reject`"),
        ("ttl = \"soon\"", "3: bridges.b.ttl: invalid duration \"soon\""),
        ("\nwait_for_remote = \"1m\"", "4: bridges.b.wait_for_remote: must be between 0s and 10s, got 1m"),
        ("lazy = { idel = 5 }", "3: bridges.b.lazy: idel: unknown setting\nhint: did you mean `idle`?"),
        ("lazy = true", "3: bridges.b.lazy: invalid type: boolean `true`, expected a table such as"),
        ("password = 4711", "3: bridges.b.password: must be a quoted string"),
        ("headers = { Key = 4711 }", "3: bridges.b.headers: must be a table of strings"),
        (
            "[bridges.b.out]\ntopic = \"#\"",
            "3: bridges.b.out: must be an array of tables\nhint: define each mapping as [[",
        ),
        ("out = [\"#\"]", "3: bridges.b.out: must be an array of tables"),
        ("[[bridges.b.in]]\nto = \"a\"", "3: bridges.b.in.topic: missing required setting"),
        ("[[bridges.b.in]]\ntopik = \"a\"", "4: bridges.b.in.topik: unknown setting\nhint: did you mean `topic`?"),
        ("[[bridges.b.in]]\ntopic = \"a\"\nrate = 5", "5: bridges.b.in.rate: not valid in a mapping"),
        (
            "[[bridges.b.out]]\ntopic = \"a\"\n[[bridges.b.out]]\ntopic = \"b\"\nqos = 3",
            "5: bridges.b.out: \"b\": `qos`",
        ),
        ("[bridges.c]", "3: bridges.c.address: must have 1 to 16 addresses"),
        ("[bridges.\"a/b\"]", "3: bridges.\"a/b\": bridge name must be"),
        ("[bridge.c]", "3: bridge: unknown table\nhint: did you mean `bridges`?"),
    ] {
        let why = load(&format!("[bridges.b]\naddress = \"mqtt://h\"\n{rest}")).unwrap_err();
        assert!(why.starts_with(&format!("primer.toml:{fault}")), "{rest}\n{why}");
        assert!(problem_lines(&why).len() == 1 && !why.contains("4711"), "{rest}\n{why}");
    }
    assert!(load("[bridges]\naddress = \"mqtt://h\"").unwrap_err().contains("[bridges.NAME]"));
}

#[test]
fn secrets_are_redacted_in_all_output() {
    let settings = load(CLOUD).unwrap();
    let explain_key = |name: &str| explain::key(&settings, name).unwrap();
    let shown = explain::show(&settings);
    for text in
        [&shown, &explain::overview(&settings, true), &explain_key("bridges"), &explain_key("bridges.cloud.password")]
    {
        assert!(text.contains("password = \"***\"") && !text.contains("secret\""), "{text}");
        assert!(!text.contains("secret@"), "{text}");
    }
    assert!(!format!("{:?}", settings.bridges).contains("secret"));
    assert_eq!(load(&shown).unwrap().bridges[0].1.out, settings.bridges[0].1.out);
}

#[test]
fn explain_shows_line_or_default() {
    let settings = load(CLOUD).unwrap();
    let explain_key = |name: &str| explain::key(&settings, name);
    assert_eq!(explain_key("bridges.cloud.rate").unwrap(), "bridges.cloud.rate = 90.0  # primer.toml:6\n");
    assert_eq!(explain_key("bridges.cloud.keep_alive").unwrap(), "bridges.cloud.keep_alive = \"1m\"  # default\n");
    assert_eq!(explain_key("bridges.cloud.ttl").unwrap(), "bridges.cloud.ttl = -  # default\n");
    assert!(!explain::overview(&settings, false).contains("keep_alive"));
    assert!(explain_key("bridges.other").is_none());
    assert!(explain::unknown(&settings, "bridges.other").hint.unwrap().contains("docs/reference/bridges.md"));
}
