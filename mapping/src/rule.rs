//! Rules: the declaration by `rule(...)` in a script, and the compiled function. The module
//! `call_context` executes calls.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use primer_core::{
    address::{CONTROL, DELAYED, LOG, QUEUE, SHARE, queue_topic},
    queue::name,
    topic,
};
use rhai::{Dynamic, Engine, EvalAltResult, FnPtr, Map, Module, NativeCallContext, Position, Shared};

use crate::{
    call_context::{self, CallContext, Function},
    duration::{self, shown},
    failure::Failure,
    limits::{Limits, RULES_PER_FILE_MAX},
    message::{Msg, Stage},
    options::{Delivery, RuleOptions},
    output::{Output, Verdict},
    shard::SHARDS,
    silence::{self, Silence},
    state::{RuleState, StateChange},
    timer::EVERY,
};

/// Maximum length of a rule identifier in bytes.
const ID_BYTES_MAX: usize = 64;

/// Source of a rule's messages.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Source {
    /// Publishes to topics that match one of these filters.
    Topics(Vec<String>),
    /// Queue of this name. The name `$dead/NAME` stands for the dead letters of a queue, and `$log/NAME` for a log.
    Queue(String),
}

/// Time and options of a rule call.
#[derive(Debug, Clone, Copy, Default)]
pub struct How {
    /// Current time for the script, in milliseconds since 1970.
    pub now_unix_ms: u64,
    /// Running time of the rule in milliseconds, added up over restarts of the node. Silence is measured by this time,
    /// which never goes back.
    pub running_ms: u64,
    /// True if the result should include a [`Trace`].
    pub is_traced: bool,
}

/// Details of a traced call.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Trace {
    /// Variables of the rule's function at its end, each with its value as text.
    pub variables: Vec<(String, String)>,
    /// Lines written by `print` and `debug`.
    pub prints: Vec<String>,
}

/// Result of a call.
#[derive(Debug)]
pub struct Called {
    /// Verdict, or the reason why the call failed.
    pub result: Result<Verdict, Failure>,
    /// Message with the changes made by the rule; unchanged after a failure.
    pub message: Msg,
    /// Outputs; none after a failure.
    pub outputs: Vec<Output>,
    /// Changes of the rule's state; none after a failure.
    pub changes: Vec<StateChange>,
    /// Duration of the call.
    pub took: Duration,
    /// Rhai operations of the call.
    pub operations: u64,
    /// Trace of the call, if requested.
    pub trace: Option<Trace>,
}

/// Compiled rule. Calls on several threads do not block each other.
pub struct Rule {
    pub(crate) id: Arc<str>,
    pub(crate) source: Source,
    pub(crate) options: RuleOptions,
    pub(crate) silence: Option<Silence>,
    pub(crate) limits: Limits,
    pub(crate) file: Arc<str>,
    pub(crate) line: usize,
    pub(crate) engine: Arc<Engine>,
    pub(crate) function: Function,
    pub(crate) uses_state: bool,
    /// True if a call may ask for its message again later, which later messages of the same key must not overtake.
    pub(crate) may_retry: bool,
    pub(crate) contexts: [Mutex<Vec<CallContext>>; SHARDS],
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
        &self.limits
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

    /// Returns true if the message matches the rule's source: by its topic, or by its queue.
    #[must_use]
    pub fn is_match(&self, message: &Msg) -> bool {
        match &self.source {
            Source::Topics(filters) => filters.iter().any(|filter| topic::matches(filter, &message.content().topic)),
            Source::Queue(queue) => message.content().origin.queue.as_deref() == Some(queue),
        }
    }

    /// Calls the rule with a message, whether the message matches or not. A successful call leaves its changes in
    /// `state`, and [`Called::changes`] can be reverted later. A failed call leaves `state` unchanged.
    ///
    /// For a rule that waits for [silence](Rule::silence), a new message is recorded, and the messages returned by
    /// [`Rule::silent`] are passed to the function.
    #[must_use]
    pub fn call(&self, message: &Msg, state: &mut RuleState, how: How) -> Called {
        match self.silence {
            Some(silence) => silence::call(self, silence, message, state, how),
            None => call_context::call(self, message, state, how),
        }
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

impl Source {
    /// Returns the name of the log, if the source is one.
    pub(crate) fn log(&self) -> Option<&str> {
        if let Self::Queue(name) = self { name.strip_prefix(LOG) } else { None }
    }

    /// Returns the topic filters; none for a queue or a log.
    #[must_use]
    pub fn filters(&self) -> &[String] {
        if let Self::Topics(filters) = self { filters } else { &[] }
    }

    /// Reads the source given in a script: a text, or an array of topic filters.
    ///
    /// # Errors
    /// The value is not a valid source. The message contains the reason.
    fn read(value: &Dynamic) -> Result<Self, String> {
        let parse = |one: &Dynamic| match one.as_immutable_string_ref() {
            Ok(text) => Self::parse(&text),
            Err(_) => Err(format!("a source is a text or an array of texts, and not {}", shown(one))),
        };
        let Ok(all) = value.as_array_ref() else { return parse(value) };
        let mut filters = Vec::new();
        for one in all.iter() {
            match parse(one)? {
                Self::Topics(own) => filters.extend(own),
                queue if all.len() == 1 => return Ok(queue),
                queue => {
                    return Err(format!(
                        "several sources have to be topic filters, and {queue} is none: give it a rule of its own that \
                         publishes its messages. Presence is on $device/+/presence, and alarms on $SYS/brokers/+/alarms/#"
                    ));
                }
            }
        }
        if filters.is_empty() { Err("the array of sources is empty".to_owned()) } else { Ok(Self::Topics(filters)) }
    }

    fn parse(text: &str) -> Result<Self, String> {
        let queue = |queue: &str| match name::check(queue) {
            Ok(()) => Ok(Self::Queue(queue.to_owned())),
            Err(error) => Err(format!("the queue {queue:?}: {error}")),
        };
        if let Some(name) = text.strip_prefix(QUEUE).or_else(|| text.strip_prefix("queue ")) {
            return queue(name.trim());
        }
        if text.starts_with(name::DEAD) {
            return queue(text);
        }
        if let Some(log) = text.strip_prefix(LOG).or_else(|| text.strip_prefix("log ")) {
            let log = log.trim();
            return name::check(log)
                .map(|()| Self::Queue(format!("{LOG}{log}")))
                .map_err(|error| format!("the log {log:?}: {error}"));
        }
        topic::check_filter(text).map_err(|error| format!("the source {text:?} {error}"))?;
        if let Some(own) = [SHARE, CONTROL, DELAYED].iter().find(|own| text.starts_with(**own)) {
            return Err(format!("the source {text:?}: rules cannot stand on {own}..."));
        }
        Ok(Self::Topics(vec![text.to_owned()]))
    }
}

impl std::fmt::Display for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Topics(filters) => f.write_str(&filters.join(", ")),
            Self::Queue(queue) if queue.starts_with(name::DEAD) => f.write_str(queue),
            Self::Queue(queue) => f.write_str(&queue_topic(queue)),
        }
    }
}

/// Rule as declared in a script, before it is compiled.
#[derive(Debug, Clone)]
pub(crate) struct Declared {
    pub(crate) id: String,
    pub(crate) source: Source,
    pub(crate) options: Option<Map>,
    pub(crate) silence: Option<Silence>,
    pub(crate) function: FnPtr,
    pub(crate) at: Position,
}

/// Rules declared so far by the file that is being loaded. The engine holds the collector as its tag.
#[derive(Debug, Clone, Default)]
pub(crate) struct Collector(pub(crate) Arc<Mutex<Vec<Declared>>>);

/// Reads the options for silence rules and removes them from the map. The other options stay in the map.
fn read_silence(after: &Dynamic, options: &mut Map) -> Result<Silence, String> {
    let after = duration::of(after)?;
    if after.is_zero() {
        return Err("a silence has a length".to_owned());
    }
    let tells_return = match options.remove("returns") {
        None => false,
        Some(value) => value.as_bool().map_err(|_| format!("returns is true or false, and not {}", shown(&value)))?,
    };
    // A message that cannot be recorded for silence is not lost: the failure is counted, and the
    // message needs no handling.
    options.entry("on_error".into()).or_insert_with(|| "pass".into());
    Ok(Silence { after, tells_return })
}

/// Returns the functions for declaring rules, which are called at the top level of a file.
pub(crate) fn module() -> Shared<Module> {
    Shared::new(rhai::exported_module!(declarations))
}

fn declare(
    ctx: &NativeCallContext<'_>,
    id: &str,
    source: &Dynamic,
    options: Option<Map>,
    silence: Option<Silence>,
    function: FnPtr,
) -> Result<(), Box<EvalAltResult>> {
    let collector = ctx.tag().and_then(Dynamic::read_lock::<Collector>);
    let collector = collector.ok_or("rule() is for the file itself: a rule cannot make rules")?;
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if id.is_empty() || id.len() > ID_BYTES_MAX || !id.chars().all(is_valid) {
        return Err(format!(
            "the identifier {:?} is not one: 1 to {ID_BYTES_MAX} of A-Z a-z 0-9 . _ -",
            &id[..id.floor_char_boundary(80)]
        )
        .into());
    }
    let source = Source::read(source).map_err(|error| format!("rule {id:?}: {error}"))?;
    let mut rules = collector.0.lock();
    if rules.len() >= RULES_PER_FILE_MAX {
        return Err(format!("a file has at most {RULES_PER_FILE_MAX} rules").into());
    }
    rules.push(Declared { id: id.to_owned(), source, options, silence, function, at: ctx.call_position() });
    Ok(())
}

#[rhai::plugin::export_module]
#[expect(unreachable_pub, reason = "the macro exports what is pub")]
pub(crate) mod declarations {
    use rhai::{ImmutableString, plugin::*};

    use super::*;

    /// Makes a rule: its identifier (1 to 64 of `A-Z a-z 0-9 . _ -`), its source (a topic filter, an array of them,
    /// `$queue/NAME`, `$dead/NAME` or `$log/NAME`), and the function that is called with each message.
    #[rhai_fn(name = "rule", return_raw)]
    pub fn rule(
        ctx: NativeCallContext,
        id: ImmutableString,
        source: Dynamic,
        function: FnPtr,
    ) -> Result<(), Box<EvalAltResult>> {
        declare(&ctx, &id, &source, None, None, function)
    }

    /// The same with options.
    #[rhai_fn(name = "rule", return_raw)]
    pub fn rule_with(
        ctx: NativeCallContext,
        id: ImmutableString,
        source: Dynamic,
        options: Map,
        function: FnPtr,
    ) -> Result<(), Box<EvalAltResult>> {
        declare(&ctx, &id, &source, Some(options), None, function)
    }

    /// Makes a rule without messages, whose function is called at the end of each period of the clock (as `"1m"`). A
    /// rule that needs both has the option `every`.
    #[rhai_fn(name = "every", return_raw)]
    pub fn every(
        ctx: NativeCallContext,
        id: ImmutableString,
        period: Dynamic,
        function: FnPtr,
    ) -> Result<(), Box<EvalAltResult>> {
        let options = Map::from([("every".into(), period)]);
        declare(&ctx, &id, &format!("{QUEUE}{EVERY}{id}").into(), Some(options), None, function)
    }

    /// Makes a rule that notices silence: its function is called once for each topic that has sent nothing for a time
    /// (`after`, as `"10m"`), with the last message. A topic counts from its first message on.
    #[rhai_fn(name = "silence", return_raw)]
    pub fn silence(
        ctx: NativeCallContext,
        id: ImmutableString,
        source: Dynamic,
        after: Dynamic,
        function: FnPtr,
    ) -> Result<(), Box<EvalAltResult>> {
        silence_with(ctx, id, source, after, Map::new(), function)
    }

    /// The same with options. With `returns: true` the function is called as well with the message with which a topic
    /// begins, or returns; `msg.silent` tells the two apart.
    #[rhai_fn(name = "silence", return_raw)]
    pub fn silence_with(
        ctx: NativeCallContext,
        id: ImmutableString,
        source: Dynamic,
        after: Dynamic,
        mut options: Map,
        function: FnPtr,
    ) -> Result<(), Box<EvalAltResult>> {
        let silence = read_silence(&after, &mut options).map_err(|error| format!("silence {:?}: {error}", &*id))?;
        declare(&ctx, &id, &source, Some(options), Some(silence), function)
    }
}
