//! Counts of the events that the simulation must cover to be meaningful.

use std::collections::BTreeMap;

/// A counted event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    Cut,
    Resumed,
    CleanStart,
    /// The server has retransmitted a publish.
    PublishRepeated,
    /// The client has received a QoS 2 publish again before its PUBREL.
    PublishKnown,
    PubrelRepeated,
    /// The client has retransmitted a publish.
    ClientRepeated,
    Delivered,
    Committed,
    /// A publish was committed after its connection had ended.
    CommittedLate,
    Refused,
    /// The client has rejected a message.
    Rejected,
    TooLarge,
    /// The server's packet identifiers have wrapped around to 1.
    IdentifiersTurned,
    /// A publish in either direction had a topic alias without a topic.
    AliasUsed,
}

const EVENTS: [Event; 15] = [
    Event::Cut,
    Event::Resumed,
    Event::CleanStart,
    Event::PublishRepeated,
    Event::PublishKnown,
    Event::PubrelRepeated,
    Event::ClientRepeated,
    Event::Delivered,
    Event::Committed,
    Event::CommittedLate,
    Event::Refused,
    Event::Rejected,
    Event::TooLarge,
    Event::IdentifiersTurned,
    Event::AliasUsed,
];

/// Number of occurrences of each event.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Tally(BTreeMap<Event, u32>);

impl Tally {
    pub(super) fn count(&mut self, event: Event) {
        *self.0.entry(event).or_default() += 1;
    }

    pub(super) fn add(&mut self, other: &Self) {
        for (event, count) in &other.0 {
            *self.0.entry(*event).or_default() += count;
        }
    }

    /// Returns the events with fewer than `count_min` occurrences.
    pub(super) fn rare(&self, count_min: u32) -> Vec<Event> {
        EVENTS.into_iter().filter(|event| self.0.get(event).is_none_or(|count| *count < count_min)).collect()
    }
}
