//! Claim of a session by a new connection. [`feed::claim`](crate::feed::claim) has the rules for its stamps.

pub use crate::feed::claim::{is_by, of, revise};
use crate::id::Stamp;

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
