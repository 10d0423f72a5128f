//! An open MQTT connection to a remote. Each iteration reads, acknowledges, dequeues from the outbox, checks timers and
//! writes.

mod context;
mod denied_filters;
mod ending;
mod oversized;
mod pending_acks;
mod poison;
mod qos2_store;
mod receiver;
mod refill;
mod retained_replay;
mod socket;
mod subscribing;
mod subscriptions;
mod window;

use std::{
    hash::BuildHasher,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use primer::{Delivery, drops::reason_of};
use primer_broker::bridging::{IncomingPublish, LoopMark};
use primer_core::{
    commit::{self, Refused},
    quantity::time_text,
    stable_hash::stable_hash,
    topic::check_topic,
};
use primer_mqtt::{
    ReasonCode, Violation,
    codec::{
        self, AckKind, DecodeOptions, Decoded, EndpointRole, encode_ack,
        packet::{Ack, Packet, PacketId, QoS, ReasonPacket},
        properties::{PropertiesBuf, Property},
        publish::PublishFrame,
    },
    session::{AliasUse, AliasesOut, InboundPublish, PublishToken, SessionStep, TopicRef},
};
use tokio::time::{Instant, Sleep, sleep_until, timeout};

use self::{
    context::{LinkContext, SendBlocker, prefetch, rates},
    denied_filters::SuspectFilters,
    ending::{LinkEnd, disconnected_by_remote, lost, violated},
    pending_acks::{LAZY_PART, PendingAcks},
    poison::PoisonTracker,
    qos2_store::{Direction, Qos2Store},
    receiver::LinkReceiver,
    refill::WindowRefill,
    retained_replay::RetainedReplay,
    socket::LinkSocket,
    subscriptions::RemoteSubscriptions,
    window::{ExpectedAck, FailureHistory, InFlightPacket, SendWindow},
};
pub(crate) use self::{ending::GracefulClose, qos2_store::EXCHANGES};
use crate::{
    bridge::{Bridge, LinkDirectives, pause_after},
    cloud::CloudLimits,
    handshake::{self, OpenedConnection},
    limits::{
        ANSWERS_BYTES_MAX, BACKLOG_SILENCE, DRAIN, EXCHANGES_V3_MAX, LARGE_BYTES, OPEN_PUBLISHES_MAX, OUTPUT_BYTES,
        PRECEDENCE, REVIEW, STALL_PAUSE, TURNS_MAX, UPKEEP,
    },
    outbox::LaneConsumers,
    plan::qos_of,
    rate_limit::Throttle,
    reconnect::LinkFailure,
    status::Phase,
    triage::{RejectionKind, RemoteRejection, SendAttempt, Triage},
};

/// How long to wait for the remote to close the connection after DISCONNECT. Closing first could lose the final
/// packets.
const LINGER: Duration = Duration::from_millis(500);

/// Problem key used when the remote asks the bridge to try again later.
const REFUSING: &str = "refusing";

fn hash(value: impl std::hash::Hash) -> u64 {
    foldhash::quality::FixedState::default().hash_one(value)
}

/// State carried over from one of a runner's connections to the next.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// Address and client ID of the session that `window` and `received` belong to.
    session: Option<String>,
    window: SendWindow<SendAttempt>,
    /// Packet IDs and fingerprints of incoming exchanges that are still awaiting PUBREL.
    received: Vec<(PacketId, Option<u32>)>,
    unstored: PendingAcks,
    throttle: Throttle,
    poison: PoisonTracker,
    suspects: SuspectFilters,
    /// Earliest time to request the retained messages again on a resumed session.
    refresh_at: Option<Instant>,
    /// Number of consecutive connections that timed out before any response.
    timeouts: u32,
    /// How long to pause after this broker rejects a message from the remote.
    stall: Duration,
    /// True if the cluster was [split](is_split) when the previous connection ended.
    was_split: bool,
    /// True if this side closed the previous connection, so there is no reason to suspect that the remote crashed.
    has_left: bool,
}

/// Returns true if any node is unresponsive. That node may also be running the bridge, using the same remote session.
fn is_split(bridge: &Bridge) -> bool {
    bridge
        .broker
        .node()
        .cluster()
        .is_some_and(|cluster| !cluster.brokers().iter().all(primer::frontend::cluster::Peer::is_steady))
}

pub(crate) struct BridgeLink<'l> {
    context: LinkContext<'l>,
    memory: &'l mut Memory,
    triage: &'l mut Triage,
    socket: LinkSocket,
    lanes: LaneConsumers,
    refill: WindowRefill,
    aliases: AliasesOut,
    exchanges: Qos2Store,
    receiver: LinkReceiver,
    subscriptions: RemoteSubscriptions,
    /// Messages that the remote acknowledged during this iteration.
    acknowledged: Vec<Delivery>,
    /// Number of messages completed on this connection.
    finished: usize,
    /// Scratch buffer for message properties.
    properties: Vec<u8>,
    times: LinkTimestamps,
    /// Output position of the unanswered PINGREQ, and when the link started waiting for the response.
    ping: Option<(u64, Instant)>,
    /// True once the remote has answered a PINGREQ.
    is_proven: bool,
    closing: Option<GracefulClose>,
    has_sent_disconnect: bool,
    timer: Pin<Box<Sleep>>,
    /// Earliest wakeup time requested during the current iteration.
    wake_at: Instant,
}

#[derive(Debug)]
struct LinkTimestamps {
    opened: Instant,
    /// `opened`, in milliseconds since the Unix epoch.
    opened_unix_ms: u64,
    heard: Instant,
    wrote: Instant,
    /// Time of the last message in either direction.
    message: Instant,
    /// When the link started waiting for a response to the oldest packet.
    waiting: Instant,
    upkeep: Instant,
    review: Instant,
}

impl LinkTimestamps {
    fn new(now: Instant, opened_unix_ms: u64) -> Self {
        let upkeep = now + UPKEEP;
        Self { opened: now, opened_unix_ms, heard: now, wrote: now, message: now, waiting: now, upkeep, review: now }
    }
}

impl<'l> BridgeLink<'l> {
    pub(crate) fn new(
        bridge: &'l Bridge,
        index: usize,
        orders: &LinkDirectives,
        opened: OpenedConnection,
        session: String,
        memory: &'l mut Memory,
        triage: &'l mut Triage,
    ) -> Self {
        let OpenedConnection { stream, rest, terms } = opened;
        let plan = &orders.plan;
        let now = Instant::now();
        let mut exchanges = Qos2Store::new(bridge.broker.node(), &bridge.name, index, &session, terms.keeps_session);
        exchanges.tidy(terms.is_resumed);
        if index == 0 {
            let is_fragile = terms.name.is_foreign() && terms.cloud == CloudLimits::NONE && !memory.has_left;
            bridge.record_session(terms.keeps_session && !terms.is_resumed, is_fragile || !terms.keeps_session);
            bridge.record_connection();
        }
        if memory.session.as_ref() != Some(&session) {
            memory.window = SendWindow::default();
            exchanges
                .stored(Direction::Out)
                .for_each(|(id, key)| memory.window.remember(key, Some(id), FailureHistory::default()));
            memory.received = exchanges.stored(Direction::In).map(|(id, value)| (id, Some(value as u32))).collect();
        }
        let has_exchanges = plan.out.iter().any(|route| route.qos == QoS::ExactlyOnce);
        if has_exchanges && (memory.was_split || is_split(bridge)) {
            memory.window.handle_shared_session();
        }
        let received = std::mem::take(&mut memory.received).into_iter().filter(|_| terms.is_resumed);
        let released = memory.window.begin(terms.is_resumed, has_exchanges);
        let lanes = LaneConsumers::new(&orders.lanes, prefetch(plan, &terms));
        let own = bridge.broker.name();
        let notify_topic = plan.notify_topic(&bridge.client_id(plan, 0));
        let mut link = Self {
            socket: LinkSocket::new(stream, rest),
            refill: WindowRefill::default(),
            aliases: AliasesOut::new(terms.aliases_max),
            exchanges,
            receiver: LinkReceiver::new(bridge, plan, &terms, received),
            subscriptions: RemoteSubscriptions::new(bridge, index, &session, plan, &terms, lanes.backlog()),
            lanes,
            acknowledged: Vec::new(),
            finished: 0,
            properties: Vec::new(),
            times: LinkTimestamps::new(now, bridge.broker.node().backend().clock().unix_ms()),
            ping: None,
            is_proven: false,
            closing: None,
            has_sent_disconnect: false,
            timer: Box::pin(sleep_until(now)),
            wake_at: now,
            context: LinkContext { bridge, index, plan: Arc::clone(plan), terms, own, notify_topic },
            memory,
            triage,
        };
        link.triage.handle_connect(now);
        link.memory.session = Some(session);
        released.into_iter().for_each(|id| link.release(now, id));
        link.notify(now, b"1", QoS::AtLeastOnce);
        link
    }

    /// Switches to a new plan that [connects like](crate::plan::BridgePlan::connects_like) the current one.
    pub(crate) fn follow(&mut self, orders: &LinkDirectives, is_retry: bool) {
        self.context.plan = Arc::clone(&orders.plan);
        self.lanes.change(&orders.lanes, prefetch(&self.context.plan, &self.context.terms));
        self.subscriptions.is_due = true;
        if is_retry {
            self.lanes.hurry(Instant::now());
            self.lanes.close();
            self.triage.reset();
            self.memory.poison = PoisonTracker::default();
            self.memory.suspects.hurry();
            self.receiver.hurry();
        }
    }

    pub(crate) fn close(&mut self, closing: GracefulClose) {
        self.closing = Some(closing);
    }

    /// Runs the link until it ends. Cancel safe.
    pub(crate) async fn run(&mut self) -> LinkEnd {
        std::future::poll_fn(|cx| self.poll(cx).map_or_else(Poll::Ready, |()| Poll::Pending)).await
    }

    /// Puts all in-flight messages back in the outbox. Returns a description of the failure and what it means for the
    /// next attempt.
    pub(crate) async fn end(mut self, ending: LinkEnd) -> Option<(String, LinkFailure)> {
        self.settle();
        self.lanes.close();
        self.memory.was_split = is_split(self.context.bridge);
        self.memory.has_left = matches!(ending, LinkEnd::Closed);
        let is_hang_up = matches!(ending, LinkEnd::HungUp(_));
        let (messages, culprit) = self.memory.window.end(is_hang_up, |attempt| redelivery_key(attempt));
        let is_blamed = is_hang_up && (culprit.is_some() || !messages.is_empty()) && self.memory.poison.is_isolated();
        for filter in self.subscriptions.unanswered().filter(|_| is_hang_up) {
            self.memory.suspects.handle_hang_up(Instant::now(), filter.clone());
        }
        let is_blamed = is_blamed || self.subscriptions.is_probing && self.subscriptions.has_pending_requests();
        let has_progress = self.finished > 0 && !messages.is_empty();
        self.context.bridge.counters.lock().again += messages.len() as u64;
        messages.into_iter().for_each(|attempt| self.triage.handle_unanswered(attempt));
        culprit.into_iter().for_each(|attempt| self.handle_hang_up(attempt));
        self.finish_receiving().await;
        let lost = LinkFailure::Lost(self.times.opened.elapsed());
        match ending {
            LinkEnd::Closed => None,
            LinkEnd::HungUp(why) if is_blamed || has_progress => Some((why, LinkFailure::Interrupted)),
            LinkEnd::Stalled(why) => Some((why, LinkFailure::Interrupted)),
            LinkEnd::TakenOver => Some((
                "session taken over by another client with the same client ID".to_owned(),
                LinkFailure::TakenOver,
            )),
            LinkEnd::TimedOut(why) if has_progress => Some((why, LinkFailure::Interrupted)),
            LinkEnd::TimedOut(why) => {
                self.memory.timeouts += u32::from(self.finished == 0);
                Some((why, LinkFailure::Failed))
            }
            LinkEnd::HungUp(why) | LinkEnd::Other(why) => Some((why, lost)),
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Result<(), LinkEnd> {
        for _ in 0..TURNS_MAX {
            let now = Instant::now();
            self.wake_at = self.times.upkeep;
            let has_progress = match self.drive(cx, now) {
                Err(_) if self.has_sent_disconnect => {
                    return Err(self.receiver.stall().map_or(LinkEnd::Closed, LinkEnd::Stalled));
                }
                other => other?,
            };
            if has_progress {
                continue;
            }
            if self.wake_at < self.timer.deadline() || self.timer.is_elapsed() {
                self.timer.as_mut().reset(self.wake_at);
            }
            if self.timer.as_mut().poll(cx).is_pending() {
                self.report();
                return Ok(());
            }
        }
        self.report();
        cx.waker().wake_by_ref();
        Ok(())
    }

    fn drive(&mut self, cx: &mut Context<'_>, now: Instant) -> Result<bool, LinkEnd> {
        let mut has_progress = self.read(cx, now)?;
        self.settle();
        if !self.has_sent_disconnect {
            has_progress |= self.ack_committed_publishes(cx, now);
            self.subscribe(now);
            has_progress |= self.send_messages(cx, now);
        }
        Delivery::ack_all(self.acknowledged.drain(..));
        self.check_timers(now)?;
        Ok(self.write(cx, now)? || has_progress)
    }

    /// Removes the messages that the remote has acknowledged from the outbox.
    fn settle(&mut self) {
        let count = self.acknowledged.len();
        Delivery::ack_all(self.acknowledged.drain(..));
        self.memory.unstored.add(self.context.bridge.broker.node(), count);
    }

    fn write(&mut self, cx: &mut Context<'_>, now: Instant) -> Result<bool, LinkEnd> {
        let before = self.socket.written;
        if let Poll::Ready(Err(error)) =
            self.socket.poll_write(cx, self.context.bridge.broker.node(), &mut self.exchanges.is_dirty)
        {
            if error.kind() == std::io::ErrorKind::Other {
                return Err(LinkEnd::Other(error.to_string()));
            }
            // The final acknowledgments and the disconnect reason may still be in the socket buffer.
            while self.read(cx, now)? {}
            return Err(lost(&error));
        }
        if self.socket.written == before {
            return Ok(false);
        }
        // A packet that is still being written can't have been answered yet.
        self.times.wrote = now;
        if self.memory.window.flights().front().is_some_and(|oldest| oldest.end > before) {
            self.times.waiting = now;
        }
        self.ping.iter_mut().filter(|(end, _)| *end > before).for_each(|(_, since)| *since = now);
        Ok(true)
    }

    /// Returns true if `at` has been reached. Otherwise, schedules a wakeup for that time.
    fn is_due_or_schedule(&mut self, now: Instant, at: Instant) -> bool {
        if now < at {
            self.wake_at = self.wake_at.min(at);
        }
        now >= at
    }

    fn check_timers(&mut self, now: Instant) -> Result<(), LinkEnd> {
        // The link may just be slow, so allow more time on each attempt.
        let patience =
            self.context.plan.definition.ack_timeout.0 * (1 << self.memory.timeouts.saturating_sub(1).min(3));
        let silent =
            |what| Err(LinkEnd::TimedOut(format!("no {what} received within {} (`ack_timeout`)", time_text(patience))));
        if !self.memory.window.flights().is_empty() && self.is_due_or_schedule(now, self.times.waiting + patience) {
            return silent("acknowledgement");
        }
        let keep_alive = self.context.terms.keep_alive;
        let ping = self.ping;
        let is_alive = !keep_alive.is_zero() && !self.has_sent_disconnect;
        match ping {
            Some((_, since)) if self.is_due_or_schedule(now, since.max(self.times.heard) + patience) => {
                return silent("PINGRESP");
            }
            None if !keep_alive.is_zero()
                && self.is_due_or_schedule(now, self.times.heard.min(self.times.wrote) + keep_alive) =>
            {
                self.send_ping(now);
            }
            // The response may be stuck behind a large packet. Keep pinging so that the remote doesn't consider the
            // link dead.
            Some(_)
                if is_alive
                    && self.socket.is_flushed()
                    && self.is_due_or_schedule(now, self.times.wrote + keep_alive) =>
            {
                self.send(&Packet::PingReq);
            }
            _ => {}
        }
        if !self.memory.window.flights().is_empty() && self.is_due_or_schedule(now, self.times.review) {
            self.times.review = now + REVIEW;
            self.wake_at = now;
            self.lanes.review();
        }
        if now >= self.times.upkeep {
            self.times.upkeep = now + UPKEEP;
            self.wake_at = now;
            self.subscriptions.is_due = true;
            self.memory.window.forget_unfinished().into_iter().for_each(|id| self.release(now, id));
        }
        let idle_at = self.context.plan.definition.lazy.map(|lazy| self.times.message + lazy.idle.0);
        let is_idle = idle_at.is_some_and(|at| self.is_due_or_schedule(now, at))
            && self.subscriptions.is_ready
            && self.lanes.backlog() == 0;
        if self.closing.is_none()
            && (is_idle || self.receiver.reconnect_at().is_some_and(|at| self.is_due_or_schedule(now, at)))
        {
            self.close(GracefulClose::soon());
        }
        self.closing.map_or(Ok(()), |closing| self.continue_closing(now, closing))
    }

    fn continue_closing(&mut self, now: Instant, closing: GracefulClose) -> Result<(), LinkEnd> {
        let is_late = self.is_due_or_schedule(now, closing.until);
        if self.has_sent_disconnect {
            let is_over =
                is_late || self.socket.is_flushed() && self.is_due_or_schedule(now, self.times.wrote + LINGER);
            return if is_over { Err(LinkEnd::Closed) } else { Ok(()) };
        }
        let is_quiet = self.memory.window.flights().is_empty() && self.receiver.is_quiet();
        if is_late || is_quiet && !(closing.sends_backlog && self.lanes.backlog() > 0) {
            self.notify(now, b"0", QoS::AtMostOnce);
            let mut properties = PropertiesBuf::new();
            properties.extend(
                (closing.ends_session && self.context.terms.keeps_session).then_some(Property::SessionExpiry(0)),
            );
            if closing.ends_session {
                self.unsubscribe_all(now);
            }
            self.send(&Packet::Disconnect(ReasonPacket {
                reason: ReasonCode::SUCCESS,
                properties: properties.as_properties(),
            }));
            self.has_sent_disconnect = true;
            self.closing = Some(GracefulClose { until: now + 2 * LINGER, ..closing });
            self.wake_at = now;
        }
        Ok(())
    }

    fn send_ping(&mut self, now: Instant) {
        if self.ping.is_none() && !self.has_sent_disconnect {
            self.send(&Packet::PingReq);
            self.ping = Some((self.socket.end(), now));
        }
    }

    fn send(&mut self, packet: &Packet<'_>) {
        self.context.encode(packet, &mut self.socket.output);
    }

    fn report(&self) {
        self.context.show(|state| {
            state.in_flight = self.memory.window.flights().len();
            self.triage.report(&mut state.problems);
            if self.subscriptions.is_ready {
                state.phase = Phase::Connected;
                state.error = None;
            }
        });
    }
}

/// Sending messages from the outbox and handling the remote's responses.
impl BridgeLink<'_> {
    /// Sends as many messages as the window, rate limit and output buffer allow. Returns true if any message was
    /// dequeued.
    fn send_messages(&mut self, cx: &Context<'_>, now: Instant) -> bool {
        let held = Duration::from_millis(self.context.bridge.broker.held_ms());
        let is_stopped = self.subscriptions.is_probing || self.closing.is_some_and(|closing| !closing.sends_backlog);
        if is_stopped || !self.is_due_or_schedule(now, now + held) {
            return false;
        }
        let offered = usize::from(self.context.terms.window);
        if self.refill.is_waiting(cx, offered.saturating_sub(self.memory.window.flights().len()), offered) {
            return false;
        }
        self.context.own = self.context.bridge.broker.name();
        let node = self.context.bridge.broker.node();
        let window = usize::from(handshake::window(&self.context.plan, self.context.version()));
        let mut taken = 0;
        let unstored = self.memory.unstored.count(node);
        // mosquitto holds back its acknowledgments until TCP has acknowledged the first one (Nagle's algorithm). Unless
        // that first one lets another message out or triggers a commit, both sides stall for the 40 ms of a delayed
        // ACK.
        let reserve = if self.context.version().is_v5() { 0 } else { window / LAZY_PART };
        let flights_max = offered.min(window - reserve);
        let now_ms = node.backend().clock().now_ms();
        while self.socket.output.len() < OUTPUT_BYTES && taken < OUTPUT_BYTES / 16 {
            let flights = self.memory.window.flights();
            if flights.len() + unstored >= window {
                self.memory.unstored.wait_for_capacity(cx, node, window);
                break;
            }
            let is_full = flights.len() >= flights_max || flights.back().is_some_and(|last| last.history.is_suspect);
            if is_full || self.memory.throttle.wait_until(now).is_some_and(|at| !self.is_due_or_schedule(now, at)) {
                break;
            }
            let messages = || self.memory.window.flights().iter().filter_map(|flight| flight.message.as_ref());
            let is_busy = |queue: &str| messages().any(|message| message.queue() == queue);
            let Some(attempt) = self.triage.next(cx, now, &mut self.lanes, is_busy) else {
                self.triage.deadline().into_iter().for_each(|at| self.wake_at = self.wake_at.min(at));
                break;
            };
            match self.publish(now, now_ms, &attempt) {
                Ok(Some((id, awaits, history))) => self.await_answer(now, id, awaits, Some((attempt, history))),
                Ok(None) => {
                    let delivery = self.triage.withdraw(attempt);
                    self.finish(delivery);
                }
                Err(SendBlocker::Wait) => {
                    self.triage.put_back(&mut self.lanes, attempt);
                    break;
                }
                Err(SendBlocker::Expired) => drop(self.triage.withdraw(attempt).release()), // the queue counts it
                Err(SendBlocker::Looped) => {
                    self.context.bridge.counters.lock().looped += 1;
                    self.skip_message(attempt);
                }
                Err(SendBlocker::Superseded) => {
                    self.context.bridge.counters.lock().superseded += 1;
                    self.skip_message(attempt);
                }
                Err(SendBlocker::Never(reason, why)) => {
                    self.context.bridge.give_up(self.triage.withdraw(attempt), reason, &why);
                }
            }
            taken += 1;
        }
        self.lanes.resume_at(now).into_iter().for_each(|at| self.wake_at = self.wake_at.min(at));
        taken > 0
    }

    /// Writes a message. Returns its packet ID and the response to wait for, or `None` for QoS 0.
    fn publish(
        &mut self,
        now: Instant,
        now_ms: u64,
        delivery: &SendAttempt,
    ) -> Result<Option<(PacketId, ExpectedAck, FailureHistory)>, SendBlocker> {
        let message = delivery.message();
        let version = self.context.version();
        let (topic, qos_max) = self.context.plan.map_out(message.topic());
        let mark = LoopMark::of(message.properties());
        let mark = mark.filter(|mark| mark.ends_with(self.context.own));
        self.context.check(&self.memory.poison, now, delivery, &topic, mark, now_ms)?;
        if qos_max == QoS::AtMostOnce && self.is_superseded(delivery) {
            return Err(SendBlocker::Superseded);
        }
        let qos = self.qos_for(delivery, qos_max);
        let key = (qos == QoS::ExactlyOnce || self.memory.window.has_unfinished()).then(|| redelivery_key(delivery));
        let history = match delivery.last_rejection() {
            Some(RejectionKind::HangUp) => FailureHistory::ISOLATED,
            _ => key.map(|key| self.memory.window.history(key)).unwrap_or_default(),
        };
        let is_two_way = (delivery.sent().retain || self.context.expects_echoes())
            && self.context.plan.map_in(&topic, None).is_some();
        if self.must_wait(now, qos, history, is_two_way && delivery.sent().retain) {
            return Err(SendBlocker::Wait);
        }
        let retain = self.context.keeps_retain_flag(delivery, mark.is_some());
        let mut own_properties = std::mem::take(&mut self.properties);
        let mut frame = PublishFrame {
            dup: false,
            qos,
            retain,
            topic: &topic,
            packet_id: Some(PacketId::MIN),
            topic_alias: None,
            expiry: message.seconds_left(now_ms).filter(|_| !delivery.expires_by_queue()),
            subscription_ids: &[],
            forward: self.context.outgoing_properties(delivery, mark, &mut own_properties),
            payload: message.payload(),
        };
        let len = frame.encoded_len(version);
        let max = self.context.terms.packet_bytes_max;
        if len == 0 || len > max {
            return Err(SendBlocker::Never(
                "too_large",
                format!("packet of {len} bytes exceeds the limit of {max} bytes"),
            ));
        }
        let identified = (qos != QoS::AtMostOnce)
            .then(|| self.memory.window.identify(key, qos).ok_or(SendBlocker::Wait))
            .transpose()?;
        frame.packet_id = identified.map(|(id, _)| id);
        frame.dup = identified.is_some_and(|(_, is_resend)| is_resend);
        match if len + 8 <= max { self.aliases.choose(&topic) } else { AliasUse::None } {
            AliasUse::None => {}
            AliasUse::Set(alias) => frame.topic_alias = Some(alias),
            AliasUse::Known(alias) => {
                frame.topic = "";
                frame.topic_alias = Some(alias);
            }
        }
        frame.encode(version, &mut self.socket.output);
        if is_two_way && self.context.expects_echoes() {
            *self.context.bridge.echoes.lock().renew(now_ms, hash((&*topic, message.payload())), 0) += 1;
        }
        self.record_sent(now, len);
        self.properties = own_properties;
        let Some((id, _)) = identified else { return Ok(None) };
        if qos == QoS::ExactlyOnce {
            self.exchanges.set(Direction::Out, id, key);
        }
        Ok(Some((id, if qos == QoS::ExactlyOnce { ExpectedAck::PubRec } else { ExpectedAck::PubAck }, history)))
    }

    /// Returns the QoS to send a message with. A stored message needs an acknowledgment, so it gets at least QoS 1.
    fn qos_for(&self, delivery: &SendAttempt, qos_max: QoS) -> QoS {
        if delivery.is_live() {
            return QoS::AtMostOnce;
        }
        qos_of(delivery.sent().qos).min(qos_max).max(QoS::AtLeastOnce).min(self.context.terms.qos_max)
    }

    /// Counts a publish of `len` bytes, and charges it to the rate limits.
    fn record_sent(&mut self, now: Instant, len: usize) {
        let (rate, rate_bytes) = rates(&self.context.plan, &self.context.terms);
        let held = self.memory.throttle.spend(now, rate, rate_bytes, len);
        let mut counters = self.context.bridge.counters.lock();
        counters.sent += 1;
        counters.held_s += held.as_secs_f64();
        self.times.message = now;
    }

    fn must_wait(&mut self, now: Instant, qos: QoS, history: FailureHistory, is_retained_both_ways: bool) -> bool {
        if history.is_suspect && !self.is_proven {
            self.send_ping(now); // a remote that hangs up in any case does not answer
            return true;
        }
        let window = &self.memory.window;
        history.is_suspect && !window.flights().is_empty()
            || qos == QoS::ExactlyOnce && !self.context.version().is_v5() && window.exchanges() >= EXCHANGES_V3_MAX
            || is_retained_both_ways && self.is_receiving_backlog(now)
    }

    /// Returns true for a retained message that predates this connection and has since been replaced.
    fn is_superseded(&self, delivery: &Delivery) -> bool {
        let has_waited = delivery.time_unix_ms() < self.times.opened_unix_ms;
        delivery.sent().retain && has_waited && !self.context.is_still_retained(delivery)
    }

    /// Records the packet just written to the output as awaiting a response.
    fn await_answer(
        &mut self,
        now: Instant,
        id: PacketId,
        awaits: ExpectedAck,
        message: Option<(SendAttempt, FailureHistory)>,
    ) {
        if self.memory.window.flights().is_empty() {
            self.times.waiting = now;
        }
        let (message, history) = message.unzip();
        self.memory.window.push(InFlightPacket {
            id,
            awaits,
            message,
            history: history.unwrap_or_default(),
            end: self.socket.end(),
            sent_at: now,
        });
    }

    /// Removes the packet that a response belongs to from the window.
    fn take_answered(
        &mut self,
        now: Instant,
        id: PacketId,
        awaits: ExpectedAck,
    ) -> Option<InFlightPacket<SendAttempt>> {
        let (flight, is_oldest) = self.memory.window.answer(id, awaits)?;
        if is_oldest {
            self.times.waiting = now;
        }
        Some(flight)
    }

    /// Handles PUBACK or PUBREC.
    fn handle_ack(&mut self, now: Instant, ack: &Ack<'_>, awaits: ExpectedAck) {
        let Some(InFlightPacket { message: Some(attempt), sent_at, .. }) =
            self.take_answered(now, ack.packet_id, awaits)
        else {
            return;
        };
        if self.memory.window.flights().len() + 1 == usize::from(self.context.terms.window) {
            self.refill.handle_freed_slot(now - sent_at, self.context.terms.window);
        }
        if self.acknowledged.is_empty() {
            let ms = (now - sent_at).as_secs_f64() * 1e3;
            self.context.show(|state| {
                state.ack_ms = Some(state.ack_ms.map_or(ms, |last| last + (ms - last) / 8.0));
            });
        }
        if !ack.reason.is_error() {
            let delivery = self.triage.handle_acceptance(now, attempt);
            self.finish(delivery);
            if awaits == ExpectedAck::PubRec {
                Delivery::ack_all(self.acknowledged.drain(..)); // before the exchange is removed from the store
                self.release(now, ack.packet_id);
            }
            return;
        }
        if awaits == ExpectedAck::PubRec {
            self.exchanges.set(Direction::Out, ack.packet_id, None);
        }
        let detail = ack.properties.reason_string().map(|why| format!(" ({})", why.escape_debug())).unwrap_or_default();
        let topic = self.context.plan.map_out(attempt.topic()).0;
        let summary = format!("remote rejected a message to {topic:?}: {}{detail}", ack.reason);
        let kind = match ack.reason {
            ReasonCode::QUOTA_EXCEEDED | ReasonCode::PACKET_IDENTIFIER_IN_USE => {
                return self.postpone(now, attempt, ack.reason, &summary);
            }
            ReasonCode::NOT_AUTHORIZED | ReasonCode::TOPIC_NAME_INVALID | ReasonCode::PAYLOAD_FORMAT_INVALID => {
                RejectionKind::Specific
            }
            _ => RejectionKind::Vague,
        };
        self.recover(&attempt);
        let rejection = RemoteRejection { kind, reason: ack.reason.name().to_owned(), summary, detail: String::new() };
        self.triage.handle_rejection(now, &mut self.lanes, attempt, &rejection);
    }

    /// Pauses the lane of a message that the remote cannot accept right now. Such a message is never blamed.
    fn postpone(&mut self, now: Instant, attempt: SendAttempt, reason: ReasonCode, summary: &str) {
        self.context.bridge.count_refusal(reason.name());
        self.context.bridge.counters.lock().again += 1;
        self.context.show(|state| {
            drop(state.problems.insert(REFUSING.to_owned(), format!("{summary}; retrying")));
        });
        self.lanes.postpone(now, self.triage.withdraw(attempt));
    }

    /// Removes a message from the outbox without sending it.
    fn skip_message(&mut self, attempt: SendAttempt) {
        self.finished += 1;
        self.acknowledged.push(self.triage.withdraw(attempt));
    }

    fn finish(&mut self, delivery: Delivery) {
        self.context.bridge.counters.lock().acknowledged += 1;
        self.finished += 1;
        self.memory.timeouts = 0;
        self.memory.poison.handle_acceptance(&delivery);
        self.recover(&delivery);
        self.acknowledged.push(delivery);
    }

    fn recover(&mut self, delivery: &Delivery) {
        if self.lanes.is_any_paused() {
            self.lanes.recover(delivery);
            if !self.lanes.is_any_paused() {
                self.context.show(|state| drop(state.problems.remove(REFUSING)));
            }
        }
    }

    /// Sends PUBREL once the exchange has been removed from the store.
    pub(super) fn release(&mut self, now: Instant, id: PacketId) {
        self.exchanges.set(Direction::Out, id, None);
        encode_ack(AckKind::PubRel, id, ReasonCode::SUCCESS, self.context.version(), &mut self.socket.output);
        self.await_answer(now, id, ExpectedAck::PubComp, None);
    }

    /// Treats a disconnect on an isolated message as a rejection.
    fn handle_hang_up(&mut self, attempt: SendAttempt) {
        let local_topic = attempt.topic().to_owned();
        let topic = self.context.plan.map_out(&local_topic).0;
        let rejection = RemoteRejection {
            kind: RejectionKind::HangUp,
            reason: "hang_up".to_owned(),
            summary: format!(
                "remote closes the connection on a message to {topic:?} (hint: check its policy and limits)"
            ),
            detail: String::new(),
        };
        let now = Instant::now();
        self.memory.poison.handle_hang_up();
        if self.triage.handle_rejection(now, &mut self.lanes, attempt, &rejection) {
            self.memory.poison.handle_culprit(now, &local_topic);
        }
    }

    /// Publishes the bridge's state on the remote, if the definition enables that.
    pub(super) fn notify(&mut self, now: Instant, payload: &[u8], qos: QoS) {
        let notifies_remote = self.context.index == 0 && self.context.plan.definition.notify_remote;
        let Some(topic) = self.context.notify_topic.as_deref().filter(|_| notifies_remote) else { return };
        let qos = qos.min(self.context.terms.qos_max);
        let packet_id =
            (qos != QoS::AtMostOnce).then(|| self.memory.window.identify(None, qos)).flatten().map(|(id, _)| id);
        self.context.encode_state_publish(topic, payload, qos, packet_id, &mut self.socket.output);
        packet_id.into_iter().for_each(|id| self.await_answer(now, id, ExpectedAck::PubAck, None));
    }
}

/// Incoming packets.
impl BridgeLink<'_> {
    /// Reads once and handles all complete packets. Returns true if there was any input.
    pub(super) fn read(&mut self, cx: &mut Context<'_>, now: Instant) -> Result<bool, LinkEnd> {
        let inlet = &self.receiver.inlet;
        if inlet.is_congested() || inlet.open() >= OPEN_PUBLISHES_MAX {
            self.times.heard = now;
            self.times.waiting = now; // the remote's answers cannot be seen
            return Ok(false);
        }
        let packet_bytes_max = self.context.bridge.broker.options().protocol.packet_bytes_max;
        if self.socket.unwritten() > ANSWERS_BYTES_MAX + 2 * packet_bytes_max as usize {
            return Ok(false);
        }
        if !std::mem::take(&mut self.receiver.has_rest) {
            let Poll::Ready(read) = self.socket.poll_read(cx) else { return Ok(false) };
            read.map_err(|error| lost(&error))?;
        }
        self.times.heard = now;
        let rules = DecodeOptions {
            role: EndpointRole::Client,
            version: Some(self.context.version()),
            max_packet_size: packet_bytes_max,
        };
        let mut input = std::mem::take(&mut self.socket.input);
        let mut used = 0;
        let mut publishes = Vec::new();
        let was_skipping = self.receiver.skipping > 0;
        let result = loop {
            let skipped = self.receiver.skipping.min(self.socket.filled - used);
            used += skipped;
            self.receiver.skipping -= skipped;
            let rest = &input[used..self.socket.filled];
            match codec::decode(rest, &rules) {
                Ok(Decoded::Packet { packet, len }) => {
                    used += len;
                    if let Err(ending) = self.handle(now, packet, &mut publishes) {
                        break Err(ending);
                    }
                }
                Ok(Decoded::Incomplete { .. }) => break Ok(true),
                Err(violation) if violation.reason == ReasonCode::PACKET_TOO_LARGE && rest[0] >> 4 == 3 => {
                    let Some(oversized) = oversized::read(rest, self.context.version()) else { break Ok(true) };
                    match self.receiver.skip(&self.context, &oversized, &rules, &mut self.socket.output) {
                        Ok(token) => {
                            publishes.push(IncomingPublish { incoming: None, is_dispatched: false, token, note: None });
                        }
                        Err(violation) => break Err(violated(&violation)),
                    }
                }
                Err(violation) => break Err(violated(&violation)),
            }
        };
        self.receiver.take_in(&self.context, publishes);
        if was_skipping || used == 0 && self.socket.filled > LARGE_BYTES {
            self.times.waiting = now;
        }
        if used > 0 {
            input.copy_within(used..self.socket.filled, 0);
        }
        self.socket.input = input;
        self.socket.filled -= used;
        result
    }

    fn handle<'a>(
        &mut self,
        now: Instant,
        packet: Packet<'a>,
        publishes: &mut Vec<IncomingPublish<'a>>,
    ) -> Result<(), LinkEnd> {
        match packet {
            Packet::PubAck(ack) => self.handle_ack(now, &ack, ExpectedAck::PubAck),
            Packet::PubRec(ack) if !self.has_sent_disconnect => self.handle_ack(now, &ack, ExpectedAck::PubRec),
            Packet::PubComp(ack) => drop(self.take_answered(now, ack.packet_id, ExpectedAck::PubComp)),
            Packet::SubAck(ack) | Packet::UnsubAck(ack) => self.handle_suback(now, &ack),
            Packet::PingResp => {
                self.ping = None;
                self.is_proven = true;
            }
            Packet::Disconnect(outcome) => {
                return Err(disconnected_by_remote(outcome.reason, outcome.properties.reason_string()));
            }
            _ if self.has_sent_disconnect => {}
            Packet::Publish(_) | Packet::PubRel(_) => {
                if let Packet::PubRel(ack) = &packet {
                    self.exchanges.set(Direction::In, ack.packet_id, None);
                }
                let step = self
                    .receiver
                    .session
                    .handle_packet(packet, &mut self.socket.output)
                    .map_err(|violation| violated(&violation))?;
                if let SessionStep::Publish { incoming, token } = step {
                    publishes.extend(self.handle_publish(now, incoming, token));
                }
            }
            _ => return Err(violated(&Violation::protocol("MQTT5 4.13.1", "unexpected CONNACK or AUTH packet"))),
        }
        Ok(())
    }

    fn handle_publish<'a>(
        &mut self,
        now: Instant,
        incoming: InboundPublish<'a>,
        token: Option<PublishToken>,
    ) -> Option<IncomingPublish<'a>> {
        self.receiver.received_at = Some(now);
        self.times.message = now;
        let is_resent_later =
            self.receiver.stall.is_some() || self.closing.is_some() && self.context.terms.keeps_session;
        if let Some(token) = token.filter(|_| is_resent_later) {
            self.receiver.session.abandon(token);
            return None;
        }
        let (incoming, is_dispatched) = self.localize(now, incoming).unzip();
        let note = token.and_then(|token| self.exchanges.note_received(token.exactly_once()?, token.fingerprint()));
        Some(IncomingPublish { incoming, is_dispatched: is_dispatched == Some(true), token, note })
    }

    /// Converts a message to its local form, or returns `None` to drop it. The flag is true if the message came from a
    /// queue.
    fn localize<'a>(&mut self, now: Instant, mut incoming: InboundPublish<'a>) -> Option<(InboundPublish<'a>, bool)> {
        let broker = &self.context.bridge.broker;
        let mut counters = self.context.bridge.counters.lock();
        counters.received += 1;
        if !self.context.version().is_v5() {
            let mut echoes = self.context.bridge.echoes.lock();
            let key = hash((&*incoming.topic, incoming.payload));
            if let Some(owed) = echoes.get(broker.node().backend().clock().now_ms(), key).filter(|owed| **owed > 0) {
                *owed -= 1;
                counters.echo += 1;
                return None;
            }
        }
        let original = incoming.properties.user_properties().find(|(name, _)| *name == "primer-topic");
        let original = original.map(|(_, topic)| topic).filter(|topic| check_topic(topic).is_ok());
        let Some((topic, is_dispatched)) = self.context.plan.map_in(&incoming.topic, original) else {
            counters.unwanted += 1;
            return None;
        };
        if self.context.notify_topic.as_deref() == Some(&topic) {
            counters.echo += 1; // this broker has the state of the bridge at first hand
            return None;
        }
        if topic != *incoming.topic {
            incoming.topic = TopicRef::Alias(topic.into());
        }
        let options = &broker.options().protocol;
        if incoming.retain {
            let topic = &*incoming.topic;
            let is_same = || broker.retained(topic).is_some_and(|here| here.message.payload() == incoming.payload);
            let is_replayed = self.subscriptions.replay.as_mut().is_some_and(|replay| replay.handle(now, hash(topic)));
            if is_replayed && is_same() {
                counters.unchanged += 1;
                return None;
            }
            // A value that is still in flight reaches the remote later, so that is the one the remote will retain.
            let mut flights = self.memory.window.flights().iter().filter_map(|flight| flight.message.as_ref());
            incoming.retain =
                options.retain_available && !flights.any(|attempt| attempt.sent().retain && attempt.topic() == topic);
        }
        incoming.qos = incoming.qos.min(options.qos_max.max(QoS::AtLeastOnce));
        Some((incoming, is_dispatched))
    }

    /// Acknowledges the publishes that this broker has committed. Returns true if there were any.
    fn ack_committed_publishes(&mut self, cx: &Context<'_>, now: Instant) -> bool {
        let mut has_some = false;
        while let Poll::Ready(outcome) = self.receiver.inlet.poll_outcome(cx) {
            has_some = true;
            match outcome {
                commit::CommitOutcome::Committed(proof) if self.receiver.stall.is_some() => {
                    self.receiver.session.acknowledge(proof, &mut Vec::new());
                }
                commit::CommitOutcome::Committed(proof) => {
                    self.memory.stall = Duration::ZERO;
                    self.receiver.session.acknowledge(proof, &mut self.socket.output);
                }
                commit::CommitOutcome::Refused { token, why } => self.refuse(now, token, why),
            }
        }
        has_some
    }

    fn refuse(&mut self, now: Instant, token: PublishToken, why: Refused) {
        *self.context.bridge.counters.lock().refused_here.entry(reason_of(why).name().to_owned()).or_default() += 1;
        token.exactly_once().into_iter().for_each(|id| self.exchanges.set(Direction::In, id, None));
        let code = self.receiver.inlet.code_of(why);
        let may_pass = !matches!(why, Refused::ByRule(_))
            && [ReasonCode::QUOTA_EXCEEDED, ReasonCode::IMPLEMENTATION_SPECIFIC].contains(&code);
        if self.receiver.stall.is_none() && !(may_pass && self.context.terms.keeps_session) {
            return self.receiver.session.discard(token, code, &mut self.socket.output);
        }
        self.receiver.session.abandon(token);
        if self.receiver.stall.is_none() {
            self.memory.stall = STALL_PAUSE.after(self.memory.stall);
            let why = format!("rejected an incoming message, which the remote will resend: {why}");
            self.context.show(|state| drop(state.problems.insert("stalled".to_owned(), why.clone())));
            self.receiver.stall = Some((why, now + self.memory.stall));
        }
    }

    /// Returns true while the remote may still be sending a backlog. Its retained messages go first, so that both sides
    /// converge on the same values.
    fn is_receiving_backlog(&mut self, now: Instant) -> bool {
        let silent_at = self.receiver.received_at.unwrap_or(self.times.opened) + BACKLOG_SILENCE;
        if self.subscriptions.has_precedence
            && self.is_due_or_schedule(now, silent_at.min(self.times.opened + PRECEDENCE))
        {
            self.subscriptions.has_precedence = false;
        }
        self.subscriptions.has_precedence
    }

    /// Waits for the outcomes of the last publishes, and saves the open exchanges for the next connection.
    async fn finish_receiving(&mut self) {
        let outcomes = std::future::poll_fn(|cx| {
            self.ack_committed_publishes(cx, Instant::now());
            if self.receiver.is_quiet() { Poll::Ready(()) } else { Poll::Pending }
        });
        // The remote resends any messages left unacknowledged.
        let _ = timeout(DRAIN, outcomes).await;
        self.memory.received = self.receiver.session.inspect().received().collect();
    }
}

/// Replay of the remote's retained messages.
impl BridgeLink<'_> {
    /// Ends the replay once the remote has answered a ping sent after the last retained message.
    fn poll_replay(&mut self, now: Instant) {
        let Some(&RetainedReplay { until, is_closing, ref topics, .. }) = self.subscriptions.replay.as_ref() else {
            return;
        };
        self.memory.refresh_at = pause_after(topics.len()).map(|pause| until + pause);
        if self.subscriptions.has_pending_requests() || self.ping.is_some() || !self.is_due_or_schedule(now, until) {
            return;
        }
        if !is_closing {
            self.send_ping(now);
            self.subscriptions.replay.iter_mut().for_each(|replay| replay.is_closing = true);
        } else if let Some(replay) = self.subscriptions.replay.take() {
            let is_undisturbed = self.receiver.stall().is_none() && self.closing.is_none();
            if is_undisturbed && self.context.is_complete(&replay) {
                self.context.delete_missing(&replay);
            }
            self.subscriptions.store(&self.context, self.has_sent_disconnect);
        }
    }
}

/// Returns a hash that identifies a message when the outbox redelivers it, even after a restart.
fn redelivery_key(delivery: &Delivery) -> u64 {
    let message = delivery.message();
    stable_hash((message.topic(), message.properties(), message.payload(), delivery.time_unix_ms()))
}
