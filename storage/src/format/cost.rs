//! How much space rows occupy in a redb file.

use super::record::HEADER_BYTES;
use crate::limits::PART_BYTES;

/// The size of a redb page, the space available for entries in it, and the per-entry overhead (the key and the value's
/// end offset).
const PAGE_BYTES: usize = 4096;
const PAGE_CAPACITY: usize = PAGE_BYTES - 4;
const ENTRY_BYTES: usize = 12;

const _: () =
    assert!(HEADER_BYTES + PART_BYTES + ENTRY_BYTES <= PAGE_CAPACITY, "a full record part must fit in a page");

/// Returns the file space that a row occupies, in bytes. A page holds only whole rows, and a row longer than a page
/// occupies a power-of-two number of pages.
pub(crate) fn row_cost(len: usize) -> u64 {
    let cost = match PAGE_CAPACITY / (len + ENTRY_BYTES) {
        0 => (len + ENTRY_BYTES + PAGE_BYTES - PAGE_CAPACITY).next_power_of_two(),
        rows => PAGE_BYTES.div_ceil(rows),
    };
    cost as u64
}

/// Returns the file space that an uncompressed record of `len` bytes occupies, in bytes.
#[must_use]
pub fn record_cost(len: u32) -> u64 {
    let longest = HEADER_BYTES + PART_BYTES;
    let full = len as usize / longest;
    let rest = len as usize % longest;
    full as u64 * row_cost(longest) + if rest > 0 { row_cost(rest) } else { 0 }
}

/// Computes `value * numerator / denominator` without overflowing.
pub(crate) fn scaled(value: u64, numerator: u64, denominator: u64) -> u64 {
    let result = u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(result).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use redb::{Builder, ReadableTable, TableDefinition, backends::InMemoryBackend};

    use super::*;

    const TABLE: TableDefinition<'static, u64, &'static [u8]> = TableDefinition::new("stream");

    /// Returns the number of pages that redb uses for rows appended in one commit.
    fn pages(rows: u64, len: usize) -> u64 {
        let database =
            Builder::new().create_with_backend(InMemoryBackend::new()).expect("in-memory table operations cannot fail");
        let transaction = database.begin_write().expect("in-memory table operations cannot fail");
        {
            let mut table = transaction.open_table(TABLE).expect("in-memory table operations cannot fail");
            let mut cursor = table
                .upper_bound_mut(std::ops::Bound::<u64>::Unbounded)
                .expect("in-memory table operations cannot fail");
            let row = vec![7; len];
            (0..rows)
                .for_each(|key| cursor.insert_before(key, &row[..]).expect("in-memory table operations cannot fail"));
            cursor.close().expect("in-memory table operations cannot fail");
            assert!(table.last().expect("in-memory table operations cannot fail").is_some());
        }
        transaction.stats().expect("in-memory table operations cannot fail").allocated_pages()
    }

    /// Regression: 2,030-byte rows were counted as one page each, although two fit in a page. Half of every file, and
    /// therefore half of the budget, went unused.
    #[test]
    #[ignore = "slow"]
    fn row_cost_matches_redb_page_usage() {
        const ROWS: u64 = 600;
        for len in [100, 1011, 1012, 1352, 1353, 2028, 2030, 2034, 2035, 4080, 4081, 8176, 8177, 16_368] {
            let taken = pages(ROWS, len) * PAGE_BYTES as u64;
            let estimated = ROWS * row_cost(len);
            // Besides the rows, there are branch pages and partly filled pages at the edges.
            assert!(
                taken >= estimated && taken < estimated + estimated / 16 + 80_000,
                "{len}: used {taken} bytes, estimated {estimated}"
            );
        }
    }
}
