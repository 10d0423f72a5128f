//! A minimal broker around the session: queue, routing, commits and socket bytes.

use primer_core::{
    backlog::{Backlog, BacklogBounds, OverflowPolicy},
    commit::{CommitNotifier, CommitOutcome, PendingAck, Refused},
};
use primer_random::Random;

use super::{
    ledger::Ledger,
    message::{Queued, number_of, payload_of, topic_of},
    plan::{Plan, random_qos},
};
use crate::{
    ReasonCode,
    codec::{
        DecodeOptions, Decoded, EndpointRole, decode,
        packet::{Connect, Packet, QoS},
    },
    session::{
        ConnAckOptions, ConnectionTerms, OutboundMessage, PublishToken, SendOutcome, Session, SessionStep, WriteOrder,
        tests::rig::{committed, delivery},
    },
};

const BOUNDS: BacklogBounds =
    BacklogBounds { messages_max: 40, bytes_max: usize::MAX, overflow: OverflowPolicy::Reject };

/// A publish waiting for its commit.
struct UncommittedPublish {
    notifier: CommitNotifier<PublishToken>,
    ack: PendingAck,
    instance: usize,
}

/// The session with its queue and its uncommitted publishes.
pub(super) struct Server {
    session: Session,
    queue: Backlog<Queued>,
    open: Vec<UncommittedPublish>,
    /// Bytes of an incomplete packet on the current connection.
    inbox: Vec<u8>,
    /// Number of the connection that holds the session.
    attached: Option<u32>,
    has_session: bool,
    session_expiry_s: u32,
    next_number: u32,
    /// Session output that the ledger has not checked yet.
    fresh: Vec<u8>,
    pub(super) out: Vec<u8>,
}

impl Server {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut server = Self {
            session: Session::default(),
            queue: Backlog::new(BOUNDS),
            open: Vec::new(),
            inbox: Vec::new(),
            attached: None,
            has_session: false,
            session_expiry_s: 0,
            next_number: 1,
            fresh: Vec::new(),
            out: Vec::new(),
        };
        if plan.begins_late {
            server.exhaust_packet_ids(plan);
        }
        server
    }

    /// Uses up packet identifiers, so that they wrap around during the run.
    fn exhaust_packet_ids(&mut self, plan: &Plan) {
        let connect = crate::session::tests::rig::connect(plan.version);
        let terms = ConnectionTerms::negotiate(&connect, &plan.options).unwrap();
        let opening = committed(crate::session::OpenToken { session_present: false }, true);
        self.session.accept(opening, &terms, &plan.options, ConnAckOptions::default(), &mut self.fresh);
        for number in 1..65_520 {
            let id = crate::session::tests::rig::ack(number, ReasonCode::SUCCESS);
            self.session.send(
                &delivery(QoS::AtLeastOnce),
                primer_core::backlog::Position(0),
                WriteOrder::Immediate,
                &mut self.fresh,
            );
            self.session.handle_packet(Packet::PubAck(id), &mut self.fresh).unwrap();
            self.fresh.clear();
        }
        self.session.detach();
    }

    pub(super) const fn attached(&self) -> Option<u32> {
        self.attached
    }

    /// Returns true if nothing is left to do.
    pub(super) fn is_idle(&self) -> bool {
        self.session.is_idle() && self.queue.is_empty() && self.open.is_empty() && self.out.is_empty()
    }

    /// Adds a message for the client to the queue.
    pub(super) fn push(&mut self, random: &mut Random, ledger: &mut Ledger) {
        let number = self.next_number;
        let qos = random_qos(random);
        if self.queue.push(0, Queued { number, qos }).is_ok() {
            self.next_number += 1;
            ledger.push(number, qos);
        }
        self.pump(1 + random.index(4), ledger);
    }

    /// Passes new output to the ledger.
    fn show(&mut self, ledger: &mut Ledger) {
        ledger.check_output(&self.fresh);
        self.out.append(&mut self.fresh);
    }

    /// Moves up to `limit` messages from the queue to the client, as the broker does.
    pub(super) fn pump(&mut self, limit: usize, ledger: &mut Ledger) {
        for _ in 0..limit {
            self.show(ledger);
            if let Some(resend) = self.session.poll_resend() {
                let item = self.queue.get(resend.position).expect("an in-flight message stays in its queue");
                let number = item.number;
                let payload = payload_of(item.number);
                let topic = topic_of("down", item.number);
                let delivery = OutboundMessage { topic: &topic, payload: &payload, ..delivery(item.qos) };
                if self.session.send_again(resend, &delivery, &mut self.fresh) == SendOutcome::TooLarge {
                    self.queue.ack(resend.position);
                    ledger.record_skipped(number);
                }
            } else if self.session.credit() > 0 {
                let Some((position, item)) = self.queue.lease(0) else { return };
                let number = item.number;
                let payload = payload_of(item.number);
                let topic = topic_of("down", item.number);
                let delivery = OutboundMessage { topic: &topic, payload: &payload, ..delivery(item.qos) };
                let sent = match item.qos {
                    QoS::AtMostOnce => self.session.send_at_most_once(&delivery, &mut self.fresh),
                    _ => self.session.send(&delivery, position, WriteOrder::Immediate, &mut self.fresh),
                };
                if sent == SendOutcome::TooLarge {
                    ledger.record_skipped(number);
                }
                if sent == SendOutcome::TooLarge || delivery.qos == QoS::AtMostOnce {
                    self.queue.ack(position);
                }
            }
        }
        self.show(ledger);
    }

    /// Handles bytes received on connection `wire`.
    pub(super) fn receive_bytes(&mut self, bytes: &[u8], wire: u32, plan: &Plan, ledger: &mut Ledger) {
        self.inbox.extend_from_slice(bytes);
        let inbox = std::mem::take(&mut self.inbox);
        let mut rest = &inbox[..];
        loop {
            let version = (self.attached == Some(wire)).then_some(plan.version);
            let rules =
                DecodeOptions { role: EndpointRole::Server, version, max_packet_size: plan.options.packet_bytes_max };
            match decode(rest, &rules) {
                Ok(Decoded::Incomplete { .. }) => break,
                Ok(Decoded::Packet { packet: Packet::Connect(connect), len }) => {
                    self.accept(&connect, wire, plan, ledger);
                    rest = &rest[len..];
                }
                Ok(Decoded::Packet { packet, len }) => {
                    ledger.record_client_packet(&packet);
                    self.handle(packet, ledger);
                    rest = &rest[len..];
                }
                Err(violation) => panic!("the server failed to decode a client packet: {violation}"),
            }
            self.show(ledger);
        }
        self.inbox = rest.to_vec();
    }

    fn handle(&mut self, packet: Packet<'_>, ledger: &mut Ledger) {
        let id = match &packet {
            Packet::Publish(publish) => publish.packet_id.map(|id| (id.get(), publish.qos)),
            _ => None,
        };
        match self.session.handle_packet(packet, &mut self.fresh) {
            Ok(SessionStep::Nothing | SessionStep::Credit) => {}
            Ok(SessionStep::Delivered { position, .. }) => {
                self.queue.ack(position);
            }
            Ok(SessionStep::Publish { incoming, token }) => {
                let number = number_of(incoming.payload);
                let instance = ledger.route(number, &incoming.topic, id);
                if let (Some(token), Some(instance)) = (token, instance) {
                    let mut notifier = CommitNotifier::default();
                    let ack = notifier.open(token);
                    notifier.expect(ack);
                    notifier.close(ack);
                    self.open.push(UncommittedPublish { notifier, ack, instance });
                }
            }
            Ok(step) => panic!("the client did not ask for {step:?}"),
            Err(violation) => panic!("the server reported a violation by a conforming client: {violation}"),
        }
    }

    /// Commits or rejects an open publish. Returns true if the connection must be closed.
    #[must_use]
    pub(super) fn decide(&mut self, random: &mut Random, refused_percent: usize, ledger: &mut Ledger) -> bool {
        if self.open.is_empty() {
            return false;
        }
        let UncommittedPublish { mut notifier, ack, instance } = self.open.swap_remove(random.index(self.open.len()));
        assert!(notifier.release().is_none(), "released before its destination responded");
        let is_refused = random.chance(refused_percent);
        let answer = if is_refused { Err(Refused::QueueFull) } else { Ok(self.queue.confirm()) };
        notifier.answer(ack, answer);
        ledger.decide(instance, !is_refused);
        let ends = match notifier.release() {
            Some(CommitOutcome::Committed(proof)) => {
                self.session.acknowledge(proof, &mut self.fresh);
                false
            }
            Some(CommitOutcome::Refused { token, .. }) => {
                self.session.refuse(token, ReasonCode::QUOTA_EXCEEDED, "full", &mut self.fresh).is_err()
            }
            None => panic!("the acknowledgment was not released after its destination responded"),
        };
        self.show(ledger);
        ends
    }

    fn accept(&mut self, connect: &Connect<'_>, wire: u32, plan: &Plan, ledger: &mut Ledger) {
        self.detach(ledger);
        let terms = ConnectionTerms::negotiate(connect, &plan.options).unwrap();
        let session_present = self.has_session && !terms.clean_start;
        if !session_present {
            self.forget(ledger);
        }
        ledger.connect(terms.window, terms.packet_bytes_max);
        self.has_session = true;
        self.session_expiry_s = terms.session_expiry_s;
        self.attached = Some(wire);
        let opening = committed(crate::session::OpenToken { session_present }, true);
        self.session.accept(opening, &terms, &plan.options, ConnAckOptions::default(), &mut self.fresh);
    }

    /// Ends the connection after the server has noticed the loss.
    pub(super) fn detach(&mut self, ledger: &mut Ledger) {
        if self.attached.take().is_none() {
            return;
        }
        self.session.detach();
        if self.session_expiry_s == 0 {
            self.has_session = false;
            self.forget(ledger);
        }
    }

    /// Discards any incomplete packet from an earlier connection.
    pub(super) fn drop_inbox(&mut self) {
        self.inbox.clear();
    }

    fn forget(&mut self, ledger: &mut Ledger) {
        self.session.clear();
        self.queue.drain();
        ledger.record_session_deleted();
    }
}
