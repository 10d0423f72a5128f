//! Per-rule data that persists across script versions: state, counters and recent messages.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::{Mutex, RwLock};
use primer::{Node, Table};
use tokio::sync::Notify;

use super::{
    circuit_breaker::CircuitBreaker,
    failure_streak::FailureStreak,
    history::MessageHistory,
    sender_delay::SenderDelay,
    stats::ShardedStats,
    trace::{TracedCall, Tracers},
};
use crate::{
    commands::FailingRule,
    executor::{CallOptions, CallResult},
    failure::FailureReason,
    message::Msg,
    rule::Rule,
    silence,
    state::{RuleState, StateChange},
};

/// Name prefix for the tables that hold rule state.
pub(crate) const STATE: &str = "rule/";

/// A rule on this node, with its state, counters and recent messages.
#[derive(Debug)]
pub(crate) struct RuleInstance {
    pub(crate) id: Arc<str>,
    /// State as stored by the node.
    pub(crate) table: Table,
    pub(crate) state: Mutex<RuleState>,
    /// Held by the task that runs the rule on its queue.
    pub(crate) running: tokio::sync::Mutex<()>,
    pub(crate) stats: ShardedStats,
    pub(crate) breaker: CircuitBreaker,
    pub(crate) history: Mutex<MessageHistory>,
    pub(crate) last_failure: Mutex<Option<String>>,
    failure_streak: FailureStreak,
    pub(crate) sender_delay: Mutex<SenderDelay>,
    /// When a failure was last logged, in milliseconds on the node's clock.
    pub(crate) logged_ms: AtomicU64,
    /// When the rule's timer last ticked, or when the rule started, in Unix milliseconds.
    pub(crate) ticked_unix_ms: AtomicU64,
    /// Offset from the node's clock to the rule's total running time, in milliseconds.
    earlier_ms: Mutex<i128>,
    /// The value of [`Table::foreign_changes`] when the state was read.
    read_at: AtomicU64,
    /// True from a reload of the state until the result of [`silence::align_timers`] is committed.
    pub(crate) has_unaligned_timers: AtomicBool,
    /// Notified when the rule is replaced by a new version.
    pub(crate) changed: Notify,
    rule: RwLock<Arc<Rule>>,
}

impl RuleInstance {
    pub(crate) fn new(node: &Node, rule: &Arc<Rule>) -> Self {
        let table = node.table(&format!("{STATE}{}", rule.id()));
        let read_at = table.foreign_changes().into();
        let state = read_state(&table, rule);
        Self {
            id: rule.id().into(),
            earlier_ms: Mutex::new(offset_ms(node, &state)),
            read_at,
            has_unaligned_timers: AtomicBool::new(false),
            table,
            state: Mutex::new(state),
            running: tokio::sync::Mutex::default(),
            stats: ShardedStats::default(),
            breaker: CircuitBreaker::default(),
            history: Mutex::default(),
            last_failure: Mutex::default(),
            failure_streak: FailureStreak::default(),
            sender_delay: Mutex::default(),
            logged_ms: AtomicU64::new(0),
            ticked_unix_ms: node.backend().clock().unix_ms().into(),
            changed: Notify::new(),
            rule: RwLock::new(Arc::clone(rule)),
        }
    }

    /// Reloads the state written by the node that previously ran the rule. Returns false if nothing has changed.
    pub(crate) fn refresh(&self, node: &Node) -> bool {
        let changes = self.table.foreign_changes();
        let has_changed = self.read_at.swap(changes, Ordering::Relaxed) != changes;
        if has_changed {
            let state = read_state(&self.table, &self.rule());
            self.has_unaligned_timers.store(true, Ordering::Relaxed);
            *self.earlier_ms.lock() = offset_ms(node, &state);
            *self.state.lock() = state;
        }
        has_changed
    }

    /// Returns true if another node has changed the state since this node read it.
    pub(crate) fn is_outdated(&self) -> bool {
        self.read_at.load(Ordering::Relaxed) != self.table.foreign_changes()
    }

    /// Returns the latest state. It comes from the table if another node has run the rule, and otherwise from memory,
    /// which includes uncommitted calls.
    pub(crate) fn entries(&self) -> Vec<(String, Vec<u8>)> {
        if self.is_outdated() {
            return self.table.entries("");
        }
        self.state.lock().entries().map(|(key, value)| (key.to_owned(), value.to_vec())).collect()
    }

    /// Returns true if this is a silence rule that cannot check some of its topics, because a node is unreachable.
    pub(crate) fn has_paused_topics(&self) -> bool {
        let rule = self.rule();
        if rule.silence().is_none() || self.table.entries(silence::OUTAGE).is_empty() {
            return false;
        }
        if self.is_outdated() {
            return silence::has_paused_topics(&read_state(&self.table, &rule));
        }
        silence::has_paused_topics(&self.state.lock())
    }

    /// Returns the current version of the rule.
    pub(crate) fn rule(&self) -> Arc<Rule> {
        Arc::clone(&self.rule.read())
    }

    /// Converts a time on the node's clock to the rule's running time, which accumulates across restarts.
    pub(crate) fn running_ms(&self, now_ms: u64) -> u64 {
        u64::try_from(*self.earlier_ms.lock() + i128::from(now_ms)).unwrap_or(0)
    }

    /// Returns true if each message is delivered to the rule at most once.
    pub(crate) fn is_at_most_once(&self) -> bool {
        self.rule.read().is_at_most_once()
    }

    /// Replaces the rule, effective from the next call.
    pub(crate) fn replace_rule(&self, rule: &Arc<Rule>) {
        *self.rule.write() = Arc::clone(rule);
        self.breaker.reset();
        self.failure_streak.reset();
        self.changed.notify_one();
    }

    /// Returns the rule's latest error if all of its recent calls failed.
    pub(crate) fn failing(&self, now_ms: u64) -> Option<FailingRule> {
        let failed = self.failure_streak.length_if_failing(now_ms)?;
        Some(FailingRule { rule: self.id.to_string(), failed, error: self.last_failure.lock().clone()? })
    }

    /// Calls the rule, and updates history, counters, log, circuit breaker and traces.
    pub(crate) fn call(
        &self,
        rule: &Rule,
        message: &Msg,
        state: &mut RuleState,
        now_unix_ms: u64,
        now_ms: u64,
        tracers: &Tracers,
    ) -> CallResult {
        let is_traced = tracers.wants(&self.id, &message.content().topic);
        // Skip the message if another thread has the history locked. A silent topic's last message is already in the
        // history.
        let origin = &message.content().origin;
        if !origin.is_silent
            && !origin.is_tick
            && let Some(mut history) = self.history.try_lock()
        {
            history.add(message);
        }
        let running_ms = self.running_ms(now_ms);
        let mut called = rule.call(message, state, CallOptions { now_unix_ms, running_ms, is_traced });
        let took = called.took;
        self.stats.called(called.operations, took);
        let is_strike = match &called.result {
            Ok(_) => {
                self.failure_streak.reset();
                false
            }
            Err(failure) => {
                self.stats.failed(failure.reason);
                let text = format!("{}:{failure}", rule.file());
                self.log_failure(&text, now_ms);
                *self.last_failure.lock() = Some(text);
                // A batch that is still running the old version must not count against the new one.
                let current = self.rule.read();
                if std::ptr::eq(rule, &**current) {
                    self.failure_streak.record(now_ms);
                }
                failure.reason.is_limit() || failure.reason == FailureReason::Panic
            }
        };
        if self.breaker.note(origin, is_strike, now_ms) {
            tracing::warn!(
                rule = &*self.id,
                client = origin.client.as_deref(),
                "rule suspended after repeatedly exceeding its limits"
            );
        }
        if is_traced {
            let trace = called.trace.take();
            tracers.add(&TracedCall { rule: Arc::clone(&self.id), message, called: &called, trace, took });
        }
        called
    }

    /// Adds state changes to the draft for the store. The changes are already in effect.
    pub(crate) fn note(&self, draft: &mut primer::frontend::storage::Draft, changes: &[StateChange]) {
        for StateChange { key, after, .. } in changes {
            if let Some(change) = self.table.change(key, after.as_deref()) {
                draft.change(change);
            }
            self.table.take_in(key, after.as_deref());
        }
    }

    /// Reverts recorded changes that were not stored. Entries that another publish has since changed are left alone.
    pub(crate) fn revert_recorded(&self, changes: &[StateChange]) {
        let mut state = self.state.lock();
        for change in changes.iter().rev() {
            if state.get(&change.key) == change.after.as_deref() {
                state.revert(std::slice::from_ref(change));
                self.table.take_in(&change.key, change.before.as_deref());
            }
        }
    }

    /// Clears the rule's state and returns the number of entries removed.
    pub(crate) fn forget(&self) -> usize {
        let mut state = self.state.lock();
        let stored = self.table.entries("").into_iter().map(|(key, _)| key);
        let keys: BTreeSet<String> = stored.chain(state.entries().map(|(key, _)| key.to_owned())).collect();
        state.clear();
        for key in &keys {
            if let Err(error) = self.table.set(key, None) {
                tracing::error!(rule = &*self.id, key, %error, "failed to delete rule state entry");
            }
        }
        keys.len()
    }

    /// Logs a failure at most once every ten seconds, so that a rule that fails on every message doesn't flood the log.
    fn log_failure(&self, why: &str, now_ms: u64) {
        use std::sync::atomic::Ordering::Relaxed;
        const PAUSE_MS: u64 = 10_000;
        let logged_ms = self.logged_ms.load(Relaxed);
        let is_first = logged_ms == 0;
        if (is_first || now_ms >= logged_ms + PAUSE_MS)
            && self.logged_ms.compare_exchange(logged_ms, now_ms.max(1), Relaxed, Relaxed).is_ok()
        {
            let failures = self.stats.failures();
            tracing::warn!(rule = &*self.id, error = why, failures, "rule call failed");
        }
    }
}

fn read_state(table: &Table, rule: &Rule) -> RuleState {
    let mut state = RuleState::new(rule.limits().state_keys, rule.limits().state_bytes);
    let skipped = table.entries("").iter().filter(|(key, value)| !state.restore(key, value)).count();
    if skipped > 0 {
        tracing::warn!(rule = rule.id(), count = skipped, "stored rule state exceeds limits; skipping excess entries");
    }
    state
}

fn offset_ms(node: &Node, state: &RuleState) -> i128 {
    i128::from(state.running_ms()) - i128::from(node.backend().clock().now_ms())
}
