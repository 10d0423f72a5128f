//! Execution of rules of stage `ingress`. Each incoming publish passes through the rules whose filters match its topic,
//! in the order of files and lines. Each rule receives the message as the previous rule left it.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use parking_lot::RwLock;
use primer::internal::{
    frontend::{Admission, Arriving, Clock, Ingress, Undo},
    storage::Draft,
};
use primer_core::commit::Refused;

use super::{convert, instance::RuleInstance, stats::Stats, trace::Tracers};
use crate::{
    executor::CallOptions,
    failure::FailureReason,
    message::Msg,
    options::OnError,
    output::{Output, Verdict},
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
    /// True if any active rule has stage `ingress`.
    pub(crate) is_any: AtomicBool,
}

impl SharedIngressRules {
    /// Removes all rules.
    pub(crate) fn clear(&self) {
        self.is_any.store(false, Ordering::Release);
        *self.current.write() = Arc::default();
    }
}

/// Ingress hook of the node.
#[derive(Debug)]
pub(crate) struct IngressHook {
    pub(crate) clock: Clock,
    pub(crate) ingress_rules: Arc<SharedIngressRules>,
    pub(crate) tracers: Arc<Tracers>,
    /// Number of publishes that rules have got, which stands in for the position in a queue.
    pub(crate) admitted: AtomicU64,
}

/// Results for a publish so far.
struct Passing {
    message: Msg,
    is_changed: bool,
    outputs: Vec<Output>,
    draft: Draft,
    /// State changes of the rules so far, for reverting them if a later rule refuses the publish.
    done: Vec<(Arc<RuleInstance>, Vec<StateChange>)>,
}

enum Step {
    On,
    End,
    Refused(u8),
}

/// Reason code of a publish refused because a rule failed: implementation specific error.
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
            let (passes, what) = self.try_last(instance, topic);
            let rule = instance.rule();
            (passes, format!("rule {:?} ({}:{}) {what}", instance.id, rule.file(), rule.line()))
        };
        self.instances(topic).iter().map(sentence).collect()
    }

    fn admit(&self, arriving: &Arriving<'_>) -> Admission {
        let ingress_rules = Arc::clone(&self.ingress_rules.current.read());
        let indexes = ingress_rules.ruleset.ingress_indexes(arriving.topic);
        if indexes.is_empty() {
            return Admission::Pass;
        }
        let position = self.admitted.fetch_add(1, Ordering::Relaxed);
        let mut passing = Passing {
            message: convert::of_arriving(arriving, self.clock.unix_ms(), position),
            is_changed: false,
            outputs: Vec::new(),
            draft: Draft::default(),
            done: Vec::new(),
        };
        let mut goes_on = true;
        for instance in indexes.into_iter().filter_map(|index| ingress_rules.instances.get(index)) {
            match self.step(instance, &mut passing) {
                Step::On => {}
                Step::End => {
                    goes_on = false;
                    break;
                }
                Step::Refused(code) => {
                    // A refused publish has no effects.
                    for (instance, changes) in passing.done.iter().rev() {
                        instance.state.lock().revert(changes);
                    }
                    return Admission::Refused(Refused::ByRule(code));
                }
            }
        }
        for (instance, changes) in &passing.done {
            instance.note(&mut passing.draft, changes);
        }
        let done = passing.done;
        if goes_on && !passing.is_changed && passing.outputs.is_empty() && done.is_empty() {
            return Admission::Pass;
        }
        let undo = if done.is_empty() {
            Undo::default()
        } else {
            Undo::new(move || done.iter().rev().for_each(|(instance, changes)| instance.unnote(changes)))
        };
        Admission::Changed {
            message: goes_on.then(|| convert::message(&passing.message)),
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

    fn try_last(&self, instance: &RuleInstance, topic: &str) -> (bool, String) {
        let rule = instance.rule();
        let now_ms = self.clock.now_ms();
        let Some(message) = instance.history.lock().last_of(topic) else {
            return (true, "has not received a message on this topic recently".to_owned());
        };
        if instance.breaker.is_on_for(&message.content().origin, now_ms) {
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
                on_error(&rule, was_cut_short(failure.reason)) == OnError::Pass,
                format!("fails on the most recent message: {failure}"),
            ),
            (Ok(Verdict::Ok), same) if same == topic => (true, "would accept the most recent message".to_owned()),
            (Ok(Verdict::Ok), other) => (false, format!("would redirect the most recent message to {other:?}")),
            (Ok(Verdict::Refuse(_, why)), _) => (false, format!("would reject the most recent message: {why}")),
            (Ok(_), _) => (false, "would drop the most recent message".to_owned()),
        }
    }

    fn step(&self, instance: &Arc<RuleInstance>, passing: &mut Passing) -> Step {
        let rule = instance.rule();
        let stats = &instance.stats;
        let unix_ms = self.clock.unix_ms();
        let now_ms = self.clock.now_ms();
        let failed = |is_at_limit| match on_error(&rule, is_at_limit) {
            OnError::Refuse => {
                Stats::add(&stats.refused, 1);
                Step::Refused(FAILED)
            }
            OnError::Drop => {
                Stats::add(&stats.dropped, 1);
                Step::End
            }
            _ => {
                Stats::add(&stats.passed, 1);
                Step::On
            }
        };
        if instance.breaker.is_on_for(&passing.message.content().origin, now_ms) {
            Stats::add(&stats.rested, 1);
            return failed(true);
        }
        let called = if rule.uses_state() {
            instance.call(&rule, &passing.message, &mut instance.state.lock(), unix_ms, now_ms, &self.tracers)
        } else {
            // Without state, publishers on different threads share no lock.
            instance.call(&rule, &passing.message, &mut RuleState::new(0, 0), unix_ms, now_ms, &self.tracers)
        };
        let verdict = match called.result {
            Ok(verdict) => verdict,
            Err(failure) => return failed(was_cut_short(failure.reason)), // the call has recorded the error
        };
        stats.said(&verdict);
        if let Verdict::Refuse(code, why) = verdict {
            let topic = &*passing.message.content().topic;
            tracing::debug!(rule = &*instance.id, topic, reason = why, "publish rejected by rule");
            instance.state.lock().revert(&called.changes);
            return Step::Refused(code);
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
        if matches!(verdict, Verdict::Ok) { Step::On } else { Step::End }
    }
}

/// Returns true if a call panicked, or lacked time or room. The messages of others may have filled the state.
fn was_cut_short(reason: FailureReason) -> bool {
    reason.is_limit() || matches!(reason, FailureReason::State | FailureReason::Panic)
}

/// Returns the policy for a failed call. A message that the rule had no time or room for never passes unchecked.
fn on_error(rule: &Rule, is_at_limit: bool) -> OnError {
    match rule.options().on_error {
        OnError::Pass if is_at_limit => OnError::Refuse,
        policy => policy,
    }
}
