//! Connection with a session, polled by hand: no `select!`, and no cancellation on the hot path.
//!
//! One turn: write the pending output; read a few times; pass each read to the session machine and carry out the steps
//! (`work`); look up retained messages; write again; sleep. Other connections deliver into the session, and the
//! session's waker wakes the connection.

mod activity;
mod durable;
pub(crate) mod finish;
mod input;
mod limiter;
mod link_use;
mod pace;
mod reload;
pub(crate) mod task;
mod unconfirmed;
mod work;

use std::{
    cell::RefCell,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use primer::internal::journal::QueueId;
use primer_mqtt::{
    ReasonCode,
    codec::{Role, Rules},
    session::Terms,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::{
    activity::ActivitySlot,
    input::{lets_others_first, poll_read},
    limiter::Limiter,
    link_use::LinkUse,
};
use crate::{
    access::Identity,
    cluster::sessions::replicas,
    front::listener::origin::Counted,
    hub::Hub,
    limits::{PROVISION_BYTES_MAX, READ_BUFFER_BYTES, READS_PER_TURN_MAX, TURN_MS_MAX, WRITES_PER_FLUSH_MAX},
    loops::BrokerName,
    quotas::Permit,
    session::{
        SharedSession, buffers, consume,
        disconnect_reason::{Ending, Farewell},
        end, keep_alive, retained,
    },
    sys::events,
};

thread_local! {
    /// Read buffer of a worker thread. Idle connections have no read buffer.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BUFFER_BYTES]);
}

/// Session and terms of a client that has been admitted.
#[derive(Debug)]
pub(crate) struct Admitted {
    pub(crate) session: Arc<SharedSession>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) terms: Terms,
    /// Maximum size of a packet, as the CONNACK announces it.
    pub(crate) packet_bytes_max: u32,
    /// Value of [`Settings::reloads`](crate::settings::Settings::reloads) before the client was judged.
    pub(crate) reloads: u16,
    /// Place of the client in its quotas.
    pub(crate) permit: Option<Permit>,
    /// Bytes received after the CONNECT.
    pub(crate) rest: Vec<u8>,
    /// True if the client compresses its further packets once the broker has accepted that.
    pub(crate) offers_deflate: bool,
}

/// Connection with a session. `S` is the byte stream of the listener.
#[derive(Debug)]
pub(crate) struct Connection<S> {
    pub(crate) hub: Arc<Hub>,
    stream: S,
    session: Arc<SharedSession>,
    identity: Arc<Identity>,
    rules: Rules,
    activity: ActivitySlot,
    /// Longest permitted silence of the client in milliseconds; 0 for no limit. The housekeeper wakes the connection
    /// for the check.
    silence_ms_max: u32,
    /// True if data was read since the last check for silence.
    has_heard: bool,
    limiter: Option<Box<Limiter>>,
    /// Use of the links to other nodes; `None` without a cluster.
    link_use: Option<Box<LinkUse>>,
    /// Pace of the client's publishes; `None` without a store, and until a publish needs an answer.
    pace: Option<Box<pace::Pace>>,
    /// Queue of the session in the store; `None` unless the session is persistent.
    queue: Option<QueueId>,
    /// Name for the broker behind a client that has set the bridge bit.
    bridge: Option<BrokerName>,
    /// True if the connection went to sleep in its last turn.
    was_asleep: bool,
    has_let_go: bool,
    /// Value of [`Settings::reloads`](crate::settings::Settings::reloads) that the connection has followed.
    reloads: u16,
    /// Place of the connection in the counts of the broker and of its listener.
    counted: Counted,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    pub(crate) fn new(hub: Arc<Hub>, stream: S, admitted: Admitted, counted: Counted) -> Self {
        let Admitted { session, identity, terms, packet_bytes_max, reloads, permit, mut rest, .. } = admitted;
        rest.shrink_to_fit(); // usually empty, and the buffer of the handshake is not kept
        let limiter = Limiter::of(&hub.settings, &hub.plane, permit);
        let (silence_ms_max, queue) = {
            let state = session.lock();
            (state.attachment.silence_ms_max(), state.durable.as_ref().map(|durable| durable.queue))
        };
        let bytes_max = if identity.is_provisioning() { PROVISION_BYTES_MAX } else { u32::MAX };
        let rules = Rules {
            role: Role::Server,
            version: Some(terms.version),
            max_packet_size: packet_bytes_max.min(bytes_max),
        };
        Self {
            bridge: terms
                .is_bridge
                .then(|| hub.loops.name_behind(&hub.plane.node, hub.plane.clock.now_ms(), &identity.client_id)),
            stream,
            session,
            identity,
            rules,
            activity: ActivitySlot::new(rest),
            was_asleep: false,
            silence_ms_max,
            has_heard: false,
            limiter,
            link_use: None,
            pace: None,
            queue,
            has_let_go: false,
            reloads,
            counted,
            hub,
        }
    }

    /// Takes one turn. Returns an error when the connection has to end.
    fn drive(&mut self, cx: &mut Context<'_>) -> Result<(), Ending> {
        if self.activity.is_vacant() {
            self.leave_idle();
        }
        if self.reloads != self.hub.settings.reloads() {
            self.follow_reload();
        }
        if self.activity.unconfirmed.is_some() {
            self.take_confirmed()?;
        }
        self.take_durable()?;
        self.flush(cx);
        if !self.hear_out(cx)? {
            return Ok(());
        }
        let is_first_turn = self.was_asleep;
        let wants_more = self.read_some(cx)?;
        self.check_silence(cx)?;
        let state = self.session.lock();
        let may_pull = !state.active.replays.is_empty() || state.consuming.is_some();
        let has_output = !state.active.outbox.is_empty() || state.active.may_pump();
        drop(state);
        if may_pull && !self.activity.is_blocked {
            self.replay_retained();
            self.consume(cx);
        }
        // A subscriber that was woken for a delivery usually has nothing more to write.
        if may_pull || has_output || self.activity.is_unflushed || self.activity.is_blocked {
            self.flush(cx);
        }
        let is_lost = self.activity.lost_because.is_some();
        let is_done = self.go_to_sleep(cx);
        self.was_asleep = !wants_more && is_done && !is_lost;
        // A publish that `lets_others_first` must go behind the tasks that are ready. Only a plain wake promises that.
        if wants_more && !is_first_turn {
            wake_after_others(cx);
        } else if !self.was_asleep {
            cx.waker().wake_by_ref();
        }
        Ok(())
    }

    /// Takes back the memory that the connection and its session have given up while they were idle.
    #[cold]
    fn leave_idle(&mut self) {
        self.activity = ActivitySlot::new(Vec::new());
        if let Some(connected) = self.session.lock().attachment.connected_mut() {
            connected.is_idle = false;
        }
    }

    /// Looks up retained messages for new subscriptions, as far as the connection has room.
    ///
    /// A message that is published before the look-up reaches its topic arrives twice: live and retained. The look-up
    /// therefore begins before the SUBACK is written to the socket.
    fn replay_retained(&self) {
        retained::advance(&self.hub, &self.session);
    }

    /// Takes messages from the queues that the client consumes.
    fn consume(&self, cx: &Context<'_>) {
        let mut state = self.session.lock();
        if state.consuming.is_some() {
            state.ensure_buffer();
            consume::advance(&self.hub, &mut state, cx, self.hub.plane.clock.now_ms());
        }
    }

    /// Writes the session's output until nothing is left, the socket is full, or it is time to read again. In the last
    /// case, the rest is found when the connection is about to sleep. A write error does not end the connection here,
    /// because a DISCONNECT that the client sent before closing still has to be read.
    fn flush(&mut self, cx: &mut Context<'_>) {
        let mut taken = 0;
        while self.activity.lost_because.is_none() {
            match self.write_out(cx) {
                Poll::Pending => {
                    self.forget_written();
                    self.note_blocked();
                    return;
                }
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => {
                    self.activity.lost_because = Some(error.to_string());
                    return;
                }
            }
            self.activity.is_blocked = false;
            self.activity.writing.clear();
            self.activity.written = 0;
            let mut state = self.session.lock();
            state.attachment.note_unwritten(0, false);
            if state.active.outbox.is_empty() {
                if !state.active.may_pump() {
                    return;
                }
                let now_ms = self.hub.plane.clock.now_ms();
                state.pump(&self.hub, now_ms);
                if state.active.outbox.is_empty() {
                    return;
                }
            }
            if taken == WRITES_PER_FLUSH_MAX {
                return;
            }
            taken += 1;
            std::mem::swap(&mut state.active.outbox, &mut self.activity.writing);
            let bytes = self.activity.writing.len();
            state.attachment.note_unwritten(bytes, false);
            state.attachment.note_traffic(bytes);
            state.traffic.bytes += bytes as u64;
            self.activity.gate = replicas::take_gate(&self.hub, &mut state);
            drop(state);
            self.trace(&self.activity.writing);
        }
    }

    /// Adds packets for the client to its traces.
    #[inline]
    fn trace(&self, bytes: &[u8]) {
        if self.hub.diagnostics.watch.is_tracing() {
            let rules = Rules { role: Role::Client, max_packet_size: u32::MAX, ..self.rules };
            self.hub.diagnostics.watch.trace(self.hub.plane.clock.now_ms(), &self.identity.client_id, bytes, &rules);
        }
    }

    /// Writes the taken output completely, including bytes that a stream may buffer (TLS does, a socket does not).
    fn write_out(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let activity = &mut *self.activity;
        if activity.gate.as_ref().is_some_and(|gate| gate.wake_when_complete(cx.waker())) {
            return Poll::Pending;
        }
        while let Some(rest) = activity.writing.get(activity.written..).filter(|rest| !rest.is_empty()) {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::Error::other("the socket takes no more bytes"))),
                n => {
                    activity.written += n;
                    activity.is_unflushed = true;
                    self.hub.stats.counters.totals.sent_bytes.add(n as u64);
                }
            }
        }
        if activity.is_unflushed {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            activity.is_unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Removes written bytes while the rest waits, because only the rest is charged. Moves the rest only if the written
    /// part is longer.
    fn forget_written(&mut self) {
        let activity = &mut *self.activity;
        if activity.written > activity.writing.len() / 2 {
            activity.writing.drain(..activity.written);
            activity.written = 0;
        }
    }

    fn note_blocked(&mut self) {
        self.session.lock().attachment.note_unwritten(self.activity.writing.len() - self.activity.written, true);
        self.activity.is_blocked = true;
    }

    /// Reads and handles input, a few times at most. Returns true if there may be more.
    fn read_some(&mut self, cx: &mut Context<'_>) -> Result<bool, Ending> {
        if self.is_held_up() || self.is_ahead_of_the_store() {
            return Ok(false);
        }
        if std::mem::take(&mut self.activity.has_rest) {
            self.work_on_pending()?;
        }
        let mut begun_ms = None;
        for _ in 0..READS_PER_TURN_MAX {
            if self.is_paused(cx) || self.is_ahead_of_the_store() || self.is_held_up() {
                return Ok(false);
            }
            if self.activity.has_rest {
                return Ok(true); // after the other connections
            }
            match self.read_once(cx) {
                Poll::Pending => return Ok(false),
                Poll::Ready(done) => drop(done?),
            }
            // Each read notes its time, so that this check needs no look at the clock.
            let read_ms = self.session.heard_at_ms();
            if read_ms > *begun_ms.get_or_insert(read_ms) + TURN_MS_MAX {
                break;
            }
        }
        Ok(true)
    }

    /// Reads once and handles the input. Returns the number of bytes read.
    fn read_once(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, Ending>> {
        if self.activity.pending.len() > READ_BUFFER_BYTES / 2 {
            return self.read_large(cx);
        }
        SCRATCH.with_borrow_mut(|scratch| {
            let carried = self.activity.pending.len();
            let (head, free) = scratch.split_at_mut(carried);
            head.copy_from_slice(&self.activity.pending);
            let mut free = ReadBuf::new(free);
            let n = match poll_read(&mut self.stream, cx, &mut free) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Err(ending)) => return Poll::Ready(Err(ending)),
                Poll::Ready(Ok(n)) => n,
            };
            self.hub.stats.counters.totals.received_bytes.add(n as u64);
            let bytes = scratch.get(..carried + n).unwrap_or_default();
            if std::mem::take(&mut self.was_asleep) && carried == 0 && lets_others_first(bytes) {
                self.session.set_heard(self.hub.plane.clock.now_ms());
                self.has_heard = true;
                self.carry(bytes);
                self.activity.has_rest = true;
                return Poll::Ready(Ok(n));
            }
            let used = self.work(bytes)?;
            self.carry(bytes.get(used..).unwrap_or_default());
            Poll::Ready(Ok(n))
        })
    }

    /// Reads into memory of the connection, for a packet larger than the worker's buffer. The memory grows with the
    /// received bytes.
    fn read_large(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, Ending>> {
        let carried = self.activity.pending.len();
        // Grows by a quarter: doubling would charge memory that is not used here and is missing elsewhere.
        let growth = READ_BUFFER_BYTES.max(carried / 4);
        if self.activity.pending.capacity() < carried + READ_BUFFER_BYTES {
            let charges = self.activity.charges.get_or_insert_default();
            if carried > READ_BUFFER_BYTES && growth >= charges.party.room(&self.hub.plane.budget) {
                let why = "no memory for a large packet".to_owned();
                return Poll::Ready(Err(Ending::told(ReasonCode::QUOTA_EXCEEDED, Some(why))));
            }
            self.activity.pending.reserve_exact(growth);
        }
        self.activity.pending.resize(carried + READ_BUFFER_BYTES, 0);
        let (_, free) = self.activity.pending.split_at_mut(carried);
        let mut free = ReadBuf::new(free);
        let n = match poll_read(&mut self.stream, cx, &mut free) {
            Poll::Ready(Ok(n)) => n,
            other => {
                self.activity.pending.truncate(carried);
                return other;
            }
        };
        self.activity.pending.truncate(carried + n);
        self.hub.stats.counters.totals.received_bytes.add(n as u64);
        Poll::Ready(self.work_on_pending().map(|()| n))
    }

    fn work_on_pending(&mut self) -> Result<(), Ending> {
        let bytes = std::mem::take(&mut self.activity.pending);
        let used = self.work(&bytes)?;
        if used == 0 {
            self.activity.pending = bytes; // the packet keeps growing in place
            self.charge_pending();
        } else {
            self.carry(bytes.get(used..).unwrap_or_default());
        }
        Ok(())
    }

    /// Keeps the start of a packet for the next read, and charges the bytes.
    fn carry(&mut self, rest: &[u8]) {
        let is_charged = self.activity.charges.as_ref().is_some_and(|charges| charges.node.bytes() > 0);
        if !rest.is_empty() || !self.activity.pending.is_empty() || is_charged {
            self.activity.pending = rest.to_vec();
            self.charge_pending();
        }
    }

    fn charge_pending(&mut self) {
        let bytes = self.activity.pending.capacity();
        let charges = self.activity.charges.get_or_insert_default();
        charges.node.set(&self.hub.plane.budget, bytes);
        if bytes > READ_BUFFER_BYTES && !charges.party.has_party() {
            charges.party.join(&self.hub.parties, &self.identity);
        }
        charges.party.set(bytes);
    }

    fn is_paused(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(limiter) = &mut self.limiter else { return false };
        if limiter.is_paused && limiter.pause.as_mut().poll(cx).is_ready() {
            limiter.is_paused = false;
            self.session.set_heard(self.hub.plane.clock.now_ms());
        }
        limiter.is_paused
    }

    fn check_silence(&mut self, cx: &mut Context<'_>) -> Result<(), Ending> {
        if std::mem::take(&mut self.has_heard) || !self.is_silent() {
            self.activity.last_wait = None;
            return Ok(());
        }
        // After a pause of the process, timers fire before the runtime has seen the pings that wait in the sockets.
        if self.waits_for_last(cx) {
            return Ok(());
        }
        Err(Ending::told(ReasonCode::KEEP_ALIVE_TIMEOUT, None))
    }

    /// Returns true if the client has been silent for too long. Silence does not count while the client is not read.
    fn is_silent(&self) -> bool {
        if self.silence_ms_max == 0 {
            return false;
        }
        let is_paused = self.limiter.as_ref().is_some_and(|limiter| limiter.is_paused);
        if is_paused || self.is_ahead_of_the_store() || self.is_held_up() {
            return false;
        }
        keep_alive::has_timed_out(self.session.heard_at_ms(), self.silence_ms_max, self.hub.plane.clock.now_ms())
    }

    /// Ends the turn, and leaves the waker in the session. Returns false if there is work to do already.
    fn go_to_sleep(&mut self, cx: &Context<'_>) -> bool {
        let mut state = self.session.lock();
        if let Some(connected) = state.attachment.connected_mut() {
            connected.waker = Some(cx.waker().clone());
        }
        if self.reloads != self.hub.settings.reloads() {
            return false; // the reload has found no waker
        }
        if state.durable.as_mut().is_some_and(|durable| durable.take_has_loaded()) {
            return false; // loaded while there was no waker
        }
        if !self.activity.is_blocked {
            // Checked after the flush, which may have made room for the next retained messages.
            if !state.active.outbox.is_empty() || retained::can_advance(&state) || consume::can_advance(&state) {
                return false;
            }
            // Idle connections have no buffers.
            buffers::give(std::mem::take(&mut state.active.outbox));
            buffers::give(std::mem::take(&mut self.activity.writing));
        } else {
            buffers::shrink(&mut state.active.outbox);
            buffers::shrink(&mut self.activity.writing);
        }
        state.account(&self.hub.plane);
        self.session.note_room(&state);
        let waits_for = self.waits_for(&state);
        if state.must_close(&self.hub.shutdown).is_some() {
            return false;
        }
        let awaits_nodes = self.activity.unconfirmed.is_some();
        if let Some(connected) = state.attachment.connected_mut()
            && !connected.is_busy()
            && self.activity.is_finished()
        {
            self.activity.vacate();
            connected.is_idle = true;
        }
        drop(state);
        if awaits_nodes && !self.may_sleep_until_confirmed(cx.waker()) {
            return false;
        }
        match (waits_for, self.hub.plane.journal()) {
            (Some(commit), Some(journal)) => journal.store().wake_when(commit, cx.waker()),
            _ => true,
        }
    }
}

impl<S> Drop for Connection<S> {
    /// Releases the session of a connection that is dropped early, because the runtime ends or the task panics.
    /// Otherwise no connection could open the session again.
    fn drop(&mut self) {
        if let Some(mut charges) = self.activity.take_charges() {
            charges.node.set(&self.hub.plane.budget, 0);
            charges.party.set(0);
        }
        if !self.has_let_go {
            let report = || {
                events::departed(&self.hub.access, &self.hub.shutdown, &self.session, &self.identity, events::CLOSED)
            };
            end::let_go(&self.hub, &self.session, Farewell::WithWill, None, report);
        }
    }
}

/// Wakes the task after the runtime has looked at the other sockets. A task that wakes itself gets dozens of turns
/// before that.
fn wake_after_others(cx: &mut Context<'_>) {
    // The first poll hands the waker to the scheduler, and is never ready.
    let _ = std::pin::pin!(tokio::task::yield_now()).poll(cx);
}
