//! Tests that the guide's scripts load and behave as described.

use primer_mapping::{
    CallFailure, CallOptions, EmittedMessage, Host, LookupFormat, LookupTables, MessageContent, MessageOrigin, Msg,
    OutputTarget, RuleState, RuleVerdict, Ruleset,
    rhai::{Blob, EvalAltResult},
};

const NOW_MS: u64 = 1_795_896_900_000; // 2026-11-28T20:15:00Z

fn guide() -> String {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guides/rules.md");
    std::fs::read_to_string(path).expect("is there")
}

/// Returns the guide's code blocks in the given language.
fn blocks(language: &str) -> Vec<String> {
    let begin = format!("```{language}");
    let mut blocks: Vec<String> = Vec::new();
    let mut open: Option<String> = None;
    for line in guide().lines() {
        match &mut open {
            None if line == begin => open = Some(String::new()),
            None => {}
            Some(_) if line == "```" => blocks.extend(open.take()),
            Some(block) => *block = format!("{block}{line}\n"),
        }
    }
    blocks
}

fn host() -> Host {
    let tables = LookupTables::default();
    let csv = blocks("csv").concat();
    tables.set("devices", LookupFormat::Csv, csv.as_bytes()).expect("a table");
    Host::new().lookups(tables.into()).register(|engine| {
        // The guide's Rust code is tested by the doctest on `Host`.
        type Answer<T> = Result<T, Box<EvalAltResult>>;
        engine.register_fn("registers", |bytes: Blob| bytes);
        engine.register_fn("float", |_: Blob, _: i64| -> Answer<f64> { Ok(0.0) });
        engine.register_get("count", |bytes: &mut Blob| bytes.len() as i64);
    })
}

/// Loads the code block that contains this rule.
fn rules_with(id: &str) -> Ruleset {
    let scripts = blocks("rhai");
    let script =
        scripts.iter().find(|script| script.contains(&format!("({id:?}, "))).expect("the rule must be in the guide");
    Ruleset::load(&host(), &[("guide.rhai", script)]).unwrap_or_else(|errors| panic!("{errors}"))
}

fn message(topic: &str, payload: &str) -> Msg {
    let origin =
        MessageOrigin { user: Some("plant".into()), time_unix_ms: NOW_MS, attempt: 1, ..MessageOrigin::default() };
    let topic = topic.into();
    let payload = payload.as_bytes().into();
    Msg::new(MessageContent { topic, payload, qos: 1, origin: origin.into(), ..MessageContent::default() })
}

/// A rule from the guide, with its state.
struct Player(Ruleset, String, RuleState, u64);

impl Player {
    fn of(id: &str) -> Self {
        Self(rules_with(id), id.to_owned(), RuleState::new(10_000, 1 << 20), NOW_MS)
    }

    /// Returns the verdict, the resulting message and the outputs, one line each.
    fn play(&mut self, topic: &str, payload: &str) -> Result<(RuleVerdict, String, Vec<String>), CallFailure> {
        let Self(rules, id, state, now_unix_ms) = self;
        let rule = rules.rule(id).expect("is there");
        let called = rule.call(
            &message(topic, payload),
            state,
            CallOptions { now_unix_ms: *now_unix_ms, running_ms: *now_unix_ms, is_traced: false },
        );
        let verdict = called.result?;
        Ok((verdict, line(&called.message), called.outputs.iter().map(output).collect()))
    }

    fn outputs(&mut self, topic: &str, payload: &str) -> Vec<String> {
        self.play(topic, payload).unwrap_or_else(|failure| panic!("{topic} {payload}: {failure}")).2
    }
}

fn line(message: &Msg) -> String {
    format!("{} {}", message.content().topic, String::from_utf8_lossy(&message.content().payload))
}

fn output(output: &EmittedMessage) -> String {
    match &output.target {
        OutputTarget::Topic => line(&output.message),
        OutputTarget::Queue(queue) => format!("queue {queue}: {}", line(&output.message)),
    }
}

#[test]
fn all_guide_scripts_load() {
    let scripts = blocks("rhai");
    assert!(scripts.len() >= 9, "{}", scripts.len());
    for script in &scripts {
        assert!(script.contains("rule(") || script.contains("silence("), "{script}");
        let rules = Ruleset::load(&host(), &[("guide.rhai", script)]).unwrap_or_else(|errors| panic!("{errors}"));
        assert!(!rules.rules().is_empty());
    }
    assert!(blocks("rust").iter().all(|block| !block.contains("rule(")), "scripts must be tagged as rhai");
}

#[test]
fn rust_example_matches_host_doctest() {
    let host = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/src/host.rs")).expect("is there");
    let documentation: String = host
        .lines()
        .filter_map(|line| line.strip_prefix("///"))
        .map(|line| format!("{}\n", line.trim_start_matches(' ')))
        .collect();
    let rust = blocks("rust");
    assert_eq!(rust.len(), 1);
    for line in rust[0].lines() {
        assert!(documentation.contains(line.trim()), "{line}");
    }
}

#[test]
fn overheat_example_raises_alarm() {
    let mut player = Player::of("overheat");
    assert_eq!(
        player.outputs("sensors/boiler/temp", r#"{"celsius": 81.5}"#),
        ["warnings/boiler 81.5 degrees", r#"queue alarms: sensors/boiler/temp {"celsius": 81.5}"#]
    );
    for quiet in [r#"{"celsius": 80}"#, r#"{"celsius": null}"#, "{}"] {
        assert!(player.outputs("sensors/boiler/temp", quiet).is_empty(), "{quiet}");
    }
    assert!(player.play("sensors/boiler/temp", "hot").is_err());
}

#[test]
fn rhai_intro_example_publishes_long_names() {
    let mut player = Player::of("in-a-minute");
    assert_eq!(
        player.outputs("short/1", r#"{"h": 40, "t": 81.26, "tags": ["boiler"], "x": 1}"#),
        ["long/humidity 40", "long/temperature 81.26", "long/text 81.3 C"]
    );
    assert!(player.outputs("short/1", "{}").is_empty());
}

#[test]
fn documented_language_behavior_holds() {
    let script = r#"rule("r", "a", |msg| {
        if 7 / 2 != 3.5 || div(7, 2) != 3 { throw "division"; }
        if () > 80 || "69.8" <= 60 || () == 0 { throw "types"; }
        if [1, 2][-1] != 2 { throw "arrays"; }
        let failed = false;
        try { let x = () + 1; } catch { failed = true; }
        if !failed { throw "()"; }
        failed = false;
        try { let x = "off" > msg.size; } catch { failed = true; }
        if !failed { throw "no number"; }
        let big = json("[18446744073709551615, 0.1000000000000000077]");
        if to_json(big) != "[18446744073709551615,0.1000000000000000077]" { throw "digits"; }
        if type_of(big[0] + 1) != "f64" { throw "floats"; }
        ok
    });"#;
    let rules = Ruleset::load(&Host::new(), &[("a", script)]).unwrap_or_else(|errors| panic!("{errors}"));
    let called = rules.rules()[0].call(&message("a", "x"), &mut RuleState::new(0, 0), CallOptions::default());
    assert_eq!(called.result, Ok(RuleVerdict::Ok));
    for reserved in ["is", "match", "new", "case", "with"] {
        let script = format!("let {reserved} = 1; rule(\"r\", \"a\", |msg| {{ ok }});");
        assert!(Ruleset::load(&Host::new(), &[("a", script)]).is_err(), "{reserved}");
    }
}

#[test]
fn ingress_example_rewrites_and_rejects() {
    let mut player = Player::of("normalise");
    let (verdict, left, outputs) = player.play("raw/0017/temp", r#"{"alarm": true}"#).expect("ends well");
    let wanted = r#"clean/0017/temp {"alarm":true,"received":"2026-11-28T20:15:00Z","site":"Ulm"}"#;
    assert_eq!((verdict, left.as_str()), (RuleVerdict::Ok, wanted));
    assert_eq!(outputs, [format!("queue alarms: {wanted}")]);
    let (_, left, outputs) = player.play("raw/99/temp", "{}").expect("ends well");
    assert!(left.contains(r#""site":"unknown""#) && outputs.is_empty(), "{left}");
    let (verdict, ..) = player.play("raw/99/temp", "hello").expect("ends well");
    assert!(matches!(verdict, RuleVerdict::Refuse(0x99, _)), "{verdict:?}");
}

#[test]
fn output_and_verdict_examples_work() {
    let readings = r#"{"readings": [{"sensor": "a", "v": 1}, {"sensor": "b", "v": 2}]}"#;
    assert_eq!(
        Player::of("split").outputs("batches/1", readings),
        [r#"readings/a {"sensor":"a","v":1}"#, r#"readings/b {"sensor":"b","v":2}"#]
    );
    let mut player = Player::of("orders");
    let mut verdict = |payload: &str| player.play("orders", payload).expect("ends well");
    assert!(matches!(verdict("{}").0, RuleVerdict::DeadLetter(_)));
    assert!(matches!(verdict(r#"{"id":1,"paid":false}"#).0, RuleVerdict::Retry(_)));
    assert_eq!(verdict(r#"{"id":1,"paid":true,"customer":"x","express":true}"#).2.len(), 1);
    let outputs = verdict(r#"{"id":1,"paid":true,"customer":7}"#).2;
    assert!(outputs[0].starts_with("queue parcels: "), "{outputs:?}");
}

#[test]
fn silence_example_reports_quiet_fridge() {
    let mut player = Player::of("fridge");
    assert!(player.outputs("fridges/7/temp", "4.5").is_empty());
    let Player(rules, _, state, now_ms) = &mut player;
    let rule = &rules.rules()[0];
    let later_ms = *now_ms + 600_000;
    assert!(rule.silent(state, later_ms - 1, 1).is_empty());
    let last = rule.silent(state, later_ms, 1).pop().expect("ten minutes have passed");
    let called = rule.call(&last, state, CallOptions { now_unix_ms: later_ms, running_ms: later_ms, is_traced: false });
    let outputs: Vec<String> = called.outputs.iter().map(output).collect();
    assert_eq!(outputs, ["queue alarms: $queue/alarms 7 is silent; its last word was 4.5 at 2026-11-28T20:15:00Z"]);
}

#[test]
fn state_and_lookup_examples_work() {
    let mut player = Player::of("watch");
    assert_eq!(player.outputs("motors/7/current", r#"{"ampere": 2}"#), ["trend/7 2"]);
    assert!(player.outputs("motors/7/current", r#"{"ampere": 2.25}"#).is_empty());
    assert_eq!(
        player.outputs("motors/7/current", r#"{"ampere": 9.75}"#),
        [r#"warnings/7 {"ampere":9.75,"average":4.67}"#, "trend/7 9.75"]
    );
    assert_eq!(
        player.outputs("motors/7/current", r#"{"ampere": 99}"#),
        ["trend/7 99"],
        "the warning must not be repeated"
    );
    assert!(player.outputs("motors//current", "{}").is_empty());
    let mut player = Player::of("enrich");
    assert_eq!(
        player.outputs("devices/0017/temp", r#"{"celsius": 81}"#),
        [r#"named/0017/temp {"celsius":81,"is_high":true,"name":"Pump, north"}"#]
    );
    assert!(player.outputs("devices/18/temp", r#"{"celsius": 81}"#).is_empty());
}

#[test]
fn option_examples_produce_outputs() {
    assert_eq!(Player::of("thumbnails").outputs("camera/1/image", "x"), ["queue thumbnails: camera/1/image x"]);
    assert_eq!(
        Player::of("audit").outputs("x", r#"{"id": 5}"#),
        [r#"audit/orders {"at":"2026-11-28T20:15:00Z","by":"plant","order":5}"#]
    );
}
