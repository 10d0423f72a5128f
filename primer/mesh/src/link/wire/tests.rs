use std::{fs, mem::discriminant, sync::Arc};

use primer_core::{
    scope::{Scope, ScopeRule},
    time::ClusterTime,
};
use proptest::{prelude::*, strategy::ValueTree, test_runner::TestRunner};

use super::{frames::FramePriority, *};
use crate::{
    id::{Mark, NodeId, Origin, Stamp},
    limits::{CHUNK_BYTES_MAX, HELLO_BYTES_MIN},
    link::{
        forwards::{Forward, Reply},
        frame::{ClockReadings, Frame, Multicast},
        mesh::MeshValue,
    },
    routes::{Audience, Readers},
    table::{Batch, Difference, FeedDigest, MarkList, Row, SavedWriter, SeenNumbers},
};

/// Content with a deadline, which is sent as the time remaining.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Text {
    due_ms: u64,
    text: Vec<u8>,
}

impl FrameContent for Text {
    fn encode(&self, now_ms: u64, out: &mut Vec<u8>) {
        out.extend((self.due_ms - now_ms).to_le_bytes());
        out.extend_from_slice(&self.text);
    }

    fn decode(now_ms: u64, bytes: &[u8]) -> Option<Self> {
        let (left_ms, text) = bytes.split_first_chunk()?;
        Some(Self { due_ms: now_ms.checked_add(u64::from_le_bytes(*left_ms))?, text: text.to_vec() })
    }
}

type Wire = Frame<MeshValue<Text>, Text>;

const NOW_MS: u64 = 1_000;
/// The receiver's clock, which differs from the sender's.
const RECEIVER_MS: u64 = 50_000;

fn contents() -> impl Strategy<Value = Text> {
    let text = prop::collection::vec(any::<u8>(), 0..40);
    (0..9_u64, text).prop_map(|(left, text)| Text { due_ms: NOW_MS + left, text })
}

fn origins() -> impl Strategy<Value = Origin> {
    (1..4_u64, 0..3_u64).prop_map(|(node, term)| Origin { node: NodeId(node), term })
}

fn marks() -> impl Strategy<Value = Mark> {
    (origins(), 1..9_u64).prop_map(|(origin, number)| Mark { origin, number })
}

fn seen_numbers() -> impl Strategy<Value = SeenNumbers> {
    prop::collection::btree_map(origins(), any::<u64>(), 0..4)
}

fn rows() -> impl Strategy<Value = Arc<Row<MeshValue<Text>>>> {
    let values = prop_oneof![
        readers().prop_map(MeshValue::Route),
        contents().prop_map(MeshValue::Member),
        contents().prop_map(MeshValue::Host)
    ];
    let key = prop::collection::vec(any::<u8>(), 0..9);
    let stamps = (cluster_times(), 1..4_u64).prop_map(|(time, node)| Stamp { time, node: NodeId(node) });
    (key, prop::option::of(values), stamps, marks())
        .prop_map(|(key, value, stamp, mark)| Arc::new(Row { key: key.into(), value, stamp, mark }))
}

fn batches() -> impl Strategy<Value = Batch<MeshValue<Text>>> {
    (origins(), any::<u32>(), prop::collection::vec(rows(), 0..4)).prop_map(|(origin, after, rows)| {
        let numbered = rows.iter().zip(u64::from(after) + 1..).map(|(row, number)| {
            let mark = Mark { origin, number };
            Arc::new(Row { mark, ..Row::clone(row) })
        });
        Batch { origin, after: u64::from(after), rows: numbered.collect() }
    })
}

fn cluster_times() -> impl Strategy<Value = ClusterTime> {
    any::<u64>().prop_map(ClusterTime::from_ms)
}

fn differences() -> impl Strategy<Value = Difference<MeshValue<Text>>> {
    let lists = (prop::collection::btree_set(marks(), 0..9), seen_numbers(), cluster_times());
    let lists = lists.prop_map(|(marks, seen, forgotten_until)| MarkList { marks, seen, forgotten_until });
    let rows = prop::collection::vec(rows(), 0..4);
    let all = (rows, seen_numbers(), any::<bool>(), seen_numbers(), cluster_times(), prop::option::of(lists));
    all.prop_map(|(rows, seen, has_more, forgotten, forgotten_until, list)| Difference {
        rows,
        seen,
        has_more,
        forgotten,
        forgotten_until,
        list,
        writers: vec![SavedWriter { writer: 7, had_cluster_ms: 9, forgotten_cluster_ms: forgotten_until.as_ms() }],
        restored: [(8, forgotten_until), (u32::MAX, ClusterTime::ZERO)].into(),
    })
}

fn readers() -> impl Strategy<Value = Readers> {
    let rules = (any::<bool>(), "[a/#]{0,4}").prop_map(|(allows, filter)| ScopeRule { allows, filter });
    let scopes = prop::collection::vec(rules, 0..3).prop_map(|rules| Arc::new(Scope { rules }));
    prop::collection::vec(scopes, 0..3).prop_map(Readers)
}

fn replies() -> impl Strategy<Value = Reply> {
    let returned = prop::collection::vec(("[a-z/]{0,9}".prop_map(Arc::from), any::<u8>()), 0..3);
    let answers = any::<u8>().prop_map(|code| if code == 0 { Ok(()) } else { Err(code) });
    (answers, returned).prop_map(|(answer, returned)| Reply { answer, returned })
}

fn audiences() -> impl Strategy<Value = Audience> {
    let groups = prop::collection::vec("[$]share/[a-c]/[a-c+]", 0..3);
    (any::<bool>(), groups, any::<(bool, u64)>()).prop_map(|(has_subscribers, groups, (is_final, after_row))| {
        let groups = groups.into_iter().map(Arc::from).collect();
        Audience { has_subscribers, groups, is_final, addressees: is_final.then(|| [1, 2, 3].into()), after_row }
    })
}

fn gossip_frames() -> impl Strategy<Value = Wire> {
    let nodes = || any::<u64>().prop_map(NodeId);
    let receivers = prop::collection::vec((nodes(), audiences()), 0..3);
    prop_oneof![
        (prop::collection::vec(marks(), 0..3), any::<bool>())
            .prop_map(|(marks, is_eager)| Frame::Announce { marks, is_eager }),
        nodes().prop_map(Frame::Graft),
        nodes().prop_map(Frame::Prune),
        (origins(), any::<u64>(), receivers, contents()).prop_map(|(from, number, receivers, content)| {
            Frame::Multicast(Multicast { from, number, receivers, content })
        }),
    ]
}

fn frames() -> impl Strategy<Value = Wire> {
    let digests = || (seen_numbers(), seen_numbers()).prop_map(|(seen, forgotten)| FeedDigest { seen, forgotten });
    let times = || {
        any::<[u64; 2]>()
            .prop_map(|[cluster_ms, wall_ms]| ClockReadings { cluster_time: ClusterTime::from_ms(cluster_ms), wall_ms })
    };
    let numbers = (1..=u64::MAX, any::<u64>(), any::<u64>());
    let simple = prop_oneof![
        (origins(), digests(), any::<bool>(), times()).prop_map(|(origin, known, is_answer, times)| Frame::Hello {
            origin,
            known,
            is_answer,
            times
        }),
        any::<u64>().prop_map(Frame::Switch),
        (any::<u64>(), prop::collection::vec(any::<u64>().prop_map(NodeId), 0..4), times(), any::<bool>())
            .prop_map(|(heard, misses, times, is_slow)| Frame::Beat { heard, misses, times, is_slow, is_reply: false }),
        batches().prop_map(Frame::Rows),
        differences().prop_map(Frame::Difference),
        digests().prop_map(Frame::Compare),
        any::<u64>().prop_map(Frame::Knows),
        (numbers, audiences(), contents()).prop_map(|((number, after, oldest), audience, content)| {
            Frame::Forward(Forward { number, after, oldest, audience, content })
        }),
        (any::<u32>(), any::<u8>(), replies()).prop_map(|(first, more, reply)| {
            let first = u64::from(first);
            Frame::Answer { first, last: first + u64::from(more), reply }
        }),
        (audiences(), contents()).prop_map(|(audience, content)| Frame::Live(audience, content)),
        gossip_frames(),
    ];
    let relayed = |(frame, from, to)| Frame::Relay { from, to, frame: Box::new(frame) };
    simple.prop_flat_map(
        move |frame| prop_oneof![3 => Just(frame.clone()), 1 => (Just(frame), origins(), origins()).prop_map(relayed)],
    )
}

/// Converts a frame's deadlines to the receiver's clock.
fn to_receiver_clock(frame: &Wire) -> Wire {
    let mut bytes = Vec::new();
    frames::encode(NOW_MS, frame, &mut bytes);
    frames::decode(RECEIVER_MS, &bytes).unwrap().unwrap()
}

fn bytes_of(frames: &[Wire], take: usize) -> Vec<u8> {
    let mut encoder = FrameEncoder::default();
    let mut bytes = Vec::new();
    frames.iter().for_each(|frame| encoder.push(NOW_MS, frame));
    while !encoder.is_empty() {
        encoder.take(&mut bytes, take);
    }
    bytes
}

proptest! {
    #[test]
    fn frame_round_trips(frame in frames()) {
        let mut bytes = Vec::new();
        frames::encode(NOW_MS, &frame, &mut bytes);
        prop_assert_eq!(frames::decode(NOW_MS, &bytes), Ok(Some(frame)));
    }

    #[test]
    fn frames_decode_in_order_across_arbitrary_splits(
        frames in prop::collection::vec(frames(), 0..6),
        cuts in prop::collection::vec(1..200_usize, 1..9),
    ) {
        let is_in_turn =
            |frame: &Wire| matches!(frames::frame_priority(frame), FramePriority::InTurn | FramePriority::Switch);
        let frames: Vec<Wire> = frames.into_iter().filter(is_in_turn).collect();
        let bytes = bytes_of(&frames, 100);
        let mut decoder = Decoder::default();
        let mut arrived = Vec::new();
        let mut rest = &bytes[..];
        for cut in cuts.into_iter().cycle() {
            let (now, later) = rest.split_at(cut.min(rest.len()));
            decoder.read(RECEIVER_MS, now, &mut arrived).unwrap();
            rest = later;
            if rest.is_empty() {
                break;
            }
        }
        prop_assert_eq!(arrived, frames.iter().map(to_receiver_clock).collect::<Vec<_>>());
    }

    /// Bytes from other machines may cause errors, but never panics.
    #[test]
    fn corrupt_bytes_do_not_panic(
        frames in prop::collection::vec(frames(), 1..4),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..5),
    ) {
        let mut bytes = bytes_of(&frames, 1000);
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        let _either = Decoder::default().read::<Text, Text>(RECEIVER_MS, &bytes, &mut Vec::new());
    }
}

#[test]
fn heartbeat_overtakes_large_message() {
    let text = Text { due_ms: NOW_MS, text: vec![7; 5 * CHUNK_BYTES_MAX] };
    let large = Wire::Live(Audience::subscribers(), text);
    let beat = Wire::Beat {
        heard: 2,
        misses: vec![NodeId(9)],
        times: ClockReadings::default(),
        is_slow: false,
        is_reply: false,
    };
    let mut encoder = FrameEncoder::default();
    let mut decoder = Decoder::default();
    let mut arrived = Vec::new();
    encoder.push(NOW_MS, &large);
    let mut order = Vec::new();
    for turn in 0..9 {
        let mut bytes = Vec::new();
        encoder.take(&mut bytes, 1);
        assert!(bytes.len() <= CHUNK_BYTES_MAX + 100, "{} bytes at once", bytes.len());
        decoder.read(NOW_MS, &bytes, &mut arrived).unwrap();
        order.extend(arrived.drain(..).map(|frame| (turn, frame)));
        if turn == 1 {
            encoder.push(NOW_MS, &beat);
        }
    }
    assert!(encoder.is_empty());
    assert_eq!(order, [(2, beat), (5, large)]);
}

/// The receiver ignores anything that arrives on a connection before the switch to it.
#[test]
fn only_heartbeats_overtake_switch_frame() {
    let [beat, answer] = [
        Wire::Beat { heard: 2, misses: vec![], times: ClockReadings::default(), is_slow: false, is_reply: false },
        Wire::Answer { first: 1, last: 1, reply: Ok(()).into() },
    ];
    let mut encoder = FrameEncoder::default();
    let mut order = |frames: &[Wire]| {
        frames.iter().for_each(|frame| encoder.push(NOW_MS, frame));
        let mut bytes = Vec::new();
        let mut arrived = Vec::new();
        encoder.take(&mut bytes, usize::MAX);
        bytes.splice(0..0, if bytes.starts_with(NAME) { vec![] } else { [NAME, &[VERSION][..]].concat() });
        Decoder::default().read::<Text, Text>(NOW_MS, &bytes, &mut arrived).unwrap();
        arrived
    };
    let switch = Wire::Switch(1);
    let rows = Wire::Compare(FeedDigest::default());
    let all = [switch, rows, answer, beat].map(|frame: Wire| frame);
    let [switch, rows, answer, beat] = all.clone();
    assert_eq!(order(&all), [beat.clone(), switch, rows.clone(), answer.clone()]);
    assert_eq!(order(&[rows.clone(), answer.clone()]), [answer, rows]);
}

#[test]
fn hello_is_padded_to_minimum_size() {
    let known = FeedDigest::default();
    let hello = Wire::Hello {
        origin: Origin { node: NodeId(1), term: 1 },
        known,
        is_answer: false,
        times: ClockReadings::default(),
    };
    let len = bytes_of(&[hello], 1).len();
    assert!((HELLO_BYTES_MIN..HELLO_BYTES_MIN + 30).contains(&len), "{len}");
}

#[test]
fn decoder_reports_foreign_protocol_and_version_mismatch() {
    let read = |bytes: &[u8]| Decoder::default().read::<Text, Text>(0, bytes, &mut Vec::new());
    assert_eq!(read(b"GET /"), Err(WireError::Foreign));
    assert_eq!(read(b"Prim"), Ok(()), "a partial prefix must be accepted");
    assert_eq!(read(b"PrimerM\x09"), Err(WireError::Version(9)));
    assert!(WireError::Version(9).to_string().contains("version 9"));
}

/// A newer node may send frames that this version does not know.
#[test]
fn unknown_frames_are_skipped() {
    let mut bytes = bytes_of(&[], 1);
    bytes.extend([2, 0, 1, 200, 0]);
    bytes.extend(&bytes_of(&[Wire::Knows(5)], 1)[8..]);
    let mut arrived: Vec<Wire> = Vec::new();
    Decoder::default().read(0, &bytes, &mut arrived).unwrap();
    assert_eq!(arrived, [Wire::Knows(5)]);
}

fn one_of_each_kind() -> Vec<Wire> {
    let mut runner = TestRunner::deterministic();
    let mut found: Vec<Wire> = Vec::new();
    for _ in 0..1_000 {
        let frame = frames().new_tree(&mut runner).unwrap().current();
        if !found.iter().any(|known| discriminant(known) == discriminant(&frame)) {
            found.push(frame);
        }
    }
    found
}

/// The recorded bytes of a connection must keep decoding to the same frames (docs/reference/stability.md). Set
/// `PRIMER_WRITE_GOLDEN=1` to record a new version. An existing recording is never replaced: if a field is renamed,
/// edit only the text file.
#[test]
#[expect(clippy::disallowed_methods, reason = "the recording is stored in a file")]
fn golden_frames_decode_unchanged() {
    let [bytes_file, text_file] =
        ["bin", "txt"].map(|ending| format!("{}/tests/golden/v{VERSION}.{ending}", env!("CARGO_MANIFEST_DIR")));
    let is_recording = std::env::var_os("PRIMER_WRITE_GOLDEN").is_some() && !fs::exists(&bytes_file).unwrap();
    if is_recording {
        fs::write(&bytes_file, bytes_of(&one_of_each_kind(), CHUNK_BYTES_MAX)).unwrap();
    }
    let mut arrived: Vec<Wire> = Vec::new();
    Decoder::default().read(NOW_MS, &fs::read(bytes_file).unwrap(), &mut arrived).unwrap();
    let text: String = arrived.iter().map(|frame| format!("{frame:?}\n")).collect();
    if is_recording {
        fs::write(&text_file, &text).unwrap();
    }
    assert_eq!(text, fs::read_to_string(text_file).unwrap());
    assert_eq!(arrived.len(), one_of_each_kind().len());
}
