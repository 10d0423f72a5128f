//! Dry runs: call rules on messages as a broker would, but without applying their effects.
//!
//! `ingress` rules are chained, each receiving the message produced by the previous one. The other rules receive the
//! message that comes out of ingress. Each rule keeps its state between messages.

mod stats;

use std::sync::Arc;

use primer_core::{address::QUEUE, queue::name};

pub use self::stats::DryRunStats;
use crate::{
    executor::{CallOptions, CallResult},
    message::{Msg, RuleStage},
    options::OnError,
    output::RuleVerdict,
    rule::Rule,
    ruleset::Ruleset,
    source::RuleSource,
    state::{RuleState, StateChange},
};

/// Number of timer calls after which a dry run skips ahead to the last tick.
const TICK_CALLS_MAX: usize = 1_000;

/// Selects which rules receive a message in a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DryRunTarget<'g> {
    /// Acts as a publish: the `ingress` rules, then the rules that match the resulting message.
    Publish,
    /// Every rule that matches the unmodified message.
    All,
    /// Only the rules on the message's queue. The others already received the message from another source.
    Queue,
    /// The rule with this identifier.
    Rule(&'g str),
}

/// An input to a dry run.
#[derive(Debug)]
pub struct DryRunInput<'g> {
    /// The message. Its origin holds the publish time.
    pub message: Msg,
    /// The rules that receive the message.
    pub to: DryRunTarget<'g>,
}

/// Callback invoked after each call with the rule, its input message and the result.
pub type CallObserver<'o> = &'o mut dyn FnMut(&Rule, &Msg, &CallResult);

#[derive(Debug)]
struct RuleRun<'s> {
    rule: &'s Arc<Rule>,
    state: RuleState,
    stats: DryRunStats,
}

/// A dry run of a set of rules.
#[derive(Debug)]
pub struct DryRun<'s> {
    set: &'s Ruleset,
    runs: Vec<RuleRun<'s>>,
    only: Option<&'s str>,
    /// Whether calls record the script's variables and printed output.
    pub is_traced: bool,
    seen: u64,
    now_unix_ms: u64,
}

impl<'s> DryRun<'s> {
    /// Starts a dry run of all rules in `set`, or just the rule with the identifier `only`.
    #[must_use]
    pub fn new(set: &'s Ruleset, only: Option<&'s str>) -> Self {
        let run = |rule: &'s Arc<Rule>| {
            let limits = rule.limits();
            RuleRun {
                rule,
                state: RuleState::new(limits.state_keys, limits.state_bytes),
                stats: DryRunStats::default(),
            }
        };
        Self { set, runs: set.rules().iter().map(run).collect(), only, is_traced: false, seen: 0, now_unix_ms: 0 }
    }

    /// Returns the number of messages processed.
    #[must_use]
    pub const fn seen(&self) -> u64 {
        self.seen
    }

    /// Returns each rule in the run with its statistics.
    pub fn stats(&self) -> impl Iterator<Item = (&Rule, &DryRunStats)> {
        let is_wanted = |run: &&RuleRun<'_>| self.only.is_none_or(|only| only == run.rule.id());
        self.runs.iter().filter(is_wanted).map(|run| (&**run.rule, &run.stats))
    }

    /// Returns the time of the newest message, in Unix milliseconds.
    #[must_use]
    pub const fn now_unix_ms(&self) -> u64 {
        self.now_unix_ms
    }

    /// Advances the clock, calling rules for topics that have gone silent and for timer ticks.
    pub fn pass_time(&mut self, now_unix_ms: u64, observe: CallObserver<'_>) {
        let before_unix_ms = if self.seen == 0 && self.now_unix_ms == 0 { now_unix_ms } else { self.now_unix_ms };
        self.now_unix_ms = self.now_unix_ms.max(now_unix_ms); // messages of a dump are not in the order of their times
        for index in 0..self.runs.len() {
            let silent = |run: &RuleRun<'_>| run.rule.silent(&run.state, self.now_unix_ms, usize::MAX);
            for message in self.runs.get(index).map(silent).unwrap_or_default() {
                self.call(index, &message, observe);
            }
            self.tick(index, before_unix_ms, observe);
        }
    }

    /// Calls a rule for each tick after `last_unix_ms`. If there are very many, only the first ones and the last are
    /// run.
    fn tick(&mut self, index: usize, mut last_unix_ms: u64, observe: CallObserver<'_>) {
        let rule = self.runs[index].rule;
        for call in 0..2 * TICK_CALLS_MAX {
            let next_unix_ms = rule.next_tick_unix_ms(last_unix_ms).filter(|_| call < TICK_CALLS_MAX);
            let until_unix_ms = next_unix_ms.map_or(self.now_unix_ms, |next| next.min(self.now_unix_ms));
            let Some(tick) = rule.tick(last_unix_ms, until_unix_ms) else { return };
            if self.call(index, &tick, observe).is_none_or(|called| !crate::timer::has_more(&called)) {
                last_unix_ms = until_unix_ms;
            }
        }
    }

    /// Processes one message by calling the rules that receive it.
    pub fn take(&mut self, given: &DryRunInput<'_>, observe: CallObserver<'_>) {
        self.pass_time(given.message.content().origin.time_unix_ms, observe);
        let message = match given.to {
            DryRunTarget::Rule(id) => return self.process_for_rule(id, &given.message, observe),
            DryRunTarget::Queue => given.message.clone(),
            DryRunTarget::All => {
                self.see();
                // The source holds the message as it was after ingress, so ingress rules are called only for their
                // statistics.
                self.pass(&given.message, observe);
                given.message.clone()
            }
            DryRunTarget::Publish => {
                self.see();
                let Some(passed) = self.pass(&given.message, observe) else { return };
                assign_queue_from_topic(passed)
            }
        };
        for index in 0..self.runs.len() {
            let Some(RuleRun { rule, .. }) = self.runs.get(index) else { break };
            let reads_queue = matches!(rule.source(), RuleSource::Queue(_));
            if rule.stage() == RuleStage::Queued
                && rule.is_match(&message)
                && (given.to != DryRunTarget::Queue || reads_queue)
            {
                self.call(index, &message, observe);
            }
        }
    }

    fn process_for_rule(&mut self, id: &str, message: &Msg, observe: CallObserver<'_>) {
        self.seen += 1;
        let Some(index) = self.runs.iter().position(|run| run.rule.id() == id) else { return };
        if let Some(run) = self.runs.get_mut(index) {
            run.stats.messages += 1;
        }
        self.call(index, message, observe);
    }

    fn see(&mut self) {
        self.seen += 1;
        self.runs.iter_mut().for_each(|run| run.stats.messages += 1);
    }

    /// Calls the `ingress` rules. Returns the resulting message, unless it was dropped or rejected.
    fn pass(&mut self, message: &Msg, observe: CallObserver<'_>) -> Option<Msg> {
        let mut message = message.clone();
        let mut done: Vec<(usize, Vec<StateChange>)> = Vec::new();
        let rules: Vec<Arc<Rule>> = self.set.ingress(&message.content().topic).into_iter().cloned().collect();
        for rule in rules {
            let Some(index) = self.runs.iter().position(|run| Arc::ptr_eq(run.rule, &rule)) else { continue };
            let Some(called) = self.call(index, &message, observe) else { continue };
            let is_refused = match called.result {
                Ok(RuleVerdict::Refuse(..)) => true,
                Err(_) => rule.options().on_error == OnError::Refuse,
                Ok(_) => false,
            };
            done.push((index, called.changes));
            if is_refused {
                // A rejected publish must not change any state.
                for (index, changes) in done.iter().rev() {
                    if let Some(run) = self.runs.get_mut(*index) {
                        run.state.revert(changes);
                    }
                }
                return None;
            }
            match called.result {
                Ok(RuleVerdict::Drop) => return None,
                Err(_) if rule.options().on_error == OnError::Drop => return None,
                Err(_) => {}
                Ok(_) => message = called.message,
            }
        }
        Some(message)
    }

    /// Calls a rule and updates its statistics. Returns `None` if the rule is excluded from the run.
    fn call(&mut self, index: usize, message: &Msg, observe: CallObserver<'_>) -> Option<CallResult> {
        let run = self.runs.get_mut(index)?;
        if self.only.is_some_and(|only| only != run.rule.id()) {
            return None;
        }
        let origin = &message.content().origin;
        let now_unix_ms = if origin.is_silent { self.now_unix_ms } else { origin.time_unix_ms };
        let how = CallOptions { now_unix_ms, running_ms: self.now_unix_ms, is_traced: self.is_traced };
        let called = run.rule.call(message, &mut run.state, how);
        run.stats.add(message, &called);
        // A silence rule merely records most messages, and those calls aren't worth reporting.
        let is_noted = run.rule.silence().is_some() && called.operations == 0 && called.result.is_ok();
        if !is_noted {
            observe(run.rule, message, &called);
        }
        Some(called)
    }
}

/// Assigns a message published to `$queue/NAME` to that queue.
fn assign_queue_from_topic(mut message: Msg) -> Msg {
    let content = message.content();
    if content.origin.queue.is_some() {
        return message;
    }
    let queue = content.topic.strip_prefix(QUEUE).filter(|name| name::check(name).is_ok()).map(Into::into);
    if queue.is_some() {
        Arc::make_mut(&mut message.content_mut().origin).queue = queue;
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Host, MessageContent};

    const RULES: &str = r#"
        rule("gate", "in/+", #{ stage: "ingress" }, |msg| {
            state.incr("gate");
            if msg.text == "no" { return refuse("no"); }
            if msg.text == "gone" { return drop; }
            msg.topic = "out/" + msg.level(1);
            msg
        });
        rule("count", "out/+", |msg| { publish("n", state.incr("n")); ok });
        rule("raw", "in/+", |msg| { ok });
        rule("work", "$queue/q", |msg| { throw "never" });
    "#;

    fn message(topic: &str, text: &str) -> Msg {
        Msg::new(MessageContent { topic: topic.into(), payload: text.as_bytes().into(), ..MessageContent::default() })
    }

    fn counts(run: &DryRun<'_>) -> Vec<(String, u64, u64)> {
        run.stats().map(|(rule, stats)| (rule.id().to_owned(), stats.calls, stats.failed())).collect()
    }

    fn case(id: &str, calls: u64, failures: u64) -> (String, u64, u64) {
        (id.to_owned(), calls, failures)
    }

    #[test]
    fn publish_runs_ingress_rules_then_matching_queued_rules() {
        let set = Ruleset::load(&Host::new(), &[("f", RULES)]).expect("the rules must compile");
        let mut run = DryRun::new(&set, None);
        let mut rules = Vec::new();
        let mut take = |run: &mut DryRun<'_>, topic: &str, text: &str| {
            let given = DryRunInput { message: message(topic, text), to: DryRunTarget::Publish };
            run.take(&given, &mut |rule, _, _| rules.push(rule.id().to_owned()));
        };
        for text in ["a", "no", "gone", "b"] {
            take(&mut run, "in/1", text);
        }
        take(&mut run, "$queue/q", "");
        assert_eq!(counts(&run), [case("gate", 4, 0), case("count", 2, 0), case("raw", 0, 0), case("work", 1, 1)]);
        assert_eq!(run.seen(), 5);
        let kept = run.runs[0].state.entries().next().map(|(_, value)| value.last().copied());
        assert_eq!(kept, Some(Some(3)), "the rejected message must not be counted");
        assert_eq!(rules, ["gate", "count", "gate", "gate", "gate", "count", "work"]);
    }

    #[test]
    fn routed_message_reaches_rules_unmodified() {
        let set = Ruleset::load(&Host::new(), &[("f", RULES)]).expect("the rules compile");
        let mut run = DryRun::new(&set, None);
        let nobody: CallObserver<'_> = &mut |_, _, _| ();
        run.take(&DryRunInput { message: message("in/1", "no"), to: DryRunTarget::All }, nobody);
        run.take(
            &DryRunInput { message: assign_queue_from_topic(message("$queue/q", "")), to: DryRunTarget::Queue },
            nobody,
        );
        run.take(&DryRunInput { message: message("any", ""), to: DryRunTarget::Rule("count") }, nobody);
        assert_eq!(counts(&run), [case("gate", 1, 0), case("count", 1, 0), case("raw", 1, 0), case("work", 1, 1)]);
        let mut run = DryRun::new(&set, Some("raw"));
        run.take(&DryRunInput { message: message("in/1", "no"), to: DryRunTarget::Publish }, nobody);
        assert_eq!(counts(&run), [case("raw", 1, 0)]);
    }
}
