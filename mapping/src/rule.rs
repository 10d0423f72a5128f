//! Compiled rules. The `declaration` module reads them from a script, and an [`Executor`] runs them.

use std::sync::Arc;

use primer_core::topic;

use crate::{
    executor::{CallOptions, CallResult, Executor},
    fields::MissingField,
    limits::Limits,
    message::{MessageContent, MessageOrigin, Msg, RuleStage},
    options::{DeliveryGuarantee, RuleOptions},
    silence::{self, Silence, last_message, unpaused_topics},
    source::RuleSource,
    state::{LastHeard, RuleState},
    timer::EVERY,
};

/// A compiled rule. Calls from different threads do not block each other.
pub struct Rule {
    pub(crate) id: Arc<str>,
    pub(crate) source: RuleSource,
    pub(crate) options: RuleOptions,
    pub(crate) silence: Option<Silence>,
    pub(crate) file: Arc<str>,
    pub(crate) line: usize,
    pub(crate) executor: Executor,
    pub(crate) uses_state: bool,
    /// True if a call may request a retry, in which case later messages with the same key must not overtake it.
    pub(crate) may_retry: bool,
}

impl Rule {
    /// Returns the rule's identifier, which is unique within its rule set.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the source of the rule's messages.
    #[must_use]
    pub fn source(&self) -> &RuleSource {
        &self.source
    }

    /// Returns the stage in which the rule runs.
    #[must_use]
    pub fn stage(&self) -> RuleStage {
        self.options.stage
    }

    /// Returns the rule's options.
    #[must_use]
    pub fn options(&self) -> &RuleOptions {
        &self.options
    }

    /// Returns the limits that apply to the rule's calls.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        self.executor.limits()
    }

    /// Returns the name of the file that defines the rule.
    #[must_use]
    pub fn file(&self) -> &str {
        &self.file
    }

    /// Returns the 1-based line on which the rule is defined.
    #[must_use]
    pub fn line(&self) -> usize {
        self.line
    }

    /// Returns true if each message is delivered to the rule at most once.
    #[must_use]
    pub fn is_at_most_once(&self) -> bool {
        self.options.mode == DeliveryGuarantee::AtMostOnce
    }

    /// Returns true if `state` is used anywhere in the rule's file.
    #[must_use]
    pub fn uses_state(&self) -> bool {
        self.uses_state
    }

    /// Returns the payload fields that the rule reads but that have not appeared in any message since it was loaded.
    #[must_use]
    pub fn missing_fields(&self) -> Vec<MissingField> {
        self.executor.missing_fields()
    }

    /// Returns true if the message's topic or queue matches the rule's source.
    #[must_use]
    pub fn is_match(&self, message: &Msg) -> bool {
        match &self.source {
            RuleSource::Topics(filters) => {
                filters.iter().any(|filter| topic::matches(filter, &message.content().topic))
            }
            RuleSource::Queue(queue) => message.content().origin.queue.as_deref() == Some(queue),
        }
    }

    /// Calls the rule with a message, whether or not it matches. A successful call applies its changes to `state`, and
    /// [`CallResult::changes`] can be used to revert them later. A failed call leaves `state` unchanged.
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

/// Methods for silence rules.
impl Rule {
    /// Returns the silence settings if this is a silence rule.
    #[must_use]
    pub fn silence(&self) -> Option<Silence> {
        self.silence
    }

    /// Returns the last messages of up to `messages_max` silent topics, longest silence first. The rule must then be
    /// [called](Rule::call) with each of them.
    #[must_use]
    pub fn silent(&self, state: &RuleState, running_ms: u64, messages_max: usize) -> Vec<Msg> {
        let Some(silence) = self.silence else { return Vec::new() };
        let is_due = |heard: &LastHeard<'_>| heard.running_ms.saturating_add(silence.after_ms()) <= running_ms;
        let mut due: Vec<_> = unpaused_topics(state).filter(is_due).collect();
        due.sort_by_key(|heard| heard.running_ms);
        due.truncate(messages_max);
        due.into_iter().filter_map(|heard| last_message(state, heard.topic)).collect()
    }

    /// Returns the first time after `from_ms` at which a topic goes silent. Both are in milliseconds of the rule's
    /// running time.
    #[must_use]
    pub fn next_silence_ms(&self, state: &RuleState, from_ms: u64) -> Option<u64> {
        let after_ms = self.silence?.after_ms();
        unpaused_topics(state)
            .map(|heard| heard.running_ms.saturating_add(after_ms))
            .filter(|due_ms| *due_ms > from_ms)
            .min()
    }
}

/// Methods for timer rules.
impl Rule {
    fn period_ms(&self) -> Option<u64> {
        u64::try_from(self.options.every?.as_millis()).ok()
    }

    /// Returns true if the rule can be triggered without a new message, by a timer or by silence.
    pub(crate) const fn needs_clock(&self) -> bool {
        self.options.every.is_some() || self.silence.is_some()
    }

    /// Returns the tick that is due if a period ended between the two times, which are in Unix milliseconds.
    #[must_use]
    pub fn tick(&self, last_unix_ms: u64, now_unix_ms: u64) -> Option<Msg> {
        let period_ms = self.period_ms()?;
        if now_unix_ms / period_ms == last_unix_ms / period_ms {
            return None;
        }
        let time_unix_ms = now_unix_ms - now_unix_ms % period_ms;
        let origin = Arc::new(MessageOrigin { time_unix_ms, attempt: 1, is_tick: true, ..MessageOrigin::default() });
        Some(Msg::new(MessageContent {
            topic: format!("{EVERY}{}", self.id).into(),
            qos: 1,
            origin,
            ..MessageContent::default()
        }))
    }

    /// Returns the time of the first tick after `after_unix_ms`, in Unix milliseconds.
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
