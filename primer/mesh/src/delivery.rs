//! Answer of a node to a message of another node: what it has to wait for, and what it says about each share group.

use std::sync::Arc;

use crate::{link::forwards::Reply, routes::Audience, session::admission::NOT_HELD_CODE};

/// Result of a delivery so far. Refusals are reason codes of MQTT 5.0. `W` stands for the answer of a further node.
#[derive(Debug, Clone)]
pub struct Taken<W> {
    /// Answer for all but the share groups.
    answer: Result<(), u8>,
    /// Audience of a message for share groups.
    audience: Option<Arc<Audience>>,
    /// Result for each of these groups.
    groups: Vec<Outcome>,
    /// True if the sender holds the message itself when this node cannot store it.
    has_stand_in: bool,
    /// True if the answer waits until the message is durable.
    pub awaits_store: bool,
    /// Answers of further nodes that the answer waits for.
    pub elsewhere: Vec<W>,
}

/// Result of a delivery to one subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The subscriber does not get the message. For a share group, another node has to serve the group.
    Refused(u8),
    /// The subscriber has the message.
    Accepted,
    /// The subscriber has the message only if the store and the further nodes accept it.
    Pending,
}

impl<W> Taken<W> {
    /// Begins the delivery to an audience. A share group that finds no member here is refused with `no_member`.
    #[must_use]
    pub fn for_audience(audience: &Audience, no_member: u8) -> Self {
        Self {
            answer: Ok(()),
            audience: (!audience.groups.is_empty()).then(|| Arc::new(audience.clone())),
            groups: vec![Outcome::Refused(no_member); audience.groups.len()],
            has_stand_in: false,
            awaits_store: false,
            elsewhere: Vec::new(),
        }
    }

    /// Returns the result for a copy, which names its sessions.
    #[must_use]
    pub const fn of_copy(answer: Result<(), u8>, awaits_store: bool) -> Self {
        Self { answer, audience: None, groups: Vec::new(), has_stand_in: true, awaits_store, elsewhere: Vec::new() }
    }

    /// Records the result for a subscriber, who has got the message for the share groups at `places`, or for itself.
    ///
    /// # Panics
    /// Panics if a place is not that of a group in the audience.
    pub fn handle_outcome(&mut self, places: &[usize], outcome: Outcome) {
        if let (Outcome::Refused(code), []) = (outcome, places) {
            self.answer = self.answer.and(Err(code));
        }
        for place in places {
            self.groups[*place] = outcome;
        }
    }

    /// Returns true if the reply has to wait.
    #[must_use]
    pub const fn must_wait(&self) -> bool {
        self.awaits_store || !self.elsewhere.is_empty()
    }

    /// Returns what the result of the commit means for this message.
    ///
    /// # Errors
    /// The message needed the commit. For a copy, that is no refusal: the sender stands in.
    pub const fn after_commit(&self, stored: Result<(), u8>) -> Result<(), u8> {
        match stored {
            Err(code) if self.awaits_store => Err(if self.has_stand_in { NOT_HELD_CODE } else { code }),
            _ => Ok(()),
        }
    }

    /// Returns the reply, given the result of what it has waited for. Only members of share groups wait in a message
    /// that is for such groups, because other persistent sessions get copies that name them.
    #[must_use]
    pub fn reply(&self, awaited: Result<(), u8>) -> Reply {
        let has_pending_group = self.groups.contains(&Outcome::Pending);
        let Some(audience) = self.audience.as_ref().filter(|_| awaited.is_ok() || has_pending_group) else {
            return self.answer.and(awaited).into();
        };
        let answer_of = |group: &Outcome| match *group {
            Outcome::Refused(code) => Err(code),
            Outcome::Accepted => Ok(()),
            Outcome::Pending => awaited,
        };
        Reply::new(audience, self.answer, self.groups.iter().map(answer_of))
    }
}
