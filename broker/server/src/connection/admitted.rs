//! The result of a successful handshake, used to start a connection.

use std::sync::Arc;

use primer_mqtt::session::ConnectionTerms;

use crate::{access::Identity, quotas::QuotaPermit, session::SharedSession};

/// An admitted client's session and negotiated terms.
#[derive(Debug)]
pub(crate) struct AdmittedClient {
    pub(crate) session: Arc<SharedSession>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) terms: ConnectionTerms,
    /// Maximum packet size, as announced in the CONNACK.
    pub(crate) packet_bytes_max: u32,
    /// Value of [`BrokerSettings::reloads`](crate::settings::BrokerSettings::reloads) before the client was checked.
    pub(crate) reloads: u16,
    /// The client's slot in its quotas.
    pub(crate) permit: Option<QuotaPermit>,
    /// Bytes received after the CONNECT.
    pub(crate) rest: Vec<u8>,
    /// True if the client offers to compress subsequent packets.
    pub(crate) offers_deflate: bool,
}
