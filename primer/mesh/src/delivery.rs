//! A node's reply to a message from another node: what it must wait for, and what it reports for each share group.

use std::sync::Arc;

use crate::{link::forwards::Reply, routes::Audience};

/// The response from a holder that does not know the session yet or has no space for a copy. This is not a PUBACK
/// reason code.
pub const NOT_HELD_CODE: u8 = 0x11;

/// The result of a delivery so far. Rejections are MQTT 5.0 reason codes. `W` represents a pending response from yet
/// another node.
#[derive(Debug, Clone)]
pub struct Taken<W> {
    /// Result for everything except the share groups.
    answer: Result<(), u8>,
    /// The message's audience, if it includes share groups.
    audience: Option<Arc<Audience>>,
    /// Result for each of those groups.
    groups: Vec<DeliveryOutcome>,
    /// True if the sender keeps the message itself when this node cannot store it.
    has_fallback: bool,
    /// True if the reply must wait until the message is durable.
    pub awaits_store: bool,
    /// Responses from other nodes that the reply must wait for.
    pub elsewhere: Vec<W>,
}

/// The result of a delivery to one subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// The subscriber does not receive the message. For a share group, another node must serve the group.
    Refused(u8),
    /// The subscriber has received the message.
    Accepted,
    /// The subscriber receives the message only if the store and the other nodes accept it.
    Pending,
}

impl<W> Taken<W> {
    /// Starts a delivery to an audience. A share group with no member on this node is rejected with `no_member`.
    #[must_use]
    pub fn for_audience(audience: &Audience, no_member: u8) -> Self {
        Self {
            answer: Ok(()),
            audience: (!audience.groups.is_empty()).then(|| Arc::new(audience.clone())),
            groups: vec![DeliveryOutcome::Refused(no_member); audience.groups.len()],
            has_fallback: false,
            awaits_store: false,
            elsewhere: Vec::new(),
        }
    }

    /// Creates the result for a copy, which names its sessions explicitly.
    #[must_use]
    pub const fn for_copy(answer: Result<(), u8>, awaits_store: bool) -> Self {
        Self { answer, audience: None, groups: Vec::new(), has_fallback: true, awaits_store, elsewhere: Vec::new() }
    }

    /// Records the result for a subscriber that received the message for the share groups at indices `places`, or
    /// directly if `places` is empty.
    ///
    /// # Panics
    /// Panics if an index does not refer to a group in the audience.
    pub fn handle_outcome(&mut self, places: &[usize], outcome: DeliveryOutcome) {
        if let (DeliveryOutcome::Refused(code), []) = (outcome, places) {
            self.answer = self.answer.and(Err(code));
        }
        for place in places {
            self.groups[*place] = outcome;
        }
    }

    /// Returns true if the reply must wait for the store or for other nodes.
    #[must_use]
    pub const fn must_wait(&self) -> bool {
        self.awaits_store || !self.elsewhere.is_empty()
    }

    /// Translates the commit's result into a result for this message.
    ///
    /// # Errors
    /// Returns an error if the message depended on the commit and it failed. For a copy, this is not a rejection,
    /// because the sender keeps the message instead.
    pub const fn after_commit(&self, stored: Result<(), u8>) -> Result<(), u8> {
        match stored {
            Err(code) if self.awaits_store => Err(if self.has_fallback { NOT_HELD_CODE } else { code }),
            _ => Ok(()),
        }
    }

    /// Builds the reply, given the result that it was waiting for. In a message for share groups, only group members
    /// can be waiting, because other persistent sessions receive copies that name them.
    #[must_use]
    pub fn reply(&self, awaited: Result<(), u8>) -> Reply {
        let has_pending_group = self.groups.contains(&DeliveryOutcome::Pending);
        let Some(audience) = self.audience.as_ref().filter(|_| awaited.is_ok() || has_pending_group) else {
            return self.answer.and(awaited).into();
        };
        let answer_of = |group: &DeliveryOutcome| match *group {
            DeliveryOutcome::Refused(code) => Err(code),
            DeliveryOutcome::Accepted => Ok(()),
            DeliveryOutcome::Pending => awaited,
        };
        Reply::new(audience, self.answer, self.groups.iter().map(answer_of))
    }
}
