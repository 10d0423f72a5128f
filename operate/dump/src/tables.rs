//! Converts tables between a store and dump lines (docs/reference/dump-format.md).

use std::{borrow::Cow, collections::HashSet};

use primer::{
    frontend::storage::{StoreState, StoredQueueState},
    limits::{TABLE_KEY_BYTES_MAX, TABLE_VALUE_BYTES_MAX},
    offline::{QUEUE_DEFINITIONS, read_table_name},
};
use primer_broker::{accounts, restore_hold};
use serde::{Deserialize, Serialize};

use super::{
    Redact,
    format::{Base64, DumpLineError, line_error},
    site::{AUTHORITY_KEY, AUTHORITY_TABLE},
};

/// A table. The largest table fits on a single line of about 12 MB.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DumpedTable<'a> {
    #[serde(borrow)]
    pub(super) name: Cow<'a, str>,
    #[serde(borrow)]
    pub(super) entries: Vec<TableDumpEntry<'a>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TableDumpEntry<'a> {
    #[serde(borrow)]
    pub(super) key: Cow<'a, str>,
    #[serde(borrow)]
    pub(super) value: Base64<'a>,
}

impl DumpedTable<'_> {
    /// Returns the table that prevents a restored broker from connecting.
    pub(super) fn hold() -> Self {
        let held = TableDumpEntry { key: restore_hold::HELD.into(), value: Base64(b"1".into()) };
        Self { name: restore_hold::TABLE.into(), entries: vec![held] }
    }

    /// Returns the table that stores a CA.
    pub(super) fn with_authority(authority: Vec<u8>) -> Self {
        let entry = TableDumpEntry { key: AUTHORITY_KEY.into(), value: Base64(authority.into()) };
        Self { name: AUTHORITY_TABLE.into(), entries: vec![entry] }
    }

    /// Returns the CA, if this is the table that stores it.
    pub(super) fn authority(&self) -> Option<Vec<u8>> {
        let entry = self.entries.iter().find(|entry| self.name == AUTHORITY_TABLE && entry.key == AUTHORITY_KEY)?;
        Some(entry.value.0.to_vec())
    }

    pub(super) fn is_hold(&self) -> bool {
        self.name == restore_hold::TABLE
    }

    pub(super) fn redact(&mut self, redact: Redact) {
        for TableDumpEntry { key, value } in &mut self.entries {
            if let Some(redacted) = redact(&self.name, key, &value.0) {
                value.0 = redacted.into();
            }
        }
    }

    /// Prepares a table from a dump for a merge, in which it replaces the store's table of the same name.
    pub(super) fn merge_existing(&mut self, state: &StoreState, redact: Redact) {
        self.keep_secrets(state, redact);
        if self.is_accounts() {
            self.keep_entries(state);
        } else if self.name == AUTHORITY_TABLE
            && let Some(existing) = tables(state).find_map(|(table, _)| table.authority())
        {
            // A merge leaves the certificates alone, so it must also keep the CA that signed them.
            *self = Self::with_authority(existing);
        }
    }

    /// Replaces redacted values with the store's matching unredacted ones.
    fn keep_secrets(&mut self, state: &StoreState, redact: Redact) {
        let Some((_, existing)) = state.queues().find(|(_, queue)| read_table_name(&queue.name) == Some(&self.name))
        else {
            return;
        };
        for TableDumpEntry { key, value } in &mut self.entries {
            let unredacted = existing.entries.get(key.as_bytes());
            if let Some(unredacted) =
                unredacted.filter(|unredacted| redact(&self.name, key, unredacted).as_deref() == Some(&value.0))
            {
                value.0 = unredacted.to_vec().into();
            }
        }
    }

    /// Returns true for the table of users and ACL rules, which is merged entry by entry.
    pub(super) fn is_accounts(&self) -> bool {
        self.name == accounts::TABLE
    }

    /// Adds the entries that exist only in the store's table of the same name.
    fn keep_entries(&mut self, state: &StoreState) {
        let Some((existing, _)) = tables(state).find(|(table, _)| table.name == self.name) else { return };
        let known: HashSet<String> = self.entries.iter().map(|entry| entry.key.to_string()).collect();
        for TableDumpEntry { key, value } in existing.entries.into_iter().filter(|entry| !known.contains(&*entry.key)) {
            self.entries
                .push(TableDumpEntry { key: key.into_owned().into(), value: Base64(value.0.into_owned().into()) });
        }
    }

    /// Returns the total size of all keys and values in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.entries.iter().map(|TableDumpEntry { key, value }| key.len() + value.0.len()).sum()
    }
}

/// Returns a store's tables, each with its number of invalid entries. Empty tables are skipped, since the broker
/// creates a table on first use. So is the cluster's queue definition table, which the broker fills from its queues.
pub(super) fn tables(state: &StoreState) -> impl Iterator<Item = (DumpedTable<'_>, u64)> {
    let all = state.queues().filter(|(_, queue)| !queue.entries.is_empty()).filter_map(|(_, queue)| table_of(queue));
    all.filter(|(table, _)| table.name != QUEUE_DEFINITIONS)
}

/// Returns a store's data tables, excluding the hold left by an earlier restore.
pub(super) fn tables_without_hold(state: &StoreState) -> impl Iterator<Item = (DumpedTable<'_>, u64)> {
    tables(state).filter(|(table, _)| !table.is_hold())
}

/// Reads a table. Entries that exceed the limits are treated as invalid, since a dump containing them could not be
/// restored.
fn table_of(queue: &StoredQueueState) -> Option<(DumpedTable<'_>, u64)> {
    let name = read_table_name(&queue.name)?;
    let mut table = DumpedTable { name: Cow::Borrowed(name), entries: Vec::new() };
    let mut skipped = 0;
    for (key, value) in queue.entries.iter() {
        match std::str::from_utf8(key) {
            Ok(key) if check_entry(name, key, value).is_ok() => {
                table.entries.push(TableDumpEntry { key: Cow::Borrowed(key), value: Base64(Cow::Borrowed(value)) });
            }
            _ if key.first() == Some(&primer::offline::TABLE_STAMP) => {}
            _ => skipped += 1,
        }
    }
    Some((table, skipped))
}

pub(super) fn check_entry(table: &str, key: &str, value: &[u8]) -> Result<(), DumpLineError> {
    if key.is_empty() || key.len() > TABLE_KEY_BYTES_MAX {
        return Err(line_error(format!("key in table {table:?} is {} bytes long", key.len()), "1 to 1,024 bytes"));
    }
    if value.len() > TABLE_VALUE_BYTES_MAX {
        let message = format!("value of key {key:?} in table {table:?} is {} bytes long", value.len());
        return Err(line_error(message, "at most 524,288 bytes"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use primer::{
        limits::{TABLE_BYTES_MAX, TABLE_NAME_BYTES_MAX},
        offline::table_name,
    };

    #[test]
    fn table_round_trips_through_json() {
        for (bytes, json) in [
            (&b"\x18*"[..], r#"{"name":"rule/heat","entries":[{"key":"n","value":"GCo="}]}"#),
            (b"", r#"{"name":"\"é\"","entries":[{"key":"\u0001","value":""}]}"#),
        ] {
            let table: DumpedTable<'_> = serde_json::from_str(json).unwrap();
            assert_eq!((&*table.entries[0].value.0, table.bytes()), (bytes, 1 + bytes.len()));
            assert_eq!(serde_json::to_string(&table).unwrap(), json);
        }
        assert_eq!(read_table_name(&table_name("rule/heat")), Some("rule/heat"));
        assert_eq!((read_table_name(b"q"), read_table_name(b"t\xFF")), (None, None));
    }

    /// The error messages hard-code these limits.
    #[test]
    fn invalid_entry_error_states_limits() {
        let long = |len: usize| "k".repeat(len);
        let value = vec![0; TABLE_VALUE_BYTES_MAX + 1];
        assert!(check_entry("t", &long(TABLE_KEY_BYTES_MAX), &value[1..]).is_ok());
        for (key, value, expected) in [
            (long(TABLE_KEY_BYTES_MAX + 1), &[][..], "1,024"),
            (long(0), &[], "1 "),
            (long(1), &value, "at most 524,288 bytes"),
        ] {
            assert!(check_entry("t", &key, value).is_err_and(|line_error| line_error.expected.contains(expected)));
        }
        let stats = [TABLE_NAME_BYTES_MAX, TABLE_KEY_BYTES_MAX, TABLE_VALUE_BYTES_MAX, TABLE_BYTES_MAX];
        assert_eq!(stats, [255, 1_024, 524_288, 8_388_608]);
    }
}
