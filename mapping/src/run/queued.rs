//! Runs `queued` rules. A rule takes messages from its queue and calls the script on a separate thread. Outputs, state
//! changes and acknowledgments are committed in one transaction.
//!
//! Each rule processes one batch at a time. If a batch cannot be written to disk, it has no effects and its messages
//! are processed again.

use std::{sync::Arc, time::Duration};

use primer::{Consumer, Delivery, Transaction, drops::Reason, error::PublishError, frontend::publish::IngressOutput};
use primer_core::commit::Refused;
use tokio::{sync::watch, time::Instant};

use super::{MappingState, convert, instance::RuleInstance, silence::CheckSchedule, stats::Stats};
use crate::{
    executor::CallResult, failure::CallFailure, options::OnError, output::RuleVerdict, rule::Rule, state::StateChange,
};

/// Maximum number of messages in a transaction.
pub(crate) const BATCH_MAX: usize = 512;

/// Maximum time spent on a batch before its results are committed.
pub(crate) const SLICE: Duration = Duration::from_millis(50);

/// Commit once the outputs reach this many bytes. Until then, they are held in memory twice.
const COMMIT_OUTPUT_BYTES: usize = 512 << 10;

/// Delay before retrying a message whose outputs a queue rejected, or a whole batch whose commit failed.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Pause after returning messages as a standby, in case the queue's leader still dispatches to this node.
const STANDBY_PAUSE: Duration = Duration::from_millis(20);

/// Runs a rule until its queue is deleted or the rule is stopped.
pub(crate) async fn run(
    shared: Arc<MappingState>,
    instance: Arc<RuleInstance>,
    mut consumer: Consumer,
    mut stop: watch::Receiver<bool>,
) {
    // If the rule was removed and re-added, its old task may still have a batch in progress. Committing that after one
    // of this task's batches would roll the stored state back.
    let _running = instance.running.lock().await;
    // Messages received but not yet processed, in order. They are not returned to the queue, because an `at_most_once`
    // rule would lose them.
    let mut backlog: Vec<Delivery> = Vec::new();
    let mut calls_max = usize::MAX;
    let mut watch = CheckSchedule::new();
    // Opening the table shares it with the other nodes.
    let _ = shared.node.shared_table(instance.table.name());
    let mut is_pipelined = false;
    loop {
        // Only a message that is retried later can be overtaken.
        if is_pipelined == instance.rule().may_retry {
            is_pipelined = !is_pipelined;
            consumer.set_pipelined(is_pipelined);
        }
        watch.check_if_due(&shared, &instance, &consumer).await;
        if backlog.is_empty() {
            backlog = tokio::select! {
                biased;
                _ = stop.wait_for(|is_stopped| *is_stopped) => break,
                batch = consumer.next_batch(BATCH_MAX) => batch,
                () = watch.wait_until_due(&shared, &instance) => continue,
            };
            if backlog.is_empty() {
                break;
            }
        }
        if !consumer.is_active() && !instance.is_at_most_once() {
            // Another node has taken over, for example while a commit waited for a stalled disk. Its state would
            // overwrite the results, and it would not see these messages again.
            backlog.extend(std::iter::from_fn(|| consumer.try_next()));
            release_deliveries(std::mem::take(&mut backlog));
            tokio::time::sleep(STANDBY_PAUSE).await;
            continue;
        }
        instance.refresh(&shared.node);
        let before = backlog.len();
        let pause = step(&shared, &instance, &mut backlog, &mut calls_max).await;
        watch.heard(&instance, before - backlog.len().min(before));
        let is_stopped = *stop.borrow() || shared.node.backend().is_stopping();
        if is_stopped && (!instance.is_at_most_once() || backlog.len() == before) {
            break; // the backlog is processed as far as possible with `at_most_once`, otherwise delivered again
        }
        if let Some(pause) = pause.filter(|_| !is_stopped) {
            tokio::select! {
                biased;
                _ = stop.wait_for(|is_stopped| *is_stopped) => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }
    if instance.is_at_most_once() {
        shared.node.drops().add(Reason::Abandoned, backlog.len() as u64);
    }
    release_deliveries(backlog);
}

/// The results of the calls for one batch.
struct BatchResults {
    rule: Arc<Rule>,
    done: Vec<(Delivery, CallResult)>,
    left: Vec<Delivery>,
    took: Duration,
}

/// Processes the backlog for one time slice and commits the results. Unprocessed messages stay in the backlog. Returns
/// how long to pause before the next step.
///
/// `calls_max` limits the number of messages per commit. It is doubled after a success and halved after a failure,
/// since the commit may have been too large for the store.
async fn step(
    shared: &Arc<MappingState>,
    instance: &Arc<RuleInstance>,
    backlog: &mut Vec<Delivery>,
    calls_max: &mut usize,
) -> Option<Duration> {
    let task_shared = Arc::clone(shared);
    let task_instance = Arc::clone(instance);
    let batch: Vec<Delivery> = backlog.drain(..backlog.len().min(*calls_max)).collect();
    let worked = primer::frontend::system::spawn_blocking(move || work(&task_shared, &task_instance, batch)).await;
    let Ok(BatchResults { rule, done, left, took }) = worked else {
        tracing::error!("panic while processing batch; messages will be redelivered");
        return Some(RETRY_DELAY);
    };
    backlog.splice(..0, left);
    let calls = done.len();
    let mut pause = instance.breaker.after(took);
    let mut transaction = begin_transaction(shared, &done);
    let mut changes: Vec<StateChange> = Vec::new();
    let mut retries = Vec::new();
    let mut outputs = 0;
    let mut rest = done.into_iter();
    while let Some((delivery, mut called)) = rest.next() {
        let call_changes = std::mem::take(&mut called.changes);
        match finish_call(&mut transaction, instance, &rule, delivery, &called) {
            Ok(CallDisposition::Done) => {
                outputs += called.outputs.len();
                changes.extend(call_changes);
            }
            Ok(CallDisposition::Retry(delivery, delay)) => retries.push((delivery, delay)),
            Err((delivery, error)) => {
                // Later calls have seen this one's state changes, so they must be repeated too.
                let mut undone = call_changes;
                let mut behind = Vec::new();
                behind.extend(refused(instance, &rule, &mut transaction, delivery, &error));
                for (delivery, mut called) in rest.by_ref() {
                    undone.append(&mut called.changes);
                    behind.push(delivery);
                }
                instance.state.lock().revert(&undone);
                behind.append(backlog);
                *backlog = behind;
                pause = Some(pause.unwrap_or_default().max(RETRY_DELAY));
            }
        }
    }
    for StateChange { key, after, .. } in &changes {
        if let Err(error) = transaction.set(&instance.table, key, after.clone()) {
            tracing::error!(key, %error, "failed to save rule state entry");
        }
    }
    match transaction.commit_lazily().await {
        Ok(()) => {
            Stats::add(&instance.stats.outputs, outputs as u64);
            *calls_max = calls_max.saturating_mul(2);
        }
        Err(failed) => {
            *calls_max = (calls / 2).max(1);
            Stats::add(&instance.stats.commits_failed, 1);
            instance.state.lock().revert(&changes);
            tracing::warn!(
                count = failed.deliveries.len(), error = %failed, "failed to commit rule results; retrying messages"
            );
            let mut again = failed.deliveries;
            again.append(backlog);
            *backlog = again;
            pause = Some(RETRY_DELAY);
        }
    }
    for (delivery, delay) in retries {
        // If the lease has expired, the message is redelivered anyway.
        let _ = delivery.nack(delay);
    }
    pause
}

/// Begins the transaction for a batch's results. It is atomic unless the whole batch is allowed to be lost in a crash.
fn begin_transaction(shared: &MappingState, done: &[(Delivery, CallResult)]) -> Transaction {
    let mut transaction = shared.node.transaction();
    // If state survives a crash, the outputs that go with it must survive too.
    if done.iter().all(|(delivery, called)| delivery.is_unpromised() && called.changes.is_empty()) {
        transaction.relax_atomicity();
    }
    transaction
}

/// Returns the rest of a batch to the queue in the original order. The delivery does not count as an attempt.
fn release_deliveries(left: Vec<Delivery>) {
    for delivery in left.into_iter().rev() {
        // If the lease has expired, the message is redelivered anyway.
        let _ = delivery.release();
    }
}

/// Calls the script on each message in a batch until the time slice runs out or the outputs grow too large.
fn work(shared: &MappingState, instance: &RuleInstance, batch: Vec<Delivery>) -> BatchResults {
    let begun = Instant::now();
    let rule = instance.rule();
    let mut state = instance.state.lock();
    let mut done = Vec::with_capacity(batch.len());
    let mut made_bytes = 0;
    let mut rest = batch.into_iter();
    for delivery in rest.by_ref() {
        let clock = shared.node.backend().clock();
        // A rule's output or a log record may enter this queue on a node other than its publisher's.
        let needs_node = rule.silence().is_some() && rule.source().log().is_none() && delivery.sent().hops == 0;
        let node = needs_node.then(|| delivery.origin_node()).flatten();
        let message =
            convert::with_record_metadata(rule.source(), convert::from_delivery(&delivery, clock.now_ms(), node));
        let (unix_ms, now_ms) = (clock.unix_ms(), clock.now_ms());
        let mut called = instance.call(&rule, &message, &mut state, unix_ms, now_ms, &shared.tracers);
        instance.sender_delay.lock().record(&message.content().origin, unix_ms, called.took, now_ms);
        if matches!(called.result, Ok(RuleVerdict::Retry(_))) {
            state.revert(&std::mem::take(&mut called.changes)); // a call that ends with `retry` has no effects
        }
        made_bytes += called.outputs.iter().map(|output| output.message.bytes()).sum::<usize>();
        done.push((delivery, called));
        if begun.elapsed() >= SLICE || made_bytes >= COMMIT_OUTPUT_BYTES {
            break;
        }
    }
    BatchResults { rule, done, left: rest.collect(), took: begun.elapsed() }
}

enum CallDisposition {
    Done,
    Retry(Delivery, Duration),
}

/// Adds a call's results to the transaction. On error, none of them are added.
#[expect(clippy::result_large_err, reason = "the error returns ownership of the delivery to the caller")]
fn finish_call(
    transaction: &mut Transaction,
    instance: &RuleInstance,
    rule: &Rule,
    delivery: Delivery,
    called: &CallResult,
) -> Result<CallDisposition, (Delivery, PublishError)> {
    let stats = &instance.stats;
    let verdict = match &called.result {
        Ok(verdict) => verdict,
        Err(failure) => return failed(transaction, instance, rule, delivery, failure),
    };
    if let RuleVerdict::Retry(delay) = verdict {
        if rule.is_at_most_once() {
            Stats::add(&stats.dead, 1);
            transaction.dead_letter(delivery, "`retry` is not allowed in an at_most_once rule")?;
            return Ok(CallDisposition::Done);
        }
        stats.record_verdict(verdict);
        return Ok(CallDisposition::Retry(delivery, *delay));
    }
    let products: Vec<IngressOutput> = called.outputs.iter().map(convert::product).collect();
    let dead_letter_reason = match verdict {
        RuleVerdict::DeadLetter(why) => Some(why.as_str()),
        _ => None,
    };
    transaction.finish(delivery, &products, dead_letter_reason)?;
    stats.record_verdict(verdict);
    Ok(CallDisposition::Done)
}

/// Handles a message whose call failed, according to the rule's `on_error`.
#[expect(clippy::result_large_err, reason = "the error returns ownership of the delivery to the caller")]
fn failed(
    transaction: &mut Transaction,
    instance: &RuleInstance,
    rule: &Rule,
    delivery: Delivery,
    failure: &CallFailure,
) -> Result<CallDisposition, (Delivery, PublishError)> {
    let options = rule.options();
    let stats = &instance.stats;
    match options.on_error {
        OnError::Pass => {
            Stats::add(&stats.passed, 1);
            transaction.ack(delivery);
        }
        OnError::Retry if delivery.attempt() <= options.retries => {
            Stats::add(&stats.retried, 1);
            return Ok(CallDisposition::Retry(delivery, options.retry_delay));
        }
        _ => {
            transaction.dead_letter(delivery, &format!("{}:{failure}", rule.file()))?;
            Stats::add(&stats.dead, 1);
        }
    }
    Ok(CallDisposition::Done)
}

/// Handles a message whose outputs a queue rejected. If the queue may have space later, the message is returned so that
/// it waits along with those after it. Otherwise it is dead-lettered.
fn refused(
    instance: &RuleInstance,
    rule: &Rule,
    transaction: &mut Transaction,
    delivery: Delivery,
    error: &PublishError,
) -> Option<Delivery> {
    Stats::add(&instance.stats.outputs_refused, 1);
    let failure = format!("{}: {error}", rule.file());
    let is_new_failure = instance.last_failure.lock().replace(failure.clone()).as_ref() != Some(&failure);
    if is_new_failure && matches!(error, PublishError::Refused { why: Refused::NoSuchLog, .. }) {
        tracing::warn!(%error, "destination log not found; pausing rule until it exists");
    }
    if matches!(error, PublishError::Refused { why, .. } if *why != Refused::RecordTooLarge) {
        return Some(delivery);
    }
    match transaction.dead_letter(delivery, &error.to_string()) {
        Ok(()) => {
            Stats::add(&instance.stats.dead, 1);
            None
        }
        Err((delivery, _)) => Some(delivery),
    }
}
