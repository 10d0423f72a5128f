//! Tracks the publisher of each message in a queue, and selects which messages to trim
//! (docs/design/access.md#fair-shares).
//!
//! A queue at its limit drops the oldest messages of its largest users, and the disk limit follows the same rule. A
//! [span](crate::backlog::StoredSpan) mixes messages from many users, so a separate index records who published what.
//! It needs at most one bit per message for each of a few users, regardless of the total number of users.

use std::{collections::BTreeMap, sync::Arc};

use primer_sets::{Bitmap, RangeSet};

use crate::{
    limits::BLOCK_PUBLISHERS_MAX,
    shares::{Shares, TenantId},
};

/// Number of positions per index block.
const BLOCK: u64 = Bitmap::WIDTH_MAX;

/// The unit in which a limit, and each user's usage, is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    /// Number of messages.
    Messages,
    /// Bytes charged for the messages.
    Bytes,
}

/// A limit that causes a queue to drop messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// One of the queue's high watermarks.
    Watermark(Measure),
    /// The node's memory limit.
    Memory,
    /// The portion of the disk limit available to queues that the store cannot evict from.
    Disk,
}

/// Why messages were trimmed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrimCause {
    /// The limit that was reached.
    pub limit: Limit,
    /// The user with the largest share, or `None` if no named user stood out.
    pub user: Option<Arc<str>>,
}

impl TrimCause {
    /// Returns an alarm message, given the names of the two watermark settings.
    #[must_use]
    pub fn describe(&self, messages_setting: &str, bytes_setting: &str) -> String {
        let limit = match self.limit {
            Limit::Watermark(Measure::Messages) => messages_setting,
            Limit::Watermark(Measure::Bytes) => bytes_setting,
            Limit::Memory => "memory limit",
            Limit::Disk => "disk limit",
        };
        let user_suffix = self.user.as_ref().map(|user| format!(" from user {user:?}")).unwrap_or_default();
        format!("{limit} reached; dropped the oldest messages{user_suffix}")
    }
}

/// An index of the users who published a queue's messages. Unindexed messages (anonymous ones, and those whose
/// publisher was forgotten) are treated as one additional user.
#[derive(Debug, Default)]
pub struct PublisherIndex(Option<Box<Index>>);

#[derive(Debug, Default)]
struct Index {
    /// Holdings by block number. No block is empty.
    blocks: BTreeMap<u64, Vec<Holding>>,
    totals: HoldingTotals,
}

/// Totals across all holdings.
#[derive(Debug, Default)]
struct HoldingTotals {
    message_shares: Shares,
    byte_shares: Shares,
    messages: u64,
    bytes: u64,
    heap_bytes: usize,
}

/// One user's messages within one block.
#[derive(Debug, Default)]
struct Holding {
    /// [`TenantId::NOBODY`] for the *pool*, which combines the smallest users when a block has too many.
    tenant: TenantId,
    /// `None` if only the hash is known.
    name: Option<Arc<str>>,
    /// May include messages that are no longer in the queue. This is harmless, since positions are never reused.
    positions: Bitmap,
    messages: u64,
    bytes: u64,
}

/// Messages to trim.
#[derive(Debug)]
pub(crate) struct TrimVictims {
    pub(crate) positions: Vec<Bitmap>,
    /// Name of the largest user, if the victims were selected by user and the name is known.
    pub(crate) user: Option<Arc<str>>,
}

/// Users who hold at least half as much as the largest one.
struct LargeUsers {
    /// [`TenantId::NOBODY`] represents the unindexed messages.
    tenants: Vec<TenantId>,
    largest: TenantId,
    largest_amount: u64,
}

impl PublisherIndex {
    /// Creates an empty index.
    #[must_use]
    pub const fn new() -> Self {
        Self(None)
    }

    /// Records the publisher of the messages at `positions`, whose total size is `bytes`.
    #[inline]
    pub fn add(&mut self, tenant: TenantId, name: Option<&Arc<str>>, positions: &Bitmap, bytes: u64) {
        if tenant == TenantId::NOBODY {
            return;
        }
        let index = self.0.get_or_insert_default();
        for block in positions.first() / BLOCK..=positions.last() / BLOCK {
            let part = positions.slice(block * BLOCK..(block + 1) * BLOCK);
            if !part.is_empty() {
                index.add(block, tenant, name, &part, bytes * part.len() / positions.len());
            }
        }
    }

    /// Records that messages were removed from the queue. Each position must be removed at most once.
    #[inline]
    pub(crate) fn remove(&mut self, positions: &Bitmap) {
        let Some(index) = &mut self.0 else { return };
        index.shrink_holdings(positions, |holding| {
            holding.messages.saturating_sub(holding.positions.intersection_len(positions))
        });
    }

    /// Forgets all messages except those in `present`.
    pub(crate) fn retain(&mut self, present: &RangeSet) {
        let Some(index) = &mut self.0 else { return };
        index.shrink_holdings(&Bitmap::ALL, |holding| present.intersection(&holding.positions).len());
        self.shrink();
    }

    /// Frees the index if it is empty.
    pub(crate) fn shrink(&mut self) {
        self.0.take_if(|index| index.blocks.is_empty());
    }

    /// Returns the number of messages in the index.
    pub(crate) fn len(&self) -> u64 {
        self.0.as_ref().map_or(0, |index| index.totals.messages)
    }

    /// Returns the estimated heap usage in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.0.as_ref().map_or(0, |index| index.totals.heap_bytes)
    }

    /// Returns how much each user holds.
    pub(crate) fn shares(&self, measure: Measure) -> &Shares {
        static NONE: Shares = Shares::new();
        self.0.as_ref().map_or(&NONE, |index| match measure {
            Measure::Messages => &index.totals.message_shares,
            Measure::Bytes => &index.totals.byte_shares,
        })
    }

    /// Estimates the cost of `part` of a span, given the whole span's positions and cost. Using the mean would be far
    /// off if a camera and a sensor shared the span.
    pub(crate) fn cost_of(&self, part: &Bitmap, whole: &Bitmap, whole_cost: u32) -> u32 {
        if part.len() == whole.len() {
            return whole_cost;
        }
        let (part_known, part_bytes) = self.known_among(part);
        let (whole_known, whole_bytes) = self.known_among(whole);
        let unknown_bytes = u64::from(whole_cost).saturating_sub(whole_bytes);
        let unknown_share = (unknown_bytes * (part.len() - part_known)).checked_div(whole.len() - whole_known);
        (part_bytes + unknown_share.unwrap_or(0)).min(whole_cost.into()) as u32
    }

    /// Selects the next messages to trim from a queue that holds `total` and may keep `amount_max`. The caller must
    /// remove them and call this again, because the user ranking changes. Returns `None` if there is nothing to trim.
    ///
    /// `candidates` returns the positions and cost of each span, in the order in which they may be dropped.
    pub(crate) fn select_victims<C: Iterator<Item = (Bitmap, u32)>>(
        &self,
        measure: Measure,
        total: u64,
        amount_max: u64,
        candidates: impl Fn() -> C,
    ) -> Option<TrimVictims> {
        let excess = total.checked_sub(amount_max).filter(|excess| *excess > 0)?;
        let large_user_bytes = self.large_users(measure, total).and_then(|large| {
            let large_part = |(positions, cost): (Bitmap, u32)| {
                let part = self.published_by(&large, &positions);
                let part_cost = (!part.is_empty()).then(|| self.cost_of(&part, &positions, cost))?;
                Some((part, part_cost))
            };
            let step = excess.min(large.largest_amount.div_ceil(4));
            let positions = take_first(measure, step, candidates().filter_map(large_part))?;
            Some(TrimVictims { positions, user: self.name_of(large.largest) })
        });
        // Large users may have nothing to trim if all their messages are leased.
        large_user_bytes
            .or_else(|| Some(TrimVictims { positions: take_first(measure, excess, candidates())?, user: None }))
    }

    /// Returns `None` if no user stands out, in which case the oldest messages are trimmed regardless of user.
    fn large_users(&self, measure: Measure, total: u64) -> Option<LargeUsers> {
        let totals = &self.0.as_ref()?.totals;
        let known = if measure == Measure::Messages { totals.messages } else { totals.bytes };
        let amounts = || self.shares(measure).iter().chain([(TenantId::NOBODY, total.saturating_sub(known))]);
        let (largest, largest_amount) = amounts().max_by_key(|(_, amount)| *amount)?;
        // Below this share, the pools may hide users who are just as large.
        if largest_amount <= total / BLOCK_PUBLISHERS_MAX as u64 {
            return None;
        }
        let tenants = amounts().filter(|(_, amount)| 2 * amount >= largest_amount).map(|(tenant, _)| tenant);
        Some(LargeUsers { tenants: tenants.collect(), largest, largest_amount })
    }

    /// Returns the subset of `positions` that the large users published.
    fn published_by(&self, large: &LargeUsers, positions: &Bitmap) -> Bitmap {
        let mut large_positions = Bitmap::default();
        let mut unknown = positions.clone();
        for holding in self.holdings_near(positions) {
            let held = holding.positions.intersection(positions);
            unknown.subtract(&held);
            if !holding.is_pool() && large.tenants.contains(&holding.tenant) {
                large_positions.add(&held);
            }
        }
        if large.tenants.contains(&TenantId::NOBODY) {
            large_positions.add(&unknown);
        }
        large_positions
    }

    /// Returns the count and total size of the indexed messages among `positions`.
    fn known_among(&self, positions: &Bitmap) -> (u64, u64) {
        self.holdings_near(positions).fold((0, 0), |(messages, bytes), holding| {
            let count = holding.positions.intersection_len(positions);
            (messages + count, bytes + holding.bytes * count / holding.messages)
        })
    }

    fn holdings_near(&self, positions: &Bitmap) -> impl Iterator<Item = &Holding> {
        let blocks = positions.first() / BLOCK..=positions.last() / BLOCK;
        self.0.iter().flat_map(move |index| index.blocks.range(blocks.clone())).flat_map(|(_, holdings)| holdings)
    }

    fn name_of(&self, tenant: TenantId) -> Option<Arc<str>> {
        let holdings = self.0.as_ref()?.blocks.values().rev().flatten();
        holdings.filter(|holding| holding.tenant == tenant).find_map(|holding| holding.name.clone())
    }
}

impl Index {
    fn add(&mut self, block: u64, tenant: TenantId, name: Option<&Arc<str>>, positions: &Bitmap, bytes: u64) {
        let holdings = self.blocks.entry(block).or_default();
        let index = match holdings.iter().position(|holding| holding.tenant == tenant) {
            Some(index) => index,
            None => admit(holdings, &mut self.totals, tenant, bytes),
        };
        let holding = &mut holdings[index];
        if holding.name.is_none() && !holding.is_pool() {
            holding.name = name.cloned();
        }
        holding.grow(&mut self.totals, positions, positions.len(), bytes);
    }

    /// Reduces the message count of each holding in the blocks covered by `near` to the result of `messages_left`.
    fn shrink_holdings(&mut self, near: &Bitmap, messages_left: impl Fn(&Holding) -> u64) {
        let Self { blocks, totals } = self;
        let mut shrink = |holding: &mut Holding| {
            let messages = holding.messages - messages_left(holding).min(holding.messages);
            let bytes = holding.bytes * messages / holding.messages;
            totals.subtract_amounts(holding.tenant, messages, bytes);
            holding.messages -= messages;
            holding.bytes -= bytes;
            if holding.messages == 0 {
                totals.heap_bytes -= holding.memory();
            }
            holding.messages > 0
        };
        let emptied = blocks.extract_if(near.first() / BLOCK..=near.last() / BLOCK, |_, holdings| {
            holdings.retain_mut(&mut shrink);
            holdings.is_empty()
        });
        emptied.for_each(drop);
    }
}

/// Returns the index of the holding to use for a user who is new to a block and is adding `bytes`.
///
/// In a full block, new users go into the pool. Once the pool outgrows the smallest user, a new user takes that user's
/// slot instead. A large user therefore soon gets a slot and keeps it, as in the Space-Saving algorithm (Metwally et
/// al., Efficient computation of frequent and top-k elements in data streams, 2005).
fn admit(holdings: &mut Vec<Holding>, totals: &mut HoldingTotals, tenant: TenantId, bytes: u64) -> usize {
    let mut add_empty = |holdings: &mut Vec<Holding>, tenant| {
        totals.heap_bytes += size_of::<Holding>();
        holdings.reserve_exact(1);
        holdings.push(Holding { tenant, ..Holding::default() });
        holdings.len() - 1
    };
    if holdings.iter().filter(|holding| !holding.is_pool()).count() < BLOCK_PUBLISHERS_MAX {
        return add_empty(holdings, tenant);
    }
    let pool = holdings.iter().position(Holding::is_pool).unwrap_or_else(|| add_empty(holdings, TenantId::NOBODY));
    let smallest = (0..holdings.len()).filter(|index| *index != pool).min_by_key(|index| holdings[*index].bytes);
    let Some(smallest) = smallest.filter(|smallest| holdings[*smallest].bytes < holdings[pool].bytes + bytes) else {
        return pool;
    };
    let displaced = std::mem::replace(&mut holdings[smallest], Holding { tenant, ..Holding::default() });
    totals.subtract(&displaced);
    totals.heap_bytes += size_of::<Holding>();
    holdings[pool].grow(totals, &displaced.positions, displaced.messages, displaced.bytes);
    smallest
}

/// Returns just enough messages from the start of `spans` to reach `amount`, or `None` if there are no spans.
fn take_first(measure: Measure, mut amount: u64, spans: impl Iterator<Item = (Bitmap, u32)>) -> Option<Vec<Bitmap>> {
    let mut taken = Vec::new();
    for (positions, cost) in spans {
        let each = if measure == Measure::Messages { 1 } else { u64::from(cost).div_ceil(positions.len()).max(1) };
        let count = amount.div_ceil(each).min(positions.len());
        taken.push(positions.slice(0..positions.nth(count).unwrap_or(u64::MAX)));
        amount = amount.saturating_sub(count * each);
        if amount == 0 {
            break;
        }
    }
    (!taken.is_empty()).then_some(taken)
}

impl Holding {
    fn is_pool(&self) -> bool {
        self.tenant == TenantId::NOBODY
    }

    fn memory(&self) -> usize {
        size_of::<Self>() + self.positions.heap_bytes()
    }

    fn grow(&mut self, totals: &mut HoldingTotals, positions: &Bitmap, messages: u64, bytes: u64) {
        totals.heap_bytes -= self.memory();
        self.positions.add(positions);
        totals.heap_bytes += self.memory();
        self.messages += messages;
        self.bytes += bytes;
        totals.messages += messages;
        totals.bytes += bytes;
        totals.message_shares.add(self.tenant, messages as usize);
        totals.byte_shares.add(self.tenant, bytes as usize);
    }
}

impl HoldingTotals {
    fn subtract(&mut self, holding: &Holding) {
        self.subtract_amounts(holding.tenant, holding.messages, holding.bytes);
        self.heap_bytes -= holding.memory();
    }

    fn subtract_amounts(&mut self, tenant: TenantId, messages: u64, bytes: u64) {
        if messages > 0 {
            self.messages -= messages;
            self.bytes -= bytes;
            self.message_shares.remove(tenant, messages as usize);
            self.byte_shares.remove(tenant, bytes as usize);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LEN: u64 = 5 * BLOCK;

    /// Builds the index for a queue of 100-byte messages.
    fn index(user_at: impl Fn(u64) -> u64) -> PublisherIndex {
        let mut publishers = PublisherIndex::new();
        for position in 0..LEN {
            let name = Arc::from(format!("user{}", user_at(position)));
            publishers.add(TenantId::named(&name), Some(&name), &Bitmap::run(position, 1), 100);
        }
        publishers
    }

    fn trim(publishers: &PublisherIndex, excess: u64) -> (Vec<u64>, Option<Arc<str>>) {
        let spans = || (0..LEN).step_by(512).map(|first| (Bitmap::run(first, 512), 51_200));
        let victims = publishers.select_victims(Measure::Messages, LEN, LEN - excess, spans).unwrap();
        (victims.positions.iter().flat_map(Bitmap::iter).collect(), victims.user)
    }

    #[test]
    fn large_users_are_trimmed_before_small_one() {
        let publishers = index(|position| if position % 20 == 0 { 2 } else { position % 2 });
        assert_eq!(trim(&publishers, 950).0, Vec::from_iter((0..1_000).filter(|position| position % 20 != 0)));
    }

    #[test]
    fn large_user_is_found_among_hundreds_of_small_ones() {
        let user_at = |position| if position % 10 >= 7 { 0 } else { 1 + position % 997 };
        let publishers = index(user_at);
        let (victims, user) = trim(&publishers, 300);
        assert!(victims.iter().all(|position| user_at(*position) == 0 && *position < 1_100), "{victims:?}");
        assert_eq!((victims.len(), user.as_deref()), (300, Some("user0")));
        assert!(publishers.memory() < 2 * LEN as usize, "{} bytes", publishers.memory());
    }

    #[test]
    fn equal_users_are_trimmed_oldest_first() {
        for users in [1, 3, 8, 9, 20, 1_000] {
            assert_eq!(trim(&index(|position| position % users), 500).0, Vec::from_iter(0..500), "{users} users");
        }
    }

    #[test]
    fn anonymous_flood_does_not_displace_named_user() {
        let mut publishers = PublisherIndex::new();
        publishers.add(TenantId::named("sensor"), None, &Bitmap::run(0, 100), 10_000);
        assert_eq!(trim(&publishers, 50), (Vec::from_iter(100..150), None));
    }

    #[test]
    fn partial_span_cost_reflects_per_user_sizes() {
        let mut publishers = PublisherIndex::new();
        publishers.add(TenantId::named("camera"), None, &Bitmap::run(0, 2), 200_000);
        let cost_of = |part: std::ops::Range<u64>| publishers.cost_of(&part.into(), &Bitmap::run(0, 102), 210_000);
        assert_eq!([0..1, 2..52, 0..102].map(cost_of), [100_000, 5_000, 210_000]);
    }

    proptest! {
        #[test]
        fn totals_follow_additions_and_removals(users in prop::collection::vec(0..20_u64, 1..300), cut in 0..300_u64) {
            let mut publishers = PublisherIndex::new();
            let (first, len) = (BLOCK - 100, users.len() as u64);
            for (position, user) in (first..).zip(users) {
                publishers.add(TenantId::named(user), None, &Bitmap::run(position, 1), 1 + user);
            }
            (first..first + len).step_by(2).for_each(|position| publishers.remove(&Bitmap::run(position, 1)));
            prop_assert_eq!(publishers.len(), len / 2);
            let present: RangeSet = (1..len.min(cut)).step_by(2).map(|offset| Bitmap::run(first + offset, 1)).collect();
            publishers.retain(&present);
            prop_assert_eq!(publishers.len(), present.len());
            prop_assert!(publishers.shares(Measure::Messages).iter().map(|(_, count)| count).sum::<u64>() <= present.len());
            publishers.retain(&RangeSet::new());
            prop_assert_eq!((publishers.len(), publishers.memory()), (0, 0));
        }
    }
}
