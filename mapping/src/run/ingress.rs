//! Runs `ingress` rules. Each incoming publish passes through the rules whose filters match its topic, ordered by file
//! and line. Each rule receives the message as modified by the previous one.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use parking_lot::RwLock;
use primer::frontend::{
    publish::{Ingress, IngressDecision, IngressMessage, Undo},
    storage::Draft,
    system::Clock,
};
use primer_core::commit::Refused;

use super::{convert, instance::RuleInstance, stats::Stats, trace::Tracers};
use crate::{
    executor::CallOptions,
    failure::FailureReason,
    message::Msg,
    options::OnError,
    output::{EmittedMessage, RuleVerdict},
    rule::Rule,
    ruleset::Ruleset,
    state::{RuleState, StateChange},
};

/// Active rules and their instances, in the same order.
#[derive(Debug, Default)]
pub(crate) struct IngressRules {
    pub(crate) ruleset: Arc<Ruleset>,
    pub(crate) instances: Vec<Arc<RuleInstance>>,
}

/// Current rules, shared with the ingress hook.
#[derive(Debug, Default)]
pub(crate) struct SharedIngressRules {
    pub(crate) current: RwLock<Arc<IngressRules>>,
    /// True if there are any active `ingress` rules.
    pub(crate) is_any: AtomicBool,
}

impl SharedIngressRules {
    /// Removes all rules.
    pub(crate) fn clear(&self) {
        self.is_any.store(false, Ordering::Release);
        *self.current.write() = Arc::default();
    }
}

/// The node's ingress hook.
#[derive(Debug)]
pub(crate) struct IngressHook {
    pub(crate) clock: Clock,
    pub(crate) ingress_rules: Arc<SharedIngressRules>,
    pub(crate) tracers: Arc<Tracers>,
    /// Number of publishes passed to rules so far, used in place of a queue position.
    pub(crate) admitted: AtomicU64,
}

/// The accumulated results for one publish.
struct IngressPass {
    message: Msg,
    is_changed: bool,
    outputs: Vec<EmittedMessage>,
    draft: Draft,
    /// The state changes made so far, to be reverted if a later rule rejects the publish.
    done: Vec<(Arc<RuleInstance>, Vec<StateChange>)>,
}

enum IngressStep {
    On,
    End,
    Refused(u8),
}

/// Reason code for a publish that is rejected because a rule failed: Implementation specific error.
const FAILED: u8 = 0x83;

impl Ingress for IngressHook {
    fn matches(&self, topic: &str) -> bool {
        self.ingress_rules.is_any.load(Ordering::Acquire)
            && self.ingress_rules.current.read().ruleset.has_ingress_rule(topic)
    }

    fn rules(&self, topic: &str) -> Vec<String> {
        self.instances(topic).iter().map(|instance| instance.id.to_string()).collect()
    }

    fn dry_run(&self, topic: &str) -> Vec<(bool, String)> {
        let sentence = |instance: &Arc<RuleInstance>| {
            let (passes, what) = self.dry_run_last_message(instance, topic);
            let rule = instance.rule();
            (passes, format!("rule {:?} ({}:{}) {what}", instance.id, rule.file(), rule.line()))
        };
        self.instances(topic).iter().map(sentence).collect()
    }

    fn admit(&self, arriving: &IngressMessage<'_>) -> IngressDecision {
        let ingress_rules = Arc::clone(&self.ingress_rules.current.read());
        let indexes = ingress_rules.ruleset.ingress_indexes(arriving.topic);
        if indexes.is_empty() {
            return IngressDecision::Pass;
        }
        let position = self.admitted.fetch_add(1, Ordering::Relaxed);
        let mut passing = IngressPass {
            message: convert::from_incoming_publish(arriving, self.clock.unix_ms(), position),
            is_changed: false,
            outputs: Vec::new(),
            draft: Draft::default(),
            done: Vec::new(),
        };
        let mut passes_through = true;
        for instance in indexes.into_iter().filter_map(|index| ingress_rules.instances.get(index)) {
            match self.step(instance, &mut passing) {
                IngressStep::On => {}
                IngressStep::End => {
                    passes_through = false;
                    break;
                }
                IngressStep::Refused(code) => {
                    // A rejected publish must have no effects.
                    for (instance, changes) in passing.done.iter().rev() {
                        instance.state.lock().revert(changes);
                    }
                    return IngressDecision::Refused(Refused::ByRule(code));
                }
            }
        }
        for (instance, changes) in &passing.done {
            instance.note(&mut passing.draft, changes);
        }
        let done = passing.done;
        if passes_through && !passing.is_changed && passing.outputs.is_empty() && done.is_empty() {
            return IngressDecision::Pass;
        }
        let undo = if done.is_empty() {
            Undo::default()
        } else {
            Undo::new(move || done.iter().rev().for_each(|(instance, changes)| instance.revert_recorded(changes)))
        };
        IngressDecision::Changed {
            message: passes_through.then(|| convert::message(&passing.message)),
            products: passing.outputs.iter().map(convert::product).collect(),
            draft: passing.draft,
            undo,
        }
    }
}

impl IngressHook {
    fn instances(&self, topic: &str) -> Vec<Arc<RuleInstance>> {
        let ingress_rules = self.ingress_rules.current.read();
        ingress_rules
            .ruleset
            .ingress_indexes(topic)
            .into_iter()
            .filter_map(|index| ingress_rules.instances.get(index).cloned())
            .collect()
    }

    fn dry_run_last_message(&self, instance: &RuleInstance, topic: &str) -> (bool, String) {
        let rule = instance.rule();
        let now_ms = self.clock.now_ms();
        let Some(message) = instance.history.lock().last_of(topic) else {
            return (true, "has not received a message on this topic recently".to_owned());
        };
        if instance.breaker.is_suspended_for(&message.content().origin, now_ms) {
            return (false, "is suspended for the last publisher after repeatedly exceeding its limits".to_owned());
        }
        let how = CallOptions {
            now_unix_ms: self.clock.unix_ms(),
            running_ms: instance.running_ms(now_ms),
            is_traced: false,
        };
        let mut state = instance.state.lock().clone();
        let called = rule.call(&message, &mut state, how);
        match (called.result, &*called.message.content().topic) {
            (Err(failure), _) => (
                on_error(&rule, is_resource_failure(failure.reason)) == OnError::Pass,
                format!("fails on the most recent message: {failure}"),
            ),
            (Ok(RuleVerdict::Ok), same) if same == topic => (true, "would accept the most recent message".to_owned()),
            (Ok(RuleVerdict::Ok), other) => (false, format!("would redirect the most recent message to {other:?}")),
            (Ok(RuleVerdict::Refuse(_, why)), _) => (false, format!("would reject the most recent message: {why}")),
            (Ok(_), _) => (false, "would drop the most recent message".to_owned()),
        }
    }

    fn step(&self, instance: &Arc<RuleInstance>, passing: &mut IngressPass) -> IngressStep {
        let rule = instance.rule();
        let stats = &instance.stats;
        let unix_ms = self.clock.unix_ms();
        let now_ms = self.clock.now_ms();
        let failed = |is_at_limit| match on_error(&rule, is_at_limit) {
            OnError::Refuse => {
                Stats::add(&stats.refused, 1);
                IngressStep::Refused(FAILED)
            }
            OnError::Drop => {
                Stats::add(&stats.dropped, 1);
                IngressStep::End
            }
            _ => {
                Stats::add(&stats.passed, 1);
                IngressStep::On
            }
        };
        if instance.breaker.is_suspended_for(&passing.message.content().origin, now_ms) {
            Stats::add(&stats.rested, 1);
            return failed(true);
        }
        let called = if rule.uses_state() {
            instance.call(&rule, &passing.message, &mut instance.state.lock(), unix_ms, now_ms, &self.tracers)
        } else {
            // Stateless rules skip the lock, so publishers on different threads don't contend.
            instance.call(&rule, &passing.message, &mut RuleState::new(0, 0), unix_ms, now_ms, &self.tracers)
        };
        let verdict = match called.result {
            Ok(verdict) => verdict,
            Err(failure) => return failed(is_resource_failure(failure.reason)), // the call has recorded the error
        };
        stats.record_verdict(&verdict);
        if let RuleVerdict::Refuse(code, why) = verdict {
            let topic = &*passing.message.content().topic;
            tracing::debug!(rule = &*instance.id, topic, reason = why, "publish rejected by rule");
            instance.state.lock().revert(&called.changes);
            return IngressStep::Refused(code);
        }
        Stats::add(&stats.outputs, called.outputs.len() as u64);
        passing.outputs.extend(called.outputs);
        if !called.changes.is_empty() {
            passing.done.push((Arc::clone(instance), called.changes));
        }
        if !called.message.is_same(&passing.message) {
            passing.message = called.message;
            passing.is_changed = true;
        }
        if matches!(verdict, RuleVerdict::Ok) { IngressStep::On } else { IngressStep::End }
    }
}

/// Returns true if a call panicked or exhausted a resource. That includes a full state, which other clients' messages
/// may have filled.
fn is_resource_failure(reason: FailureReason) -> bool {
    reason.is_limit() || matches!(reason, FailureReason::State | FailureReason::Panic)
}

/// Returns the policy for a failed call. A message on which the rule ran out of resources is never let through
/// unchecked.
fn on_error(rule: &Rule, is_at_limit: bool) -> OnError {
    match rule.options().on_error {
        OnError::Pass if is_at_limit => OnError::Refuse,
        policy => policy,
    }
}
