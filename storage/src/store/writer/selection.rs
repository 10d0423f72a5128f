//! Selects the messages to remove at the disk limit (docs/design/storage.md#the-disk-limit).
//!
//! Expired messages are removed first. Then the largest publishers' oldest messages are evicted from the largest
//! queues. Each message's publisher and expiry aren't kept in memory, so the selection reads the segments.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use super::{stream::WriteStream, walk::SegmentWalk};
use crate::{
    files::{
        run::{MetaReader, latest},
        segment::Segment,
        usage::{SegmentUsage, UsageCounter, UserHash, hash_user},
    },
    format::{change::QueueId, message::StoredRecord},
    limits::EVICTABLE_SHARE_MIN,
    state::ledger::{Extent, LiveTotals, Positions},
    store::eviction::{EvictionTerms, Holder, Victims},
};

/// What earlier selections left in place, so that later ones don't need to read it again.
#[derive(Debug, Default)]
pub(super) struct SparedMessages {
    /// Users whose messages were evicted.
    large: EvictedUsers,
    /// Positions at which those users have no evictable messages.
    examined: Positions,
}

/// The users whose messages are evicted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum EvictedUsers {
    #[default]
    All,
    These(BTreeSet<UserHash>),
}

/// A segment's statistics without its victims. Otherwise the ledger would assume that the victims were of mean size.
#[derive(Debug)]
pub(super) struct Recount {
    number: u64,
    live: LiveTotals,
    usage: SegmentUsage,
}

/// A selection in progress.
#[derive(Debug)]
pub(super) struct VictimSelection {
    meta_reader: Option<MetaReader>,
    now_steady_ms: u64,
    /// Bytes of the budget that still need to be freed.
    missing_bytes: u64,
    /// Each evictable queue's tier. The largest queues are in tier 0.
    tiers: BTreeMap<QueueId, usize>,
    /// The last tier that is subject to eviction.
    tier: usize,
    /// The size in bytes at which a user counts as large.
    large_bytes: u64,
    large: EvictedUsers,
    /// True once the messages spared by earlier selections are being reexamined.
    is_thorough: bool,
    /// Segments that have been read for expired messages.
    swept: BTreeSet<u64>,
    visit: Option<(SegmentWalk, SegmentVisit)>,
    victims: Victims,
    /// Each user's name and evicted bytes.
    losses: BTreeMap<UserHash, (Box<[u8]>, u64)>,
    recounts: BTreeMap<u64, Recount>,
}

/// Progress through one segment.
#[derive(Debug)]
struct SegmentVisit {
    number: u64,
    /// The range of positions eligible for eviction in each queue.
    candidates: BTreeMap<QueueId, Range<u64>>,
    /// Positions that don't need to be visited again after this.
    examined: Vec<(QueueId, Range<u64>)>,
    /// Bytes of records that may still be evicted.
    quota_bytes: u64,
    /// Bytes of records that lose one destination but keep another.
    shared_bytes: u64,
    survivors: LiveTotals,
    usage: UsageCounter,
}

impl EvictedUsers {
    /// Returns the users who may have `bytes_min` or more.
    fn with_at_least(bytes_min: u64, stream: &WriteStream) -> Self {
        let unlisted_bytes: u64 = stream.usages.values().map(|usage| usage.unlisted_bytes_max).sum();
        if unlisted_bytes >= bytes_min {
            return Self::All;
        }
        let large = bytes_by_user(stream).into_iter().filter(|(_, bytes)| bytes + unlisted_bytes >= bytes_min);
        Self::These(large.map(|(user, _)| user).collect())
    }

    fn contains(&self, user: UserHash) -> bool {
        match self {
            Self::All => true,
            Self::These(users) => users.contains(&user),
        }
    }

    fn includes(&self, other: &Self) -> bool {
        match other {
            Self::All => *self == Self::All,
            Self::These(users) => users.iter().all(|user| self.contains(*user)),
        }
    }

    fn may_be_in(&self, usage: &SegmentUsage) -> bool {
        *self == Self::All || usage.unlisted_bytes_max > 0 || usage.users.iter().any(|(user, _)| self.contains(*user))
    }
}

impl Recount {
    /// Updates the statistics once the victims have been removed.
    pub(super) fn apply(self, stream: &mut WriteStream) {
        if stream.has_segment(self.number) {
            stream.ledger.recount(self.number, self.live);
            stream.usages.insert(self.number, self.usage);
        }
    }
}

impl VictimSelection {
    pub(super) fn new(stream: &WriteStream, terms: &EvictionTerms, meta_reader: Option<MetaReader>) -> Self {
        let bytes_by_queue = stream.ledger.bytes_by_queue();
        // If unevictable messages fill the disk, evicting the few others wouldn't free enough space.
        let evictable_bytes: u64 = terms.holders.iter().filter_map(|holder| bytes_by_queue.get(&holder.queue)).sum();
        let is_worthwhile = evictable_bytes > stream.ledger.total().bytes / EVICTABLE_SHARE_MIN;
        let holders = if stream.shared.options.load().evicts && is_worthwhile { &terms.holders[..] } else { &[] };
        let tiers = tiers(holders, &bytes_by_queue);
        // Each message spared among evicted ones uses memory, and an endless flood would accumulate more and more of
        // them.
        let largest_queues = tiers.iter().filter(|(_, tier)| **tier == 0).filter_map(|(id, _)| stream.state.queue(*id));
        let may_spare = largest_queues.map(|queue| queue.gone().heap_bytes()).sum::<usize>() <= terms.hole_bytes_max;
        let large_bytes = bytes_by_user(stream).into_values().max().filter(|_| may_spare).unwrap_or(0) / 2;
        Self {
            meta_reader,
            now_steady_ms: terms.now_steady_ms,
            missing_bytes: stream.bytes_to_evict(),
            tiers,
            tier: 0,
            large_bytes,
            large: EvictedUsers::with_at_least(large_bytes, stream),
            is_thorough: false,
            swept: BTreeSet::new(),
            visit: None,
            victims: Victims::default(),
            losses: BTreeMap::new(),
            recounts: BTreeMap::new(),
        }
    }

    /// Reads some records, or chooses the next segment. Returns true when the selection is complete.
    pub(super) fn step(&mut self, stream: &WriteStream, spared: &mut SparedMessages) -> bool {
        let Some((mut walk, mut visit)) = self.visit.take() else {
            return self.missing_bytes == 0 || !self.choose_segment(stream, spared);
        };
        let segment = stream.shared.segments.read().get(&walk.number).map(Arc::clone);
        let Some(segment) = segment else {
            // A segment that is being reopened is still the oldest, so nothing newer may be evicted in its place.
            return stream.has_segment(walk.number);
        };
        match walk.step(&segment, |record| self.examine(stream, &mut visit, &record)) {
            Ok(false) => self.visit = Some((walk, visit)),
            Ok(true) => self.end_visit(stream, &segment, visit, spared),
            Err(error) => {
                stream.shared.report_error(walk.number, &error);
                return true;
            }
        }
        false
    }

    pub(super) fn finish(mut self) -> (Victims, Vec<Recount>) {
        if let Some((name, _)) = self.losses.values().max_by_key(|(_, bytes)| *bytes) {
            self.victims.user = String::from_utf8_lossy(name).into_owned();
        }
        (self.victims, self.recounts.into_values().collect())
    }

    /// Starts the next visit, or widens the set of eligible victims. Returns false if there is nothing left to try.
    fn choose_segment(&mut self, stream: &WriteStream, spared: &mut SparedMessages) -> bool {
        let is_stale = |(number, usage): &(&u64, &SegmentUsage)| {
            usage.stale_after_steady_ms < self.now_steady_ms && !self.swept.contains(number)
        };
        if let Some((number, _)) = stream.usages.iter().find(is_stale) {
            self.swept.insert(*number);
            self.visit = Some((SegmentWalk::new(*number), SegmentVisit::new(stream, *number)));
            return true;
        }
        if !spared.large.includes(&self.large) {
            spared.examined.clear();
        }
        spared.large = self.large.clone();
        spared.examined.retain(|queue, _| self.tiers.contains_key(queue));
        if let Some(visit) = self.oldest_candidates(stream, spared) {
            self.visit = Some((SegmentWalk::new(visit.number), visit));
            return true;
        }
        // The next eviction ranks the queues and users again.
        let has_victims = !self.victims.evicted.is_empty();
        !has_victims && self.widen(stream, spared)
    }

    /// Extends eligibility to smaller queues, and then to smaller users. Returns false if all have been tried.
    fn widen(&mut self, stream: &WriteStream, spared: &mut SparedMessages) -> bool {
        if self.tiers.values().any(|tier| *tier > self.tier) {
            self.tier += 1;
            return true;
        }
        self.tier = 0;
        if self.large == EvictedUsers::All {
            // A spared message may have been leased, or shared with a queue that has consumed it since.
            spared.examined.clear();
            return !std::mem::replace(&mut self.is_thorough, true) && self.recounts.is_empty();
        }
        self.large_bytes /= 2;
        self.large = EvictedUsers::with_at_least(self.large_bytes, stream);
        true
    }

    /// Returns a visit to the sealed segment with the oldest eligible messages.
    fn oldest_candidates(&self, stream: &WriteStream, spared: &SparedMessages) -> Option<SegmentVisit> {
        let may_have_victims = |number: u64| stream.usages.get(&number).is_none_or(|usage| self.large.may_be_in(usage));
        let sealed = stream.ledger.segments().filter(|number| *number != stream.active_number);
        let segments: BTreeSet<u64> = sealed.filter(|number| may_have_victims(*number)).collect();
        let queues = || self.tiers.iter().filter(|(_, tier)| **tier <= self.tier).map(|(queue, _)| *queue);
        let extents_of =
            |queue: QueueId| unexamined(stream, spared, queue).filter(|(_, extent)| segments.contains(&extent.place));
        let extents = || queues().flat_map(extents_of).map(|(_, extent)| extent);
        let number = extents().min_by_key(|extent| extent.sequence)?.place;
        // Compaction mixes old and new records in a segment. The new ones must not be evicted before older ones
        // elsewhere.
        let elsewhere = extents().filter(|extent| extent.place != number);
        let newest = elsewhere.map(|extent| extent.sequence).min().unwrap_or(u64::MAX);
        let mut visit = SegmentVisit::new(stream, number);
        for queue in queues() {
            let is_visited = |(_, extent): &(u64, &Extent)| extent.place == number && extent.sequence <= newest;
            for (gap_start, extent) in extents_of(queue).filter(is_visited) {
                let (first, end) = (extent.positions.first(), extent.positions.end());
                visit.candidates.entry(queue).or_insert(first..end).end = end;
                // Including the unused positions before each extent keeps the number of examined ranges small.
                visit.examined.push((queue, gap_start..end));
            }
        }
        Some(visit)
    }

    /// Decides whether to evict each of a record's destinations.
    fn examine(&mut self, stream: &WriteStream, visit: &mut SegmentVisit, record: &StoredRecord<'_>) {
        let mut candidates = Vec::new();
        let mut others = 0;
        let mut is_pinned = false;
        let mut expires_steady_ms = Some(0);
        record.each_destination(|stored| {
            let (queue, position) = (stored.queue, stored.position);
            if !stream.ledger.is_in(visit.number, queue, position) || has(&self.victims.evicted, queue, position) {
                return;
            }
            let name = stream.state.queue(queue).map_or(&[][..], |queue| &queue.name);
            let expiry = self.meta_reader.and_then(|read| read(name, &stored)?.expires_steady_ms);
            if expiry.is_some_and(|expiry| expiry < self.now_steady_ms) {
                return self.victims.expired.entry(queue).or_default().insert(position, position);
            }
            expires_steady_ms = latest(expires_steady_ms, expiry);
            is_pinned |= !self.tiers.contains_key(&queue);
            if visit.candidates.get(&queue).is_some_and(|positions| positions.contains(&position)) {
                candidates.push((queue, position));
            } else {
                others += 1;
            }
        });
        let user = hash_user(record.user());
        let len = u64::from(record.len());
        // Evicting a record that must be kept for another queue would lose a message without freeing anything.
        if !candidates.is_empty() && !is_pinned && self.large.contains(user) && visit.quota_bytes > 0 {
            for (queue, position) in candidates.drain(..) {
                self.victims.evicted.entry(queue).or_default().insert(position, position);
            }
            self.losses.entry(user).or_insert_with(|| (record.user().into(), 0)).1 += len;
            visit.quota_bytes = visit.quota_bytes.saturating_sub(len);
            visit.shared_bytes += if others > 0 { len } else { 0 };
        }
        if others + candidates.len() > 0 {
            visit.survivors.add(LiveTotals::for_record(record.len()));
            visit.usage.add(user, record.len(), expires_steady_ms);
        }
    }

    fn end_visit(&mut self, stream: &WriteStream, segment: &Segment, visit: SegmentVisit, spared: &mut SparedMessages) {
        let SegmentVisit { number, examined, quota_bytes, shared_bytes, survivors, usage, .. } = visit;
        if quota_bytes > 0 {
            for (queue, positions) in examined {
                spared.examined.entry(queue).or_default().insert(positions.start, positions.end - 1);
            }
        }
        // Shared records count as freed. The smaller queues that keep them get their turn in a later eviction.
        let left_bytes = survivors.bytes - shared_bytes;
        let bytes_before = self.recounts.get(&number).map_or(stream.ledger.live(number), |recount| recount.live).bytes;
        let freed_bytes = match (quota_bytes, left_bytes) {
            (0, _) => self.missing_bytes,
            (_, 0) => stream.charge(segment),
            _ => stream.ledger.weight_of(number).estimate_file_bytes(bytes_before.saturating_sub(left_bytes)),
        };
        self.missing_bytes = self.missing_bytes.saturating_sub(freed_bytes);
        // Continuing just to make up for a few survivors could evict up to a whole extra segment.
        if stream.is_sparse_with(number, left_bytes) && freed_bytes > 0 {
            self.missing_bytes = self.missing_bytes.saturating_sub(stream.charge(segment).saturating_sub(freed_bytes));
        }
        self.recounts.insert(number, Recount { number, live: survivors, usage: usage.finish() });
    }
}

impl SegmentVisit {
    fn new(stream: &WriteStream, number: u64) -> Self {
        let weight = stream.ledger.weight_of(number);
        // A segment created under a larger budget may hold more than needs to be evicted.
        let is_oversized = stream.shared.segments.read().get(&number).is_some_and(|file| stream.is_oversized(file));
        Self {
            number,
            candidates: BTreeMap::new(),
            examined: Vec::new(),
            quota_bytes: if is_oversized {
                weight.estimate_row_bytes(stream.bytes_to_evict()).max(1)
            } else {
                u64::MAX
            },
            shared_bytes: 0,
            survivors: LiveTotals::default(),
            usage: UsageCounter::new(weight.row_bytes),
        }
    }
}

/// Returns a queue's extents that haven't been fully examined, each with the end of the preceding extent.
fn unexamined<'s>(
    stream: &'s WriteStream,
    spared: &'s SparedMessages,
    queue: QueueId,
) -> impl Iterator<Item = (u64, &'s Extent)> {
    let examined_from = move |position: u64| {
        let run = spared.examined.get(&queue).and_then(|examined| examined.run_from(position));
        run.filter(|(first, _)| *first == position).map_or(position, |(_, last)| last + 1)
    };
    let mut previous_end = examined_from(0);
    let extents = stream.ledger.extents_from(queue, previous_end);
    let with_gaps = extents.map(move |extent| (std::mem::replace(&mut previous_end, extent.positions.end()), extent));
    with_gaps.filter(move |(_, extent)| examined_from(extent.positions.first()) < extent.positions.end())
}

fn has(positions: &Positions, queue: QueueId, position: u64) -> bool {
    positions.get(&queue).is_some_and(|positions| positions.contains(position))
}

fn bytes_by_user(stream: &WriteStream) -> BTreeMap<UserHash, u64> {
    let mut totals = BTreeMap::new();
    for (user, bytes) in stream.usages.values().flat_map(|usage| &usage.users) {
        *totals.entry(*user).or_default() += bytes;
    }
    totals
}

/// Ranks the holders into tiers. Tier 0 contains the queues that are at least half the size of their account's largest
/// queue, in accounts that are at least half the size of the largest account. Later tiers rank the rest in the same
/// way.
///
/// Queues of similar size share a tier, because a shared record is only freed once it is evicted from all of them.
fn tiers(holders: &[Holder], bytes_by_queue: &BTreeMap<QueueId, u64>) -> BTreeMap<QueueId, usize> {
    let sized = |holder: &Holder| (*holder, bytes_by_queue.get(&holder.queue).copied().unwrap_or(0));
    let mut rest: Vec<(Holder, u64)> = holders.iter().map(sized).collect();
    let mut tiers = BTreeMap::new();
    let mut tier = 0;
    while !rest.is_empty() {
        // Each account's total size, and the size of its largest queue.
        let mut accounts: BTreeMap<usize, (u64, u64)> = BTreeMap::new();
        for (holder, bytes) in &rest {
            let (total, largest) = accounts.entry(holder.account).or_default();
            *total += bytes;
            *largest = (*bytes).max(*largest);
        }
        let most = accounts.values().map(|(total, _)| *total).max().unwrap_or(0);
        let large = rest.extract_if(.., |(holder, bytes)| {
            let (total, largest) = accounts[&holder.account];
            total >= most / 2 && *bytes >= largest / 2
        });
        tiers.extend(large.map(|(holder, _)| (holder.queue, tier)));
        tier += 1;
    }
    tiers
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the tiers for queues given as pairs of account and size.
    fn tiers_of(queues: &[(usize, u64)]) -> Vec<usize> {
        let numbered = || (0..).map(QueueId).zip(queues);
        let holders: Vec<Holder> =
            numbered().map(|(queue, (account, _))| Holder { queue, account: *account }).collect();
        tiers(&holders, &numbered().map(|(queue, (_, bytes))| (queue, *bytes)).collect()).into_values().collect()
    }

    #[test]
    fn tiers_group_queues_of_similar_size() {
        assert_eq!(tiers_of(&[(1, 5), (2, 150), (3, 7)]), [1, 0, 1]);
        assert_eq!(tiers_of(&[(1, 100), (2, 150), (3, 7)]), [0, 0, 1]);
        assert_eq!(tiers_of(&[(1, 5), (1, 150), (1, 80)]), [1, 0, 0]);
        assert_eq!(tiers_of(&[(1, 0)]), [0]);
    }

    #[test]
    fn tiers_sum_queues_of_one_account() {
        let mut queues = vec![(1, 10); 20];
        queues.push((2, 30));
        assert_eq!(tiers_of(&queues), [vec![0; 20], vec![1]].concat());
    }
}
