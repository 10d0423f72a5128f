//! Rule sources (topic filters, a queue or a log) and their script syntax.

use primer_core::{
    address::{CONTROL, DELAYED, LOG, QUEUE, SHARE, queue_topic},
    queue::name,
    topic,
};
use rhai::Dynamic;

use crate::duration::shown;

/// Where a rule's messages come from.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RuleSource {
    /// Messages published to topics that match any of these filters.
    Topics(Vec<String>),
    /// The queue with this name. `$dead/NAME` refers to a queue's dead letters, and `$log/NAME` to a log.
    Queue(String),
}

impl RuleSource {
    /// Returns the log's name if the source is a log.
    pub(crate) fn log(&self) -> Option<&str> {
        if let Self::Queue(name) = self { name.strip_prefix(LOG) } else { None }
    }

    /// Returns the topic filters. Empty for a queue or a log.
    #[must_use]
    pub fn filters(&self) -> &[String] {
        if let Self::Topics(filters) = self { filters } else { &[] }
    }

    /// Parses a source from a script value: a string, or an array of topic filters.
    ///
    /// # Errors
    /// Fails if the value is not a valid source. The message says why.
    pub(crate) fn read(value: &Dynamic) -> Result<Self, String> {
        let parse = |item: &Dynamic| match item.as_immutable_string_ref() {
            Ok(text) => Self::parse(&text),
            Err(_) => Err(format!("source must be a string or an array of strings, got {}", shown(item))),
        };
        let Ok(all) = value.as_array_ref() else { return parse(value) };
        let mut filters = Vec::new();
        for item in all.iter() {
            match parse(item)? {
                Self::Topics(own) => filters.extend(own),
                queue if all.len() == 1 => return Ok(queue),
                queue => {
                    return Err(format!(
                        "multiple sources must all be topic filters, got {queue} (hint: read it with a separate \
                         rule that republishes its messages; presence is available on $device/+/presence and alarms \
                         on $SYS/brokers/+/alarms/#)"
                    ));
                }
            }
        }
        if filters.is_empty() { Err("source list is empty".to_owned()) } else { Ok(Self::Topics(filters)) }
    }

    fn parse(text: &str) -> Result<Self, String> {
        let queue = |queue: &str| match name::check(queue) {
            Ok(()) => Ok(Self::Queue(queue.to_owned())),
            Err(error) => Err(format!("invalid queue name {queue:?}: {error}")),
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
                .map_err(|error| format!("invalid log name {log:?}: {error}"));
        }
        topic::check_filter(text).map_err(|error| format!("invalid topic filter {text:?}: {error}"))?;
        if let Some(own) = [SHARE, CONTROL, DELAYED].iter().find(|own| text.starts_with(**own)) {
            return Err(format!("invalid source {text:?}: rules cannot subscribe to topics under {own}"));
        }
        Ok(Self::Topics(vec![text.to_owned()]))
    }
}

impl std::fmt::Display for RuleSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Topics(filters) => f.write_str(&filters.join(", ")),
            Self::Queue(queue) if queue.starts_with(name::DEAD) => f.write_str(queue),
            Self::Queue(queue) => f.write_str(&queue_topic(queue)),
        }
    }
}
