//! Conversion of deadlines. Stores use steady time (`primer::internal::frontend::Clock`), which has no meaning outside
//! the store; dumps use the wall clock.

use primer::internal::journal::{Stamp, StoreState, stamp_of};

use super::{
    format::{Destination, Message, Session},
    queue_lines::Queue,
};

/// Converts the deadlines of one store to the wall clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Deadlines(Option<Stamp>);

impl Deadlines {
    /// Reads the clock stamp of a store. A store that was just restored has none: its deadlines are by the wall clock.
    pub(super) fn of(state: &StoreState) -> Self {
        Self(stamp_of(state))
    }

    fn shift<'t>(self, times: impl IntoIterator<Item = &'t mut u64>) {
        if let Self(Some(stamp)) = self {
            times.into_iter().for_each(|time| *time = stamp.to_wall_ms(*time));
        }
    }

    pub(super) fn session<'s>(self, mut session: Session<'s>) -> Session<'s> {
        self.shift(&mut session.gone_unix_ms);
        session
    }

    pub(super) fn queue(self, mut queue: Queue) -> Queue {
        self.shift(queue.ids.iter_mut().map(|id| &mut id.until_unix_ms));
        queue
    }

    pub(super) fn message<'m>(self, mut message: Message<'m>) -> Message<'m> {
        self.shift(&mut message.expires_unix_ms);
        for to in &mut message.to {
            match to {
                Destination::Queue(place) => self.shift(place.due_unix_ms.iter_mut().chain(&mut place.expires_unix_ms)),
                Destination::Session { .. } | Destination::Retained { .. } => {}
            }
        }
        message
    }
}
