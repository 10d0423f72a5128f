//! Read-only view of a queue, one page at a time.

use super::{Content, Left, Position, Queue, line::Slot};
use crate::limits::PEEK_MAX;

/// Delivery state of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The message can be delivered.
    Ready,
    /// A consumer of some group has the message.
    Leased,
    /// The message is not delivered before this time, in the node's milliseconds.
    Waiting(u64),
}

impl Standing {
    /// Returns the name of the state, as commands and browsed messages show it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Leased => "leased",
            Self::Waiting(_) => "waiting",
        }
    }
}

/// A message in a page of [`Queue::peek`].
#[derive(Debug, Clone, PartialEq)]
pub struct Peeked<T> {
    /// Position of the message.
    pub position: Position,
    /// Priority of the message.
    pub priority: u8,
    /// The message, or its reference in the store.
    pub left: Left<T>,
    /// Delivery state of the message.
    pub standing: Standing,
}

impl<T: Content> Queue<T> {
    /// Returns the messages at or after `from`, oldest first, or those at or before `from`, newest first. Returns at
    /// most `messages_max` messages, and at most [`PEEK_MAX`].
    #[must_use]
    pub fn peek(&self, from: Position, is_backward: bool, messages_max: usize) -> Vec<Peeked<T>> {
        let mut seen = Vec::new();
        let mut next = Some(from.0);
        while let Some(from) = next.filter(|_| seen.len() < messages_max.min(PEEK_MAX)) {
            let nearest = self.lines.iter().filter_map(|line| {
                let (position, entry) = if is_backward { line.last_up_to(from)? } else { line.first_from(from)? };
                Some((position, line.priority, entry))
            });
            let nearest = nearest.min_by_key(|(position, ..)| position.abs_diff(from));
            let Some((position, priority, entry)) = nearest else { break };
            let standing = self.standing(position);
            let left = entry.left(position);
            seen.extend(left.map(|left| Peeked { position: Position(position), priority, left, standing }));
            next = if is_backward { position.checked_sub(1) } else { Some(position + 1) };
        }
        seen
    }

    /// Returns the oldest message, if it is in memory.
    #[must_use]
    pub fn first_item(&self) -> Option<&T> {
        let firsts = self.lines.iter().filter_map(|line| line.at(0));
        match &firsts.min_by_key(|entry| entry.position)?.place {
            Slot::Hot(item) => Some(item),
            _ => None,
        }
    }

    fn standing(&self, position: u64) -> Standing {
        if self.is_leased(position) {
            return Standing::Leased;
        }
        self.due.get(&position).map_or(Standing::Ready, |due_ms| Standing::Waiting(*due_ms))
    }
}
