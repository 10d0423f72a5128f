//! A new connection's claim on a session. See [`feed::claim`](crate::table::claim) for the rules on its stamps.

use crate::id::Stamp;
pub use crate::table::claim::{is_by, of, presume, revise};

/// A notification that a client has connected to the sender.
///
/// ```text
/// u64 time in milliseconds, u64 node, u8 length of the address, address, client identifier
/// ```
#[derive(Debug)]
pub struct ConnectNotice {
    /// The connection's claim.
    pub stamp: Stamp,
    /// The client's address, for logging.
    pub address: String,
    /// Client identifier.
    pub client_id: String,
}
