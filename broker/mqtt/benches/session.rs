//! Session benchmarks on an open connection: writing publishes to the client's buffer, and handling the client's
//! responses.
//!
//! `primer-core` has a separate message queue benchmark (`queue`).

use divan::{Bencher, black_box};
use primer_core::{
    backlog::Position,
    commit::{CommitNotifier, CommitOutcome, Committed},
};
use primer_mqtt::{
    ReasonCode, Version,
    codec::{
        packet::{Ack, Connect, Packet, PacketId, Publish, QoS},
        properties::Properties,
    },
    session::{
        ConnAckOptions, ConnectionTerms, OpenToken, OutboundMessage, SendOutcome, ServerOptions, Session, SessionStep,
        WriteOrder,
    },
};

const TOPIC: &str = "bench/topic";
const PAYLOAD: [u8; 64] = [b'x'; 64];
/// Size at which the buffer is cleared, mimicking a connection's buffer.
const BUFFER_BYTES: usize = 64 * 1024;

fn main() {
    // Enough calls per sample to hide the clock's precision; `--sample-size` overrides the number.
    divan::Divan::default().sample_size(1000).config_with_args().main();
}

fn delivery(qos: QoS) -> OutboundMessage<'static> {
    OutboundMessage {
        topic: TOPIC,
        forward: &[],
        payload: &PAYLOAD,
        expiry_s: None,
        qos,
        retain: false,
        subscription_ids: &[],
    }
}

fn proof<T>(notifier: &mut CommitNotifier<T>, token: T) -> Committed<T> {
    let ack = notifier.open(token);
    notifier.close(ack);
    match notifier.release() {
        Some(CommitOutcome::Committed(proof)) => proof,
        _ => unreachable!("a closed acknowledgment with no rejection always commits"),
    }
}

fn connected(version: Version) -> Session {
    let connect = Connect {
        version,
        is_bridge: false,
        clean_start: true,
        keep_alive: 60,
        client_id: "client",
        will: None,
        username: None,
        password: None,
        properties: Properties::EMPTY,
    };
    let options = ServerOptions::default();
    let terms = ConnectionTerms::negotiate(&connect, &options).expect("the CONNECT requests no special features");
    let mut session = Session::default();
    let opening = proof(&mut CommitNotifier::default(), OpenToken { session_present: false });
    assert!(session.accept(opening, &terms, &options, ConnAckOptions::default(), &mut Vec::new()));
    session
}

fn make_room(out: &mut Vec<u8>) {
    if out.len() >= BUFFER_BYTES {
        out.clear();
    }
}

/// A QoS 0 publish to the client.
#[divan::bench(args = [Version::V311, Version::V5])]
fn send_at_most_once(bencher: Bencher<'_, '_>, version: Version) {
    let mut session = connected(version);
    let mut out = Vec::with_capacity(2 * BUFFER_BYTES);
    bencher.bench_local(|| {
        make_room(&mut out);
        session.send_at_most_once(black_box(&delivery(QoS::AtMostOnce)), &mut out)
    });
}

/// A QoS 1 publish to the client and its PUBACK, with `in_flight` other publishes unacknowledged.
#[divan::bench(args = [0, 64, 511])]
fn send_and_puback(bencher: Bencher<'_, '_>, in_flight: usize) {
    let mut session = connected(Version::V311);
    let mut out = Vec::with_capacity(2 * BUFFER_BYTES);
    let mut next = 0_u16;
    let mut send = move |session: &mut Session| {
        make_room(&mut out);
        next = next.checked_add(1).unwrap_or(1); // like the session's counter
        let sent = session.send(
            black_box(&delivery(QoS::AtLeastOnce)),
            Position(u64::from(next)),
            WriteOrder::Immediate,
            &mut out,
        );
        assert_eq!(sent, SendOutcome::Written);
    };
    (0..in_flight).for_each(|_| send(&mut session));
    let mut oldest = 0_u16;
    bencher.bench_local(|| {
        send(&mut session);
        oldest = oldest.checked_add(1).unwrap_or(1);
        let packet_id = PacketId::new(oldest).expect("the packet ID is nonzero");
        let ack = Ack { packet_id, reason: ReasonCode::SUCCESS, properties: Properties::EMPTY };
        let step = session.handle_packet(Packet::PubAck(ack), &mut Vec::new());
        assert!(matches!(step, Ok(SessionStep::Delivered { .. })));
    });
}

/// A QoS 1 publish from the client: received, committed and acknowledged.
#[divan::bench]
fn take_in_and_acknowledge(bencher: Bencher<'_, '_>) {
    let mut session = connected(Version::V311);
    let mut notifier = CommitNotifier::default();
    let mut out = Vec::with_capacity(2 * BUFFER_BYTES);
    let mut next = 0_u16;
    bencher.bench_local(|| {
        make_room(&mut out);
        next = next.checked_add(1).unwrap_or(1);
        let publish = Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: false,
            topic: TOPIC,
            packet_id: PacketId::new(next),
            topic_alias: None,
            expiry: None,
            properties: Properties::EMPTY,
            forwards_unchanged: true,
            payload: &PAYLOAD,
        };
        let Ok(SessionStep::Publish { token: Some(token), .. }) =
            session.handle_packet(Packet::Publish(publish), &mut out)
        else {
            unreachable!("the receive window is not full");
        };
        session.acknowledge(proof(&mut notifier, token), &mut out);
    });
}
