//! Result of a handshake, from which a connection begins.

use std::sync::Arc;

use primer_mqtt::session::Terms;

use crate::{access::Identity, quotas::Permit, session::SharedSession};

/// Session and terms of a client that has been admitted.
#[derive(Debug)]
pub(crate) struct Admitted {
    pub(crate) session: Arc<SharedSession>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) terms: Terms,
    /// Maximum size of a packet, as the CONNACK announces it.
    pub(crate) packet_bytes_max: u32,
    /// Value of [`Settings::reloads`](crate::settings::Settings::reloads) before the client was judged.
    pub(crate) reloads: u16,
    /// Place of the client in its quotas.
    pub(crate) permit: Option<Permit>,
    /// Bytes received after the CONNECT.
    pub(crate) rest: Vec<u8>,
    /// True if the client compresses its further packets once the broker has accepted that.
    pub(crate) offers_deflate: bool,
}
