//! Tests for merging and encoding, using random histories on three nodes.

use primer_core::time::ClusterTime;
use proptest::{collection, prelude::*, sample::Index};
use serde_json::{Value, json};

use super::*;
use crate::limits::{SHADOW_TOMBSTONE_BYTES_MAX, SHADOW_WRITERS_MAX};

#[derive(Debug, Clone)]
enum Step {
    Update(Value),
    Delete,
    MergeFrom(usize),
}

fn run(
    stored: Option<&ShadowDocument>,
    operation: ShadowOperation,
    state: &Value,
    unix_ms: u64,
    node: u64,
) -> ShadowOutcome {
    let id = ShadowId { thing: "t", name: None };
    let payload = json!({ "state": state }).to_string();
    apply(
        id,
        stored,
        operation,
        payload.as_bytes(),
        ShadowStamp { time: ClusterTime::from_ms(unix_ms), node, unix_ms },
        1 << 20,
    )
}

fn desire(stored: Option<&ShadowDocument>, desired: &Value, unix_ms: u64, node: u64) -> ShadowDocument {
    run(stored, ShadowOperation::Update, &json!({ "desired": desired }), unix_ms, node).document.unwrap()
}

fn states() -> impl Strategy<Value = Value> {
    fn object(values: impl Strategy<Value = Value>) -> impl Strategy<Value = Value> {
        collection::btree_map(prop_oneof![Just("a"), Just("b")], values, 0..3).prop_map(Value::from_iter)
    }
    let leaf = prop_oneof![Just(Value::Null), (0..3).prop_map(Value::from), (-1e9..1e9).prop_map(|n: f64| json!([n]))];
    let section = prop_oneof![1 => Just(Value::Null), 9 => object(leaf.prop_recursive(2, 8, 2, object))];
    (prop_oneof![Just("desired"), Just("reported")], section).prop_map(|(name, section)| json!({ name: section }))
}

/// Generates three nodes' copies after a random history with skewed clocks.
fn copies() -> impl Strategy<Value = [ShadowDocument; 3]> {
    let step = prop_oneof![
        8 => states().prop_map(Step::Update),
        1 => Just(Step::Delete),
        3 => (0..3_usize).prop_map(Step::MergeFrom),
    ];
    collection::vec((0..3_usize, 0..30_u64, step), 0..30).prop_map(|steps| {
        let mut copies = [0, 1, 2].map(|node| desire(None, &json!({}), 0, node));
        for (node, unix_ms, step) in steps {
            let own = &copies[node];
            let run = |operation, state| run(Some(own), operation, state, unix_ms, node as u64).document;
            let next = match &step {
                Step::Update(state) => run(ShadowOperation::Update, state),
                Step::Delete => run(ShadowOperation::Delete, &Value::Null),
                Step::MergeFrom(other) => Some(own.merge(&copies[*other])),
            };
            copies[node] = next.unwrap_or_else(|| own.clone());
        }
        copies
    })
}

proptest! {
    #[test]
    #[ignore = "slow"]
    fn merge_forms_semilattice([a, b, c] in copies()) {
        let merged = a.merge(&b);
        prop_assert_eq!(&merged, &b.merge(&a));
        prop_assert_eq!(&a.merge(&a), &a);
        prop_assert_eq!(&merged.merge(&b), &merged);
        prop_assert_eq!(merged.merge(&c), a.merge(&b.merge(&c)));
        prop_assert!(merged.version() >= a.version().max(b.version()));
    }

    #[test]
    #[ignore = "slow"]
    fn update_supersedes_previous_document_in_merge([a, ..] in copies(), state in states()) {
        let next = run(Some(&a), ShadowOperation::Update, &state, 0, 0).document.unwrap();
        prop_assert_eq!(next.version(), a.version() + 1);
        prop_assert_eq!(a.merge(&next), next);
    }

    #[test]
    #[ignore = "slow"]
    fn encoding_round_trips_and_corruption_does_not_panic([a, b, _] in copies(), at: Index, byte: u8) {
        let merged = a.merge(&b);
        let mut bytes = merged.encode();
        prop_assert_eq!(ShadowDocument::decode(&bytes), Ok(merged));
        let at = at.index(bytes.len());
        bytes[at] = byte;
        for damaged in [&bytes[..], &bytes[..at]].into_iter().flat_map(ShadowDocument::decode) {
            run(Some(&damaged), ShadowOperation::Get, &Value::Null, 0, 0);
            desire(Some(&damaged.merge(&a)), &json!({ "a": 1 }), 0, 0).encode();
        }
    }
}

#[test]
fn latest_stamp_wins_per_leaf() {
    let base = desire(None, &json!({ "a": 0, "b": 0, "c": { "x": 0 } }), 1, 1);
    let left = desire(Some(&base), &json!({ "a": 1, "b": 1, "c": null, "d": 1 }), 5, 1);
    let right = desire(Some(&base), &json!({ "a": 2, "b": null, "c": { "y": 2 } }), 5, 2);
    let merged = left.merge(&right);
    assert_eq!(merged.state(), json!({ "desired": { "a": 2, "c": { "y": 2 }, "d": 1 } }));
    assert_eq!((left.version(), right.version(), merged.version()), (2, 2, 3));
}

#[test]
fn delete_erases_only_older_writes() {
    let base = desire(None, &json!({ "old": 0 }), 1, 1);
    let deleted = run(Some(&base), ShadowOperation::Delete, &Value::Null, 5, 1).document.unwrap();
    assert!(deleted.merge(&desire(Some(&base), &json!({ "new": 1 }), 4, 2)).is_deleted());
    let revived = deleted.merge(&desire(Some(&base), &json!({ "new": 1 }), 6, 2));
    assert_eq!(revived.state(), json!({ "desired": { "new": 1 } }));
}

#[test]
fn tombstones_and_counters_are_bounded() {
    let churn = |first: u64| {
        let mut document = desire(None, &json!({ "kept": 1 }), first, first);
        for number in first..first + 300 {
            let new = format!("key{}", number + 1);
            let old = format!("key{number}");
            let before = document;
            document = desire(Some(&before), &json!({ new: 1, old: null }), number, number);
            assert_eq!(document.merge(&before), document, "the newest tombstone must be kept");
        }
        document
    };
    let left = churn(1_000);
    let right = churn(1_301);
    assert_eq!((left.version(), left.updates.len()), (301, SHADOW_WRITERS_MAX));
    assert!(left.encode().len() < SHADOW_TOMBSTONE_BYTES_MAX + 1_000);
    let merged = left.merge(&right);
    assert_eq!((&right.merge(&left), &merged.merge(&merged)), (&merged, &merged));
}

fn with_valve(mut document: ShadowDocument, valve: &str, now: ShadowStamp) -> ShadowDocument {
    document.update(json!({ "desired": { "valve": valve } }).as_object(), now);
    ShadowDocument::decode(&document.encode()).unwrap()
}

#[test]
fn later_write_wins_when_stamps_are_ahead_of_cluster_time() {
    const TODAY_MS: u64 = 1_790_000_000_000;
    let at =
        |cluster_ms, node| ShadowStamp { time: ClusterTime::from_ms(cluster_ms), node, unix_ms: TODAY_MS + cluster_ms };
    let old = desire(None, &json!({}), TODAY_MS, 1);
    let busy = with_valve(with_valve(old.clone(), "ajar", at(1_000, 1)), "open", at(2_000, 1));
    let later = with_valve(old, "closed", at(5_000, 2));
    assert_eq!(busy.merge(&later).state()["desired"]["valve"], "closed");
}

#[test]
fn merge_uses_cluster_time_and_reports_wall_clock() {
    let earlier = with_valve(
        ShadowDocument::missing(),
        "open",
        ShadowStamp { time: ClusterTime::from_ms(1), node: 1, unix_ms: 9_000 },
    );
    let later = with_valve(
        ShadowDocument::missing(),
        "closed",
        ShadowStamp { time: ClusterTime::from_ms(2), node: 2, unix_ms: 5_000 },
    );
    let merged = earlier.merge(&later);
    let shown = merged.snapshot(&merged.state());
    assert_eq!(shown["state"]["desired"]["valve"], "closed");
    assert_eq!(shown["metadata"]["desired"]["valve"]["timestamp"], 5);
}
