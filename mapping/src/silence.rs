//! Rules that are called when a topic has sent nothing for a time. The module depends only on messages, state and time,
//! and has no timer. The caller queries when the next topic is due (`Rule::next_silence_ms`) and which topics are
//! silent (`Rule::silent`).
//!
//! Time means the running time of the rule, added up over restarts and kept in the rule's state. A night without power
//! does not count as silence, and changes of the wall clock have no effect.
//!
//! The state contains the last message of each topic that is not silent, under `~heard/TOPIC`.

use std::{sync::Arc, time::Duration};

use minicbor::bytes::ByteSlice;
use primer::limits::TABLE_KEY_BYTES_MAX;
use rhai::Position;

use crate::{
    executor::{CallOptions, CallResult, Executor},
    failure::{Failure, FailureReason},
    message::{Content, Msg, Origin},
    output::Verdict,
    state::{HEARD, RuleState},
};

/// Parameters of a silence rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Silence {
    /// Time without messages after which a topic is silent.
    pub after: Duration,
    /// True if the rule is also called with the first message of a topic, and with the first message after a silence.
    pub tells_return: bool,
}

impl Silence {
    pub(crate) fn after_ms(self) -> u64 {
        u64::try_from(self.after.as_millis()).unwrap_or(u64::MAX)
    }
}

/// Running time and time of the publish; hops, QoS, retain; payload, properties; client, user.
type Heard<'a> = (u64, u64, u8, u8, bool, &'a ByteSlice, &'a ByteSlice, Option<&'a str>, Option<&'a str>);

/// Handles a message for a silence rule: a new message, or the last message of a silent topic.
pub(crate) fn call(
    executor: &Executor,
    silence: Silence,
    message: &Msg,
    state: &mut RuleState,
    how: CallOptions,
) -> CallResult {
    let topic = message.content().topic.as_str();
    let heard = format!("{HEARD}{topic}");
    if message.content().origin.is_silent {
        let mut called = executor.call(message, state, how);
        // After a failure or a retry, the silence has not been reported: the topic stays due.
        if matches!(&called.result, Ok(verdict) if !matches!(verdict, Verdict::Retry(_))) {
            state.begin();
            state.remove(&heard);
            called.changes.append(&mut state.changes());
        }
        return called;
    }
    let is_back = silence.tells_return && state.get(&heard).is_none();
    let mut called = if is_back { executor.call(message, state, how) } else { CallResult::nothing(message) };
    state.begin_for(message.content().origin.user.as_deref());
    if let Err(why) = listen(state, &heard, message, how.running_ms) {
        state.rollback();
        state.revert(&std::mem::take(&mut called.changes));
        called.outputs.clear();
        let text = format!("failed to track topic {topic:?} for silence: {why}");
        called.result = Err(Failure::new(FailureReason::State, Position::NONE, text));
        return called;
    }
    called.changes.append(&mut state.changes());
    called
}

/// Stores the last message of a topic. The silence of the topic is measured from this time.
fn listen(state: &mut RuleState, key: &str, message: &Msg, running_ms: u64) -> Result<(), String> {
    if key.len() > TABLE_KEY_BYTES_MAX {
        return Err(format!("topic is longer than {} bytes", TABLE_KEY_BYTES_MAX - HEARD.len()));
    }
    let Content { payload, qos, retain, properties, origin, .. } = message.content();
    let payload: &ByteSlice = payload[..].into();
    let properties: &ByteSlice = properties[..].into();
    let client = origin.client.as_deref();
    let user = origin.user.as_deref();
    let heard: Heard<'_> =
        (running_ms, origin.time_unix_ms, origin.hops, *qos, *retain, payload, properties, client, user);
    let value = minicbor::to_vec(heard).map_err(|error| error.to_string())?;
    state.put(key, &value).map_err(|full| full.to_string())
}

pub(crate) fn last_message(state: &RuleState, topic: &str) -> Option<Msg> {
    let kept = state.get(&format!("{HEARD}{topic}"))?;
    let (_, time_unix_ms, hops, qos, retain, payload, properties, client, user) =
        minicbor::decode::<Heard<'_>>(kept).ok()?;
    let client = client.map(Arc::from);
    let user = user.map(Arc::from);
    let origin = Origin { client, user, time_unix_ms, hops, attempt: 1, is_silent: true, ..Origin::default() };
    Some(Msg::new(Content {
        topic: topic.into(),
        payload: payload[..].into(),
        qos,
        retain,
        properties: properties[..].into(),
        origin: Arc::new(origin),
        ..Content::default()
    }))
}
