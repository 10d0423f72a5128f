//! A rule's recent messages, kept for dry runs of its next version.

use std::collections::VecDeque;

use crate::message::Msg;

/// Maximum number of messages kept for each rule.
pub(crate) const MESSAGES_MAX: usize = 1_000;
/// Maximum total size in bytes of one rule's messages. Lower if there are many rules.
const BYTES_MAX: usize = 1 << 20;
/// Maximum total size in bytes of all rules' messages.
const ALL_BYTES_MAX: usize = 32 << 20;

/// One rule's recent messages, bounded by count and size.
#[derive(Debug)]
pub(crate) struct MessageHistory {
    messages: VecDeque<Msg>,
    bytes: usize,
    bytes_max: usize,
}

impl Default for MessageHistory {
    fn default() -> Self {
        Self { messages: VecDeque::new(), bytes: 0, bytes_max: BYTES_MAX }
    }
}

fn cost(message: &Msg) -> usize {
    message.bytes() + 200
}

impl MessageHistory {
    /// Adds a message, evicting the oldest ones if necessary.
    pub(crate) fn add(&mut self, message: &Msg) {
        let bytes = cost(message);
        if bytes > self.bytes_max / 4 {
            return; // too large: it would displace most other messages
        }
        self.bytes += bytes;
        self.messages.push_back(message.clone());
        self.trim();
    }

    /// Sets the size limit to one rule's share, given that there are `rules` rules.
    pub(crate) fn share(&mut self, rules: usize) {
        self.bytes_max = BYTES_MAX.min(ALL_BYTES_MAX / rules.max(1));
        self.trim();
    }

    fn trim(&mut self) {
        while self.messages.len() > MESSAGES_MAX || self.bytes > self.bytes_max {
            let Some(oldest) = self.messages.pop_front() else { break };
            self.bytes -= cost(&oldest);
        }
    }

    pub(crate) fn last_of(&self, topic: &str) -> Option<Msg> {
        self.messages.iter().rfind(|message| *message.content().topic == *topic).cloned()
    }

    /// Returns up to `messages_max` of the most recent messages, oldest first.
    pub(crate) fn last(&self, messages_max: usize) -> Vec<Msg> {
        let skipped = self.messages.len().saturating_sub(messages_max);
        self.messages.iter().skip(skipped).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::MessageContent;

    #[test]
    fn history_evicts_oldest_by_count_and_size() {
        let message = |bytes: usize| {
            Msg::new(MessageContent {
                topic: bytes.to_string().into(),
                payload: vec![0; bytes].into(),
                ..MessageContent::default()
            })
        };
        let mut history = MessageHistory::default();
        (0..2_000).for_each(|number| history.add(&message(number % 10)));
        assert_eq!(history.last(5_000).len(), MESSAGES_MAX);
        assert_eq!(history.last(3).iter().map(|kept| kept.content().payload.len()).collect::<Vec<_>>(), [7, 8, 9]);
        (0..20).for_each(|_| history.add(&message(200_000)));
        assert!(history.bytes <= BYTES_MAX && history.last(100).len() == 5);
        history.add(&message(BYTES_MAX));
        assert_eq!(history.last(100).len(), 5, "an oversized message must be skipped");
        history.share(64);
        assert!(history.bytes <= ALL_BYTES_MAX / 64 && history.last(100).len() == 2);
        history.share(1);
        assert_eq!(history.bytes_max, BYTES_MAX);
    }
}
