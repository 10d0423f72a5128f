//! Tests for silence rules. Time is passed as an argument, so the tests never sleep.

use super::{load, load_errors, message, text};
use crate::{
    CallOptions, CallResult, FailureReason, Msg, Rule, RuleState, RuleVerdict,
    silence::{Reachability, align_timers, has_paused_topics, track_outages},
};

const MINUTE: u64 = 60_000;

fn at(minute: u64) -> CallOptions {
    CallOptions { now_unix_ms: 7, running_ms: minute * MINUTE, is_traced: false }
}

/// Calls the rule for the topics that are silent at `minute`, and returns the outputs.
fn report_silent_topics(rule: &Rule, state: &mut RuleState, minute: u64) -> Vec<String> {
    let silent: Vec<Msg> = rule.silent(state, minute * MINUTE, 100);
    let called: Vec<CallResult> = silent.iter().map(|last| rule.call(last, state, at(minute))).collect();
    let outputs = called.iter().flat_map(|called| &called.outputs);
    outputs.map(|output| format!("{} {}", output.message.content().topic, text(&output.message))).collect()
}

fn receive_message(rule: &Rule, state: &mut RuleState, minute: u64, topic: &str, payload: &str) -> CallResult {
    let called = rule.call(&message(topic, payload), state, at(minute));
    assert_eq!(called.result, Ok(RuleVerdict::Ok));
    called
}

#[test]
fn silent_topic_is_reported_once_with_last_message() {
    let rules =
        load(r#"silence("fridge", "t/+", "10m", |msg| { publish("silent/" + msg.level(1), msg.payload); ok });"#);
    let rule = &rules.rules()[0];
    let mut state = RuleState::new(100, 10_000);
    assert_eq!(
        (rule.next_silence_ms(&state, 0), report_silent_topics(rule, &mut state, 99).len()),
        (None, 0),
        "no topic has been seen yet"
    );
    assert_eq!(
        receive_message(rule, &mut state, 100, "t/a", "1").outputs.len(),
        0,
        "a message must not trigger the rule"
    );
    receive_message(rule, &mut state, 105, "t/a", "2");
    receive_message(rule, &mut state, 106, "t/b", "3");
    assert_eq!(rule.next_silence_ms(&state, 0), Some(115 * MINUTE));
    assert_eq!(report_silent_topics(rule, &mut state, 114), Vec::<String>::new());
    assert_eq!(report_silent_topics(rule, &mut state, 116), ["silent/a 2", "silent/b 3"], "longest silent first");
    assert_eq!(
        (report_silent_topics(rule, &mut state, 500).len(), state.len()),
        (0, 0),
        "a topic must be reported once, then untracked"
    );
    receive_message(rule, &mut state, 501, "t/a", "4");
    assert_eq!(report_silent_topics(rule, &mut state, 511), ["silent/a 4"], "a new silence must be reported again");
}

#[test]
fn returns_option_reports_topic_coming_back() {
    let rules = load(
        r#"silence("presence", "t/+", "10m", #{ returns: true }, |msg| {
            publish("presence/" + msg.level(1), if msg.silent { "offline" } else { "online" });
            ok
        });"#,
    );
    let rule = &rules.rules()[0];
    let mut state = RuleState::new(100, 10_000);
    assert_eq!(text(&receive_message(rule, &mut state, 1, "t/a", "").outputs[0].message), "online");
    assert_eq!(receive_message(rule, &mut state, 2, "t/a", "").outputs.len(), 0);
    assert_eq!(report_silent_topics(rule, &mut state, 12), ["presence/a offline"]);
    assert_eq!(text(&receive_message(rule, &mut state, 30, "t/a", "").outputs[0].message), "online");
}

/// If an alarm could not be sent, the topic stays due.
#[test]
fn failed_call_leaves_topic_due() {
    let rules =
        load(r#"silence("s", "t/+", "10m", |msg| { state.incr("calls"); publish("x", msg.json.celsius + 1); ok });"#);
    let rule = &rules.rules()[0];
    let mut state = RuleState::new(100, 10_000);
    receive_message(rule, &mut state, 0, "t/a", "no json");
    for minute in [10, 11] {
        let silent = rule.silent(&state, minute * MINUTE, 100);
        let called = rule.call(&silent[0], &mut state, at(minute));
        assert_eq!(called.result.expect_err("no JSON").reason, FailureReason::Error);
        assert!(called.changes.is_empty());
    }
    receive_message(rule, &mut state, 12, "t/a", r#"{"celsius":4}"#);
    assert_eq!(report_silent_topics(rule, &mut state, 22), ["x 5"]);
}

#[test]
fn excess_topics_fail_without_affecting_tracked_ones() {
    let rules = load(r#"silence("s", "t/+", "10m", #{ returns: true }, |msg| { publish("x", msg.topic); ok });"#);
    let rule = &rules.rules()[0];
    let mut state = RuleState::new(2, 10_000);
    receive_message(rule, &mut state, 0, "t/a", "");
    receive_message(rule, &mut state, 0, "t/b", "");
    let beyond = rule.call(&message("t/c", ""), &mut state, at(0));
    let failure = beyond.result.expect_err("a third topic must exceed the limit");
    assert_eq!((failure.reason, beyond.outputs.len(), beyond.changes.len()), (FailureReason::State, 0, 0));
    assert!(failure.message.contains("\"t/c\"") && failure.message.contains("2 keys"), "{failure}");
    assert_eq!(rule.options().on_error, crate::OnError::Pass, "the message itself must not be dead-lettered");
    assert_eq!(report_silent_topics(rule, &mut state, 10), ["x t/a", "x t/b"]);
}

/// The rule's running time is stored in its state and is independent of the wall clock, which may be wrong after boot.
#[test]
fn silence_timer_resumes_after_restart() {
    let rules = load(r#"silence("s", "t/+", "10m", |msg| { publish("x", msg.topic); ok });"#);
    let rule = &rules.rules()[0];
    let mut before = RuleState::new(100, 10_000);
    receive_message(rule, &mut before, 100, "t/a", "1");
    assert_eq!(before.running_ms(), 100 * MINUTE);
    assert_eq!(before.record_running_time(106 * MINUTE).len(), 1);
    let mut after = RuleState::new(100, 10_000);
    assert!(before.entries().all(|(key, value)| after.restore(key, value)));
    assert_eq!(after.running_ms(), 106 * MINUTE);
    assert_eq!(report_silent_topics(rule, &mut after, 109), Vec::<String>::new());
    assert_eq!(report_silent_topics(rule, &mut after, 110), ["x t/a"]);
}

fn message_on(node: Option<u64>, minute: u64, topic: &str) -> Msg {
    let mut message = message(topic, "");
    let origin = std::sync::Arc::make_mut(&mut message.content_mut().origin);
    (origin.node, origin.time_unix_ms) = (node, minute * MINUTE);
    message
}

fn receive_on_node(rule: &Rule, state: &mut RuleState, minute: u64, topic: &str, node: Option<u64>) {
    assert_eq!(rule.call(&message_on(node, minute, topic), state, at(minute)).result, Ok(RuleVerdict::Ok));
}

fn track(state: &mut RuleState, minute: u64, unreachable: &[u64], is_merging: bool) {
    let nodes = Reachability { unreachable: unreachable.to_vec(), is_merging };
    track_outages(state, &nodes, minute * MINUTE).expect("enough space");
}

#[test]
fn unplugged_node_reports_nothing() {
    let rules = load(r#"silence("s", "t/+", "10m", |msg| { publish("x", msg.topic); ok });"#);
    let (rule, state) = (&rules.rules()[0], &mut RuleState::new(100, 10_000));
    receive_on_node(rule, state, 0, "t/a", Some(1));
    track(state, 1, &[2], false);
    assert_eq!(report_silent_topics(rule, state, 60), Vec::<String>::new());
    assert!(has_paused_topics(state));
}

#[test]
fn device_that_moved_during_partition_returns_after_merge() {
    let rules = load(r#"silence("s", "t/+", "10m", #{ returns: true }, |msg| { publish("x", msg.silent); ok });"#);
    let (rule, state) = (&rules.rules()[0], &mut RuleState::new(100, 10_000));
    receive_on_node(rule, state, 0, "t/a", Some(1));
    let other_side = &mut state.clone();
    track(state, 1, &[2], false);
    receive_on_node(rule, state, 2, "t/a", Some(1));
    assert_eq!(report_silent_topics(rule, state, 12), ["x true"]);

    receive_on_node(rule, other_side, 13, "t/a", Some(2));
    assert!(other_side.entries().all(|(key, value)| state.restore(key, value)));
    track(state, 14, &[], false);
    assert_eq!(report_silent_topics(rule, state, 22), Vec::<String>::new());
    let outputs =
        [22, 23].map(|minute| rule.call(&message_on(Some(2), minute, "t/a"), state, at(minute)).outputs.len());
    assert_eq!(outputs, [1, 0]);
}

#[test]
fn merge_corrects_timers_from_side_with_lagging_running_time() {
    let rules = load(r#"silence("s", "t/+", "10m", |msg| { publish("x", msg.topic); ok });"#);
    let (rule, state) = (&rules.rules()[0], &mut RuleState::new(100, 10_000));
    // The side that received `t/lagging` at minute 6 had only been running for one minute.
    assert_eq!(rule.call(&message_on(Some(1), 6, "t/lagging"), state, at(1)).result, Ok(RuleVerdict::Ok));
    receive_on_node(rule, state, 2, "t/old", Some(2));
    receive_on_node(rule, state, 7, "t/new", Some(2));
    assert_eq!(align_timers(state, 7 * MINUTE, 7 * MINUTE).len(), 1);
    assert_eq!(report_silent_topics(rule, state, 15), ["x t/old"]);
    assert_eq!(report_silent_topics(rule, state, 16), ["x t/lagging"]);
}

#[test]
fn outage_pauses_timers_of_unreachable_node_only() {
    let rules = load(r#"silence("s", "t/+", "10m", |msg| { publish("x", msg.topic); ok });"#);
    let rule = &rules.rules()[0];
    let mut state = RuleState::new(100, 10_000);
    for (topic, node) in [("t/here", Some(1)), ("t/there", Some(2)), ("t/moved", Some(2)), ("t/unknown", None)] {
        receive_on_node(rule, &mut state, 0, topic, node);
    }
    track(&mut state, 4, &[2], false);
    receive_on_node(rule, &mut state, 5, "t/moved", Some(1));
    receive_on_node(rule, &mut state, 6, "t/recent", None);
    assert_eq!(report_silent_topics(rule, &mut state, 60), ["x t/here", "x t/moved", "x t/recent"]);

    track(&mut state, 63, &[], true);
    assert!(has_paused_topics(&state));
    track(&mut state, 64, &[], false);
    assert!(!has_paused_topics(&state));
    assert_eq!(
        report_silent_topics(rule, &mut state, 70),
        Vec::<String>::new(),
        "six minutes were left, plus 30 s of grace"
    );
    assert_eq!(report_silent_topics(rule, &mut state, 71), ["x t/there", "x t/unknown"]);
}

#[test]
fn invalid_silence_rule_is_rejected_at_load() {
    for (script, words) in [
        (r#"silence("s", "t", "soon", |msg| { ok });"#, "invalid duration \"soon\""),
        (r#"silence("s", "t", 0, |msg| { ok });"#, "must be greater than zero"),
        (r#"silence("s", "t", "1m", #{ returns: 1 }, |msg| { ok });"#, "`returns` must be true or false"),
        (r#"silence("s", "t", "1m", #{ stage: "ingress" }, |msg| { ok });"#, "\nhint: remove the `stage` option"),
    ] {
        let errors = load_errors(script).to_string();
        assert!(errors.contains(words), "{errors}");
    }
}
