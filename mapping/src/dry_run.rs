//! Dry run of rules: calls them with messages as a broker would, and carries out nothing.
//!
//! Rules of stage `ingress` are called one after another, each with the message that the rule before it has left. The
//! other rules get the message that leaves the ingress. Each rule keeps its state from message to message.

mod stats;

use std::sync::Arc;

use primer_core::{address::QUEUE, queue::name};

pub use self::stats::DryRunStats;
use crate::{
    executor::{CallOptions, CallResult},
    message::{Msg, Stage},
    options::OnError,
    output::Verdict,
    rule::Rule,
    ruleset::Ruleset,
    source::Source,
    state::{RuleState, StateChange},
};

/// Number of calls of a timer after which a dry run skips to its last tick.
const TICK_CALLS_MAX: usize = 1_000;

/// Rules that get a message of a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum To<'g> {
    /// Rules of stage `ingress`, then the rules that match what they leave: a publish.
    Publish,
    /// Every rule that matches the message as it is.
    All,
    /// Rules on the message's queue only. The other rules got the message before, from another place that has it.
    Queue,
    /// The rule with this identifier.
    Rule(&'g str),
}

/// Message of a dry run.
#[derive(Debug)]
pub struct Given<'g> {
    /// The message. Its origin says when it was published.
    pub message: Msg,
    /// Rules that get the message.
    pub to: To<'g>,
}

/// Observer of the calls: the rule, the message that it was called with, and the result.
pub type Observe<'o> = &'o mut dyn FnMut(&Rule, &Msg, &CallResult);

#[derive(Debug)]
struct RuleRun<'s> {
    rule: &'s Arc<Rule>,
    state: RuleState,
    stats: DryRunStats,
}

/// Dry run of a set of rules.
#[derive(Debug)]
pub struct DryRun<'s> {
    set: &'s Ruleset,
    runs: Vec<RuleRun<'s>>,
    only: Option<&'s str>,
    /// True if calls record the variables of the script and what it prints.
    pub is_traced: bool,
    seen: u64,
    now_unix_ms: u64,
}

impl<'s> DryRun<'s> {
    /// Begins a dry run of all rules of a set, or of the rule with the identifier `only`.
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

    /// Returns the number of messages taken.
    #[must_use]
    pub const fn seen(&self) -> u64 {
        self.seen
    }

    /// Returns the rules of the run with their statistics.
    pub fn stats(&self) -> impl Iterator<Item = (&Rule, &DryRunStats)> {
        let is_wanted = |run: &&RuleRun<'_>| self.only.is_none_or(|only| only == run.rule.id());
        self.runs.iter().filter(is_wanted).map(|run| (&**run.rule, &run.stats))
    }

    /// Returns the time of the newest message, in milliseconds since 1970.
    #[must_use]
    pub const fn now_unix_ms(&self) -> u64 {
        self.now_unix_ms
    }

    /// Lets time pass, and calls rules for the topics that are silent by then, and for the ticks of their timers.
    pub fn pass_time(&mut self, now_unix_ms: u64, observe: Observe<'_>) {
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

    /// Calls a rule for each tick after a time. Of very many ticks, only the first ones and the last one are made.
    fn tick(&mut self, index: usize, mut last_unix_ms: u64, observe: Observe<'_>) {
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

    /// Takes one message, and calls the rules that get it.
    pub fn take(&mut self, given: &Given<'_>, observe: Observe<'_>) {
        self.pass_time(given.message.content().origin.time_unix_ms, observe);
        let message = match given.to {
            To::Rule(id) => return self.take_for(id, &given.message, observe),
            To::Queue => given.message.clone(),
            To::All => {
                self.see();
                // The source has the message as the ingress left it. Ingress rules are called for their statistics
                // only.
                self.pass(&given.message, observe);
                given.message.clone()
            }
            To::Publish => {
                self.see();
                let Some(passed) = self.pass(&given.message, observe) else { return };
                in_its_queue(passed)
            }
        };
        for index in 0..self.runs.len() {
            let Some(RuleRun { rule, .. }) = self.runs.get(index) else { break };
            let is_of_queue = matches!(rule.source(), Source::Queue(_));
            if rule.stage() == Stage::Queued && rule.is_match(&message) && (given.to != To::Queue || is_of_queue) {
                self.call(index, &message, observe);
            }
        }
    }

    fn take_for(&mut self, id: &str, message: &Msg, observe: Observe<'_>) {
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

    /// Calls the rules of stage `ingress`. Returns the message that goes on, if one does.
    fn pass(&mut self, message: &Msg, observe: Observe<'_>) -> Option<Msg> {
        let mut message = message.clone();
        let mut done: Vec<(usize, Vec<StateChange>)> = Vec::new();
        let rules: Vec<Arc<Rule>> = self.set.ingress(&message.content().topic).into_iter().cloned().collect();
        for rule in rules {
            let Some(index) = self.runs.iter().position(|run| Arc::ptr_eq(run.rule, &rule)) else { continue };
            let Some(called) = self.call(index, &message, observe) else { continue };
            let is_refused = match called.result {
                Ok(Verdict::Refuse(..)) => true,
                Err(_) => rule.options().on_error == OnError::Refuse,
                Ok(_) => false,
            };
            done.push((index, called.changes));
            if is_refused {
                // A refused publish changes no state.
                for (index, changes) in done.iter().rev() {
                    if let Some(run) = self.runs.get_mut(*index) {
                        run.state.revert(changes);
                    }
                }
                return None;
            }
            match called.result {
                Ok(Verdict::Drop) => return None,
                Err(_) if rule.options().on_error == OnError::Drop => return None,
                Err(_) => {}
                Ok(_) => message = called.message,
            }
        }
        Some(message)
    }

    /// Calls a rule and counts the call. Returns `None` for a rule that the run leaves out.
    fn call(&mut self, index: usize, message: &Msg, observe: Observe<'_>) -> Option<CallResult> {
        let run = self.runs.get_mut(index)?;
        if self.only.is_some_and(|only| only != run.rule.id()) {
            return None;
        }
        let origin = &message.content().origin;
        let now_unix_ms = if origin.is_silent { self.now_unix_ms } else { origin.time_unix_ms };
        let how = CallOptions { now_unix_ms, running_ms: self.now_unix_ms, is_traced: self.is_traced };
        let called = run.rule.call(message, &mut run.state, how);
        run.stats.add(message, &called);
        // A rule that waits for silence only notes most messages. Such a call is no case to be looked at.
        let is_noted = run.rule.silence().is_some() && called.operations == 0 && called.result.is_ok();
        if !is_noted {
            observe(run.rule, message, &called);
        }
        Some(called)
    }
}

/// Puts a publish to `$queue/NAME` into that queue.
fn in_its_queue(mut message: Msg) -> Msg {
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
    use crate::{Content, Host};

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
        Msg::new(Content { topic: topic.into(), payload: text.as_bytes().into(), ..Content::default() })
    }

    fn counts(run: &DryRun<'_>) -> Vec<(String, u64, u64)> {
        run.stats().map(|(rule, stats)| (rule.id().to_owned(), stats.calls, stats.failed())).collect()
    }

    fn case(id: &str, calls: u64, failures: u64) -> (String, u64, u64) {
        (id.to_owned(), calls, failures)
    }

    #[test]
    fn a_publish_goes_by_ingress_and_then_where_it_was_sent() {
        let set = Ruleset::load(&Host::new(), &[("f", RULES)]).expect("the rules compile");
        let mut run = DryRun::new(&set, None);
        let mut rules = Vec::new();
        let mut take = |run: &mut DryRun<'_>, topic: &str, text: &str| {
            let given = Given { message: message(topic, text), to: To::Publish };
            run.take(&given, &mut |rule, _, _| rules.push(rule.id().to_owned()));
        };
        for text in ["a", "no", "gone", "b"] {
            take(&mut run, "in/1", text);
        }
        take(&mut run, "$queue/q", "");
        assert_eq!(counts(&run), [case("gate", 4, 0), case("count", 2, 0), case("raw", 0, 0), case("work", 1, 1)]);
        assert_eq!(run.seen(), 5);
        let kept = run.runs[0].state.entries().next().map(|(_, value)| value.last().copied());
        assert_eq!(kept, Some(Some(3)), "not what was refused");
        assert_eq!(rules, ["gate", "count", "gate", "gate", "gate", "count", "work"]);
    }

    #[test]
    fn what_was_routed_already_goes_to_each_rule_as_it_is() {
        let set = Ruleset::load(&Host::new(), &[("f", RULES)]).expect("the rules compile");
        let mut run = DryRun::new(&set, None);
        let nobody: Observe<'_> = &mut |_, _, _| ();
        run.take(&Given { message: message("in/1", "no"), to: To::All }, nobody);
        run.take(&Given { message: in_its_queue(message("$queue/q", "")), to: To::Queue }, nobody);
        run.take(&Given { message: message("any", ""), to: To::Rule("count") }, nobody);
        assert_eq!(counts(&run), [case("gate", 1, 0), case("count", 1, 0), case("raw", 1, 0), case("work", 1, 1)]);
        let mut run = DryRun::new(&set, Some("raw"));
        run.take(&Given { message: message("in/1", "no"), to: To::Publish }, nobody);
        assert_eq!(counts(&run), [case("raw", 1, 0)]);
    }
}
