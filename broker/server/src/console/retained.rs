//! Retained messages as a list and as a tree.

use primer::internal::frontend::RetainedMessage;

use super::Console;

/// Entry of a level in the tree of retained topics. A name can occur once as each kind.
#[derive(Debug)]
pub enum Branch {
    /// Beginning of further topics, with the final `/`.
    Prefix(String),
    /// Message.
    Leaf(RetainedMessage),
}

impl Console {
    /// Returns the retained message of a topic.
    #[must_use]
    pub fn retained(&self, topic: &str) -> Option<RetainedMessage> {
        self.hub.plane.retained.get(topic)
    }

    /// Calls `visit` for each retained message that matches a valid filter, in the order of the topics. Blocks.
    pub fn visit_retained(&self, filter: &str, visit: impl FnMut(&RetainedMessage)) {
        self.hub.plane.retained.for_each_match(filter, self.hub.plane.clock.now_ms(), visit);
    }

    /// Returns the entries directly below a prefix, beginning at the text `from`.
    pub fn branches(&self, prefix: &str, from: &str) -> impl Iterator<Item = Branch> {
        let mut next = from.max(prefix).to_owned();
        std::iter::from_fn(move || {
            let found = self.hub.plane.retained.first_from(&next)?;
            let Some((level, _)) = found.message.topic().strip_prefix(prefix)?.split_once('/') else {
                next = format!("{}\0", found.message.topic());
                return Some(Branch::Leaf(found));
            };
            next = format!("{prefix}{level}0"); // `0` is the byte after `/`
            Some(Branch::Prefix(format!("{prefix}{level}/")))
        })
    }
}
