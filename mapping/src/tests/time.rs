//! Tests for time-dependent functions, with publishers whose clocks differ from the rule's.

use std::{collections::BTreeSet, sync::Arc};

use proptest::{collection, prelude::*};
use serde_json::Value;

use super::{NOW, load, message, text};
use crate::{CallOptions, RuleState, Ruleset};

const MONTH_MS: u64 = 30 * 86_400_000;

const WINDOWS: &str = r#"
    if msg.text != "tick" { state.collect("meter", 1, "5s"); }
    for window in state.closed() { publish("out", window); }"#;

struct Running {
    rules: Ruleset,
    state: RuleState,
}

impl Running {
    fn new(body: &str) -> Self {
        Self { rules: load(&format!(r#"rule("r", "in", |msg| {{ {body} ok }});"#)), state: RuleState::new(100, 10_000) }
    }

    /// Calls the rule and returns its outputs. Both times are in milliseconds after [`NOW`].
    fn call(&mut self, payload: &str, published_ms: u64, now_ms: u64) -> Vec<Value> {
        let mut message = message("in", payload);
        Arc::make_mut(&mut message.content_mut().origin).time_unix_ms = NOW + published_ms;
        let options = CallOptions { now_unix_ms: NOW + now_ms, ..CallOptions::default() };
        let called = self.rules.rules()[0].call(&message, &mut self.state, options);
        called.result.expect("the call succeeds");
        called.outputs.iter().map(|output| serde_json::from_str(&text(&output.message)).expect("JSON")).collect()
    }
}

proptest! {
    #[test]
    fn windows_close_once_and_count_every_reading(
        readings in collection::vec((0..2_000_u64, 0..20_000_u64), 1..100),
    ) {
        let mut rule = Running::new(WINDOWS);
        let mut windows = Vec::new();
        let mut now_ms = 10_000;
        for (pause_ms, skew_ms) in &readings {
            now_ms += pause_ms;
            windows.extend(rule.call("1", now_ms - 10_000 + skew_ms, now_ms));
        }
        windows.extend(rule.call("tick", now_ms + 5_000, now_ms + 5_000));
        let starts: BTreeSet<_> = windows.iter().map(|window| window["time"].as_u64()).collect();
        prop_assert_eq!(starts.len(), windows.len());
        let counted: u64 = windows.iter().filter_map(|window| window["count"].as_u64()).sum();
        prop_assert_eq!(counted, readings.len() as u64);
    }
}

#[test]
fn late_reading_is_counted_in_next_window() {
    let mut rule = Running::new(WINDOWS);
    rule.call("1", 4_000, 4_000);
    assert_eq!(rule.call("tick", 5_000, 5_000)[0]["late"], 0);
    assert_eq!(rule.call("1", 4_500, 5_500), [] as [Value; 0]);
    rule.call("1", 6_000, 6_000);
    let [window] = &rule.call("tick", 10_000, 10_000)[..] else { panic!("expected one window") };
    assert_eq!([&window["time"], &window["count"], &window["late"]], [NOW + 5_000, 2, 1]);
}

#[test]
fn reading_from_future_does_not_close_window() {
    let mut rule = Running::new(WINDOWS);
    rule.call("1", 1_000, 1_000);
    assert_eq!(rule.call("1", MONTH_MS, 2_000), [] as [Value; 0]);
    assert_eq!(rule.call("tick", 5_000, 5_000)[0]["count"], 2);
}

#[test]
fn windows_keep_closing_after_clock_is_set_back() {
    let mut rule = Running::new(WINDOWS);
    rule.call("1", MONTH_MS, MONTH_MS);
    assert_eq!(rule.call("tick", MONTH_MS + 5_000, MONTH_MS + 5_000).len(), 1);
    rule.call("1", 1_000, 1_000);
    assert_eq!(rule.call("tick", 5_000, 5_000)[0]["time"], NOW);
}

/// Regression: after a clock that was a month ahead had been corrected, these stayed stuck for a month.
#[test]
fn rate_limits_and_rates_recover_after_clock_is_set_back() {
    let mut rule = Running::new(
        r#"publish("out", [state.once("k", "1m"), state.seen("k", 7, "1m"), state.rate_of("k", msg.json)]);"#,
    );
    rule.call("1", MONTH_MS, MONTH_MS);
    assert_eq!(rule.call("2", 0, 0)[0].to_string(), "[true,false,null]");
    assert_eq!(rule.call("5", 1_000, 1_000)[0].to_string(), "[false,true,3]");
}

/// Regression: readings that had queued up during a failover were processed milliseconds apart, which inflated the
/// rate.
#[test]
fn rate_of_is_unaffected_by_backlog() {
    let mut rule = Running::new(r#"publish("out", [state.rate_of("k", msg.json)]);"#);
    rule.call("10", 0, 3_000);
    assert_eq!(rule.call("12", 1_000, 3_001)[0].to_string(), "[2]");
}
