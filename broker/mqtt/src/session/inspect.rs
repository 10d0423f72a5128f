//! Read-only queries about a session's connection and open exchanges.

use primer_core::backlog::Position;

use super::{Session, outbound::OutboundPhase};
use crate::{
    Version,
    codec::packet::{PacketId, QoS},
};

/// A publish to the client that is waiting for a PUBACK or a PUBREC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnacknowledgedPublish {
    /// Identifier that the publish was sent with.
    pub packet_id: PacketId,
    /// QoS 1 or 2.
    pub qos: QoS,
    /// Position of the message in the queue.
    pub position: Position,
}

/// Returned by [`Session::inspect`].
#[derive(Debug, Clone, Copy)]
pub struct SessionInspectView<'s> {
    pub(super) session: &'s Session,
}

impl<'s> SessionInspectView<'s> {
    /// Returns the current connection's protocol version.
    #[must_use]
    pub fn version(self) -> Option<Version> {
        self.session.link.as_ref().map(|link| link.version)
    }

    /// Returns the client's maximum packet size in bytes, or `None` without a connection.
    #[must_use]
    pub fn packet_bytes_max(self) -> Option<u32> {
        self.session.link.as_ref().map(|link| link.packet_bytes_max)
    }

    /// Returns the current connection's enhanced authentication method.
    #[must_use]
    pub fn authentication_method(self) -> Option<&'s str> {
        self.session.link.as_ref()?.authentication_method.as_deref()
    }

    /// Returns the total length in bytes of the topics for which the client has set an alias.
    #[must_use]
    pub fn alias_bytes(self) -> usize {
        self.session.link.as_ref().map_or(0, |link| link.aliases_in.bytes())
    }

    /// Returns the committed QoS 2 publishes that are awaiting PUBREL, each with its fingerprint.
    pub fn received(self) -> impl Iterator<Item = (PacketId, Option<u32>)> {
        let committed = self.session.inbound.received.iter().filter(|(_, exchange)| exchange.is_committed);
        committed.map(|(packet_id, exchange)| (*packet_id, exchange.fingerprint))
    }

    /// Returns the publishes waiting for a PUBACK or a PUBREC.
    pub fn unacknowledged(self) -> impl Iterator<Item = UnacknowledgedPublish> {
        self.session.outbound.in_flight.iter().filter_map(|(packet_id, entry)| {
            let qos = match entry.phase {
                OutboundPhase::AtLeastOnce => QoS::AtLeastOnce,
                OutboundPhase::ExactlyOnce => QoS::ExactlyOnce,
                OutboundPhase::Released => return None,
            };
            Some(UnacknowledgedPublish { packet_id, qos, position: entry.position })
        })
    }

    /// Returns the packet identifiers waiting for a PUBCOMP, in the order of their PUBRECs.
    #[must_use]
    pub fn released(self) -> Vec<PacketId> {
        let mut released = Vec::new();
        for (packet_id, entry) in self.session.outbound.in_flight.iter() {
            if matches!(entry.phase, OutboundPhase::Released) {
                released.push((entry.order, packet_id));
            }
        }
        released.sort_unstable();
        released.into_iter().map(|(_, packet_id)| packet_id).collect()
    }

    /// Returns true if no outbound exchange is using the packet identifier.
    #[must_use]
    pub fn is_packet_id_free(self, packet_id: PacketId) -> bool {
        !self.session.outbound.in_flight.contains(packet_id)
    }

    /// Returns the most recently assigned packet identifier.
    #[must_use]
    pub const fn last_packet_id(self) -> u16 {
        self.session.outbound.last_packet_id
    }

    /// Returns the order of the PUBREC that was just handled, so that it can be persisted across restarts.
    #[must_use]
    pub const fn last_pubrec(self) -> u64 {
        self.session.outbound.next_order.saturating_sub(1)
    }
}
