//! Tests for the industrial functions, and for the rule that turns Sparkplug metrics into averages.

use primer_mapping::{CallOptions, Host, LookupFormat, LookupTables, RuleState, Ruleset};

use super::player::{self, BEGIN_MS, Player};

/// Payloads as encoded by pysparkplug. The birth has `bdSeq`, the Float `Pressure` (4.0, alias 1), the Int16
/// `Temp/In#1` (-5, alias 2) and the String `State` (alias 3). The data message has 4.3 and -7, by alias only.
const BIRTH: &[u8] = b"\x08\xa0\xf3\xaf\x9e\xa24\x12\x12\x0a\x05bdSeq\x18\xa0\xf3\xaf\x9e\xa24\x20\x04X\x00\x12\
    \x1a\x0a\x08Pressure\x10\x01\x18\xa0\xf3\xaf\x9e\xa24\x20\x09e\x00\x00\x80\x40\x12\x1a\x0a\x09Temp\x2fIn\x231\
    \x10\x02\x18\xa0\xf3\xaf\x9e\xa24\x20\x02P\xfb\xff\x03\x12\x16\x0a\x05State\x10\x03\x18\xa0\xf3\xaf\x9e\xa24\
    \x20\x0cz\x02on\x18\x01";
const DATA: &[u8] = b"\x08\xa0\xf3\xaf\x9e\xa24\x12\x0e\x10\x01\x18\xa0\xf3\xaf\x9e\xa24e\x9a\x99\x89\x40\x12\
    \x0d\x10\x02\x18\xa0\xf3\xaf\x9e\xa24P\xf9\xff\x03\x18\x02";

#[test]
fn sparkplug_minute_averages_are_emitted_on_tick() {
    let mut player = Player::of("sparkplug-averages.rhai");
    player.ignores("spBv1.0/plant/DDATA/gw/pump", &[DATA, b"\xFF"]); // before the birth
    player.ignores("spBv1.0/plant/DBIRTH/gw/pump", &[BIRTH]);
    player.after(30_000).ignores("spBv1.0/plant/DDATA/gw/pump", &[DATA]);
    player.ignores("spBv1.0/plant/DDATA/gw/other", &[DATA]);
    assert_eq!(player.tick(29_999), [""; 0]);
    let line = |name: &str, [average, max, min, sum]: [&str; 4]| {
        let key = format!("plant/gw/pump/{name}");
        let rest = format!(r#""late":0,"max":{max},"min":{min},"sum":{sum},"time":{BEGIN_MS}"#);
        format!(r#"averages/{key} {{"average":{average},"count":2,"key":"{key}",{rest}}}"#)
    };
    let expected = [line("Pressure", ["4.15", "4.3", "4", "8.3"]), line("Temp/In_1", ["-6", "-5", "-7", "-12"])];
    assert_eq!(player.tick(1), expected);
    assert_eq!(player.tick(60_000), [""; 0]);
}

#[test]
fn new_birth_clears_old_aliases() {
    let rule = r#"rule("r", "spBv1.0/#", |msg| { for one in state.sparkplug(msg) { publish("m", [one.name]); } ok });"#;
    let mut player = Player::from_script("r", rule);
    player.publish("spBv1.0/g/NBIRTH/n", BIRTH);
    assert_eq!(player.publish("spBv1.0/g/NDATA/n", DATA), [r#"m ["Pressure"]"#, r#"m ["Temp/In#1"]"#]);
    player.publish("spBv1.0/g/NBIRTH/n", b"");
    assert_eq!(player.publish("spBv1.0/g/NDATA/n", DATA), ["m [null]"; 2]);
    let failure = player.try_message(&player::publish("spBv1.0/g/NDATA/n", b"{}", 0)).expect_err("no Sparkplug");
    assert!(failure.to_string().contains("invalid Sparkplug B"), "{failure}");
}

#[test]
fn line_protocol_escapes_special_characters() {
    let rule = r#"rule("r", "a", |msg| {
        publish("line", line_protocol("air, inside", #{ room: "big hall", none: () }, msg.json, 1500)); ok
    });"#;
    let mut player = Player::from_script("r", rule);
    let mut line = |payload: &str| {
        let outputs =
            player.try_message(&player::publish("a", payload.as_bytes(), 0)).map_err(|error| error.to_string())?;
        Ok::<_, String>(String::from_utf8_lossy(&outputs[0].message.content().payload).into_owned())
    };
    let expected = r#"air\,\ inside,room=big\ hall a\=b=true,note="say \"hi\"",t=21 1500000000"#;
    assert_eq!(line(r#"{"t": 21, "a=b": true, "note": "say \"hi\"", "gap": null}"#).as_deref(), Ok(expected));
    for (payload, words) in
        [("{}", "at least one field"), (r#"{"a": [1]}"#, "must be a number"), (r#"{"a": "x\ny"}"#, "line break")]
    {
        assert!(line(payload).is_err_and(|error| error.contains(words)), "{payload}");
    }
}

/// The descriptors for the file below, and a message, as written by Google's Python library.
///
/// ```text
/// syntax = "proto3"; package plant;
/// enum Mode { OFF = 0; ON = 1; }
/// message Reading { float celsius = 1; Mode mode = 2; repeated sint32 steps = 3; uint64 total = 4; Reading last = 5; }
/// ```
const DESCRIPTORS: &[u8] = b"\x0a\xa8\x01\x0a\x0bplant\x2eproto\x12\x05plant\x22q\x0a\x07Reading\x12\x0f\x0a\x07celsi\
    us\x18\x01\x20\x01\x28\x02\x12\x19\x0a\x04mode\x18\x02\x20\x01\x28\x0e2\x0b\x2eplant\x2eMode\x12\x0d\x0a\x05st\
    eps\x18\x03\x20\x03\x28\x11\x12\x0d\x0a\x05total\x18\x04\x20\x01\x28\x04\x12\x1c\x0a\x04last\x18\x05\x20\x01\
    \x28\x0b2\x0e\x2eplant\x2eReading\x2a\x17\x0a\x04Mode\x12\x07\x0a\x03OFF\x10\x00\x12\x06\x0a\x02ON\x10\x01b\
    \x06proto3";
const READING: &[u8] = b"\x0dff\xaaA\x10\x01\x1a\x02\x01\x04\x20\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x2a\x02\
    \x20\x01";

#[test]
fn protobuf_decodes_using_descriptor_file() {
    let tables = LookupTables::default();
    let is_built_in = tables.set("plant", LookupFormat::Descriptors, DESCRIPTORS).is_ok();
    assert_eq!(is_built_in, cfg!(feature = "protobuf"));
    let rule = r#"rule("r", "+", |msg| { publish("out/json", protobuf(msg.topic, msg.payload)); ok });"#;
    let rules = Ruleset::load(&Host::new().lookups(tables.into()), &[("r", rule)]).expect("the rule compiles");
    let call = |name: &str, bytes: &[u8]| {
        let called =
            rules.rules()[0].call(&player::publish(name, bytes, 0), &mut RuleState::new(0, 0), CallOptions::default());
        called.result.map_or_else(|failure| failure.to_string(), |_| player::line(&called.outputs[0]))
    };
    if !is_built_in {
        return assert!(call("plant.Reading", READING).contains("without the `protobuf` feature"));
    }
    let last = r#"{"celsius":0,"mode":"OFF","steps":[],"total":1}"#;
    let expected =
        format!(r#"out/json {{"celsius":21.3,"last":{last},"mode":"ON","steps":[-1,2],"total":{}}}"#, u64::MAX);
    assert_eq!(call("plant.Reading", READING), expected);
    // Regression: values were only counted after they had all been allocated.
    assert!(call("plant.Reading", &b"\x2a\x02\x20\x01".repeat(120_000)).contains("more than 262144 values"));
    assert!(call("Reading", READING).contains("unknown message type"));
    assert!(call("plant.Reading", b"\xFF").contains("invalid plant.Reading message"));
}
