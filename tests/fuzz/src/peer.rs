//! Fuzz target for frames from a cluster peer. The `primer-mesh` tests also run it for a bounded number of cases.

use primer_mesh::{
    id::{NodeId, Origin},
    link::{
        mesh::{ConnectionId, Mesh, MeshEvent, MeshOutput, MessageWeight},
        wire::{Decoder, FrameContent},
    },
    routes::DeliveryScope,
    table::RowValue,
};

/// The fuzzed node's value and message type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Text(pub Vec<u8>);

impl RowValue for Text {
    fn bytes(&self) -> usize {
        self.0.len()
    }
}

impl FrameContent for Text {
    fn encode(&self, _now_ms: u64, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn decode(_now_ms: u64, bytes: &[u8]) -> Option<Self> {
        Some(Self(bytes.to_vec()))
    }
}

/// Creates a node with a few subscribers.
#[must_use]
pub fn node(id: u64) -> Mesh<Text, Text> {
    let mut mesh = Mesh::new(1_000, Origin { node: NodeId(id), term: 1 }, Text(vec![7]), 0);
    for filter in ["a/+", "$share/g/a/#"] {
        mesh.routes_mut().subscribe(1_000, filter);
    }
    mesh
}

/// Feeds a peer's bytes to a node, which publishes and responds along the way. Whatever the peer sends, the node must
/// either continue or report an error.
pub fn peer(data: &[u8]) {
    const CONNECTION: ConnectionId = ConnectionId(1);
    let mut mesh = node(1);
    let mut decoder = Decoder::default();
    let mut now_ms = 1_000;
    mesh.handle_opened(now_ms, CONNECTION, true, None);
    for bytes in data.chunks(200) {
        let mut frames = Vec::new();
        let result = decoder.read(now_ms, bytes, &mut frames);
        for frame in frames {
            mesh.handle_frame(now_ms, CONNECTION, frame);
            mesh.publish(
                "a/b",
                &DeliveryScope::default(),
                true,
                MessageWeight { bytes: 1, ..MessageWeight::default() },
                &Text(vec![1]),
            );
            for output in mesh.poll_outputs() {
                if let MeshOutput::Event(MeshEvent::Arrived { from, number: Some(number), .. }) = output {
                    mesh.answer(from, [(number, Ok(()).into())]);
                }
            }
        }
        if result.is_err() {
            return;
        }
        now_ms += 100;
        mesh.handle_tick(now_ms);
    }
}
