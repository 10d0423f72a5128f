//! Feeds a node arbitrarily corrupted bytes from a peer. This is the fuzz target from `tests/fuzz`, run with a bounded
//! number of cases.

#[path = "../../../tests/fuzz/src/peer.rs"]
#[expect(unreachable_pub, reason = "the fuzzer includes this file as a public module")]
mod peer;

use primer_mesh::{
    link::{
        frame::Frame,
        mesh::{ConnectionId, Mesh, MeshOutput, MeshValue, MessageWeight},
        wire::FrameEncoder,
    },
    routes::DeliveryScope,
};
use proptest::prelude::*;

use self::peer::{Text, node};

const CONNECTION: ConnectionId = ConnectionId(1);

fn frames(mesh: &mut Mesh<Text, Text>) -> Vec<Frame<MeshValue<Text>, Text>> {
    let sent = mesh.poll_outputs().into_iter().filter_map(|output| match output {
        MeshOutput::Send(_, frame) => Some(frame),
        _ => None,
    });
    sent.collect()
}

/// Returns everything that a healthy node sends to another within one second.
fn conversation() -> Vec<u8> {
    let mut one = node(1);
    let mut other = node(2);
    let mut encoder = FrameEncoder::default();
    let mut bytes = Vec::new();
    one.handle_opened(1_000, CONNECTION, true, None);
    other.handle_opened(1_000, CONNECTION, false, None);
    for step in 0..20 {
        let now_ms = 1_000 + step * 50;
        frames(&mut one).into_iter().for_each(|frame| other.handle_frame(now_ms, CONNECTION, frame));
        other.publish(
            "a/b",
            &DeliveryScope::default(),
            step % 2 == 0,
            MessageWeight { bytes: 1, ..MessageWeight::default() },
            &Text(vec![2]),
        );
        other.rows_mut().write(now_ms, &[step as u8 % 3], Text(vec![3; 40]));
        for frame in frames(&mut other) {
            encoder.push(now_ms, &frame);
            one.handle_frame(now_ms, CONNECTION, frame);
        }
        encoder.take(&mut bytes, usize::MAX);
        one.handle_tick(now_ms);
        other.handle_tick(now_ms);
    }
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(3_000) })]

    #[test]
    #[ignore = "slow"]
    fn corrupt_frames_do_not_panic(damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..20)) {
        let mut bytes = conversation();
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        peer::peer(&bytes);
    }
}

/// The corruption must hit frames that the node would otherwise act on.
#[test]
fn uncorrupted_frames_decode() {
    let bytes = conversation();
    let mut frames: Vec<Frame<MeshValue<Text>, Text>> = Vec::new();
    primer_mesh::link::wire::Decoder::default().read(0, &bytes, &mut frames).expect("valid frames");
    let kinds =
        |predicate: fn(&Frame<MeshValue<Text>, Text>) -> bool| frames.iter().filter(|frame| predicate(frame)).count();
    assert!(kinds(|frame| matches!(frame, Frame::Forward(_))) > 5);
    assert!(kinds(|frame| matches!(frame, Frame::Rows(_))) > 5);
}
