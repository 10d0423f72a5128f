//! Segment usage: how much data each user has in a segment, and when much of it will have expired
//! (docs/design/storage.md#the-disk-limit).

use std::collections::BTreeMap;

use crate::{
    format::varint::{self, VarintReader},
    limits::{EXPIRED_SHARE, EXPIRY_SAMPLES, USAGE_USERS_MAX},
};

/// Hash of a username. Two users with the same hash count as one.
pub(crate) type UserHash = u32;

pub(crate) fn hash_user(name: &[u8]) -> UserHash {
    crc32c::crc32c(name)
}

/// Statistics about a segment's live messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SegmentUsage {
    /// Byte totals for the largest users.
    pub(crate) users: Vec<(UserHash, u64)>,
    /// The largest byte total among the unlisted users.
    pub(crate) unlisted_bytes_max: u64,
    /// Steady time after which enough has expired to make reading the segment worthwhile, or `u64::MAX` for never.
    pub(crate) stale_after_steady_ms: u64,
}

/// Builds a [`SegmentUsage`].
#[derive(Debug)]
pub(crate) struct UsageCounter {
    users: BTreeMap<UserHash, u64>,
    /// Sampled expiry times, each representing `sample_bytes`.
    samples: Vec<u64>,
    sample_bytes: u64,
    expiring_bytes: u64,
}

impl UsageCounter {
    /// Creates a counter for a segment whose rows total about `row_bytes`.
    pub(crate) fn new(row_bytes: u64) -> Self {
        let sample_bytes = (row_bytes / EXPIRY_SAMPLES).max(1);
        Self { users: BTreeMap::new(), samples: Vec::new(), sample_bytes, expiring_bytes: 0 }
    }

    /// Counts a record of `len` bytes.
    pub(crate) fn add(&mut self, user: UserHash, len: u32, expires_steady_ms: Option<u64>) {
        *self.users.entry(user).or_default() += u64::from(len);
        let Some(expiry) = expires_steady_ms else { return };
        self.expiring_bytes += u64::from(len);
        let count = (self.expiring_bytes / self.sample_bytes).min(2 * EXPIRY_SAMPLES);
        self.samples.resize(count as usize, expiry);
    }

    pub(crate) fn finish(mut self) -> SegmentUsage {
        let mut users: Vec<(UserHash, u64)> = self.users.into_iter().collect();
        users.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        let unlisted_bytes_max = users.get(USAGE_USERS_MAX).map_or(0, |(_, bytes)| *bytes);
        users.truncate(USAGE_USERS_MAX);
        users.shrink_to_fit();
        self.samples.sort_unstable();
        let stale_after_steady_ms = self.samples.get((EXPIRY_SAMPLES / EXPIRED_SHARE) as usize).copied();
        SegmentUsage { users, unlisted_bytes_max, stale_after_steady_ms: stale_after_steady_ms.unwrap_or(u64::MAX) }
    }
}

impl SegmentUsage {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let head = [self.stale_after_steady_ms, self.unlisted_bytes_max, self.users.len() as u64];
        let users = self.users.iter().flat_map(|(user, bytes)| [u64::from(*user), *bytes]);
        head.into_iter().chain(users).for_each(|number| varint::put(out, number));
    }

    pub(crate) fn decode(reader: &mut VarintReader<'_>) -> Option<Self> {
        Some(Self {
            stale_after_steady_ms: reader.number()?,
            unlisted_bytes_max: reader.number()?,
            users: (0..reader.number()?).map(|_| Some((reader.small()?, reader.number()?))).collect::<Option<_>>()?,
        })
    }
}
