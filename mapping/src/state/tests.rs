//! Tests for the state (against a model), windows (against their definition), and the `state` functions.

use std::collections::HashMap;

use proptest::{collection, prelude::*, test_runner::Config};

use super::{
    RuleState, StateChange,
    windows::{PARTS_MAX, SlidingWindow, WindowSize},
};
use crate::testing::TestBench;

#[derive(Debug, Clone)]
enum Step {
    Put(u8, Vec<u8>),
    Remove(u8),
    Commit,
    Rollback,
    /// Simulates a failure to commit everything since the last commit.
    Fail,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..6_u8, collection::vec(any::<u8>(), 0..6)).prop_map(|(key, value)| Step::Put(key, value)),
        2 => (0..6_u8).prop_map(Step::Remove),
        2 => Just(Step::Commit),
        1 => Just(Step::Rollback),
        1 => Just(Step::Fail),
    ]
}

type Model = HashMap<String, Vec<u8>>;

fn assert_matches_model(state: &RuleState, model: &Model) {
    assert_eq!(state.len(), model.len());
    assert_eq!(state.is_empty(), model.is_empty());
    assert_eq!(state.bytes(), model.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>());
    for (key, value) in state.entries() {
        assert_eq!(model.get(key).map(Vec::as_slice), Some(value));
    }
}

/// Returns the changes from `before` to `after`, ordered by key.
fn difference(before: &Model, after: &Model) -> Vec<StateChange> {
    let mut keys: Vec<&String> = before.keys().chain(after.keys()).collect();
    keys.sort();
    keys.dedup();
    keys.into_iter()
        .filter(|key| before.get(*key) != after.get(*key))
        .map(|key| StateChange { key: key.clone(), before: before.get(key).cloned(), after: after.get(key).cloned() })
        .collect()
}

proptest! {
    #![proptest_config(Config::with_cases(300))]

    #[test]
    fn state_matches_map_model_with_rollback(steps in collection::vec(step(), 1..60)) {
        let mut state = RuleState::new(5, 30);
        // Current state, state at the start of the call, and state after the last successful commit.
        let mut model = Model::new();
        let mut began = Model::new();
        let mut committed = Model::new();
        let mut batch: Vec<StateChange> = Vec::new();
        let mut calls = 0;
        state.begin();
        for step in steps {
            match step {
                Step::Put(key, value) => {
                    let key = key.to_string();
                    let mut next = model.clone();
                    next.insert(key.clone(), value.clone());
                    let bytes: usize = next.iter().map(|(key, value)| key.len() + value.len()).sum();
                    let fits = next.len() <= 5 && bytes <= 30;
                    assert_eq!(state.put(&key, &value).is_ok(), fits);
                    if fits {
                        model = next;
                    }
                }
                Step::Remove(key) => {
                    let key = key.to_string();
                    assert_eq!(state.remove(&key), model.remove(&key).is_some());
                }
                Step::Commit => {
                    let changes = state.changes();
                    assert_eq!(changes, difference(&began, &model));
                    batch.extend(changes);
                    began = model.clone();
                    state.begin();
                    calls += 1;
                    if calls % 3 == 0 {
                        batch.clear();
                        committed = model.clone();
                    }
                }
                Step::Rollback => {
                    state.rollback();
                    model = began.clone();
                    state.begin();
                }
                Step::Fail => {
                    state.rollback();
                    state.revert(&batch);
                    batch.clear();
                    model = committed.clone();
                    began = model.clone();
                    state.begin();
                }
            }
            assert_matches_model(&state, &model);
        }
    }

    #[test]
    fn count_window_keeps_most_recent_values(values in collection::vec(-1e6..1e6_f64, 1..80), len in 1..40_usize) {
        let span = WindowSize::Values(len);
        let mut kept: Option<Vec<u8>> = None;
        for (place, value) in values.iter().enumerate() {
            let mut window = SlidingWindow::read(kept.as_deref(), span);
            window.push(*value, 7, span);
            let last = &values[(place + 1).saturating_sub(len)..=place];
            assert_eq!(window.count(), last.len() as u64);
            assert_eq!(window.sum().to_bits(), last.iter().sum::<f64>().to_bits());
            assert_eq!(window.least().to_bits(), last.iter().copied().fold(f64::INFINITY, f64::min).to_bits());
            assert_eq!(window.greatest().to_bits(), last.iter().copied().fold(f64::NEG_INFINITY, f64::max).to_bits());
            kept = Some(window.write(span).expect("CBOR"));
        }
    }

    #[test]
    #[ignore = "slow"]
    fn time_window_keeps_values_within_length(
        steps in collection::vec((0..400_u64, -1e6..1e6_f64), 1..300),
        length in 1..5_000_u64,
    ) {
        let span = WindowSize::Ms(length);
        let mut kept: Option<Vec<u8>> = None;
        let mut now = 1_000_000;
        let mut all: Vec<(u64, f64)> = Vec::new();
        for (later, value) in steps {
            now += later;
            all.push((now, value));
            let mut window = SlidingWindow::read(kept.as_deref(), span);
            window.push(value, now, span);
            let within =
                |length: u64| all.iter().filter(move |(time, _)| now - *time < length).map(|(_, value)| *value);
            // The oldest bucket may have expired along with all the values merged into it.
            let most = within(length);
            let least = within(length - length.div_ceil(PARTS_MAX) + 1);
            assert!(window.count() <= most.count() as u64);
            assert!(window.count() >= least.clone().count() as u64);
            assert!(window.greatest() >= least.clone().fold(f64::NEG_INFINITY, f64::max));
            assert!(window.least() <= least.fold(f64::INFINITY, f64::min));
            assert!(window.greatest() <= within(length).fold(f64::NEG_INFINITY, f64::max));
            assert!(window.least() >= within(length).fold(f64::INFINITY, f64::min));
            if window.count() == within(length).count() as u64 {
                let sum: f64 = within(length).sum();
                assert!((window.sum() - sum).abs() <= 1e-3, "{} {sum}", window.sum());
            }
            kept = Some(window.write(span).expect("CBOR"));
            assert_eq!(SlidingWindow::read(kept.as_deref(), span), window);
        }
    }

    #[test]
    fn window_tolerates_arbitrary_stored_bytes(
        bytes in collection::vec(any::<u8>(), 0..40),
        now in any::<u64>(),
        ms in 1..u64::MAX,
    ) {
        for span in [WindowSize::Values(3), WindowSize::Ms(ms)] {
            let mut window = SlidingWindow::read(Some(&bytes), span);
            window.push(1.0, now, span);
            assert!(window.write(span).is_ok());
        }
    }
}

#[test]
#[ignore = "slow"]
fn time_window_size_is_bounded() {
    let span = WindowSize::Ms(60_000);
    let mut kept = None::<Vec<u8>>;
    let mut count = 0;
    for at in 0..20_000_u64 {
        let mut window = SlidingWindow::read(kept.as_deref(), span);
        window.push(0.1, at * 5, span);
        count = window.count();
        kept = Some(window.write(span).expect("CBOR"));
    }
    assert!((11_950..=12_000).contains(&count), "{count}");
    assert!(kept.is_some_and(|kept| kept.len() < 9_000));
}

#[test]
fn window_survives_backward_clock_jump() {
    let span = WindowSize::Ms(1_000);
    let mut window = SlidingWindow::default();
    window.push(1.0, 1_000_000, span);
    window.push(2.0, 999_900, span);
    assert_eq!(window.count(), 2);
    window.push(3.0, 5_000, span);
    assert_eq!(window.count(), 1);
}

#[test]
fn restore_respects_limits_and_records_no_changes() {
    let mut state = RuleState::new(2, 10);
    assert!(state.restore("a", b"1234"));
    assert!(state.restore("b", b"1234"));
    assert!(!state.restore("c", b""));
    assert!(!state.restore("a", b"12345"));
    assert!(state.restore("a", b"4321"));
    assert_eq!(state.changes(), []);
    assert_eq!(state.bytes(), 10);
}

/// The store would reject a larger value, and a dump containing it could not be restored.
#[test]
fn value_larger_than_table_limit_is_rejected() {
    let mut state = RuleState::new(2, 1 << 20);
    let value = vec![0; primer::limits::TABLE_VALUE_BYTES_MAX + 1];
    assert!(state.put("a", &value[1..]).is_ok());
    assert_eq!(state.put("a", &value), Err(super::StateFull::Value(value.len())));
    assert_eq!(state.bytes(), value.len());
}

#[test]
fn state_functions_store_and_remove_values() {
    let bench = TestBench::new();
    for (script, expected) in [
        (r#"state.get("a")"#, "null"),
        (r#"state.get("a", 7)"#, "7"),
        (r#"state.has("a")"#, "false"),
        (r#"state.set("a", #{x: [1, 2.5, ()]}); state.get("a")"#, r#"{"x":[1,2.5,null]}"#),
        (r#"state.set("n", json("18446744073709551615")); state.get("n")"#, "18446744073709551615"),
        ("state.keys()", r#"["a","n"]"#),
        (r#"[state.has("a"), state.remove("a"), state.remove("a"), state.has("a")]"#, "[true,true,false,false]"),
        (r#"[state.incr("c"), state.incr("c", 5), state.incr("c", -10), state.get("c")]"#, "[1,6,-4,-4]"),
        (
            r#"[state.changed("d", 1), state.changed("d", 1.0), state.changed("d", 2), state.last("d")]"#,
            "[true,false,true,2]",
        ),
        (r#"[state.changed("e", "x"), state.changed("e", "x"), state.changed("e", #{})]"#, "[true,false,true]"),
        (r#"[20, 20.4, 20.5, 20.9, 21.0].map(|t| state.changed_by("f", t, 0.5))"#, "[true,false,true,false,true]"),
        (
            r#"let a = state.average("w", 1, 3); state.average("w", 2, 3); state.average("w", 3, 3);
                [a, state.average("w", 7, 3)]"#,
            "[1,4]",
        ),
        (
            r#"[state.sum("w", 2, 2), state.min("w", 5, 2), state.max("w", 9.5, 2), state.count("w", 1, 2),
                state.count("v", 9)]"#,
            "[2,5,9.5,1,1]",
        ),
        (r#"[state.remove("w"), state.average("w", 10, 3)]"#, "[true,10]"),
    ] {
        assert_eq!(bench.json(script), expected, "{script}");
    }
}

#[test]
fn time_based_functions_use_call_time() {
    let bench = TestBench::new();
    let at = |now: u64, script: &str, expected: &str| {
        bench.set_now(now);
        assert_eq!(bench.json(script), expected, "{now}: {script}");
    };
    at(1_000, r#"state.since("s")"#, "null");
    at(1_000, r#"state.set("s", 1); state.since("s")"#, "0");
    at(3_500, r#"state.since("s")"#, "2500");
    at(3_500, r#"[state.once("o", "10s"), state.once("o", "10s")]"#, "[true,false]");
    at(13_499, r#"state.once("o", "10s")"#, "false");
    at(13_500, r#"state.once("o", "10s")"#, "true");
    at(
        20_000,
        r#"[state.seen("i", "x", "10s"), state.seen("i", "x", "10s"), state.seen("i", 7, "10s")]"#,
        "[false,true,false]",
    );
    at(29_999, r#"state.seen("i", "x", "10s")"#, "true");
    at(30_000, r#"state.seen("i", "x", "10s")"#, "false");
    at(40_000, r#"[state.rate_of("r", 10), state.rate_of("r", 12)]"#, "[null,null]");
    at(42_000, r#"state.rate_of("r", 20)"#, "5");
    at(50_000, r#"state.rate("e", "10s")"#, "0.1");
    at(51_000, r#"state.rate("e", "10s")"#, "0.2");
    at(60_500, r#"state.rate("e", "10s")"#, "0.2");
    at(70_000, r#"state.average("t", 1, "5m")"#, "1");
    at(370_000, r#"state.average("t", 3, "5m")"#, "3");
}

#[test]
fn invalid_state_calls_report_descriptive_errors() {
    let bench = TestBench::with_state(RuleState::new(2, 200));
    for (script, part) in [
        (r#"state.set("", 1)"#, "state.set: invalid key \"\""),
        (r#"state.get("~x")"#, "state.get: invalid key \"~x\""),
        (r#"state.set("a", |x| x)"#, "state.set(\"a\"): cannot serialize a value of type"),
        (
            r#"state.set("a", 1); state.set("b", 1); state.set("c", 1)"#,
            "state.set(\"c\"): state limit reached (2 keys)",
        ),
        (r#"state.set("a", repeat("x", 300))"#, "state.set(\"a\"): state limit reached (200 bytes)"),
        (r#"state.set("a", "x"); state.incr("a")"#, "state.incr(\"a\"): stored value must be an integer, got string"),
        (r#"state.set("a", 9223372036854775807); state.incr("a")"#, "integer overflow"),
        (r#"state.average("a", "x", 5)"#, "state.average(\"a\"): expected a finite number, got \"x\""),
        (r#"state.average("a", 1, 513)"#, "between 1 and 512 or a duration such as \"5m\", got 513"),
        (r#"state.average("a", 1, "0s")"#, "duration must be greater than zero"),
        (r#"state.once("a", "soon")"#, "invalid duration \"soon\""),
    ] {
        bench.with_rule_state(RuleState::begin);
        let found = bench.json(script);
        assert!(found.contains(part), "{script}: {found}");
        bench.with_rule_state(RuleState::rollback);
        assert!(bench.with_rule_state(|state| state.is_empty()));
    }
}

#[test]
fn seen_id_count_is_bounded() {
    let bench = TestBench::with_state(RuleState::new(10_000, 1 << 20));
    let script = r#"for i in 0..3000 { if state.seen("k", i, "1h") { throw i; } } state.seen("k", 2999, "1h")"#;
    assert_eq!(bench.json(script), "true");
    assert!(bench.with_rule_state(|state| state.len()) <= 1025);
    // A key that shares a prefix with another is still separate.
    assert_eq!(
        bench.json(r#"[state.seen("k/x", 1, "1h"), state.remove("k"), state.seen("k/x", 1, "1h")]"#),
        "[false,true,true]"
    );
    assert_eq!(bench.with_rule_state(|state| state.len()), 2);
}

/// Regression test: a rule with one key per order failed permanently once the state was full.
#[test]
fn expired_entries_are_evicted() {
    let calls = [r#"state.once(key, "1s")"#, r#"state.seen(key, 1, "1s")"#, r#"state.average(key, 1, "1s")"#];
    for call in calls {
        let bench = TestBench::with_state(RuleState::new(10, 1 << 20));
        bench.set_now(0);
        bench.json(
            r#"state.set("kept", 1); state.sum("kept", 1, 5); state.rate_of("kept", 1); state.once("kept", "1h")"#,
        );
        for order in 0..100 {
            bench.set_now(order * 400);
            bench.json(&format!(r#"let key = "order {order}"; {call}"#));
        }
        let kept =
            r#"[state.get("kept"), state.sum("kept", 1, 5), state.rate_of("kept", 1), state.once("kept", "1h")]"#;
        assert_eq!(bench.json(kept), "[1,2,0,false]", "{call}");
    }
}
