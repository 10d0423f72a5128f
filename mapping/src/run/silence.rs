//! Runs silence rules and timers. A check runs when the next topic or tick is due. Checks run on the same task that
//! processes the rule's messages, so a message cannot race with its topic's silence or with a tick.
//!
//! Silence is measured in the rule's *running time*, a millisecond clock that is saved with the rule's state. It
//! resumes from the saved value after a restart or failover, so downtime does not count as silence. Ticks use Unix
//! time.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use primer::{Consumer, frontend::publish::IngressOutput};
use tokio::time::Instant;

use super::{
    MappingState, convert,
    instance::RuleInstance,
    queued::{BATCH_MAX, RETRY_DELAY, SLICE},
    rule_queue::RuleQueue,
    stats::Stats,
};
use crate::{
    executor::CallResult,
    output::RuleVerdict,
    silence::{Reachability, align_timers, track_outages},
    state::StateChange,
};

/// Maximum time between checks. A check also records the rule's running time.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Delay before retrying a failed call for a silent topic. The rule may have been fixed by then.
const RETRY: Duration = Duration::from_secs(60);

/// Minimum interval between saves of the running time, since each is a write. A restart extends a silence by up to this
/// long, or by an eighth of its length if that is longer.
const SAVE_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// Interval between checks for a rule that has neither a silence nor a timer.
const IDLE: Duration = Duration::from_secs(3600);

/// If no message arrives for this long, the messages that must be processed before the check are recounted.
const RECOUNT_AFTER: Duration = Duration::from_secs(1);

/// Maximum time for another node to take over after the node running a rule fails, in milliseconds. A tick from that
/// period is repeated, because the failed node may have missed it.
const FAILOVER_MS: u64 = 10_000;

/// Schedules the checks for silent topics.
#[derive(Debug)]
pub(crate) struct CheckSchedule {
    check_at: Instant,
    /// The check that is due but waiting for earlier messages. `None` if no check is due, or if the messages must be
    /// recounted.
    pending: Option<PendingCheck>,
    /// The other nodes' reachability as of a silence rule's last check.
    nodes: Reachability,
}

/// A check that must wait for the messages that were queued when it became due, because their topics are not silent.
#[derive(Debug, Clone, Copy)]
struct PendingCheck {
    /// Number of those messages that have not been processed yet.
    messages_left: usize,
    /// The running time at which the check became due.
    running_ms: u64,
}

impl CheckSchedule {
    pub(crate) fn new() -> Self {
        Self { check_at: Instant::now(), pending: None, nodes: Reachability::default() }
    }

    /// Waits until the next check is due. Returns early if the rule changes, because its silence may now be shorter.
    pub(crate) async fn wait_until_due(&mut self, shared: &MappingState, instance: &RuleInstance) {
        let soon = Instant::now() + RECOUNT_AFTER;
        // Another node may run the rule for a while, receive messages on new topics, and then fail.
        let may_move = shared.node.cluster().is_some() && instance.rule().silence().is_some();
        let check_at = match self.pending {
            Some(_) => soon,
            None if may_move => self.check_at.min(soon),
            None => self.check_at,
        };
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(check_at) => {}
            () = instance.changed.notified() => self.check_at = Instant::now(),
        }
        self.pending = None;
    }

    /// Reschedules the next check after processing messages, because their topics may now be due first.
    pub(crate) fn heard(&mut self, instance: &RuleInstance, messages: usize) {
        if let Some(silence) = instance.rule().silence() {
            self.check_at = self.check_at.min(Instant::now() + silence.after);
        }
        if let Some(PendingCheck { messages_left, .. }) = &mut self.pending {
            *messages_left = messages_left.saturating_sub(messages);
        }
    }

    /// Calls the rule for silent topics or a tick, if a check is due and the messages ahead of it have been processed.
    pub(crate) async fn check_if_due(
        &mut self,
        shared: &Arc<MappingState>,
        instance: &Arc<RuleInstance>,
        consumer: &Consumer,
    ) {
        let rule = instance.rule();
        let nodes = rule.silence().map(|_| reachability(shared)).unwrap_or_default();
        if Instant::now() < self.check_at && !instance.is_outdated() && nodes == self.nodes {
            return;
        }
        if !rule.needs_clock() {
            self.check_at = Instant::now() + IDLE;
            return;
        }
        if !consumer.is_active() {
            // The rule is running on another node, or cannot run at all right now. Treat ticks older than the failover
            // period as handled, so that a takeover only repeats recent ones, and keep polling for that takeover.
            let handled_unix_ms = shared.node.backend().clock().unix_ms().saturating_sub(FAILOVER_MS);
            instance.ticked_unix_ms.fetch_max(handled_unix_ms, Ordering::Relaxed);
            self.pending = None;
            self.check_at = Instant::now() + RECOUNT_AFTER;
            return;
        }
        if instance.refresh(&shared.node) {
            self.pending = None;
        }
        let PendingCheck { messages_left, running_ms } = *self.pending.get_or_insert_with(|| {
            let messages_left = RuleQueue::of(&rule).map_or(0, |place| place.deliverable(&shared.node));
            PendingCheck { messages_left, running_ms: instance.running_ms(shared.node.backend().clock().now_ms()) }
        });
        if messages_left == 0 {
            self.pending = None;
            self.check_at = Instant::now() + run_check(shared, instance, running_ms, nodes.clone()).await;
            self.nodes = nodes;
        }
    }
}

fn reachability(shared: &MappingState) -> Reachability {
    let Some(cluster) = shared.node.cluster() else { return Reachability::default() };
    let membership = cluster.membership();
    // A merge counts as an outage, because this node may not have recorded the one that preceded it.
    let is_merging = cluster.rows().has_backlog() || membership.is_merging(shared.node.backend().clock().now_ms());
    let other_brokers = membership.members().iter().skip(1).filter(|member| member.has_clients());
    // A node whose disk has failed or hangs cannot hand over the messages that it has already accepted.
    let unreachable = other_brokers
        .filter(|member| is_merging || !member.is_steady || member.is_slow || member.candidate.is_unwritable);
    Reachability { unreachable: unreachable.map(|member| member.candidate.node.0).collect(), is_merging }
}

/// Calls the rule for topics that are due and commits the results. Returns the time until the next check.
async fn run_check(
    shared: &Arc<MappingState>,
    instance: &Arc<RuleInstance>,
    running_ms: u64,
    nodes: Reachability,
) -> Duration {
    let task_shared = Arc::clone(shared);
    let task_instance = Arc::clone(instance);
    let Ok(CheckResults { timer_changes, calls, running_time_changes, has_more, ticked_unix_ms }) =
        primer::frontend::system::spawn_blocking(move || {
            call_due_topics(&task_shared, &task_instance, running_ms, &nodes)
        })
        .await
    else {
        tracing::error!("panic during silence or timer check; retrying later");
        return RETRY;
    };
    let mut transaction = shared.node.transaction();
    let mut changes = timer_changes;
    let mut outputs = 0;
    let mut pause = CHECK_INTERVAL_MAX;
    // Topics whose calls always fail must not delay the others.
    let should_continue = has_more && calls.iter().any(|called| !called.changes.is_empty());
    let is_retried = calls.iter().any(|called| matches!(called.result, Ok(RuleVerdict::Retry(_))));
    let mut calls = calls.into_iter();
    while let Some(mut called) = calls.next() {
        let call_changes = std::mem::take(&mut called.changes);
        match &called.result {
            Ok(RuleVerdict::Retry(delay)) => pause = pause.min(*delay),
            Ok(_) => {}
            Err(_) => pause = pause.min(RETRY), // the error is recorded
        }
        let products: Vec<IngressOutput> = called.outputs.iter().map(convert::product).collect();
        if let Err(error) = transaction.produce(&products) {
            // Later calls have seen this one's state changes, so their topics stay due as well.
            Stats::add(&instance.stats.outputs_refused, 1);
            *instance.last_failure.lock() = Some(format!("{}: {error}", instance.rule().file()));
            let undone: Vec<StateChange> =
                call_changes.into_iter().chain(calls.by_ref().flat_map(|call| call.changes)).collect();
            instance.state.lock().revert(&undone);
            pause = RETRY_DELAY;
            break;
        }
        outputs += products.len();
        changes.extend(call_changes);
    }
    changes.extend(running_time_changes);
    for StateChange { key, after, .. } in &changes {
        if let Err(error) = transaction.set(&instance.table, key, after.clone()) {
            tracing::error!(key, %error, "failed to save rule state entry");
        }
    }
    if !transaction.is_empty()
        && let Err(error) = transaction.commit().await
    {
        Stats::add(&instance.stats.commits_failed, 1);
        instance.state.lock().revert(&changes);
        tracing::warn!(%error, "failed to commit results of silence or timer check; retrying");
        return RETRY_DELAY;
    }
    instance.has_unaligned_timers.store(false, Ordering::Relaxed);
    Stats::add(&instance.stats.outputs, outputs as u64);
    // `pause == RETRY_DELAY` means that an output was rejected and the remaining calls were reverted (or that the rule
    // asked to retry after exactly that delay). Either way, wait before calling the rule again.
    if let Some(unix_ms) = ticked_unix_ms {
        if is_retried || pause == RETRY_DELAY {
            return pause; // the tick stays due
        } else if !should_continue {
            instance.ticked_unix_ms.store(unix_ms, Ordering::Relaxed);
        }
    }
    if should_continue && pause != RETRY_DELAY {
        Duration::ZERO
    } else {
        time_until_next_check(shared, instance, running_ms, pause)
    }
}

/// Returns the time until the next check. Topics that are still due after a call wait for `pause`.
fn time_until_next_check(shared: &MappingState, instance: &RuleInstance, running_ms: u64, pause: Duration) -> Duration {
    let clock = shared.node.backend().clock();
    let rule = instance.rule();
    let now_ms = instance.running_ms(clock.now_ms());
    let silence_ms = rule.next_silence_ms(&instance.state.lock(), running_ms).map(|at_ms| at_ms.saturating_sub(now_ms));
    let tick_unix_ms = rule.next_tick_unix_ms(instance.ticked_unix_ms.load(Ordering::Relaxed));
    let tick_ms = tick_unix_ms.map(|at_ms| at_ms.saturating_sub(clock.unix_ms()).max(1));
    // A rule cannot have both a silence and a timer, so at most one of these is set. If neither is, nothing is
    // scheduled to become due.
    silence_ms.or(tick_ms).map_or(pause, |ms| pause.min(Duration::from_millis(ms)))
}

struct CheckResults {
    /// State changes that correct, pause or resume timers. They precede the calls.
    timer_changes: Vec<StateChange>,
    calls: Vec<CallResult>,
    /// The state change that records the rule's running time, if any.
    running_time_changes: Vec<StateChange>,
    /// True if more topics are due or the tick must be repeated.
    has_more: bool,
    /// The time of the tick, if one of the calls was a tick.
    ticked_unix_ms: Option<u64>,
}

/// Calls the rule for due topics until the time slice runs out.
fn call_due_topics(
    shared: &MappingState,
    instance: &RuleInstance,
    running_ms: u64,
    nodes: &Reachability,
) -> CheckResults {
    let begun = Instant::now();
    let clock = shared.node.backend().clock();
    let rule = instance.rule();
    let mut state = instance.state.lock();
    // Messages have only been processed up to the time at which the check became due.
    let late_ms = instance.running_ms(clock.now_ms()).saturating_sub(running_ms);
    let due_unix_ms = clock.unix_ms().saturating_sub(late_ms);
    let is_unaligned = instance.has_unaligned_timers.load(Ordering::Relaxed);
    let mut timer_changes = if is_unaligned { align_timers(&mut state, running_ms, due_unix_ms) } else { Vec::new() };
    let outages = track_outages(&mut state, nodes, running_ms);
    let mut due = if outages.is_some() { rule.silent(&state, running_ms, BATCH_MAX) } else { Vec::new() };
    timer_changes.extend(outages.into_iter().flatten());
    let last_unix_ms = instance.ticked_unix_ms.load(Ordering::Relaxed);
    // The two clocks round differently, so a time just before the last tick is not a backward jump.
    let is_behind = (1..=1_000).contains(&last_unix_ms.saturating_sub(due_unix_ms));
    let tick = rule.tick(last_unix_ms, due_unix_ms).filter(|_| !is_behind);
    let ticked_unix_ms = tick.as_ref().map(|tick| tick.content().origin.time_unix_ms);
    due.extend(tick);
    let mut calls = Vec::with_capacity(due.len());
    for message in &due {
        let mut called = instance.call(&rule, message, &mut state, clock.unix_ms(), clock.now_ms(), &shared.tracers);
        // Errors are recorded by the call itself.
        if let Ok(verdict) = &called.result {
            instance.stats.record_verdict(verdict);
        }
        if matches!(called.result, Ok(RuleVerdict::Retry(_))) {
            state.revert(&std::mem::take(&mut called.changes)); // a call that ends with `retry` has no effects
            called.outputs.clear();
        }
        calls.push(called);
        if begun.elapsed() >= SLICE {
            break;
        }
    }
    let mut running_time_changes = Vec::new();
    let save_interval = rule.silence().map_or(SAVE_INTERVAL_MIN, |silence| (silence.after / 8).max(SAVE_INTERVAL_MIN));
    let save_interval_ms = u64::try_from(save_interval.as_millis()).unwrap_or(u64::MAX);
    if rule.next_silence_ms(&state, 0).is_some() && running_ms.saturating_sub(state.running_ms()) >= save_interval_ms {
        running_time_changes = state.record_running_time(running_ms);
    }
    let is_tick_unfinished = ticked_unix_ms.is_some() && calls.iter().any(crate::timer::has_more);
    let has_more = calls.len() < due.len() || due.len() == BATCH_MAX || is_tick_unfinished;
    CheckResults { timer_changes, calls, running_time_changes, has_more, ticked_unix_ms }
}
