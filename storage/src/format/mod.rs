//! Encodings for everything that the store writes: rows, blocks of rows, messages and changes. Performs no file I/O.

pub(crate) mod block;
pub(crate) mod change;
pub(crate) mod cost;
pub(crate) mod message;
pub(crate) mod record;
pub(crate) mod ticket;
pub(crate) mod varint;
