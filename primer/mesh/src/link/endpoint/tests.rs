//! Tests with two endpoints joined by one connection, whose bytes are moved by hand.

use std::task::Waker;

use primer_core::message::{Message, MessageParts, NEVER_MS};

use super::*;
use crate::{
    limits::{DIALS_MAX, LOST_MS, MESH_TICK_MS},
    link::{mesh::ConnectionId, wire::Decoder},
    routes::DeliveryScope,
};

/// The publisher for outputs that were not caused by a user.
pub(super) const NOBODY: Option<&TenantId> = None;

impl PublishingUser for TenantId {
    fn tenant(&self) -> TenantId {
        *self
    }

    fn usage(&self) -> impl DerefMut<Target = UserLinkUsage> {
        Box::<UserLinkUsage>::default()
    }
}

/// An endpoint whose waiters are simply the number of responses that they expect.
struct Side {
    endpoint: Endpoint<usize>,
    connection: ConnectionId,
    decoder: Decoder,
    arrived: Vec<InboundMessage>,
    changes: Vec<u64>,
    log: Vec<LogLine>,
}

impl Side {
    fn new(own: u64, other: u64, dialled: Option<DialTarget>) -> Self {
        let member = MemberRecord { name: format!("n{own}"), ..MemberRecord::default() };
        let origin = Origin { node: NodeId(own << 32), term: 1 };
        let mut endpoint = Endpoint::new(0, origin, member, 0, |answers| answers);
        let connection = endpoint.handle_opened(0, NodeId(other << 32), "there:1".to_owned(), dialled);
        let decoder = Decoder::default();
        Self { endpoint, connection, decoder, arrived: Vec::new(), changes: Vec::new(), log: Vec::new() }
    }

    fn poll(&mut self) {
        let todo = self.endpoint.poll(0, NOBODY);
        self.arrived.extend(todo.arrived);
        self.changes.extend(todo.change);
        self.log.extend(todo.remarks);
    }

    fn send_to(&mut self, other: &mut Self) {
        self.poll();
        let mut bytes = Vec::new();
        self.endpoint.poll_transmit(0, self.connection, &mut bytes, usize::MAX, Waker::noop());
        let mut frames = Vec::new();
        other.decoder.read(0, &bytes, &mut frames).unwrap();
        other.endpoint.handle_frames(0, other.connection, bytes.len(), frames);
        other.poll();
    }

    /// Returns the results of the waits that ended since the last call; `None` for one that was abandoned.
    fn ended(&mut self) -> Vec<Option<Result<(), Refused>>> {
        self.poll();
        let end = |signal| match signal {
            Signal::Answer(_, answer) => Some(Some(answer)),
            Signal::GiveUp(_) => Some(None),
            Signal::Wake(_) | Signal::ExpectAnother(_) => None,
        };
        self.endpoint.signals().filter_map(end).collect()
    }
}

fn exchange_frames(a: &mut Side, b: &mut Side) {
    for _ in 0..8 {
        a.send_to(b);
        b.send_to(a);
    }
}

/// Returns two connected sides, the second of which has a subscriber to all topics.
fn connected() -> (Side, Side) {
    let mut a = Side::new(1, 2, Some(DialTarget::Node(NodeId(2 << 32))));
    let mut b = Side::new(2, 1, None);
    b.endpoint.subscribe(0, ["#"].into_iter());
    exchange_frames(&mut a, &mut b);
    (a, b)
}

fn message() -> ForwardedMessage {
    let parts = MessageParts { topic: "valve", properties: &[], payload: b"open", expires_at_ms: NEVER_MS };
    ForwardedMessage { message: Message::new(&parts), qos: 1, retain: false }
}

#[test]
fn publisher_waits_for_remote_response() {
    let (mut a, mut b) = connected();
    assert!(matches!(
        a.endpoint.publish(&message(), &DeliveryScope::default(), TenantId::default()),
        Receivers::Awaited(1)
    ));
    exchange_frames(&mut a, &mut b);
    assert_eq!(a.ended(), []);
    b.endpoint.answer(&[(b.arrived[0].reply_to.unwrap(), Err(0x97))]);
    exchange_frames(&mut a, &mut b);
    assert_eq!(a.ended(), [Some(Err(Refused::ByNode(0x97)))]);
}

#[test]
fn silent_node_wait_is_abandoned_and_logged_once() {
    let (mut a, _) = connected();
    a.endpoint.publish(&message(), &DeliveryScope::default(), TenantId::default());
    for now_ms in (0..=2 * LOST_MS).step_by(MESH_TICK_MS as usize) {
        a.endpoint.handle_tick(now_ms);
    }
    assert_eq!(a.ended(), [None]);
    let count = |message: &str| {
        a.log.iter().filter(|line| line.message.starts_with(message) && line.node.as_deref() == Some("n2")).count()
    };
    assert_eq!(count("connected to peer"), 1);
    assert_eq!(count("node is unreachable"), 1);
}

#[test]
fn subscribe_waits_for_pending_retained_changes() {
    let (mut a, mut b) = connected();
    let stamp = b.endpoint.mesh.rows().feed().stamp(0);
    b.endpoint.retain(0, &message(), stamp);
    assert_eq!(a.endpoint.subscribe(0, ["valve"].into_iter()), Some(1));
    exchange_frames(&mut a, &mut b);
    assert_eq!(a.ended(), []);
    a.endpoint.end_change(a.changes[0]);
    assert_eq!(a.ended(), [Some(Ok(()))]);
}

#[test]
fn concurrent_dials_per_target_are_bounded() {
    let (mut a, _) = connected();
    let seeds = ["there:1".to_owned()];
    let attempts = std::iter::from_fn(|| a.endpoint.begin_dial(DialTarget::Seed(0), &seeds)).take(100).count();
    assert_eq!(attempts, DIALS_MAX);
    a.endpoint.end_dial(DialTarget::Seed(0));
    assert_eq!(a.endpoint.begin_dial(DialTarget::Seed(0), &seeds), Some(seeds.to_vec()));
}
