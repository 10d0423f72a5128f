//! An established client connection. It is polled by hand, with no `select!` and no cancellation on the hot path.
//!
//! Each turn writes pending output, reads a few times, feeds each read to the session state machine and executes the
//! resulting steps (`work`), looks up retained messages, writes again, and sleeps. Other connections deliver into the
//! session, whose waker then wakes this connection.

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
    frontend::{cluster::Confirmation, storage::QueueId},
};
use primer_mqtt::{
    ReasonCode, Violation,
    codec::{
        self, DecodeOptions, Decoded, EndpointRole,
        packet::{Packet, ReasonPacket},
    },
    session::SessionStep,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf},
    time::{sleep, timeout},
};

use self::{
    activity::ActivitySlot,
    admitted::AdmittedClient,
    input::{is_overtaking, poll_read, read_waker, should_yield_to_others},
    limiter::ConnectionLimiter,
    link_use::{LinkAdmission, LinkUsage},
    steps::{PacketTally, ParseResult, STEPS, arrival, awaits_answers, burst_len, recycle},
};
use crate::{
    access::Identity,
    auth::scram::{ScramExchange, ScramReply},
    blocking,
    lifecycle::{end, events},
    limits::{
        BACKED_UP_READ_BYTES, FILTERS_PER_TURN_MAX, LAST_WAIT, LINGER, LINGER_AT_STOP, NODES_TIMEOUT,
        PROVISION_BYTES_MAX, READ_BUFFER_BYTES, READS_PER_TURN_MAX, STEPS_PER_CLOCK_READ, TURN_MS_MAX,
        WRITES_PER_FLUSH_MAX,
    },
    loops::BrokerName,
    publish::{ack_writer, arrival::PublishingClient, batch::PublishBatch, pipeline},
    replication::replicas,
    session::{
        SessionState, SharedSession, buffers, consume,
        disconnect_reason::{ConnectionEnd, WillAction},
        hub::Hub,
    },
    stats::traffic::AckTimer,
    subscription::{retained_replay, subscribe},
    timers::keep_alive,
    transport::{linger::drain, origin::ConnectionSlot},
};

thread_local! {
    /// Per-worker read buffer. Idle connections don't have one of their own.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BUFFER_BYTES]);
}

/// A client connection with an open session. `S` is the listener's byte stream.
#[derive(Debug)]
pub(crate) struct Connection<S> {
    pub(crate) hub: Arc<Hub>,
    stream: S,
    session: Arc<SharedSession>,
    identity: Arc<Identity>,
    rules: DecodeOptions,
    activity: ActivitySlot,
    /// Maximum time the client may stay silent, in milliseconds, or 0 for no limit. The housekeeper wakes the
    /// connection to check it.
    silence_ms_max: u32,
    /// True if data has been read since the last keep-alive check.
    has_heard: bool,
    limiter: Option<Box<ConnectionLimiter>>,
    /// Usage of the cluster links, or `None` outside a cluster.
    link_use: Option<Box<LinkUsage>>,
    /// The client's publish pattern. `None` if there is no store, or until a publish needs an acknowledgement.
    pattern: Option<Box<publish_pattern::PublishPattern>>,
    /// The session's queue in the store, or `None` if the session is not persistent.
    queue: Option<QueueId>,
    /// Name of the remote broker, if the client set the bridge bit.
    bridge: Option<BrokerName>,
    /// True until the first read of a turn that runs ahead of connections whose input arrived earlier.
    is_overtaking: bool,
    is_released: bool,
    /// The last value of [`BrokerSettings::reloads`](crate::settings::BrokerSettings::reloads) that this connection
    /// applied.
    reloads: u16,
    /// Keeps this connection included in the broker's and the listener's connection counts.
    counted: ConnectionSlot,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    pub(crate) fn new(hub: Arc<Hub>, stream: S, admitted: AdmittedClient, counted: ConnectionSlot) -> Self {
        let AdmittedClient { session, identity, terms, packet_bytes_max, reloads, permit, mut rest, .. } = admitted;
        rest.shrink_to_fit(); // usually empty, and the buffer of the handshake is not kept
        let limiter = ConnectionLimiter::of(&hub.settings, &hub.plane, permit);
        let (silence_ms_max, queue) = {
            let state = session.lock();
            (state.attachment.silence_ms_max(), state.durable.as_ref().map(|durable| durable.queue))
        };
        let bytes_max = if identity.is_provisioning() { PROVISION_BYTES_MAX } else { u32::MAX };
        let rules = DecodeOptions {
            role: EndpointRole::Server,
            version: Some(terms.version),
            max_packet_size: packet_bytes_max.min(bytes_max),
        };
        Self {
            bridge: terms
                .is_bridge
                .then(|| hub.loops.bridge_client_name(&hub.plane.node, hub.plane.clock.now_ms(), &identity.client_id)),
            stream,
            session,
            identity,
            rules,
            activity: ActivitySlot::new(rest),
            is_overtaking: false,
            silence_ms_max,
            has_heard: false,
            limiter,
            link_use: None,
            pattern: None,
            queue,
            is_released: false,
            reloads,
            counted,
            hub,
        }
    }

    /// Runs one turn. Returns an error when the connection must close.
    fn drive(&mut self, cx: &mut Context<'_>) -> Result<(), ConnectionEnd> {
        let was_overtaking = is_overtaking();
        self.is_overtaking = was_overtaking;
        if self.activity.is_vacant() {
            self.leave_idle();
        }
        if self.reloads != self.hub.settings.reloads() {
            self.apply_reload();
        }
        if self.activity.unconfirmed.is_some() {
            self.process_confirmations()?;
        }
        self.process_durable_commits()?;
        self.release_acknowledged();
        self.flush(cx);
        if !self.drain_before_close(cx)? {
            return Ok(());
        }
        let wants_more = self.read_some(cx)?;
        self.release_acknowledged();
        self.check_keep_alive(cx)?;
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
        let is_lost = self.activity.write_failure.is_some();
        let is_done = self.prepare_to_sleep(cx);
        // A publish that `should_yield_to_others` must be scheduled behind the tasks that are already ready. Only a
        // plain wake guarantees that.
        if wants_more && !was_overtaking {
            wake_after_others(cx);
        } else if wants_more || !is_done || is_lost {
            cx.waker().wake_by_ref();
        }
        Ok(())
    }

    /// Reallocates the memory that the connection and its session released while idle.
    #[cold]
    fn leave_idle(&mut self) {
        self.activity = ActivitySlot::new(Vec::new());
        if let Some(connected) = self.session.lock().attachment.connected_mut() {
            connected.is_idle = false;
        }
    }

    /// Looks up retained messages for new subscriptions, as long as the connection has capacity.
    ///
    /// A message published before the lookup reaches its topic is delivered twice, once live and once retained. The
    /// lookup therefore starts before the SUBACK is written to the socket.
    fn replay_retained(&self) {
        retained_replay::advance(&self.hub, &self.session);
    }

    /// Pulls messages from the queues that the client consumes.
    fn consume(&self, cx: &Context<'_>) {
        let mut state = self.session.lock();
        if state.consuming.is_some() {
            state.ensure_buffer();
            consume::advance(&self.hub, &mut state, cx, self.hub.plane.clock.now_ms());
        }
    }

    /// Writes the session's output until it is empty, the socket is full, or it is time to read again. In the last
    /// case, the remainder is picked up just before the connection sleeps. A write error does not close the connection
    /// here, because a DISCONNECT that the client sent before closing must still be read.
    fn flush(&mut self, cx: &mut Context<'_>) {
        let mut taken = 0;
        while self.activity.write_failure.is_none() {
            match self.write_out(cx) {
                Poll::Pending => {
                    self.discard_written();
                    self.mark_write_blocked();
                    return;
                }
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => {
                    self.activity.write_failure = Some(error.to_string());
                    return;
                }
            }
            self.activity.is_blocked = false;
            self.activity.writing.clear();
            self.activity.written = 0;
            let mut state = self.session.lock();
            state.attachment.set_unwritten(0, false);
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
            state.attachment.set_unwritten(bytes, false);
            state.attachment.record_traffic(bytes);
            state.traffic.bytes += bytes as u64;
            self.activity.gate = replicas::take_gate(&self.hub, &mut state);
            drop(state);
            if self.counted.listener().has_tls() {
                self.activity.last_packet_len = codec::last_packet_len(&self.activity.writing);
            }
            self.trace(&self.activity.writing);
        }
    }

    /// Records outgoing packets in the client's traces.
    #[inline]
    fn trace(&self, bytes: &[u8]) {
        if self.hub.diagnostics.watch.is_tracing() {
            let rules = DecodeOptions { role: EndpointRole::Client, max_packet_size: u32::MAX, ..self.rules };
            self.hub.diagnostics.watch.trace(self.hub.plane.clock.now_ms(), &self.identity.client_id, bytes, &rules);
        }
    }

    /// Writes all of the output taken from the session, and flushes any bytes the stream has buffered (TLS buffers; a
    /// plain socket does not).
    fn write_out(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let activity = &mut *self.activity;
        if activity.gate.as_ref().is_some_and(|gate| gate.wake_when_complete(cx.waker())) {
            return Poll::Pending;
        }
        while let Some(rest) = activity.writing.get(activity.written..).filter(|rest| !rest.is_empty()) {
            // Clients such as Home Assistant read one packet each time their socket becomes readable, but once TLS has
            // read a record, the packets in it no longer make the socket readable. Writing the last packet separately
            // puts it in its own record, which stays in the socket until the client has handled all the others.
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

    /// Discards already written bytes while the rest is pending, because only the rest is charged. The remainder is
    /// moved only if it is shorter than the written part.
    fn discard_written(&mut self) {
        let activity = &mut *self.activity;
        if activity.written > activity.writing.len() / 2 {
            activity.writing.drain(..activity.written);
            activity.written = 0;
        }
    }

    fn mark_write_blocked(&mut self) {
        self.session.lock().attachment.set_unwritten(self.activity.writing.len() - self.activity.written, true);
        self.activity.is_blocked = true;
    }

    /// Reads and handles input a bounded number of times. Returns true if there may be more.
    fn read_some(&mut self, cx: &mut Context<'_>) -> Result<bool, ConnectionEnd> {
        if self.activity.is_reading_paused() || self.is_ahead_of_store() {
            return Ok(false);
        }
        if std::mem::take(&mut self.activity.has_rest) {
            self.process_pending_input()?;
        }
        let mut begun_ms = None;
        for _ in 0..READS_PER_TURN_MAX {
            if self.is_paused(cx) || self.is_ahead_of_store() || self.activity.is_reading_paused() {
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
            // Each read records its time, so this check doesn't need to read the clock.
            let read_ms = self.session.heard_at_ms();
            if read_ms > *begun_ms.get_or_insert(read_ms) + TURN_MS_MAX {
                break;
            }
        }
        Ok(true)
    }

    /// Reads once and handles the input. Returns the number of bytes read.
    fn read_once(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, ConnectionEnd>> {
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
            let waker = self.activity.read_waker.get_or_insert_with(|| read_waker(cx.waker()));
            let n = match poll_read(&mut self.stream, waker, &mut free) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Err(ending)) => return Poll::Ready(Err(ending)),
                Poll::Ready(Ok(n)) => n,
            };
            self.hub.stats.counters.totals.received_bytes.add(n as u64);
            let bytes = scratch.get(..carried + n).unwrap_or_default();
            if std::mem::take(&mut self.is_overtaking) && carried == 0 && should_yield_to_others(bytes) {
                self.session.set_last_heard(self.hub.plane.clock.now_ms());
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

    fn process_pending_input(&mut self) -> Result<(), ConnectionEnd> {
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

    /// Saves a partial packet for the next read, and charges for its bytes.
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
            self.session.set_last_heard(self.hub.plane.clock.now_ms());
        }
        limiter.is_paused
    }

    fn check_keep_alive(&mut self, cx: &mut Context<'_>) -> Result<(), ConnectionEnd> {
        if std::mem::take(&mut self.has_heard) || !self.is_silent() {
            self.activity.last_wait = None;
            return Ok(());
        }
        // After the process has been suspended, timers fire before the runtime sees the pings waiting in the sockets.
        if self.poll_input_grace(cx) {
            return Ok(());
        }
        Err(ConnectionEnd::by_broker(ReasonCode::KEEP_ALIVE_TIMEOUT, None))
    }

    /// Returns true if the client has been silent for too long. Time during which reading is paused doesn't count.
    fn is_silent(&self) -> bool {
        if self.silence_ms_max == 0 {
            return false;
        }
        let is_paused = self.limiter.as_ref().is_some_and(|limiter| limiter.is_paused);
        if is_paused || self.is_ahead_of_store() || self.activity.is_reading_paused() {
            return false;
        }
        keep_alive::has_timed_out(self.session.heard_at_ms(), self.silence_ms_max, self.hub.plane.clock.now_ms())
    }

    /// Ends the turn and stores the waker in the session. Returns false if there is already more work to do.
    fn prepare_to_sleep(&mut self, cx: &Context<'_>) -> bool {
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
            // Checked after the flush, which may have freed space for more retained messages.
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
        self.session.update_capacity(&state);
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

/// Connection teardown: handles the remaining input, releases the session, and closes the socket without losing the
/// last packet.
impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Ends the connection if a close was requested or the socket is no longer writable. Everything the client has
    /// already sent is handled first, such as a publish or a DISCONNECT that cancels the will. Returns false while
    /// there may be more input.
    fn drain_before_close(&mut self, cx: &mut Context<'_>) -> Result<bool, ConnectionEnd> {
        let close = self.session.lock().must_close(&self.hub.shutdown);
        let is_ending = close.is_some() || self.activity.write_failure.is_some();
        if (is_ending || self.hub.shutdown.is_stopping()) && self.activity.last_bytes > 0 {
            if !self.read_final_input(cx)? {
                cx.waker().wake_by_ref();
                return Ok(false);
            }
            // A busy system may deliver the new CONNECT before the last packets of this connection.
            if close == Some(ReasonCode::SESSION_TAKEN_OVER) && self.poll_input_grace(cx) {
                return Ok(false);
            }
            self.activity.last_bytes = 0;
            if let Some(connected) = self.session.lock().attachment.connected_mut() {
                connected.is_input_drained = true;
            }
        }
        match (close, &self.activity.write_failure) {
            (Some(reason), _) => {
                if reason == ReasonCode::SESSION_TAKEN_OVER {
                    self.hub.stats.counters.totals.taken_over.add(1);
                }
                let is_expired =
                    reason == ReasonCode::NOT_AUTHORIZED && self.identity.is_expired(self.hub.plane.clock.unix_ms());
                Err(ConnectionEnd::by_broker(reason, is_expired.then(|| "credentials expired".to_owned())))
            }
            (None, Some(why)) => Err(ConnectionEnd::lost(why.clone())),
            (None, None) => Ok(true),
        }
    }

    /// Returns true during a short grace period, so input already received by the OS can still reach the connection.
    fn poll_input_grace(&mut self, cx: &mut Context<'_>) -> bool {
        let wait = self.activity.last_wait.get_or_insert_with(|| Box::pin(sleep(LAST_WAIT)));
        wait.as_mut().poll(cx).is_pending()
    }

    /// Reads and handles the input that has already arrived, ignoring the rate limit. Returns true once there is no
    /// more, or after a socket buffer's worth of bytes, so a client cannot hold on to its session by continuing to
    /// send.
    fn read_final_input(&mut self, cx: &mut Context<'_>) -> Result<bool, ConnectionEnd> {
        for _ in 0..READS_PER_TURN_MAX {
            if std::mem::take(&mut self.activity.has_rest) {
                self.process_pending_input()?;
            }
            if self.link_use.as_deref_mut().is_some_and(LinkUsage::stop_waiting) || self.activity.has_rest {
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
    async fn finish(mut self, ending: ConnectionEnd) {
        if self.hub.plane.node.cluster().is_some() {
            // If the process was suspended, another node may have published the will.
            self.session.lock().attachment.request_close(ReasonCode::UNSPECIFIED_ERROR);
            self.hub.replication.awake(&self.hub.plane.clock).await;
        }
        self.await_last_confirmation().await;
        self.await_store().await;
        let last = {
            let mut guard = self.session.lock();
            let state = &mut *guard;
            if let Some((reason, why)) = &ending.notice {
                let active = &mut *state.active;
                active.machine.disconnect(*reason, why.as_deref(), &mut active.outbox);
            }
            self.activity.gate =
                Confirmation::all(self.activity.gate.take().into_iter().chain(replicas::take_gate(&self.hub, state)));
            std::mem::take(&mut state.active.outbox)
        };
        self.trace(&last);
        self.is_released = true;
        self.limiter = None; // the limiter has the client's place in its quotas
        end::release_session(&self.hub, &self.session, ending.will_action, ending.session_expiry_s, || {
            events::disconnected(&self.hub, &self.session, &self.identity, &ending);
        });
        let sends_disconnect = ending.notice.is_some();
        let writing = std::mem::take(&mut self.activity.writing);
        let unwritten = writing.get(self.activity.written..).unwrap_or_default();
        let stream = &mut self.stream;
        let gate = self.activity.gate.take();
        let close = async {
            if let Some(gate) = gate {
                // Nodes never reject a notice.
                let _ = gate.wait().await;
            }
            stream.write_all(unwritten).await?;
            stream.write_all(&last).await?;
            stream.shutdown().await?;
            if sends_disconnect {
                drain(stream).await?;
            }
            io::Result::Ok(())
        };
        // Close the socket even if it is broken or too slow to accept the last packet.
        let linger = if self.hub.shutdown.is_stopping() { LINGER_AT_STOP } else { LINGER };
        if let Ok(Err(error)) = timeout(linger, close).await {
            tracing::trace!(%error, "failed to flush connection before closing");
        }
    }
}

/// Cluster link accounting.
impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Decides how to handle a read of `len` bytes, and assigns the user's share to the batch.
    fn admit_to_links(&mut self, batch: &mut PublishBatch<'_>, len: usize) -> LinkAdmission {
        let Some(cluster) = self.hub.plane.node.cluster() else { return LinkAdmission::default() };
        let first_use = || Box::new(LinkUsage::new(self.hub.tenants.link_share(&self.identity)));
        self.link_use.get_or_insert_with(first_use).admit(cluster, batch, len)
    }

    /// Pauses reading until the user's share is renewed.
    fn await_link_share(&mut self) {
        let Some((cluster, own)) = self.hub.plane.node.cluster().zip(self.link_use.as_mut()) else { return };
        own.wait(cluster).into_iter().for_each(|renewed| self.activity.pause_until(renewed));
    }
}

/// Applies reloads to an open connection. The limits announced in its CONNACK don't change.
impl<S> Connection<S> {
    /// Applies the current rate limits and quotas, and closes the connection if its listener might now reject the
    /// client.
    #[cold]
    fn apply_reload(&mut self) {
        let hub = &*self.hub;
        self.reloads = hub.settings.reloads(); // first, so that a further reload is not missed
        let permit = hub.access.quotas.keep(&hub.settings.options(), &self.identity);
        let has_other_rules = self.counted.listener().has_realm_changed(&hub.access, &self.identity);
        if self.limiter.as_ref().is_some_and(|limiter| limiter.is_paused) {
            self.session.set_last_heard(hub.plane.clock.now_ms()); // the client was not read, so it was not silent
        }
        self.limiter = ConnectionLimiter::of(&hub.settings, &hub.plane, permit);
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

/// Publishes and subscriptions that are waiting for other nodes.
impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Acknowledges the publishes and subscriptions that all nodes have confirmed.
    fn process_confirmations(&mut self) -> Result<(), ConnectionEnd> {
        let has_acks = self.activity.apply_confirmations();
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
            written = ack_writer::write_acks(&hub, &mut self.activity.acks, state);
        }
        drop(guard);
        if has_acks {
            self.record_response_time();
        }
        written.map_err(|violation| self.violated(&violation))?;
        if has_suback {
            self.replay_retained();
        }
        Ok(())
    }

    /// Waits for other nodes to confirm a closing connection's last publishes, so the next connection finds none
    /// outstanding in the session.
    async fn await_last_confirmation(&mut self) {
        let Some(unconfirmed) = &self.activity.unconfirmed else { return };
        let all: Vec<Arc<Confirmation>> =
            unconfirmed.publishes.iter().map(|(confirmation, _)| Arc::clone(confirmation)).collect();
        let all_answers = async {
            for confirmation in all {
                // The outcome is handled below.
                let _ = confirmation.wait().await;
            }
        };
        // The connection closes even if this times out.
        let _ = timeout(NODES_TIMEOUT, all_answers).await;
        if self.activity.apply_confirmations() {
            let hub = Arc::clone(&self.hub);
            let mut guard = self.session.lock();
            // The connection is already closing, so a rejection needs no DISCONNECT.
            let _ = ack_writer::write_acks(&hub, &mut self.activity.acks, &mut guard);
        }
    }
}

/// Input processing.
impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Handles all complete packets. Returns the number of bytes consumed.
    fn work(&mut self, bytes: &[u8]) -> Result<usize, ConnectionEnd> {
        let hub = Arc::clone(&self.hub);
        let mut batch = PublishBatch::for_read(&hub, Arc::clone(&self.identity), bytes);
        let admission = self.admit_to_links(&mut batch, bytes.len());
        self.session.set_last_heard(batch.now_ms);
        self.has_heard = true;
        let mut used = 0;
        let mut tally = PacketTally::default();
        let result = loop {
            let mut steps = recycle(STEPS.take());
            let answerable_before = tally.ackable_publishes();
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
            // Flushing makes TCP acknowledge the input, which the client's next packet may be waiting for.
            self.activity.is_unflushed |= parsed.awaits_answers;
            self.observe_pattern(&mut batch, tally.ackable_publishes() - answerable_before);
            let is_overdue = used > parsed.used && batch.is_overdue(&hub.plane);
            let mut result = blocking::run(is_overdue, || self.execute_steps(&mut batch, &steps));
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
        self.apply_rate_limits(tally.publishes.iter().sum(), used as u64);
        result.map(|()| used)
    }

    /// Updates the batch's patience after `new` QoS 1 and 2 publishes. This only matters if there is a store.
    fn observe_pattern(&mut self, batch: &mut PublishBatch<'_>, new: u64) {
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
        admission: LinkAdmission,
        steps: &mut Vec<SessionStep<'b>>,
        tally: &mut PacketTally,
        now_ms: u64,
    ) -> ParseResult {
        let mut parsed = ParseResult::default();
        let mut guard = self.session.lock();
        let state = &mut *guard;
        state.ensure_buffer();
        let mut got_credit = false;
        let publishes = tally.publishes.iter().sum::<u64>();
        let packets_max = PublishBatch::packets_max(&self.hub);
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
                Ok(SessionStep::Nothing) => {}
                Ok(SessionStep::Credit) => got_credit = true,
                Ok(step) => {
                    // Packets after a SUBSCRIBE are handled after the SUBACK, which may have to wait for other nodes.
                    let is_last = matches!(step, SessionStep::Disconnect { .. })
                        || matches!(step, SessionStep::Subscribe(_)) && self.hub.plane.node.cluster().is_some();
                    tally.topic_bytes += arrival(&step).map_or(0, |arrived| arrived.incoming.topic.len());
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
            self.session.update_capacity(state);
        }
        parsed.awaits_answers = awaits_answers(state);
        state.account_aliases(&self.hub.plane);
        state.attachment.record_traffic(parsed.used);
        state.traffic.add_read(parsed.used, tally.publishes.iter().sum::<u64>() - publishes);
        if tally.ackable_publishes() > 0 {
            self.sample_ack_latency(state, steps);
        }
        parsed.violation = parsed.violation.or_else(|| self.check_slow_reader(state));
        parsed
    }

    /// Starts measuring the acknowledgement latency of one of the publishes, unless a measurement is already running.
    fn sample_ack_latency(&self, state: &mut SessionState, steps: &[SessionStep<'_>]) {
        if let Some(connected) = state.attachment.connected_mut().filter(|connected| connected.ack_timer.is_none()) {
            connected.ack_timer = AckTimer::sample(steps, self.activity.acks.len());
        }
    }

    /// Returns a violation if the client is not reading its responses.
    fn check_slow_reader(&self, state: &SessionState) -> Option<Violation> {
        state.has_unread_overflow(&self.hub.settings).then(|| {
            self.hub.stats.counters.totals.slow_closed.add(1);
            let detail = "client is sending requests without reading the responses";
            Violation::with(ReasonCode::QUOTA_EXCEEDED, "MQTT5 4.13.1", detail)
        })
    }

    /// Routes publishes and changes subscriptions without the session's lock, then writes the acknowledgements
    /// that are ready.
    fn execute_steps(&mut self, batch: &mut PublishBatch<'_>, steps: &[SessionStep<'_>]) -> Result<(), ConnectionEnd> {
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
                SessionStep::Publish { .. } => {
                    let mut arrivals = Vec::with_capacity(burst); // a filter hides the length
                    arrivals.extend(rest.iter().take(burst).filter_map(arrival));
                    let is_late = self.activity.last_bytes == 0 && self.hub.shutdown.is_stopping();
                    let from = PublishingClient {
                        session: &self.session,
                        identity: &self.identity,
                        queue: self.queue,
                        is_late,
                        bridge: self.bridge,
                    };
                    let acks = &mut self.activity.acks;
                    blocking::run(is_overdue, || pipeline::publish(&self.hub, batch, acks, &from, &arrivals));
                }
                SessionStep::Subscribe(packet) => {
                    let is_heavy = is_overdue || packet.filters.iter().nth(FILTERS_PER_TURN_MAX).is_some();
                    let held = blocking::run(is_heavy, || {
                        subscribe::subscribe(&self.hub, &self.session, &self.identity, packet)
                    });
                    held.into_iter().for_each(|held| self.activity.hold_suback(held));
                }
                SessionStep::Unsubscribe(packet) => {
                    let is_heavy = is_overdue || packet.filters.iter().nth(FILTERS_PER_TURN_MAX).is_some();
                    blocking::run(is_heavy, || subscribe::unsubscribe(&self.hub, &self.session, packet));
                }
                SessionStep::Authenticate(outcome) => ending = self.reauthenticate(outcome).err(),
                SessionStep::Disconnect { with_will, session_expiry_s } => {
                    let will_action = if *with_will { WillAction::WithWill } else { WillAction::Clean };
                    let why = "client sent DISCONNECT".to_owned();
                    ending =
                        Some(ConnectionEnd { will_action, notice: None, why, session_expiry_s: *session_expiry_s });
                }
                SessionStep::Nothing | SessionStep::Credit | SessionStep::Delivered { .. } => {}
            }
            rest = rest.get(burst..).unwrap_or_default();
        }
        self.abandon(rest);
        if !self.activity.acks.is_empty() {
            let mut state = self.session.lock();
            if let Err(violation) = ack_writer::write_acks(&self.hub, &mut self.activity.acks, &mut state) {
                drop(state);
                ending.get_or_insert_with(|| self.violated(&violation));
            }
        }
        ending.map_or(Ok(()), Err)
    }

    /// Abandons the remaining steps when the connection closes. Their publishes are treated as never received.
    fn abandon(&self, steps: &[SessionStep<'_>]) {
        for step in steps {
            if let SessionStep::Publish { token: Some(token), .. } = step {
                self.session.lock().active.machine.abandon(*token);
            }
        }
    }

    fn violated(&self, violation: &Violation) -> ConnectionEnd {
        self.hub.stats.counters.totals.violations.add(1);
        ConnectionEnd::by_broker(violation.reason, Some(format!("{} [{}]", violation.detail, violation.clause)))
    }

    /// Handles a step of a re-authentication (MQTT 5.0, 4.12.1). Other packets are still handled in the meantime.
    fn reauthenticate(&mut self, outcome: &ReasonPacket<'_>) -> Result<(), ConnectionEnd> {
        let ended = |reason| ConnectionEnd::by_broker(reason, Some("re-authentication failed".to_owned()));
        let method =
            self.session.lock().active.machine.inspect().authentication_method().unwrap_or_default().to_owned();
        match outcome.reason {
            ReasonCode::RE_AUTHENTICATE => {
                self.activity.exchange =
                    Some(Box::new(ScramExchange::begin(&self.hub.access, &method).map_err(ended)?));
            }
            ReasonCode::CONTINUE_AUTHENTICATION if self.activity.exchange.is_some() => {}
            _ => return Err(ended(ReasonCode::PROTOCOL_ERROR)),
        }
        let Some(exchange) = &mut self.activity.exchange else { return Ok(()) };
        let data = outcome.properties.authentication_data().unwrap_or_default();
        let (reason, data) = match exchange.step(&self.hub.access, data).map_err(ended)? {
            ScramReply::Continue(data) => (ReasonCode::CONTINUE_AUTHENTICATION, data),
            ScramReply::Done(username, data) => {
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

    /// Charges a read against the connection's rate limits, and pauses reading if one is exceeded.
    fn apply_rate_limits(&mut self, publishes: u64, bytes: u64) {
        let Some(limiter) = &mut self.limiter else { return };
        let now_ms = self.hub.plane.clock.now_ms();
        let wait_ms = limiter.publishes.spend(publishes, now_ms).max(limiter.bytes.spend(bytes, now_ms));
        // A client that only sends acks or pings is not throttled for other clients' traffic.
        let shared_ms = limiter.permit.as_ref().filter(|_| publishes > 0).map(|permit| permit.spend(publishes, now_ms));
        let wait_ms = wait_ms.max(shared_ms.unwrap_or(0));
        if wait_ms > 0 {
            limiter.is_paused = true;
            limiter.pause.as_mut().reset(self.hub.plane.clock.instant(now_ms + wait_ms).into());
        }
    }
}

impl<S> Drop for Connection<S> {
    /// Releases the session if the connection is dropped early, because the runtime shut down or the task panicked.
    /// Otherwise the session could never be reopened.
    fn drop(&mut self) {
        if let Some(mut charges) = self.activity.take_charges() {
            charges.node.set(&self.hub.plane.budget, 0);
            charges.tenant.set(0);
        }
        if !self.is_released {
            let report = || {
                events::notify_device_disconnect(
                    &self.hub.access,
                    &self.hub.shutdown,
                    &self.session,
                    &self.identity,
                    events::CLOSED,
                );
            };
            end::release_session(&self.hub, &self.session, WillAction::WithWill, None, report);
        }
    }
}

/// Wakes the task after the runtime has polled the other sockets. A task that wakes itself directly gets dozens of
/// turns before that happens.
fn wake_after_others(cx: &mut Context<'_>) {
    // The first poll hands the waker to the scheduler and always returns `Pending`.
    let _ = std::pin::pin!(tokio::task::yield_now()).poll(cx);
}
