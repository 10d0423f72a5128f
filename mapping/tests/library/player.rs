//! Test helper that feeds messages to one file's rules and returns their outputs.

use std::collections::BTreeMap;

use primer_mapping::{
    CallFailure, CallOptions, EmittedMessage, Host, Limits, MessageContent, MessageOrigin, Msg, OutputTarget,
    RuleStage, RuleState, RuleVerdict, Ruleset,
};

use super::text_of;

/// 2026-11-28T20:15:00Z.
pub(crate) const BEGIN_MS: u64 = 1_795_896_900_000;

/// Payloads that carry no usable data for a rule that expects an object with numbers.
pub(crate) const ODD: &[&[u8]] = &[
    b"",
    b"hello",
    b"\xff\xfe\x00",
    b"{\"celsius\":",
    b"null",
    b"true",
    b"7",
    b"\"text\"",
    b"[]",
    b"[1,[2,{\"a\":3}]]",
    b"{}",
    b"{\"celsius\":null,\"percent\":null,\"ampere\":null,\"temp_f\":null}",
    b"{\"celsius\":\"warm\",\"percent\":[1],\"ampere\":{},\"temp_f\":true}",
    b"{\"celsius\":1e400,\"percent\":-1e999,\"ampere\":1e400,\"temp_f\":1e400}",
];

/// One file's rules, with their state and a clock.
pub(crate) struct Player {
    rules: Ruleset,
    states: BTreeMap<String, RuleState>,
    pub(crate) now_ms: u64,
}

impl Player {
    pub(crate) fn of(file: &str) -> Self {
        Self::from_script(file, &text_of(file))
    }

    pub(crate) fn from_script(file: &str, text: &str) -> Self {
        let rules =
            Ruleset::load(&host_with_long_timeout(), &[(file, text)]).unwrap_or_else(|errors| panic!("{errors}"));
        Self { rules, states: BTreeMap::new(), now_ms: BEGIN_MS }
    }

    pub(crate) fn after(&mut self, ms: u64) -> &mut Self {
        self.now_ms += ms;
        self
    }

    /// Passes a message to all matching rules and returns their outputs.
    pub(crate) fn try_message(&mut self, message: &Msg) -> Result<Vec<EmittedMessage>, CallFailure> {
        let mut outputs = Vec::new();
        for rule in self.rules.rules().iter().filter(|rule| rule.is_match(message)) {
            let limits = rule.limits();
            let fresh = || RuleState::new(limits.state_keys, limits.state_bytes);
            let state = self.states.entry(rule.id().into()).or_insert_with(fresh);
            let called = rule.call(
                message,
                state,
                CallOptions { now_unix_ms: self.now_ms, running_ms: self.now_ms, is_traced: false },
            );
            let verdict = called.result?;
            assert!(matches!(verdict, RuleVerdict::Ok | RuleVerdict::Drop), "{verdict:?}");
            if rule.stage() == RuleStage::Ingress {
                outputs.push(EmittedMessage { target: OutputTarget::Topic, message: called.message, delay: None });
            }
            outputs.extend(called.outputs);
        }
        Ok(outputs)
    }

    /// Publishes a message. Returns one line per output: target, payload and `(retained)` if applicable.
    pub(crate) fn publish(&mut self, topic: &str, payload: impl AsRef<[u8]>) -> Vec<String> {
        let message = publish(topic, payload.as_ref(), self.now_ms);
        let outputs = self.try_message(&message);
        let outputs = outputs.unwrap_or_else(|failure| panic!("{topic} {message}: {failure}"));
        outputs.iter().map(line).collect()
    }

    /// Returns the outputs for topics that are silent now.
    pub(crate) fn silent(&mut self) -> Vec<String> {
        let mut outputs = Vec::new();
        let how = CallOptions { now_unix_ms: self.now_ms, running_ms: self.now_ms, is_traced: false };
        for rule in self.rules.rules() {
            let Some(state) = self.states.get_mut(rule.id()) else { continue };
            for last in rule.silent(state, self.now_ms, usize::MAX) {
                let called = rule.call(&last, state, how);
                assert_eq!(called.result, Ok(RuleVerdict::Ok));
                outputs.extend(called.outputs.iter().map(line));
            }
        }
        outputs
    }

    /// Advances the clock and returns the outputs of any ticks that are then due.
    pub(crate) fn tick(&mut self, ms: u64) -> Vec<String> {
        let last_ms = self.now_ms;
        self.now_ms += ms;
        let how = CallOptions { now_unix_ms: self.now_ms, running_ms: self.now_ms, is_traced: false };
        let mut outputs = Vec::new();
        for rule in self.rules.rules() {
            if let Some((tick, state)) = rule.tick(last_ms, self.now_ms).zip(self.states.get_mut(rule.id())) {
                outputs.extend(rule.call(&tick, state, how).outputs.iter().map(line));
            }
        }
        outputs
    }

    /// Asserts that none of these payloads causes a failure or an output.
    pub(crate) fn ignores(&mut self, topic: &str, payloads: &[&[u8]]) {
        for payload in payloads {
            let outputs = self.publish(topic, payload);
            assert!(outputs.is_empty(), "{topic} {}: {outputs:?}", payload.escape_ascii());
        }
    }

    /// Returns the size of all rule states in bytes.
    pub(crate) fn state_bytes(&self) -> usize {
        self.states.values().map(RuleState::bytes).sum()
    }
}

pub(crate) fn publish(topic: &str, payload: &[u8], time_unix_ms: u64) -> Msg {
    let origin = MessageOrigin { client: Some("device".into()), time_unix_ms, attempt: 1, ..MessageOrigin::default() };
    Msg::new(MessageContent {
        topic: topic.into(),
        payload: payload.into(),
        qos: 1,
        origin: origin.into(),
        ..MessageContent::default()
    })
}

pub(crate) fn line(output: &EmittedMessage) -> String {
    let content = output.message.content();
    let place = match &output.target {
        OutputTarget::Topic => content.topic.to_string(),
        OutputTarget::Queue(queue) => format!("queue {queue}"),
    };
    let retained = if content.retain { " (retained)" } else { "" };
    format!("{place} {}{retained}", content.payload.escape_ascii().to_string().replace("\\\"", "\""))
}

/// Returns a host with the default limits except for time, so that a busy machine cannot affect a rule's result.
fn host_with_long_timeout() -> Host {
    let timeout = std::time::Duration::from_secs(60);
    let host = Host::new().limits(RuleStage::Queued, Limits { timeout, ..Limits::QUEUED });
    host.limits(RuleStage::Ingress, Limits { timeout, ..Limits::INGRESS })
}
