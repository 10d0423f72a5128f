//! Names of tables and keys of their stamps in the store.

/// First byte of a table's name in the store.
const TABLE: u8 = b't';
/// First byte of the key of a stamp in the store. No key of UTF-8 begins so.
pub const TABLE_STAMP: u8 = 0xFF;

/// Returns the name of a table in the store.
#[must_use]
pub fn table_name(name: &str) -> Box<[u8]> {
    [&[TABLE], name.as_bytes()].concat().into()
}

/// Decodes a name made by [`table_name`]. Returns `None` for any other name.
#[must_use]
pub fn read_table_name(name: &[u8]) -> Option<&str> {
    std::str::from_utf8(name.strip_prefix(&[TABLE])?).ok()
}
