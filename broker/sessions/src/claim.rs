//! A new connection's claim on a session. See [`table::claim`](primer_mesh::table::claim) for the rules on its stamps.

use primer_mesh::{channel::PeerRequest, id::Stamp};

pub use primer_mesh::table::claim::{is_by, of, presume, revise};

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

impl PeerRequest for ConnectNotice {
    const CHANNEL: &'static str = "$cluster/connected";

    fn to_bytes(&self) -> Vec<u8> {
        let len = u8::try_from(self.address.len()).unwrap_or(0);
        [&self.stamp.to_bytes()[..], &[len], self.address.as_bytes(), self.client_id.as_bytes()].concat()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (stamp, rest) = Stamp::read(bytes)?;
        let (len, rest) = rest.split_first()?;
        let (address, client_id) = rest.split_at_checked(usize::from(*len))?;
        let address = std::str::from_utf8(address).ok()?.to_owned();
        let client_id = std::str::from_utf8(client_id).ok()?.to_owned();
        Some(Self { stamp, address, client_id })
    }
}
