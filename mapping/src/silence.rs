//! Rules that are called when a topic has been silent for a while. This module depends only on messages, state and
//! time, and has no timer of its own. The caller asks when the next topic is due (`Rule::next_silence_ms`) and which
//! topics are silent (`Rule::silent`).
//!
//! Time here is the rule's running time, accumulated across restarts and stored in the rule's state. A night without
//! power does not count as silence, and setting the wall clock forward never makes a topic silent.
//!
//! The state contains the last message of each topic that is not silent, under `~heard/TOPIC`.
//!
//! In a cluster, a topic's timer is paused while its publisher may be connected to an unreachable node. Each such
//! outage is recorded under `~outage/NODE`, so that it survives a failover (docs/design/queues.md#time-in-rules).

use std::{sync::Arc, time::Duration};

use minicbor::bytes::ByteSlice;
use primer::limits::TABLE_KEY_BYTES_MAX;
use rhai::Position;

use crate::{
    executor::{CallOptions, CallResult, Executor},
    failure::{CallFailure, FailureReason},
    message::{MessageContent, MessageOrigin, Msg},
    output::RuleVerdict,
    state::{HEARD, LastHeard, RuleState, StateChange, heard},
};

/// Key prefix for outages. The value is the running time at which the outage was noticed.
pub(crate) const OUTAGE: &str = "~outage/";

/// Key prefix for topics that were reported during an outage. If the device had only moved to the other side, the merge
/// restores its `~heard` entry, and this one ensures that its next message still counts as a return.
const REPORTED: &str = "~quiet/";

/// How long after an outage starts a rule may still be processing earlier messages, in milliseconds.
const OUTAGE_BACKLOG_MS: u64 = 5_000;

/// Time that is added to each paused timer when an outage ends, in milliseconds. The timer kept running until the
/// outage was noticed, and the messages from the other node may take a while to reach the rule's queue.
const OUTAGE_GRACE_MS: u64 = 30_000;

/// The settings of a silence rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Silence {
    /// How long a topic must go without messages to be considered silent.
    pub after: Duration,
    /// True if the rule is also called for a topic's first message, and for the first message after a silence.
    pub reports_return: bool,
}

impl Silence {
    pub(crate) fn after_ms(self) -> u64 {
        u64::try_from(self.after.as_millis()).unwrap_or(u64::MAX)
    }
}

/// Running time and node; time of the publish; hops, QoS, retain; payload, properties; client, user.
type StoredLastMessage<'a> =
    (u64, Option<u64>, u64, u8, u8, bool, &'a ByteSlice, &'a ByteSlice, Option<&'a str>, Option<&'a str>);

/// Handles a message for a silence rule, which is either a new message or a silent topic's last one.
pub(crate) fn call(
    executor: &Executor,
    silence: Silence,
    message: &Msg,
    state: &mut RuleState,
    how: CallOptions,
) -> CallResult {
    let topic = message.content().topic.as_str();
    let heard = format!("{HEARD}{topic}");
    if message.content().origin.is_silent {
        let mut called = executor.call(message, state, how);
        // After a failure or a retry, the silence has not been reported, so the topic stays due.
        if matches!(&called.result, Ok(verdict) if !matches!(verdict, RuleVerdict::Retry(_))) {
            state.begin();
            state.remove(&heard);
            if silence.reports_return && !Outage::all(state).is_empty() {
                // The entry that was just removed has freed enough space.
                let _ = state.put(&format!("{REPORTED}{topic}"), &[]);
            }
            called.changes.append(&mut state.changes());
        }
        return called;
    }
    let reported = silence.reports_return.then(|| format!("{REPORTED}{topic}"));
    let is_back = reported.as_ref().is_some_and(|key| state.get(&heard).is_none() || state.get(key).is_some());
    let mut called = if is_back { executor.call(message, state, how) } else { CallResult::nothing(message) };
    state.begin_for(message.content().origin.user.as_deref());
    if let Some(key) = &reported {
        state.remove(key);
    }
    if let Err(why) = store_last_message(state, &heard, message, how.running_ms) {
        state.rollback();
        state.revert(&std::mem::take(&mut called.changes));
        called.outputs.clear();
        let text = format!("failed to track topic {topic:?} for silence: {why}");
        called.result = Err(CallFailure::new(FailureReason::State, Position::NONE, text));
        return called;
    }
    called.changes.append(&mut state.changes());
    called
}

/// Stores a topic's last message. Its silence is measured from this time.
fn store_last_message(state: &mut RuleState, key: &str, message: &Msg, running_ms: u64) -> Result<(), String> {
    if key.len() > TABLE_KEY_BYTES_MAX {
        return Err(format!("topic is longer than {} bytes", TABLE_KEY_BYTES_MAX - HEARD.len()));
    }
    let MessageContent { payload, qos, retain, properties, origin, .. } = message.content();
    let payload: &ByteSlice = payload[..].into();
    let properties: &ByteSlice = properties[..].into();
    let client = origin.client.as_deref();
    let user = origin.user.as_deref();
    let heard: StoredLastMessage<'_> =
        (running_ms, origin.node, origin.time_unix_ms, origin.hops, *qos, *retain, payload, properties, client, user);
    let value = minicbor::to_vec(heard).map_err(|error| error.to_string())?;
    state.put(key, &value).map_err(|full| full.to_string())
}

/// A period during which a cluster node is unreachable.
#[derive(Debug, Clone, Copy)]
struct Outage {
    node: u64,
    since_running_ms: u64,
}

impl Outage {
    fn all(state: &RuleState) -> Vec<Self> {
        let decode = |(key, value): (&str, &[u8])| {
            let node = u64::from_str_radix(key.strip_prefix(OUTAGE)?, 16).ok()?;
            Some(Self { node, since_running_ms: minicbor::decode(value).ok()? })
        };
        state.entries_with_prefix(OUTAGE).filter_map(decode).collect()
    }

    fn key(node: u64) -> String {
        format!("{OUTAGE}{node:016x}")
    }

    /// Returns true if a message shows that its publisher can reach this side of the outage.
    fn is_reachable(self, heard: &LastHeard<'_>) -> bool {
        match heard.node {
            Some(node) => node != self.node && heard.running_ms > self.since_running_ms,
            None => heard.running_ms > self.since_running_ms.saturating_add(OUTAGE_BACKLOG_MS),
        }
    }
}

/// Returns the topics whose timers are running.
pub(crate) fn unpaused_topics(state: &RuleState) -> impl Iterator<Item = LastHeard<'_>> {
    let with_traffic = |outage: Outage| (outage, heard(state).any(|heard| outage.is_reachable(&heard)));
    let outages: Vec<_> = Outage::all(state).into_iter().map(with_traffic).collect();
    heard(state).filter(move |heard| {
        outages.iter().all(|(outage, has_traffic)| match heard.node {
            // If nothing has arrived at all, this node may be the one that was unplugged, and its devices have moved.
            Some(node) => node != outage.node && *has_traffic,
            None => outage.is_reachable(heard),
        })
    })
}

/// Returns true if an outage has paused the timer of any topic.
pub(crate) fn has_paused_topics(state: &RuleState) -> bool {
    unpaused_topics(state).count() < heard(state).count()
}

/// Reachability of the other brokers, as seen from the node that runs a rule.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Reachability {
    /// IDs of the brokers whose messages do not arrive, or arrive late.
    pub(crate) unreachable: Vec<u64>,
    /// True while messages and state from a node that has just reconnected may still be in flight.
    pub(crate) is_merging: bool,
}

/// Pauses the timers of topics on unreachable nodes, and resumes them once those nodes are back or have been removed.
///
/// Returns the state changes, or `None` if the state is too full to record them. No topic may be reported in that case.
pub(crate) fn track_outages(state: &mut RuleState, nodes: &Reachability, running_ms: u64) -> Option<Vec<StateChange>> {
    state.begin();
    if update_outages(state, nodes, running_ms).is_none() {
        state.rollback();
        return None;
    }
    Some(state.changes())
}

fn update_outages(state: &mut RuleState, nodes: &Reachability, running_ms: u64) -> Option<()> {
    let is_over = |outage: &Outage| !nodes.is_merging && !nodes.unreachable.contains(&outage.node);
    for outage in Outage::all(state).into_iter().filter(is_over) {
        state.remove(&Outage::key(outage.node));
        let paused_ms = running_ms.saturating_sub(outage.since_running_ms).saturating_add(OUTAGE_GRACE_MS);
        let is_paused = |heard: &LastHeard<'_>| heard.node.is_none_or(|node| node == outage.node);
        restart_timers(state, |heard| {
            is_paused(heard).then(|| heard.running_ms.saturating_add(paused_ms).min(running_ms))
        });
        let reported = state.entries_with_prefix(REPORTED).filter_map(|(key, _)| key.strip_prefix(REPORTED));
        let still_silent = reported.filter(|topic| state.get(&format!("{HEARD}{topic}")).is_none());
        for key in still_silent.map(|topic| format!("{REPORTED}{topic}")).collect::<Vec<_>>() {
            state.remove(&key);
        }
    }
    for key in nodes.unreachable.iter().map(|node| Outage::key(*node)) {
        if state.get(&key).is_none() {
            state.put(&key, &minicbor::to_vec(running_ms).ok()?).ok()?;
        }
    }
    Some(())
}

/// Corrects the timers in a state that contains another node's changes, so that no topic has been silent for longer
/// than the wall clock says.
///
/// Each side of a partition has its own running time, and the merged state continues from the later one. The other
/// side's entries would then look too old by the difference.
pub(crate) fn align_timers(state: &mut RuleState, running_ms: u64, now_unix_ms: u64) -> Vec<StateChange> {
    state.begin();
    restart_timers(state, |heard| {
        let by_wall_clock_ms = running_ms.saturating_sub(now_unix_ms.saturating_sub(heard.published_unix_ms));
        (by_wall_clock_ms > heard.running_ms).then_some(by_wall_clock_ms)
    });
    state.changes()
}

/// Moves the start of each timer for which `new_start_ms` returns a running time.
fn restart_timers(state: &mut RuleState, new_start_ms: impl Fn(&LastHeard<'_>) -> Option<u64>) {
    let restarted = |heard: LastHeard<'_>| {
        let start_ms = new_start_ms(&heard)?;
        let key = format!("{HEARD}{}", heard.topic);
        let mut last = decode_last_message(state.get(&key)?)?;
        last.0 = start_ms;
        Some((key, minicbor::to_vec(last).ok()?))
    };
    for (key, value) in heard(state).filter_map(restarted).collect::<Vec<_>>() {
        state.replace(&key, &value);
    }
}

fn decode_last_message(value: &[u8]) -> Option<StoredLastMessage<'_>> {
    // Store format 5 did not record the node.
    let former = |(running_ms, time_unix_ms, hops, qos, retain, payload, properties, client, user)| {
        (running_ms, None, time_unix_ms, hops, qos, retain, payload, properties, client, user)
    };
    minicbor::decode(value).or_else(|_| minicbor::decode(value).map(former)).ok()
}

pub(crate) fn last_message(state: &RuleState, topic: &str) -> Option<Msg> {
    let kept = state.get(&format!("{HEARD}{topic}"))?;
    let (_, _, time_unix_ms, hops, qos, retain, payload, properties, client, user) = decode_last_message(kept)?;
    let client = client.map(Arc::from);
    let user = user.map(Arc::from);
    let origin =
        MessageOrigin { client, user, time_unix_ms, hops, attempt: 1, is_silent: true, ..MessageOrigin::default() };
    Some(Msg::new(MessageContent {
        topic: topic.into(),
        payload: payload[..].into(),
        qos,
        retain,
        properties: properties[..].into(),
        origin: Arc::new(origin),
        ..MessageContent::default()
    }))
}
