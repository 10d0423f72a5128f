//! Frame encoding and decoding.

use std::{collections::BTreeSet, sync::Arc};

use primer_core::{
    scope::{Scope, ScopeRule},
    time::ClusterTime,
};
use prost::Message;

use super::{
    FrameContent, WireError,
    heads::{
        AnnounceHead, AnswerHead, BeatHead, DifferenceHead, EdgeHead, HelloHead, KnownHead, ListHead, MarksHead,
        MessageHead, MulticastHead, NumberHead, ReadersHead, ReceiverHead, RelayHead, ReturnedHead, RowHead, RowsHead,
        RuleHead, ScopeHead, SeenHead,
    },
};
use crate::{
    id::{Mark, NodeId, Origin, Stamp},
    limits::HELLO_BYTES_MIN,
    link::{
        forwards::{Forward, Reply},
        frame::{ClockReadings, Frame, Multicast},
        mesh::MeshValue,
    },
    routes::{Audience, Readers},
    table::{Batch, Difference, FeedDigest, MarkList, Row, SeenNumbers},
};

const HELLO: u8 = 1;
const SWITCH: u8 = 2;
const BEAT: u8 = 3;
const RELAY: u8 = 4;
const ROWS: u8 = 5;
const DIFFERENCE: u8 = 6;
const COMPARE: u8 = 7;
const KNOWS: u8 = 8;
const MESSAGE: u8 = 9;
const ANSWER: u8 = 10;
const REMOVED: u8 = 11;
const ANNOUNCE: u8 = 12;
const GRAFT: u8 = 13;
const PRUNE: u8 = 14;
const MULTICAST: u8 = 15;
const FLUSH: u8 = 16;
const FLUSHED: u8 = 17;

/// Appends a frame: its kind, the header length as a varint, the header, and the content.
pub(super) fn encode<V: FrameContent, C: FrameContent>(now_ms: u64, frame: &Frame<MeshValue<V>, C>, out: &mut Vec<u8>) {
    match frame {
        Frame::Hello { origin, known, is_answer, times } => {
            let known = Some(known_head(known));
            let Origin { node, term } = *origin;
            let ClockReadings { cluster_time, wall_ms } = *times;
            let cluster_ms = cluster_time.as_ms();
            let is_answer = *is_answer;
            let mut head = HelloHead { node: node.0, term, known, is_answer, cluster_ms, wall_ms, padding: Vec::new() };
            head.padding = vec![0; HELLO_BYTES_MIN.saturating_sub(head.encoded_len())];
            put(HELLO, &head, out);
        }
        Frame::Flush(number) => put(FLUSH, &NumberHead { number: *number }, out),
        Frame::Flushed(number) => put(FLUSHED, &NumberHead { number: *number }, out),
        Frame::Removed => put(REMOVED, &(), out),
        Frame::Switch(number) => put(SWITCH, &NumberHead { number: *number }, out),
        Frame::Beat { heard, misses, times, is_slow, is_reply } => {
            let ClockReadings { cluster_time, wall_ms } = *times;
            let cluster_ms = cluster_time.as_ms();
            let misses = misses.iter().map(|node| node.0).collect();
            put(
                BEAT,
                &BeatHead { heard: *heard, misses, cluster_ms, wall_ms, is_slow: *is_slow, is_reply: *is_reply },
                out,
            );
        }
        Frame::Relay { from, to, frame } => {
            let head = RelayHead { from: from.node.0, from_term: from.term, to: to.node.0, to_term: to.term };
            put(RELAY, &head, out);
            encode(now_ms, frame, out);
        }
        Frame::Rows(Batch { origin, after, rows }) => {
            let rows = row_heads(now_ms, rows, Mark { origin: *origin, number: *after });
            put(ROWS, &RowsHead { node: origin.node.0, term: origin.term, after: *after, rows }, out);
        }
        Frame::Announce { marks, is_eager } => {
            put(
                ANNOUNCE,
                &AnnounceHead { marks: marks.iter().copied().map(mark_head).collect(), is_eager: *is_eager },
                out,
            );
        }
        Frame::Graft(writer) => put(GRAFT, &EdgeHead { writer: writer.0 }, out),
        Frame::Prune(writer) => put(PRUNE, &EdgeHead { writer: writer.0 }, out),
        Frame::Difference(difference) => put(DIFFERENCE, &difference_head(now_ms, difference), out),
        Frame::Compare(known) => put(COMPARE, &known_head(known), out),
        Frame::Knows(number) => put(KNOWS, &NumberHead { number: *number }, out),
        Frame::Forward(Forward { number, after, oldest, audience, content }) => {
            let head = MessageHead { number: *number, after: *after, oldest: *oldest, ..message_head(audience) };
            put(MESSAGE, &head, out);
            content.encode(now_ms, out);
        }
        Frame::Answer { first, last, reply } => put(ANSWER, &answer_head(*first, *last, reply), out),
        Frame::Live(audience, content) => {
            put(MESSAGE, &message_head(audience), out);
            content.encode(now_ms, out);
        }
        Frame::Multicast(multicast) => {
            put(MULTICAST, &multicast_head(multicast), out);
            multicast.content.encode(now_ms, out);
        }
    }
}

/// Decodes a frame. Returns `None` if this version does not know the frame's kind.
pub(super) fn decode<V: FrameContent, C: FrameContent>(
    now_ms: u64,
    bytes: &[u8],
) -> Result<Option<Frame<MeshValue<V>, C>>, WireError> {
    let (kind, mut rest) = bytes.split_first().ok_or(WireError::Damaged(0))?;
    let damaged = WireError::Damaged(*kind);
    let frame = match *kind {
        HELLO => {
            let HelloHead { node, term, known, is_answer, cluster_ms, wall_ms, .. } = take(*kind, &mut rest)?;
            let origin = Origin { node: NodeId(node), term };
            let times = ClockReadings { cluster_time: ClusterTime::from_ms(cluster_ms), wall_ms };
            Frame::Hello { origin, known: decode_known(known.unwrap_or_default()), is_answer, times }
        }
        FLUSH => Frame::Flush(take::<NumberHead>(*kind, &mut rest)?.number),
        FLUSHED => Frame::Flushed(take::<NumberHead>(*kind, &mut rest)?.number),
        REMOVED => Frame::Removed,
        SWITCH => Frame::Switch(take::<NumberHead>(*kind, &mut rest)?.number),
        BEAT => {
            let BeatHead { heard, misses, cluster_ms, wall_ms, is_slow, is_reply } = take(*kind, &mut rest)?;
            let times = ClockReadings { cluster_time: ClusterTime::from_ms(cluster_ms), wall_ms };
            Frame::Beat { heard, misses: misses.into_iter().map(NodeId).collect(), times, is_slow, is_reply }
        }
        RELAY => {
            let head: RelayHead = take(*kind, &mut rest)?;
            if rest.first() == Some(&RELAY) {
                return Err(damaged); // a relay has one node between two others
            }
            let Some(frame) = decode(now_ms, rest)? else { return Ok(None) };
            let from = Origin { node: NodeId(head.from), term: head.from_term };
            let to = Origin { node: NodeId(head.to), term: head.to_term };
            Frame::Relay { from, to, frame: Box::new(frame) }
        }
        ROWS => {
            let RowsHead { node, term, after, rows } = take(*kind, &mut rest)?;
            let origin = Origin { node: NodeId(node), term };
            let rows = decode_row_heads(now_ms, rows, Mark { origin, number: after }).ok_or(damaged)?;
            Frame::Rows(Batch { origin, after, rows })
        }
        ANNOUNCE => {
            let AnnounceHead { marks, is_eager } = take(*kind, &mut rest)?;
            Frame::Announce { marks: marks.into_iter().map(mark_of).collect(), is_eager }
        }
        GRAFT => Frame::Graft(NodeId(take::<EdgeHead>(*kind, &mut rest)?.writer)),
        PRUNE => Frame::Prune(NodeId(take::<EdgeHead>(*kind, &mut rest)?.writer)),
        DIFFERENCE => Frame::Difference(decode_difference(now_ms, take(*kind, &mut rest)?).ok_or(damaged)?),
        COMPARE => Frame::Compare(decode_known(take(*kind, &mut rest)?)),
        KNOWS => Frame::Knows(take::<NumberHead>(*kind, &mut rest)?.number),
        MESSAGE => {
            let head: MessageHead = take(*kind, &mut rest)?;
            let MessageHead { number, after, oldest, .. } = head;
            let audience = decode_audience(head);
            let content = C::decode(now_ms, rest).ok_or(damaged)?;
            match number {
                0 => Frame::Live(audience, content),
                _ => Frame::Forward(Forward { number, after, oldest, audience, content }),
            }
        }
        MULTICAST => {
            let head = take(*kind, &mut rest)?;
            Frame::Multicast(decode_multicast(head, C::decode(now_ms, rest).ok_or(damaged)?))
        }
        ANSWER => decode_answer(take(*kind, &mut rest)?).ok_or(damaged)?,
        _ => return Ok(None),
    };
    Ok(Some(frame))
}

/// A frame's priority among those queued for the same connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FramePriority {
    /// May be sent between the chunks of a large frame.
    First,
    /// Like `First`, but never overtakes a queued switch, because the receiver would ignore the frame.
    AfterSwitch,
    Switch,
    InTurn,
}

pub(super) fn frame_priority<V, C>(frame: &Frame<V, C>) -> FramePriority {
    match frame {
        Frame::Beat { .. } | Frame::Flushed(_) => FramePriority::First,
        Frame::Relay { frame, .. } if matches!(**frame, Frame::Beat { .. }) => FramePriority::First,
        Frame::Knows(_) | Frame::Answer { .. } => FramePriority::AfterSwitch,
        Frame::Switch(_) => FramePriority::Switch,
        _ => FramePriority::InTurn,
    }
}

fn put(kind: u8, head: &impl Message, out: &mut Vec<u8>) {
    out.push(kind);
    head.encode_length_delimited(out).expect("writing to a Vec cannot fail");
}

fn take<H: Message + Default>(kind: u8, rest: &mut &[u8]) -> Result<H, WireError> {
    H::decode_length_delimited(rest).map_err(|_| WireError::Damaged(kind))
}

fn message_head(audience: &Audience) -> MessageHead {
    let groups = audience.groups.iter().map(|group| (**group).to_owned()).collect();
    let is_for_groups_only = !audience.has_subscribers;
    let is_final = audience.is_final;
    let addressees = audience.addressees.as_deref().map(Vec::from);
    let after_row = audience.after_row;
    MessageHead { is_for_groups_only, groups, is_final, addressees, after_row, ..MessageHead::default() }
}

fn decode_audience(head: MessageHead) -> Audience {
    let MessageHead { is_for_groups_only, groups, is_final, addressees, after_row, .. } = head;
    let groups = groups.into_iter().map(Arc::from).collect();
    Audience {
        has_subscribers: !is_for_groups_only,
        groups,
        is_final,
        addressees: addressees.map(Arc::from),
        after_row,
    }
}

fn multicast_head<C>(Multicast { from, number, receivers, .. }: &Multicast<C>) -> MulticastHead {
    let head = |(node, audience): &(NodeId, Audience)| ReceiverHead { node: node.0, audience: message_head(audience) };
    let receivers = receivers.iter().map(head).collect();
    MulticastHead { from: from.node.0, from_term: from.term, number: *number, receivers }
}

fn decode_multicast<C>(
    MulticastHead { from, from_term, number, receivers }: MulticastHead,
    content: C,
) -> Multicast<C> {
    let receiver = |ReceiverHead { node, audience }| (NodeId(node), decode_audience(audience));
    let from = Origin { node: NodeId(from), term: from_term };
    Multicast { from, number, receivers: receivers.into_iter().map(receiver).collect(), content }
}

fn answer_head(first: u64, last: u64, Reply { answer, returned }: &Reply) -> AnswerHead {
    let head = |(group, reason): &(Arc<str>, u8)| ReturnedHead { group: group.to_string(), reason: (*reason).into() };
    let reason = answer.err().map_or(0, u32::from);
    AnswerHead { first, more: last.saturating_sub(first), reason, returned: returned.iter().map(head).collect() }
}

fn decode_answer<V, C>(AnswerHead { first, more, reason, returned }: AnswerHead) -> Option<Frame<V, C>> {
    let group = |ReturnedHead { group, reason }| Some((group.into(), u8::try_from(reason).ok()?));
    let returned = returned.into_iter().map(group).collect::<Option<_>>()?;
    let answer = if reason == 0 { Ok(()) } else { Err(u8::try_from(reason).ok()?) };
    Some(Frame::Answer { first, last: first.checked_add(more)?, reply: Reply { answer, returned } })
}

fn readers_head(Readers(scopes): &Readers) -> ReadersHead {
    let rule = |ScopeRule { allows, filter }: &ScopeRule| RuleHead { allows: *allows, filter: filter.clone() };
    let scope = |scope: &Arc<Scope>| ScopeHead { rules: scope.rules.iter().map(rule).collect() };
    ReadersHead { scopes: scopes.iter().map(scope).collect() }
}

fn decode_readers(head: ReadersHead) -> Readers {
    let rule = |RuleHead { allows, filter }| ScopeRule { allows, filter };
    let scope = |head: ScopeHead| Arc::new(Scope { rules: head.rules.into_iter().map(rule).collect() });
    Readers(head.scopes.into_iter().map(scope).collect())
}

const fn mark_head(Mark { origin, number }: Mark) -> SeenHead {
    SeenHead { node: origin.node.0, term: origin.term, number }
}

const fn mark_of(SeenHead { node, term, number }: SeenHead) -> Mark {
    Mark { origin: Origin { node: NodeId(node), term }, number }
}

fn seen_heads(seen: &SeenNumbers) -> Vec<SeenHead> {
    seen.iter().map(|(origin, number)| mark_head(Mark { origin: *origin, number: *number })).collect()
}

fn seen_of(heads: Vec<SeenHead>) -> SeenNumbers {
    heads.into_iter().map(mark_of).map(|mark| (mark.origin, mark.number)).collect()
}

fn known_head(known: &FeedDigest) -> KnownHead {
    KnownHead { seen: seen_heads(&known.seen), forgotten: seen_heads(&known.forgotten) }
}

fn decode_known(head: KnownHead) -> FeedDigest {
    FeedDigest { seen: seen_of(head.seen), forgotten: seen_of(head.forgotten) }
}

/// Encodes rows, omitting anything that can be derived from the previous row's mark. `before` is the mark preceding the
/// first row.
fn row_heads<V: FrameContent>(now_ms: u64, rows: &[Arc<Row<MeshValue<V>>>], mut before: Mark) -> Vec<RowHead> {
    let mut head = |row: &Arc<Row<MeshValue<V>>>| {
        let Mark { origin, number } = row.mark;
        let last = std::mem::replace(&mut before, row.mark);
        let is_same = origin == last.origin;
        let value = row.value.as_ref().map(|value| {
            let mut bytes = Vec::new();
            value.encode(now_ms, &mut bytes);
            bytes
        });
        RowHead {
            key: row.key.to_vec(),
            value,
            cluster_ms: row.stamp.time.as_ms(),
            stamp_node: if row.stamp.node == origin.node { 0 } else { row.stamp.node.0 },
            node: if is_same { 0 } else { origin.node.0 },
            term: if is_same { 0 } else { origin.term },
            number: if is_same && number == last.number + 1 { 0 } else { number },
        }
    };
    rows.iter().map(&mut head).collect()
}

fn decode_row_heads<V: FrameContent>(
    now_ms: u64,
    heads: Vec<RowHead>,
    mut before: Mark,
) -> Option<Vec<Arc<Row<MeshValue<V>>>>> {
    let mut row = |head: RowHead| {
        if head.node != 0 {
            before.origin = Origin { node: NodeId(head.node), term: head.term };
        }
        before.number = if head.number == 0 { before.number.checked_add(1)? } else { head.number };
        let node = if head.stamp_node == 0 { before.origin.node } else { NodeId(head.stamp_node) };
        let value = match head.value {
            Some(bytes) => Some(MeshValue::decode(now_ms, &bytes)?),
            None => None,
        };
        let stamp = Stamp { time: ClusterTime::from_ms(head.cluster_ms), node };
        Some(Arc::new(Row { key: head.key.into(), value, stamp, mark: before }))
    };
    heads.into_iter().map(&mut row).collect()
}

/// The mark preceding the first row of a difference. Node ID 0 is never assigned.
const NO_MARK: Mark = Mark { origin: Origin { node: NodeId(0), term: 0 }, number: 0 };

fn difference_head<V: FrameContent>(now_ms: u64, difference: &Difference<MeshValue<V>>) -> DifferenceHead {
    let Difference { rows, seen, has_more, forgotten, forgotten_until, list, writers, restored } = difference;
    DifferenceHead {
        rows: row_heads(now_ms, rows, NO_MARK),
        known: Some(KnownHead { seen: seen_heads(seen), forgotten: seen_heads(forgotten) }),
        has_more: *has_more,
        forgotten_cluster_ms: forgotten_until.as_ms(),
        list: list.as_ref().map(list_head),
        writers: writers.clone(),
        restored: restored.iter().map(|(writer, time)| (*writer, time.as_ms())).collect(),
    }
}

fn decode_difference<V: FrameContent>(now_ms: u64, head: DifferenceHead) -> Option<Difference<MeshValue<V>>> {
    let DifferenceHead { rows, known, has_more, forgotten_cluster_ms, list, writers, restored } = head;
    let FeedDigest { seen, forgotten } = decode_known(known.unwrap_or_default());
    let list = match list {
        Some(list) => Some(list_of(list)?),
        None => None,
    };
    Some(Difference {
        rows: decode_row_heads(now_ms, rows, NO_MARK)?,
        seen,
        has_more,
        forgotten,
        forgotten_until: ClusterTime::from_ms(forgotten_cluster_ms),
        list,
        writers,
        restored: restored.into_iter().map(|(writer, cluster_ms)| (writer, ClusterTime::from_ms(cluster_ms))).collect(),
    })
}

fn list_head(list: &MarkList) -> ListHead {
    let mut marks: Vec<MarksHead> = Vec::new();
    let mut last = NO_MARK;
    for mark in &list.marks {
        let Mark { origin, number } = *mark;
        if origin != last.origin || marks.is_empty() {
            marks.push(MarksHead { node: origin.node.0, term: origin.term, numbers: Vec::new() });
            last.number = 0;
        }
        if let Some(head) = marks.last_mut() {
            head.numbers.push(number - last.number);
        }
        last = *mark;
    }
    ListHead { marks, seen: seen_heads(&list.seen), forgotten_cluster_ms: list.forgotten_until.as_ms() }
}

fn list_of(head: ListHead) -> Option<MarkList> {
    let mut marks = BTreeSet::new();
    for MarksHead { node, term, numbers } in head.marks {
        let origin = Origin { node: NodeId(node), term };
        let mut number = 0_u64;
        for distance in numbers {
            number = number.checked_add(distance)?;
            marks.insert(Mark { origin, number });
        }
    }
    Some(MarkList { marks, seen: seen_of(head.seen), forgotten_until: ClusterTime::from_ms(head.forgotten_cluster_ms) })
}

/// First byte of an encoded value.
const ROUTE: u8 = 0;
const MEMBER: u8 = 1;
const HOST: u8 = 2;

impl<V: FrameContent> FrameContent for MeshValue<V> {
    fn encode(&self, now_ms: u64, out: &mut Vec<u8>) {
        out.push(match self {
            Self::Route(_) => ROUTE,
            Self::Member(_) => MEMBER,
            Self::Host(_) => HOST,
        });
        match self {
            Self::Route(readers) => out.extend(readers_head(readers).encode_to_vec()),
            Self::Member(value) | Self::Host(value) => value.encode(now_ms, out),
        }
    }

    fn decode(now_ms: u64, bytes: &[u8]) -> Option<Self> {
        let (table, value) = bytes.split_first()?;
        match *table {
            ROUTE => ReadersHead::decode(value).ok().map(decode_readers).map(Self::Route),
            MEMBER => V::decode(now_ms, value).map(Self::Member),
            HOST => V::decode(now_ms, value).map(Self::Host),
            _ => None,
        }
    }
}
