//! End-to-end rule tests, from script source to verdict.

mod actions;
mod everyday;
mod fields;
mod hostile;
mod in_place;
mod load;
mod message;
mod silence;
mod spellings;
mod threads;
mod time;

use crate::{
    CallFailure, CallOptions, CallResult, Host, LoadErrors, MessageContent, MessageOrigin, Msg, Rule, RuleState,
    RuleVerdict, Ruleset,
};

const NOW: u64 = 1_760_000_000_000;

fn load(script: &str) -> Ruleset {
    Ruleset::load(&Host::new(), &[("test.rhai", script)]).unwrap_or_else(|errors| panic!("{errors}"))
}

fn load_errors(script: &str) -> LoadErrors {
    Ruleset::load(&Host::new(), &[("rules/heat.rhai", script)]).expect_err("is wrong")
}

fn message(topic: &str, payload: &str) -> Msg {
    let origin = MessageOrigin {
        client: Some("pump-7".into()),
        user: Some("plant".into()),
        time_unix_ms: NOW - 5,
        attempt: 1,
        ..MessageOrigin::default()
    };
    Msg::new(MessageContent {
        topic: topic.into(),
        payload: payload.as_bytes().into(),
        qos: 1,
        origin: origin.into(),
        ..MessageContent::default()
    })
}

fn how() -> CallOptions {
    CallOptions { now_unix_ms: NOW, running_ms: NOW, is_traced: true }
}

fn call(rule: &Rule, message: &Msg) -> CallResult {
    rule.call(message, &mut RuleState::new(100, 10_000), how())
}

/// Calls a rule that has this body with `message`.
fn run_on(body: &str, message: &Msg) -> CallResult {
    let rules = load(&format!("rule(\"r\", \"#\", #{{ may_loop: true }}, |msg| {{ {body} }});"));
    call(&rules.rules()[0], message)
}

fn run(body: &str) -> CallResult {
    run_on(body, &message("sensors/7/temp", r#"{"celsius":81.5,"unit":"C"}"#))
}

fn failure(body: &str) -> CallFailure {
    run(body).result.expect_err("fails")
}

fn text(message: &Msg) -> String {
    String::from_utf8_lossy(&message.content().payload).into_owned()
}

#[test]
fn overheat_rule_enqueues_only_hot_readings() {
    let rules = load(
        r#"rule("overheat", "sensors/+/temp", |msg| {
            if msg.json.celsius > 80.0 { enqueue("alarms", msg); }
            ok
        });"#,
    );
    let rule = rules.rule("overheat").expect("is there");
    let hot = message("sensors/7/temp", r#"{"celsius":81.5}"#);
    let called = call(rule, &hot);
    assert_eq!(called.result, Ok(RuleVerdict::Ok));
    assert_eq!(called.outputs.len(), 1);
    assert_eq!(called.outputs[0].target, crate::OutputTarget::Queue("alarms".into()));
    assert_eq!(called.outputs[0].message.content().origin.hops, 1);
    assert_eq!(called.outputs[0].message.content().origin.client.as_deref(), Some("pump-7"));
    assert!(called.operations > 0);
    let cold = call(rule, &message("sensors/7/temp", r#"{"celsius":20.5}"#));
    assert_eq!((cold.result, cold.outputs.len()), (Ok(RuleVerdict::Ok), 0));
    assert!(rule.is_match(&hot) && !rule.is_match(&message("sensors/7/hum", "")));
}
