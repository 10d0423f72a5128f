//! Compiled rules. The module `declaration` reads them from a script, and an [`Executor`] runs their calls.

use std::sync::Arc;

use primer_core::topic;

use crate::{
    executor::{CallOptions, CallResult, Executor},
    fields::MissingField,
    limits::Limits,
    message::{Content, Msg, Origin, Stage},
    options::{Delivery, RuleOptions},
    silence::{self, Silence, last_message, unpaused_topics},
    source::Source,
    state::{LastHeard, RuleState},
    timer::EVERY,
};

/// Compiled rule. Calls on several threads do not block each other.
pub struct Rule {
    pub(crate) id: Arc<str>,
    pub(crate) source: Source,
    pub(crate) options: RuleOptions,
    pub(crate) silence: Option<Silence>,
    pub(crate) file: Arc<str>,
    pub(crate) line: usize,
    pub(crate) executor: Executor,
    pub(crate) uses_state: bool,
    /// True if a call may ask for its message again later, which later messages of the same key must not overtake.
    pub(crate) may_retry: bool,
}

impl Rule {
    /// Returns the identifier of the rule, which is unique in its rule set.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the source of the rule's messages.
    #[must_use]
    pub fn source(&self) -> &Source {
        &self.source
    }

    /// Returns the stage at which the rule runs.
    #[must_use]
    pub fn stage(&self) -> Stage {
        self.options.stage
    }

    /// Returns the options of the rule.
    #[must_use]
    pub fn options(&self) -> &RuleOptions {
        &self.options
    }

    /// Returns the limits for the calls of the rule.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        self.executor.limits()
    }

    /// Returns the name of the file with the rule.
    #[must_use]
    pub fn file(&self) -> &str {
        &self.file
    }

    /// Returns the line of the rule in its file, starting at 1.
    #[must_use]
    pub fn line(&self) -> usize {
        self.line
    }

    /// Returns true if each message is delivered to the rule at most once.
    #[must_use]
    pub fn has_each_once(&self) -> bool {
        self.options.mode == Delivery::AtMostOnce
    }

    /// Returns true if `state` is used anywhere in the rule's file.
    #[must_use]
    pub fn uses_state(&self) -> bool {
        self.uses_state
    }

    /// Returns the payload fields that the rule reads, and that no message has had since the rule was loaded.
    #[must_use]
    pub fn missing_fields(&self) -> Vec<MissingField> {
        self.executor.missing_fields()
    }

    /// Returns true if the message matches the rule's source: by its topic, or by its queue.
    #[must_use]
    pub fn is_match(&self, message: &Msg) -> bool {
        match &self.source {
            Source::Topics(filters) => filters.iter().any(|filter| topic::matches(filter, &message.content().topic)),
            Source::Queue(queue) => message.content().origin.queue.as_deref() == Some(queue),
        }
    }

    /// Calls the rule with a message, whether the message matches or not. A successful call leaves its changes in
    /// `state`, and [`CallResult::changes`] can be reverted later. A failed call leaves `state` unchanged.
    ///
    /// For a rule that waits for [silence](Rule::silence), a new message is recorded, and the messages returned by
    /// [`Rule::silent`] are passed to the function.
    #[must_use]
    pub fn call(&self, message: &Msg, state: &mut RuleState, how: CallOptions) -> CallResult {
        match self.silence {
            Some(silence) => silence::call(&self.executor, silence, message, state, how),
            None => self.executor.call(message, state, how),
        }
    }
}

/// Rules that wait for silence.
impl Rule {
    /// Returns the silence for which the rule waits, if any.
    #[must_use]
    pub fn silence(&self) -> Option<Silence> {
        self.silence
    }

    /// Returns the last messages of the silent topics, longest silence first, at most `messages_max`. The rule has to
    /// be [called](Rule::call) with each of them.
    #[must_use]
    pub fn silent(&self, state: &RuleState, running_ms: u64, messages_max: usize) -> Vec<Msg> {
        let Some(silence) = self.silence else { return Vec::new() };
        let is_due = |heard: &LastHeard<'_>| heard.running_ms.saturating_add(silence.after_ms()) <= running_ms;
        let mut due: Vec<_> = unpaused_topics(state).filter(is_due).collect();
        due.sort_by_key(|heard| heard.running_ms);
        due.truncate(messages_max);
        due.into_iter().filter_map(|heard| last_message(state, heard.topic)).collect()
    }

    /// Returns the time at which the next topic after `from_ms` becomes silent. Both are running times of the
    /// rule in milliseconds.
    #[must_use]
    pub fn next_silence_ms(&self, state: &RuleState, from_ms: u64) -> Option<u64> {
        let after_ms = self.silence?.after_ms();
        unpaused_topics(state)
            .map(|heard| heard.running_ms.saturating_add(after_ms))
            .filter(|due_ms| *due_ms > from_ms)
            .min()
    }
}

/// Rules with a timer.
impl Rule {
    fn period_ms(&self) -> Option<u64> {
        u64::try_from(self.options.every?.as_millis()).ok()
    }

    /// Returns true if the rule is called without a message: by a timer, or for a silence.
    pub(crate) const fn needs_clock(&self) -> bool {
        self.options.every.is_some() || self.silence.is_some()
    }

    /// Returns the tick that is due, if a period has ended between two times. Both are milliseconds since 1970.
    #[must_use]
    pub fn tick(&self, last_unix_ms: u64, now_unix_ms: u64) -> Option<Msg> {
        let period_ms = self.period_ms()?;
        if now_unix_ms / period_ms == last_unix_ms / period_ms {
            return None;
        }
        let time_unix_ms = now_unix_ms - now_unix_ms % period_ms;
        let origin = Arc::new(Origin { time_unix_ms, attempt: 1, is_tick: true, ..Origin::default() });
        Some(Msg::new(Content { topic: format!("{EVERY}{}", self.id).into(), qos: 1, origin, ..Content::default() }))
    }

    /// Returns the time of the first tick after a time. Both are milliseconds since 1970.
    pub(crate) fn next_tick_unix_ms(&self, after_unix_ms: u64) -> Option<u64> {
        let period_ms = self.period_ms()?;
        Some((after_unix_ms / period_ms + 1).saturating_mul(period_ms))
    }
}

impl std::fmt::Debug for Rule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Rule")
            .field("id", &self.id)
            .field("source", &self.source)
            .field("options", &self.options)
            .field("at", &format_args!("{}:{}", self.file, self.line))
            .finish_non_exhaustive()
    }
}
