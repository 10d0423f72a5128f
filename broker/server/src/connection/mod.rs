//! Connection with a session, polled by hand: no `select!`, and no cancellation on the hot path.
//!
//! One turn: write the pending output; read a few times; pass each read to the session machine and carry out the steps
//! (`work`); look up retained messages; write again; sleep. Other connections deliver into the session, and the
//! session's waker wakes the connection.

mod activity;
pub(crate) mod admitted;
mod durability;
mod input;
mod limiter;
mod link_use;
mod memory;
mod publish_pattern;
mod steps;
pub(crate) mod task;

use std::{
    cell::RefCell,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use primer::{
    drops::Reason,
    internal::{cluster::Confirmation, storage::QueueId},
};
use primer_mqtt::{
    ReasonCode, Violation,
    codec::{
        self, Decoded, Role, Rules,
        packet::{Outcome, Packet},
    },
    session::Step,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf},
    time::{sleep, timeout},
};

use self::{
    activity::ActivitySlot,
    admitted::Admitted,
    input::{lets_others_first, poll_read},
    limiter::Limiter,
    link_use::{Admission, LinkUse},
    steps::{Parsed, STEPS, Tally, arrival, awaits_answers, burst_len, recycle},
};
use crate::{
    access::Identity,
    auth::scram::{Exchange, Reply},
    blocking,
    lifecycle::{end, events},
    limits::{
        BACKED_UP_READ_BYTES, FILTERS_PER_TURN_MAX, LAST_WAIT, LINGER, LINGER_AT_STOP, NODES_TIMEOUT,
        PROVISION_BYTES_MAX, READ_BUFFER_BYTES, READS_PER_TURN_MAX, STEPS_PER_CLOCK_READ, TURN_MS_MAX,
        WRITES_PER_FLUSH_MAX,
    },
    loops::BrokerName,
    publish::{
        batch::Batch,
        pipeline::{self, Publisher},
    },
    replication::replicas,
    session::{
        SessionState, SharedSession, buffers, consume,
        disconnect_reason::{Ending, WillAction},
        hub::Hub,
    },
    stats::traffic::AckTimer,
    subscription::{retained_replay, subscribe},
    timers::keep_alive,
    transport::{linger::drain, origin::Counted},
};

thread_local! {
    /// Read buffer of a worker thread. Idle connections have no read buffer.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BUFFER_BYTES]);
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
    /// Pattern of the client's publishes; `None` without a store, and until a publish needs an answer.
    pattern: Option<Box<publish_pattern::PublishPattern>>,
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
            pattern: None,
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
        self.release_acknowledged();
        self.flush(cx);
        if !self.hear_out(cx)? {
            return Ok(());
        }
        let is_first_turn = self.was_asleep;
        let wants_more = self.read_some(cx)?;
        self.release_acknowledged();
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
        retained_replay::advance(&self.hub, &self.session);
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
            if self.counted.listener().has_tls() {
                self.activity.last_packet_len = codec::last_packet_len(&self.activity.writing);
            }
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
            // Clients such as Home Assistant read one packet each time their socket is readable. Once TLS has read a
            // record, the packets in it no longer make the socket readable. A write of its own gives the last packet a
            // record of its own, which stays in the socket until the client has handled all others.
            let before_last = rest.len().saturating_sub(activity.last_packet_len);
            let part = if before_last > 0 { &rest[..before_last] } else { rest };
            match ready!(Pin::new(&mut self.stream).poll_write(cx, part))? {
                0 => return Poll::Ready(Err(io::Error::other("failed to write to socket: zero bytes written"))),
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
        if self.activity.is_held_up() || self.is_ahead_of_the_store() {
            return Ok(false);
        }
        if std::mem::take(&mut self.activity.has_rest) {
            self.work_on_pending()?;
        }
        let mut begun_ms = None;
        for _ in 0..READS_PER_TURN_MAX {
            if self.is_paused(cx) || self.is_ahead_of_the_store() || self.activity.is_held_up() {
                return Ok(false);
            }
            if self.activity.has_rest {
                return Ok(true); // after the other connections
            }
            if self.waits_for_store(cx) {
                return Ok(false);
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
        let bytes_max = if self.is_store_backed_up() { BACKED_UP_READ_BYTES } else { READ_BUFFER_BYTES };
        SCRATCH.with_borrow_mut(|scratch| {
            let carried = self.activity.pending.len();
            let (head, free) = scratch.split_at_mut(carried);
            head.copy_from_slice(&self.activity.pending);
            let len = free.len().min(bytes_max);
            let mut free = ReadBuf::new(&mut free[..len]);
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

    fn work_on_pending(&mut self) -> Result<(), Ending> {
        let bytes = std::mem::take(&mut self.activity.pending);
        let used = self.work(&bytes)?;
        if used == 0 {
            self.activity.pending = bytes; // the packet keeps growing in place
            self.charge_pending();
        } else {
            if bytes.len() > READ_BUFFER_BYTES {
                self.activity.charges.get_or_insert_default().unacknowledged = bytes.len();
            }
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
        if is_paused || self.is_ahead_of_the_store() || self.activity.is_held_up() {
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
            if !state.active.outbox.is_empty() || retained_replay::can_advance(&state) || consume::can_advance(&state) {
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
        if awaits_nodes && !self.activity.may_sleep_until_confirmed(cx.waker()) {
            return false;
        }
        match (waits_for, self.hub.plane.storage()) {
            (Some(commit), Some(storage)) => storage.store().wake_when(commit, cx.waker()),
            _ => true,
        }
    }
}

/// End of a connection: handles the remaining input, releases the session, and closes the socket so that the last
/// packet still arrives.
impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Ends the connection if its end was requested or the socket cannot be written to any more. First handles
    /// everything that the client had sent until then: a publish, or a DISCONNECT that cancels the will. Returns false
    /// while there may be more input.
    fn hear_out(&mut self, cx: &mut Context<'_>) -> Result<bool, Ending> {
        let close = self.session.lock().must_close(&self.hub.shutdown);
        let is_ending = close.is_some() || self.activity.lost_because.is_some();
        if (is_ending || self.hub.shutdown.is_stopping()) && self.activity.last_bytes > 0 {
            if !self.read_last(cx)? {
                cx.waker().wake_by_ref();
                return Ok(false);
            }
            // A busy system may deliver the new CONNECT before the last packets of this connection.
            if close == Some(ReasonCode::SESSION_TAKEN_OVER) && self.waits_for_last(cx) {
                return Ok(false);
            }
            self.activity.last_bytes = 0;
            if let Some(connected) = self.session.lock().attachment.connected_mut() {
                connected.is_heard_out = true;
            }
        }
        match (close, &self.activity.lost_because) {
            (Some(reason), _) => {
                if reason == ReasonCode::SESSION_TAKEN_OVER {
                    self.hub.stats.counters.totals.taken_over.add(1);
                }
                let is_expired =
                    reason == ReasonCode::NOT_AUTHORIZED && self.identity.is_expired(self.hub.plane.clock.unix_ms());
                Err(Ending::told(reason, is_expired.then(|| "credentials expired".to_owned())))
            }
            (None, Some(why)) => Err(Ending::lost(why.clone())),
            (None, None) => Ok(true),
        }
    }

    /// Returns true for a short time, in which input that the system has received can still reach the connection.
    fn waits_for_last(&mut self, cx: &mut Context<'_>) -> bool {
        let wait = self.activity.last_wait.get_or_insert_with(|| Box::pin(sleep(LAST_WAIT)));
        wait.as_mut().poll(cx).is_pending()
    }

    /// Reads and handles the input that has arrived, regardless of the rate limit. Returns true if there is no more
    /// input, or after as many bytes as a socket holds, so that a client cannot keep its session by sending more.
    fn read_last(&mut self, cx: &mut Context<'_>) -> Result<bool, Ending> {
        for _ in 0..READS_PER_TURN_MAX {
            if std::mem::take(&mut self.activity.has_rest) {
                self.work_on_pending()?;
            }
            if self.link_use.as_deref_mut().is_some_and(LinkUse::stop_waiting) || self.activity.has_rest {
                continue; // the next read may find the end of the stream, so the packets that wait come first
            }
            match self.read_once(cx) {
                Poll::Pending => return Ok(!self.activity.has_rest),
                Poll::Ready(read) => self.activity.last_bytes = self.activity.last_bytes.saturating_sub(read?),
            }
        }
        Ok(self.activity.last_bytes == 0 && !self.activity.has_rest)
    }

    /// Ends the connection. Releases the session before writing the last bytes, so that a slow socket does not delay
    /// the next connection.
    async fn finish(mut self, ending: Ending) {
        if self.hub.plane.node.cluster().is_some() {
            // After a pause of the process, another node may have published the will.
            self.session.lock().attachment.request_close(ReasonCode::UNSPECIFIED_ERROR);
            self.hub.replication.awake(&self.hub.plane.clock).await;
        }
        self.await_last_confirmation().await;
        self.await_store().await;
        let last = {
            let mut guard = self.session.lock();
            let state = &mut *guard;
            if let Some((reason, why)) = &ending.tell {
                let active = &mut *state.active;
                active.machine.disconnect(*reason, why.as_deref(), &mut active.outbox);
            }
            self.activity.gate =
                Confirmation::all(self.activity.gate.take().into_iter().chain(replicas::take_gate(&self.hub, state)));
            std::mem::take(&mut state.active.outbox)
        };
        self.trace(&last);
        self.has_let_go = true;
        self.limiter = None; // the limiter has the client's place in its quotas
        end::let_go(&self.hub, &self.session, ending.will_action, ending.session_expiry_s, || {
            events::disconnected(&self.hub, &self.session, &self.identity, &ending);
        });
        let speaks = ending.tell.is_some();
        let writing = std::mem::take(&mut self.activity.writing);
        let unwritten = writing.get(self.activity.written..).unwrap_or_default();
        let stream = &mut self.stream;
        let gate = self.activity.gate.take();
        let close = async {
            if let Some(gate) = gate {
                // Nodes never refuse a notice.
                let _ = gate.wait().await;
            }
            stream.write_all(unwritten).await?;
            stream.write_all(&last).await?;
            stream.shutdown().await?;
            if speaks {
                drain(stream).await?;
            }
            io::Result::Ok(())
        };
        // A socket that is lost, or too slow for the last packet, is closed anyway.
        let linger = if self.hub.shutdown.is_stopping() { LINGER_AT_STOP } else { LINGER };
        if let Ok(Err(error)) = timeout(linger, close).await {
            tracing::trace!(%error, "failed to flush connection before closing");
        }
    }
}

/// Use of the links to other nodes by a connection.
impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Returns the terms for a read of `len` bytes, and tells the batch whose share it uses.
    fn admit_to_links(&mut self, batch: &mut Batch<'_>, len: usize) -> Admission {
        let Some(cluster) = self.hub.plane.node.cluster() else { return Admission::default() };
        let first_use = || Box::new(LinkUse::new(self.hub.tenants.link_share(&self.identity)));
        self.link_use.get_or_insert_with(first_use).admit(cluster, batch, len)
    }

    /// Stops reading until the user has a share again.
    fn await_link_share(&mut self) {
        let Some((cluster, own)) = self.hub.plane.node.cluster().zip(self.link_use.as_mut()) else { return };
        own.wait(cluster).into_iter().for_each(|renewed| self.activity.pause_until(renewed));
    }
}

/// Effects of a reload on an open connection. The limits that its CONNACK has announced stay.
impl<S> Connection<S> {
    /// Takes the present rates and quotas, and ends the connection if its listener might refuse the client now.
    #[cold]
    fn follow_reload(&mut self) {
        let hub = &*self.hub;
        self.reloads = hub.settings.reloads(); // first, so that a further reload is not missed
        let permit = hub.access.quotas.keep(&hub.settings.options(), &self.identity);
        let has_other_rules = self.counted.listener().has_other_rules(&hub.access, &self.identity);
        if self.limiter.as_ref().is_some_and(|limiter| limiter.is_paused) {
            self.session.set_heard(hub.plane.clock.now_ms()); // the client was not read, so it was not silent
        }
        self.limiter = Limiter::of(&hub.settings, &hub.plane, permit);
        if has_other_rules {
            self.activity.last_bytes = 0; // rules that were never meant for this client would judge its last packets
        }
        if has_other_rules || !self.counted.listener().keeps(&self.identity) {
            let listener = self.counted.listener().name();
            self.identity.span().in_scope(|| {
                tracing::info!(listener, "listener was removed or reconfigured; disconnecting client");
            });
            self.session.lock().attachment.request_close(ReasonCode::ADMINISTRATIVE_ACTION);
        }
    }
}

/// Publishes and subscriptions of a connection that wait for other nodes.
impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Answers the publishes and subscriptions that all nodes have confirmed.
    fn take_confirmed(&mut self) -> Result<(), Ending> {
        let has_acks = self.activity.count_confirmed();
        let hub = Arc::clone(&self.hub);
        let mut guard = self.session.lock();
        let state = &mut *guard;
        let mut has_suback = false;
        if let Some(unconfirmed) = &mut self.activity.unconfirmed {
            while let Some(held) = unconfirmed.subacks.pop_front_if(|held| held.confirmation.is_complete()) {
                state.ensure_buffer();
                held.release(state);
                has_suback = true;
            }
            unconfirmed.pause.take_if(|pause| pause.is_complete());
            if unconfirmed.publishes.is_empty() && unconfirmed.pause.is_none() && unconfirmed.subacks.is_empty() {
                self.activity.unconfirmed = None;
            }
        }
        let mut written = Ok(());
        if has_acks {
            state.ensure_buffer();
            written = pipeline::write_acks(&hub, &mut self.activity.acks, state);
        }
        drop(guard);
        if has_acks {
            self.note_answer();
        }
        written.map_err(|violation| self.violated(&violation))?;
        if has_suback {
            self.replay_retained();
        }
        Ok(())
    }

    /// Waits for the other nodes' answers to the last publishes of an ending connection, so that the next connection
    /// finds a session without open publishes.
    async fn await_last_confirmation(&mut self) {
        let Some(unconfirmed) = &self.activity.unconfirmed else { return };
        let all: Vec<Arc<Confirmation>> =
            unconfirmed.publishes.iter().map(|(confirmation, _)| Arc::clone(confirmation)).collect();
        let all_answers = async {
            for confirmation in all {
                // The outcome is counted below.
                let _ = confirmation.wait().await;
            }
        };
        // The connection ends even if this takes longer.
        let _ = timeout(NODES_TIMEOUT, all_answers).await;
        if self.activity.count_confirmed() {
            let hub = Arc::clone(&self.hub);
            let mut guard = self.session.lock();
            // The connection is ending, so that a refusal needs no DISCONNECT.
            let _ = pipeline::write_acks(&hub, &mut self.activity.acks, &mut guard);
        }
    }
}

/// Handling of one read.
impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Handles all complete packets. Returns their length in bytes.
    fn work(&mut self, bytes: &[u8]) -> Result<usize, Ending> {
        let hub = Arc::clone(&self.hub);
        let mut batch = Batch::of_read(&hub, Arc::clone(&self.identity), bytes);
        let admission = self.admit_to_links(&mut batch, bytes.len());
        self.session.set_heard(batch.now_ms);
        self.has_heard = true;
        let mut used = 0;
        let mut tally = Tally::default();
        let result = loop {
            let mut steps = recycle(STEPS.take());
            let answerable_before = tally.answerable();
            let rest = bytes.get(used..).unwrap_or_default();
            let parsed = self.parse(rest, admission, &mut steps, &mut tally, batch.now_ms);
            if hub.diagnostics.watch.is_on() {
                let read = bytes.get(used..used + parsed.used).unwrap_or_default();
                if let Some((at, answer)) =
                    hub.diagnostics.watch.read(batch.now_ms, &self.identity.client_id, read, &self.rules, &steps)
                    && let Some(connected) = self.session.lock().attachment.connected_mut()
                    && !connected.ack_timer.as_deref().is_some_and(AckTimer::has_sample)
                {
                    connected.ack_timer = AckTimer::of(&steps, at, self.activity.acks.len(), Some(answer));
                }
            }
            used += parsed.used;
            // The flush makes TCP acknowledge the input, for which the client's next packet may wait.
            self.activity.is_unflushed |= parsed.awaits_answers;
            self.observe_pattern(&mut batch, tally.answerable() - answerable_before);
            let is_overdue = used > parsed.used && batch.is_overdue(&hub.plane);
            let mut result = blocking::run(is_overdue, || self.carry_out(&mut batch, &steps));
            STEPS.set(recycle(steps));
            if result.is_ok()
                && let Some(violation) = parsed.violation
            {
                result = Err(self.violated(&violation));
            }
            if result.is_err() || parsed.is_drained {
                break result;
            }
            if parsed.needs_share {
                self.await_link_share();
            }
            if parsed.needs_share || self.activity.awaits_suback() || tally.fills_turn() || batch.is_full(&hub.plane) {
                self.activity.has_rest = true;
                break result;
            }
        };
        if used > 0 {
            self.end_wait();
        }
        self.submit(&mut batch);
        self.activity.await_nodes(&mut batch);
        let topic_bytes = if batch.link_share.is_some() { tally.topic_bytes } else { 0 };
        batch.finish(&hub);
        if let Some((cluster, own)) = hub.plane.node.cluster().zip(self.link_use.as_mut()) {
            own.charge(cluster, admission, used + topic_bytes);
        }
        hub.stats.counters.totals.packets_received.add(tally.packets);
        hub.stats.counters.totals.packets_sent.add(tally.answers);
        hub.stats.counters.publishes_received.add(tally.publishes);
        hub.stats.counters.totals.payload_received_bytes.add(tally.payload_bytes);
        self.slow_down(tally.publishes.iter().sum(), used as u64);
        result.map(|()| used)
    }

    /// Sets the patience of the batch, after `new` publishes at QoS 1 and 2. Only a store needs the patience.
    fn observe_pattern(&mut self, batch: &mut Batch<'_>, new: u64) {
        if new > 0 && self.hub.plane.storage().is_some() {
            let pattern = self.pattern.get_or_insert_default();
            batch.patience = pattern.on_publishes(batch.now_ms, self.activity.acks.len(), new as usize);
        }
    }

    /// Decodes packets and passes them to the session machine, under the session's lock. Collects the remaining
    /// work as steps.
    fn parse<'b>(
        &self,
        bytes: &'b [u8],
        admission: Admission,
        steps: &mut Vec<Step<'b>>,
        tally: &mut Tally,
        now_ms: u64,
    ) -> Parsed {
        let mut parsed = Parsed::default();
        let mut guard = self.session.lock();
        let state = &mut *guard;
        state.ensure_buffer();
        let mut got_credit = false;
        let publishes = tally.publishes.iter().sum::<u64>();
        let packets_max = Batch::packets_max(&self.hub);
        while steps.len() < packets_max && !tally.fills_turn() {
            let (packet, len) = match codec::decode(bytes.get(parsed.used..).unwrap_or_default(), &self.rules) {
                Ok(Decoded::Packet { packet, len }) => (packet, len),
                Ok(Decoded::Incomplete { .. }) => {
                    parsed.is_drained = true;
                    break;
                }
                Err(violation) => {
                    parsed.violation = Some(violation);
                    break;
                }
            };
            if matches!(packet, Packet::PingReq) && !steps.is_empty() {
                break; // earlier packets are answered first
            }
            let is_held_back = admission.holds_back(&packet);
            parsed.needs_share = is_held_back && !admission.is_cut_short;
            if parsed.needs_share {
                break;
            }
            parsed.used += len;
            if is_held_back {
                self.hub.plane.drops.add(Reason::NodeBehind, u64::from(matches!(packet, Packet::Publish(_))));
                continue;
            }
            tally.count(&packet);
            match state.handle(&self.hub, packet) {
                Ok(Step::Nothing) => {}
                Ok(Step::Credit) => got_credit = true,
                Ok(step) => {
                    // What the client has sent after a SUBSCRIBE is handled after the SUBACK, which may wait for
                    // others.
                    let is_last = matches!(step, Step::Disconnect { .. })
                        || matches!(step, Step::Subscribe(_)) && self.hub.plane.node.cluster().is_some();
                    tally.topic_bytes += arrival(&step).map_or(0, |one| one.incoming.topic.len());
                    steps.push(step);
                    if is_last {
                        break;
                    }
                }
                Err(violation) => {
                    parsed.violation = Some(violation);
                    break;
                }
            }
        }
        if let Some(consuming) = &mut state.consuming {
            consuming.leases.end_read();
        }
        if got_credit {
            state.pump(&self.hub, now_ms); // also submits the session's changes to the store
            self.session.note_room(state);
        }
        parsed.awaits_answers = awaits_answers(state);
        state.account_aliases(&self.hub.plane);
        state.attachment.note_traffic(parsed.used);
        state.traffic.add_read(parsed.used, tally.publishes.iter().sum::<u64>() - publishes);
        if tally.answerable() > 0 {
            self.time_an_answer(state, steps);
        }
        parsed.violation = parsed.violation.or_else(|| self.check_reading(state));
        parsed
    }

    /// Begins to measure the time until the acknowledgement of one of the publishes, unless a measurement is running.
    fn time_an_answer(&self, state: &mut SessionState, steps: &[Step<'_>]) {
        if let Some(connected) = state.attachment.connected_mut().filter(|connected| connected.ack_timer.is_none()) {
            connected.ack_timer = AckTimer::sample(steps, self.activity.acks.len());
        }
    }

    /// Returns the violation of a client that does not read its answers.
    fn check_reading(&self, state: &SessionState) -> Option<Violation> {
        state.never_reads(&self.hub.settings).then(|| {
            self.hub.stats.counters.totals.slow_closed.add(1);
            let detail = "client is sending requests without reading the responses";
            Violation::with(ReasonCode::QUOTA_EXCEEDED, "MQTT5 4.13.1", detail)
        })
    }

    /// Routes publishes and changes subscriptions without the session's lock, then writes the acknowledgements
    /// that are ready.
    fn carry_out(&mut self, batch: &mut Batch<'_>, steps: &[Step<'_>]) -> Result<(), Ending> {
        let mut ending = None;
        let mut rest = steps;
        let mut count = 0_usize;
        let mut is_overdue = false;
        while let Some(step) = rest.first()
            && ending.is_none()
        {
            let burst = burst_len(rest);
            count += 1;
            is_overdue |= count.is_multiple_of(STEPS_PER_CLOCK_READ) && batch.is_overdue(&self.hub.plane);
            match step {
                Step::Publish { .. } => {
                    let mut arrivals = Vec::with_capacity(burst); // a filter hides the length
                    arrivals.extend(rest.iter().take(burst).filter_map(arrival));
                    let is_late = self.activity.last_bytes == 0 && self.hub.shutdown.is_stopping();
                    let from = Publisher {
                        session: &self.session,
                        identity: &self.identity,
                        queue: self.queue,
                        is_late,
                        bridge: self.bridge,
                    };
                    let acks = &mut self.activity.acks;
                    blocking::run(is_overdue, || pipeline::publish(&self.hub, batch, acks, &from, &arrivals));
                }
                Step::Subscribe(packet) => {
                    let is_heavy = is_overdue || packet.filters.iter().nth(FILTERS_PER_TURN_MAX).is_some();
                    let held = blocking::run(is_heavy, || {
                        subscribe::subscribe(&self.hub, &self.session, &self.identity, packet)
                    });
                    held.into_iter().for_each(|held| self.activity.hold_suback(held));
                }
                Step::Unsubscribe(packet) => {
                    let is_heavy = is_overdue || packet.filters.iter().nth(FILTERS_PER_TURN_MAX).is_some();
                    blocking::run(is_heavy, || subscribe::unsubscribe(&self.hub, &self.session, packet));
                }
                Step::Authenticate(outcome) => ending = self.authenticate_again(outcome).err(),
                Step::Disconnect { with_will, session_expiry_s } => {
                    let will_action = if *with_will { WillAction::WithWill } else { WillAction::Clean };
                    let why = "client sent DISCONNECT".to_owned();
                    ending = Some(Ending { will_action, tell: None, why, session_expiry_s: *session_expiry_s });
                }
                Step::Nothing | Step::Credit | Step::Delivered { .. } => {}
            }
            rest = rest.get(burst..).unwrap_or_default();
        }
        self.abandon(rest);
        if !self.activity.acks.is_empty() {
            let mut state = self.session.lock();
            if let Err(violation) = pipeline::write_acks(&self.hub, &mut self.activity.acks, &mut state) {
                drop(state);
                ending.get_or_insert_with(|| self.violated(&violation));
            }
        }
        ending.map_or(Ok(()), Err)
    }

    /// Abandons the steps that are left when the connection ends. Their publishes count as never received.
    fn abandon(&self, steps: &[Step<'_>]) {
        for step in steps {
            if let Step::Publish { token: Some(token), .. } = step {
                self.session.lock().active.machine.abandon(*token);
            }
        }
    }

    fn violated(&self, violation: &Violation) -> Ending {
        self.hub.stats.counters.totals.violations.add(1);
        Ending::told(violation.reason, Some(format!("{} [{}]", violation.detail, violation.clause)))
    }

    /// Handles a step of a re-authentication (MQTT 5.0, 4.12.1). Other packets are still handled in the meantime.
    fn authenticate_again(&mut self, outcome: &Outcome<'_>) -> Result<(), Ending> {
        let ended = |reason| Ending::told(reason, Some("re-authentication failed".to_owned()));
        let method = self.session.lock().active.machine.authentication_method().unwrap_or_default().to_owned();
        match outcome.reason {
            ReasonCode::RE_AUTHENTICATE => {
                self.activity.exchange = Some(Box::new(Exchange::begin(&self.hub.access, &method).map_err(ended)?));
            }
            ReasonCode::CONTINUE_AUTHENTICATION if self.activity.exchange.is_some() => {}
            _ => return Err(ended(ReasonCode::PROTOCOL_ERROR)),
        }
        let Some(exchange) = &mut self.activity.exchange else { return Ok(()) };
        let data = outcome.properties.authentication_data().unwrap_or_default();
        let (reason, data) = match exchange.step(&self.hub.access, data).map_err(ended)? {
            Reply::Continue(data) => (ReasonCode::CONTINUE_AUTHENTICATION, data),
            Reply::Done(username, data) => {
                if self.identity.username.as_ref() != Some(&username) {
                    return Err(ended(ReasonCode::NOT_AUTHORIZED)); // the user cannot change
                }
                self.activity.exchange = None;
                (ReasonCode::SUCCESS, data)
            }
        };
        let mut state = self.session.lock();
        let active = &mut *state.active;
        active.machine.continue_authentication(reason, Some(&data), &mut active.outbox);
        Ok(())
    }

    /// Charges a read to the rate limits of the connection, and pauses reading if a limit is exceeded.
    fn slow_down(&mut self, publishes: u64, bytes: u64) {
        let Some(limiter) = &mut self.limiter else { return };
        let now_ms = self.hub.plane.clock.now_ms();
        let wait_ms = limiter.publishes.spend(publishes, now_ms).max(limiter.bytes.spend(bytes, now_ms));
        // A client that only acknowledges or pings does not pay for the others.
        let shared_ms = limiter.permit.as_ref().filter(|_| publishes > 0).map(|one| one.spend(publishes, now_ms));
        let wait_ms = wait_ms.max(shared_ms.unwrap_or(0));
        if wait_ms > 0 {
            limiter.is_paused = true;
            limiter.pause.as_mut().reset(self.hub.plane.clock.instant(now_ms + wait_ms).into());
        }
    }
}

impl<S> Drop for Connection<S> {
    /// Releases the session of a connection that is dropped early, because the runtime ends or the task panics.
    /// Otherwise no connection could open the session again.
    fn drop(&mut self) {
        if let Some(mut charges) = self.activity.take_charges() {
            charges.node.set(&self.hub.plane.budget, 0);
            charges.tenant.set(0);
        }
        if !self.has_let_go {
            let report = || {
                events::departed(&self.hub.access, &self.hub.shutdown, &self.session, &self.identity, events::CLOSED);
            };
            end::let_go(&self.hub, &self.session, WillAction::WithWill, None, report);
        }
    }
}

/// Wakes the task after the runtime has looked at the other sockets. A task that wakes itself gets dozens of turns
/// before that.
fn wake_after_others(cx: &mut Context<'_>) {
    // The first poll hands the waker to the scheduler, and is never ready.
    let _ = std::pin::pin!(tokio::task::yield_now()).poll(cx);
}
