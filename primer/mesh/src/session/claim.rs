//! Claim of a session by a new connection. [`feed::claim`](crate::table::claim) has the rules for its stamps.

use crate::id::Stamp;
pub use crate::table::claim::{is_by, of, presume, revise};

/// News that a client has connected to the sender.
///
/// ```text
/// u64 time in milliseconds, u64 node, u8 length of the address, address, client identifier
/// ```
#[derive(Debug)]
pub struct Connected {
    /// Claim of the connection.
    pub stamp: Stamp,
    /// Address of the client, for the log.
    pub address: String,
    /// Client identifier.
    pub client_id: String,
}
