//! Converts keyed tables between a store and dump lines, one line per row. Dumps omit a cluster's deletions and stamps.

use primer::{
    frontend::storage::{StoreState, read_keyed_name},
    limits::{TABLE_KEY_BYTES_MAX, TABLE_NAME_BYTES_MAX},
    offline::FoundRows,
};

use super::format::{Base64, DumpLineError, DumpedRow, line_error};

/// Maximum value size in bytes. Even a node with the smallest disk budget can write a row this large.
const VALUE_BYTES_MAX: usize = 1 << 20;

impl DumpedRow<'_> {
    pub(super) fn check(&self) -> Result<(), DumpLineError> {
        let Self { table, key, value } = self;
        if table.len() > TABLE_NAME_BYTES_MAX {
            return Err(line_error(format!("table name is {} bytes long", table.len()), "at most 255 bytes"));
        }
        if table.contains('\0') {
            return Err(line_error(format!("invalid table name {table:?}"), "a name without U+0000"));
        }
        if key.len() > TABLE_KEY_BYTES_MAX {
            return Err(line_error(
                format!("key in table {table:?} is {} bytes long", key.len()),
                "at most 1,024 bytes",
            ));
        }
        if value.0.len() > VALUE_BYTES_MAX {
            let message = format!("value of key {key:?} in table {table:?} is {} bytes long", value.0.len());
            return Err(line_error(message, "at most 1,048,576 bytes"));
        }
        Ok(())
    }
}

/// Passes a store's rows to `each`, table by table in key order. Returns the number of invalid records. Rows that
/// exceed the limits are treated as invalid, since a dump containing them could not be restored.
pub(super) fn visit(found: &FoundRows, state: &StoreState, each: &mut dyn FnMut(DumpedRow<'_>)) -> u64 {
    let mut skipped = found.skipped;
    for (queue, table) in state.queues().filter_map(|(id, queue)| Some((id, read_keyed_name(&queue.name)?))) {
        for stored in found.rows_of(queue) {
            let Some(value) = stored.value else { continue };
            let row = DumpedRow { table: table.into(), key: stored.key.into(), value: Base64(value.into()) };
            match row.check() {
                Ok(()) => each(row),
                Err(_) => skipped += 1,
            }
        }
    }
    skipped
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The error messages hard-code these limits.
    #[test]
    fn limits_match_error_messages() {
        assert_eq!([TABLE_NAME_BYTES_MAX, TABLE_KEY_BYTES_MAX, VALUE_BYTES_MAX], [255, 1_024, 1_048_576]);
    }
}
