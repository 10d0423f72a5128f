//! The part of a session shared by its connection and all publishers: the lock, and the few values that are read
//! without it.
//!
//! To deliver a message, a connection locks the session, appends the message, and takes the waker, which it calls at
//! the end of the batch. The session's own connection takes the output under the same lock and writes it to the socket.
//! If the session has a waker, its connection is asleep, and either the output is empty or the socket is full. If it
//! has none, the connection is running or about to run.
//!
//! Lock order: the routing table, then a session. Two sessions are never locked at the same time.

use std::{
    ops::{Deref, DerefMut},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};
use primer::frontend::routing::SubscriberKey;
use primer_core::backlog::Backlog;
use primer_mqtt::codec::packet::{QoS, SubscribeOptions};
use tokio::sync::Notify;

use super::{delivery::SessionItem, state::SessionState};
use crate::{limits::PUMP_BYTES_MAX, schema::ShareRef};

/// A session, shared by its own connection and every connection that delivers to it.
#[derive(Debug)]
pub(crate) struct SharedSession {
    pub(crate) key: SubscriberKey,
    pub(crate) client_id: Arc<str>,
    /// Notified when connections waiting for the session must recheck its state.
    pub(crate) changed: Notify,
    /// True while a client is connected. Can be read without the lock, but may then be stale.
    is_online: AtomicBool,
    /// How many messages the session could send immediately as of the last update, at QoS 0 and at QoS 1 and 2. Share
    /// groups use these to select members without locking.
    send_credit: [AtomicU32; 2],
    /// Time of the client's last input, in milliseconds on the node's clock.
    heard_at_ms: AtomicU64,
    state: Mutex<SessionState>,
}

impl SharedSession {
    pub(crate) fn new(key: SubscriberKey, client_id: Arc<str>, queue: Backlog<SessionItem>) -> Self {
        let state = SessionState::new(Arc::clone(&client_id), queue);
        Self {
            key,
            client_id,
            changed: Notify::new(),
            is_online: AtomicBool::new(false),
            send_credit: Default::default(),
            heard_at_ms: AtomicU64::new(0),
            state: Mutex::new(state),
        }
    }

    pub(crate) fn is_online(&self) -> bool {
        self.is_online.load(Ordering::Relaxed)
    }

    pub(crate) fn set_online(&self, is_online: bool) {
        self.is_online.store(is_online, Ordering::Relaxed);
    }

    /// Returns how many messages a share group can deliver to this session for immediate sending. The value may be
    /// stale, in which case some messages wait in the queue.
    pub(crate) fn send_credit(&self, qos: QoS) -> usize {
        let [at_most_once, at_least_once] = &self.send_credit;
        let send_credit = if qos == QoS::AtMostOnce { at_most_once } else { at_least_once };
        send_credit.load(Ordering::Relaxed) as usize
    }

    /// Updates the values returned by [`Self::send_credit`].
    pub(crate) fn update_capacity(&self, state: &SessionState) {
        let is_open = state.is_connected() && state.backlog() < PUMP_BYTES_MAX;
        let credit = if state.has_next() { 0 } else { state.active.machine.credit() };
        for (send_credit, now) in self.send_credit.iter().zip([if is_open { u32::MAX } else { 0 }, credit as u32]) {
            send_credit.store(now, Ordering::Relaxed);
        }
    }

    pub(crate) fn heard_at_ms(&self) -> u64 {
        self.heard_at_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn set_last_heard(&self, at_ms: u64) {
        self.heard_at_ms.store(at_ms, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn lock(&self) -> SessionGuard<'_> {
        let mut state = self.state.lock();
        if state.active.is_hibernated() {
            state.leave_hibernation();
        }
        SessionGuard { state, may_hibernate: true }
    }

    /// Returns the filters of the queue and log subscriptions in chunks, relocking for each. An UNSUBSCRIBE between two
    /// chunks can cause another filter to be skipped.
    pub(crate) fn consumed(&self) -> impl Iterator<Item = Vec<Box<str>>> {
        let mut index = 0;
        std::iter::from_fn(move || {
            let slice = self.lock().consuming.as_ref()?.filters_from(index);
            index += slice.len();
            (!slice.is_empty()).then_some(slice)
        })
    }

    /// Waits until `condition` returns true. The state is checked whenever `changed` is notified.
    pub(crate) async fn until(&self, condition: impl Fn(&SessionState) -> bool) {
        loop {
            let changed = self.changed.notified();
            if condition(&self.lock()) {
                return;
            }
            changed.await;
        }
    }
}

/// A session's lock guard. The session is [active](super::state::active) while it is held, and may hibernate afterward.
#[derive(Debug)]
pub(crate) struct SessionGuard<'s> {
    state: MutexGuard<'s, SessionState>,
    may_hibernate: bool,
}

impl SessionGuard<'_> {
    /// Defers hibernation to a later lock, because the session is likely to be used again soon.
    pub(crate) const fn stay_awake(&mut self) {
        self.may_hibernate = false;
    }
}

impl Deref for SessionGuard<'_> {
    type Target = SessionState;

    #[inline]
    fn deref(&self) -> &SessionState {
        &self.state
    }
}

impl DerefMut for SessionGuard<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut SessionState {
        &mut self.state
    }
}

impl Drop for SessionGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.state.attachment.is_unused() {
            self.state.shrink(self.may_hibernate);
        }
    }
}

/// A subscription's entry in the routing table.
#[derive(Debug)]
pub(crate) struct RoutedSubscription {
    pub(crate) session: Arc<SharedSession>,
    pub(crate) options: SubscribeOptions,
    pub(crate) id: Option<u32>,
    pub(crate) share: Option<Arc<ShareRef>>,
}

#[cfg(test)]
mod tests {
    use primer::frontend::storage::QueueId;
    use primer_core::backlog::Position;
    use primer_mqtt::codec::packet::PacketId;

    use super::*;
    use crate::{
        access::{Identity, Verification},
        session::state::attachment::{Attachment, ConnectedState},
    };

    fn offline_session() -> SharedSession {
        let session =
            SharedSession::new(SubscriberKey(1), "pump".into(), Backlog::new(crate::Options::default().queue));
        session.lock().lifetime.establish();
        session
    }

    fn is_hibernated(session: &SharedSession) -> bool {
        session.state.lock().active.is_hibernated()
    }

    #[test]
    fn offline_session_hibernates_in_312_bytes_and_restores_state() {
        let session = offline_session();
        let mut state = session.lock();
        state.active.queue.storage().skip_to(Position(7));
        state.lifetime.set_ends_at_ms(8);
        state.connections.begin(9, 10);
        let before = format!("{:?}", *state);
        drop(state);
        assert!(is_hibernated(&session));
        assert!(size_of::<SessionState>() <= 312, "{} bytes", size_of::<SessionState>());
        assert_eq!(format!("{:?}", *session.lock()), before);
    }

    fn idle_session() -> SharedSession {
        let session = offline_session();
        let identity = Identity {
            client_id: "pump".into(),
            username: None,
            peer: ([10, 0, 0, 7], 40_000).into(),
            verification: Verification::Claimed,
            is_local: false,
            is_certified: false,
            allow_anonymous: None,
            is_operator: false,
            grant: None,
            credential: Default::default(),
        };
        let mut connected = ConnectedState::new(Arc::new(identity), 90_000);
        connected.is_idle = true;
        session.lock().attachment = Attachment::Connected(Box::new(connected));
        session
    }

    #[test]
    fn idle_connection_adds_72_bytes_and_restores_state() {
        let session = idle_session();
        let mut state = session.lock();
        state.active.queue.storage().skip_to(Position(7));
        state.will.set_queue(Some(QueueId(8)));
        state.connections.begin(9, 10);
        let before = format!("{:?}", *state);
        drop(state);
        assert!(is_hibernated(&session));
        assert!(size_of::<ConnectedState>() <= 72, "{} bytes", size_of::<ConnectedState>());
        assert_eq!(format!("{:?}", *session.lock()), before);
    }

    #[test]
    fn idle_connection_keeps_pending_output() {
        let session = idle_session();
        session.lock().active.outbox.push(0xD0);
        assert_eq!(session.lock().active.outbox, [0xD0]);
    }

    #[test]
    fn open_exchange_prevents_hibernation() {
        let session = offline_session();
        session.lock().active.machine.storage().restore_received(PacketId::new(1).unwrap(), None);
        assert!(!is_hibernated(&session));
    }
}
