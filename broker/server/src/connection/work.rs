//! Handling of one read: parses packets under the session's lock, carries out the steps without the lock, and writes
//! the answers under the lock again.

use std::{cell::RefCell, sync::Arc};

use primer::drops::Reason;
use primer_mqtt::{
    ReasonCode, Violation,
    codec::{
        self, Decoded,
        packet::{Outcome, Packet},
    },
    session::Step,
};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{Connection, link_use::Admission};
use crate::{
    front::authentication::{Exchange, Reply},
    heavy,
    inspect::traffic::AckTimer,
    limits::{BATCH_PACKETS_MAX, BURST_MAX, FILTERS_PER_TURN_MAX, STEPS_PER_CLOCK_READ, TOPIC_BYTES_PER_TURN_MAX},
    publish::{
        batch::Batch,
        pipeline::{self, Arrival, Publisher},
    },
    session::{
        SessionState,
        disconnect_reason::{Ending, Farewell},
        subscribe,
    },
};

thread_local! {
    /// Memory for the steps of a batch, reused by all batches of a worker. Always empty between batches.
    static STEPS: RefCell<Vec<Step<'static>>> = const { RefCell::new(Vec::new()) };
}

/// Returns an empty list that reuses the memory of `steps`.
fn recycle<'b>(mut steps: Vec<Step<'_>>) -> Vec<Step<'b>> {
    steps.clear();
    // Nothing is converted: collecting in place changes the lifetime of the allocation without `unsafe`.
    steps.into_iter().map(|_| Step::Nothing).collect()
}

const fn arrival<'s, 'a>(step: &'s Step<'a>) -> Option<Arrival<'s, 'a>> {
    match step {
        Step::Publish { incoming, token } => Some(Arrival { incoming, token: *token }),
        _ => None,
    }
}

/// Returns the number of steps at the front that are routed together: publishes with the same topic and QoS. A retained
/// publish is routed alone, because the retained store has to change before this message is routed, and after the
/// previous one was.
fn burst_len(steps: &[Step<'_>]) -> usize {
    let Some(first) = steps.first().and_then(arrival).map(|arrival| arrival.incoming) else { return 1 };
    let goes_along = |step: &&Step<'_>| {
        arrival(step).is_some_and(|Arrival { incoming, .. }| {
            !incoming.retain && incoming.qos == first.qos && *incoming.topic == *first.topic
        })
    };
    let along = if first.retain { 0 } else { steps.iter().skip(1).take(BURST_MAX - 1).take_while(goes_along).count() };
    1 + along
}

#[derive(Default)]
struct Parsed {
    used: usize,
    /// True if no complete packet is left.
    is_drained: bool,
    /// True if the broker waits for further answers of the client.
    awaits_answers: bool,
    /// True if the next packet waits until the user has a share of the links again.
    needs_share: bool,
    violation: Option<Violation>,
}

/// Returns true if the store or a queue waits for further answers of the client, and the client gets no output now.
fn awaits_answers(state: &SessionState) -> bool {
    let has_deliveries = state.consuming.is_some() || state.durable.is_some() && state.active.machine.in_flight() > 0;
    has_deliveries && state.active.outbox.is_empty()
}

#[derive(Default)]
struct Tally {
    packets: u64,
    /// Publishes by QoS.
    publishes: [u64; 3],
    payload_bytes: u64,
    /// Bytes of the topics of publishes, with aliases resolved.
    topic_bytes: usize,
    /// Number of packets that the session machine answered immediately.
    answers: u64,
}

impl Tally {
    fn count(&mut self, packet: &Packet<'_>) {
        self.packets += 1;
        match packet {
            Packet::Publish(publish) => {
                self.publishes[publish.qos as usize] += 1;
                self.payload_bytes += publish.payload.len() as u64;
            }
            Packet::PingReq | Packet::PubRec(_) | Packet::PubRel(_) => self.answers += 1,
            _ => {}
        }
    }

    const fn fills_turn(&self) -> bool {
        self.topic_bytes >= TOPIC_BYTES_PER_TURN_MAX
    }

    /// Returns the number of publishes at QoS 1 and 2.
    const fn answerable(&self) -> u64 {
        self.publishes[1] + self.publishes[2]
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Handles all complete packets. Returns their length in bytes.
    pub(super) fn work(&mut self, bytes: &[u8]) -> Result<usize, Ending> {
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
            self.observe_pace(&mut batch, tally.answerable() - answerable_before);
            let is_overdue = used > parsed.used && batch.is_overdue(&hub.plane);
            let mut result = heavy::run(is_overdue, || self.carry_out(&mut batch, &steps));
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
            if parsed.needs_share || self.awaits_suback() || tally.fills_turn() {
                self.activity.has_rest = true;
                break result;
            }
        };
        self.submit(&mut batch);
        self.await_nodes(&mut batch);
        let topic_bytes = if batch.link_share.is_some() { tally.topic_bytes } else { 0 };
        batch.finish(&hub);
        self.charge_links(admission, used + topic_bytes);
        hub.stats.counters.totals.packets_received.add(tally.packets);
        hub.stats.counters.totals.packets_sent.add(tally.answers);
        hub.stats.counters.publishes_received.add(tally.publishes);
        hub.stats.counters.totals.payload_received_bytes.add(tally.payload_bytes);
        self.slow_down(tally.publishes.iter().sum(), used as u64);
        result.map(|()| used)
    }

    /// Sets the patience of the batch, after `new` publishes at QoS 1 and 2. Only a store needs the patience.
    fn observe_pace(&mut self, batch: &mut Batch<'_>, new: u64) {
        if new > 0 && self.hub.plane.journal().is_some() {
            let pace = self.pace.get_or_insert_default();
            batch.patience = pace.on_publishes(batch.now_ms, self.activity.acks.len(), new as usize);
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
        while steps.len() < BATCH_PACKETS_MAX && !tally.fills_turn() {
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
            let detail = "the client causes answers and does not read them";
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
                    heavy::run(is_overdue, || pipeline::publish(&self.hub, batch, acks, &from, &arrivals));
                }
                Step::Subscribe(packet) => {
                    let is_heavy = is_overdue || packet.filters.iter().nth(FILTERS_PER_TURN_MAX).is_some();
                    let held =
                        heavy::run(is_heavy, || subscribe::subscribe(&self.hub, &self.session, &self.identity, packet));
                    held.into_iter().for_each(|held| self.hold_suback(held));
                }
                Step::Unsubscribe(packet) => {
                    let is_heavy = is_overdue || packet.filters.iter().nth(FILTERS_PER_TURN_MAX).is_some();
                    heavy::run(is_heavy, || subscribe::unsubscribe(&self.hub, &self.session, packet));
                }
                Step::Authenticate(outcome) => ending = self.authenticate_again(outcome).err(),
                Step::Disconnect { with_will, session_expiry_s } => {
                    let farewell = if *with_will { Farewell::WithWill } else { Farewell::Clean };
                    let why = "the client said goodbye".to_owned();
                    ending = Some(Ending { farewell, tell: None, why, session_expiry_s: *session_expiry_s });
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

    pub(super) fn violated(&self, violation: &Violation) -> Ending {
        self.hub.stats.counters.totals.violations.add(1);
        Ending::told(violation.reason, Some(format!("{} [{}]", violation.detail, violation.clause)))
    }

    /// Handles a step of a re-authentication (MQTT 5.0, 4.12.1). Other packets are still handled in the meantime.
    fn authenticate_again(&mut self, outcome: &Outcome<'_>) -> Result<(), Ending> {
        let ended = |reason| Ending::told(reason, Some("re-authentication".to_owned()));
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
