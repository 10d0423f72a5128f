//! Session state that ends with the connection.

use super::{
    alias::{AliasesIn, AliasesOut},
    connect::ConnectionTerms,
    options::ServerOptions,
};
use crate::{Version, codec::packet::QoS};

/// State of one connection.
#[derive(Debug)]
pub(super) struct ConnectionState {
    pub(super) version: Version,
    pub(super) is_bridge: bool,
    /// True if an acknowledgment may report that no subscriber matched, which only an MQTT 5.0 server may do (3.4.2.1).
    pub(super) reports_no_match: bool,
    /// Maximum number of unacknowledged publishes to the client.
    pub(super) window: u16,
    /// Number of unacknowledged publishes to the client on this connection.
    pub(super) unacked: u16,
    /// Number of publishes from the client on this connection that have no final response yet. Negative if the client
    /// gained quota through PUBCOMPs for exchanges from earlier connections (4.9).
    pub(super) unanswered: i32,
    pub(super) receive_maximum: u16,
    /// Number of responses that may still free quota even though their publish was not counted on this connection; the
    /// client counts these responses too (4.9). Bounds how far `unanswered` can fall.
    pub(super) grace: u16,
    pub(super) packet_bytes_max: u32,
    pub(super) problem_information: bool,
    pub(super) qos_max: QoS,
    pub(super) retain_available: bool,
    /// True if CONNECT requested a session that ends with the connection. DISCONNECT cannot extend such a session.
    pub(super) ends_with_connection: bool,
    pub(super) authentication_method: Option<Box<str>>,
    pub(super) aliases_in: AliasesIn,
    pub(super) aliases_out: AliasesOut,
}

impl ConnectionState {
    pub(super) fn new(terms: &ConnectionTerms, options: &ServerOptions) -> Self {
        Self {
            version: terms.version,
            is_bridge: terms.is_bridge,
            reports_no_match: terms.version.is_v5(),
            window: terms.window,
            unacked: 0,
            unanswered: 0,
            // Clients before 5.0 cannot be sent a Receive Maximum, so no limit applies.
            receive_maximum: if terms.version.is_v5() { options.receive_maximum } else { u16::MAX },
            grace: options.receive_maximum,
            packet_bytes_max: terms.packet_bytes_max,
            problem_information: terms.problem_information,
            qos_max: options.qos_max,
            retain_available: options.retain_available,
            ends_with_connection: terms.asked_for_no_expiry,
            authentication_method: terms.authentication_method.clone(),
            aliases_in: AliasesIn::new(if terms.version.is_v5() { options.alias_maximum } else { 0 }),
            aliases_out: AliasesOut::new(terms.alias_out_maximum),
        }
    }
}

impl ConnectionState {
    /// Counts a publish from the client against the Receive Maximum. Returns false if the quota is exhausted.
    pub(super) fn take_place(&mut self) -> bool {
        let has_place = self.unanswered < i32::from(self.receive_maximum);
        self.unanswered += i32::from(has_place);
        has_place
    }

    /// Releases a publish's quota after its final response, even if the publish was not counted on this connection.
    pub(super) fn release_receive_quota(&mut self, was_counted: bool) {
        if was_counted {
            self.unanswered -= 1;
        } else if self.grace > 0 {
            self.grace -= 1;
            self.unanswered -= 1;
        }
    }
}
