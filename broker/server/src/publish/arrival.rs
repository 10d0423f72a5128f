//! A publish as it arrives from a client, and the client that sent it.

use std::{borrow::Cow, sync::Arc};

use primer::frontend::storage::QueueId;
use primer_mqtt::session::{InboundPublish, PublishToken};

use crate::{access::Identity, loops::BrokerName, session::SharedSession};

/// A client's publish, as returned by the session state machine.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientPublish<'s, 'a> {
    pub(crate) incoming: &'s InboundPublish<'a>,
    pub(crate) token: Option<PublishToken>,
}

/// The publishing client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PublishingClient<'p> {
    pub(crate) session: &'p Arc<SharedSession>,
    pub(crate) identity: &'p Arc<Identity>,
    /// The session's queue in the store, if the session is stored.
    pub(crate) queue: Option<QueueId>,
    /// True if the client sent the publish after shutdown began. If accepted, it would be lost when the process exits.
    pub(crate) is_late: bool,
    /// Name of the remote broker, if the client is known to be a bridge.
    pub(crate) bridge: Option<BrokerName>,
}

#[inline(always)]
pub(crate) fn forwarded<'a>(incoming: &InboundPublish<'a>) -> Cow<'a, [u8]> {
    if incoming.forwards_unchanged {
        return Cow::Borrowed(incoming.properties.as_bytes());
    }
    Cow::Owned(incoming.properties.forwardable().flatten().copied().collect())
}
