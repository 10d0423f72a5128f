//! How table names and stamp keys are encoded in the store.

/// Prefix byte of a table's name in the store.
const TABLE: u8 = b't';
/// Prefix byte of a stamp's key in the store. No UTF-8 key can start with it.
pub const TABLE_STAMP: u8 = 0xFF;

/// Returns a table's name in the store.
#[must_use]
pub fn table_name(name: &str) -> Box<[u8]> {
    [&[TABLE], name.as_bytes()].concat().into()
}

/// Decodes a name produced by [`table_name`]. Returns `None` for any other name.
#[must_use]
pub fn read_table_name(name: &[u8]) -> Option<&str> {
    std::str::from_utf8(name.strip_prefix(&[TABLE])?).ok()
}
