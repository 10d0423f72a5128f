//! State of a session that ends with the connection.

use super::{
    alias::{AliasesIn, AliasesOut},
    connect::Terms,
    options::ServerOptions,
};
use crate::{Version, codec::packet::QoS};

/// State of one connection.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) version: Version,
    pub(super) is_bridge: bool,
    /// True if an acknowledgement may say that no subscriber has matched: only a server of 5.0 may (3.4.2.1).
    pub(super) tells_no_match: bool,
    /// Maximum number of unacknowledged publishes to the client.
    pub(super) window: u16,
    /// Number of unacknowledged publishes to the client on this connection.
    pub(super) unacked: u16,
    /// Number of publishes from the client on this connection without a final answer. Negative if the client gained
    /// places through PUBCOMPs for exchanges of earlier connections (4.9).
    pub(super) unanswered: i32,
    pub(super) receive_maximum: u16,
    /// Number of answers that may still free a place although their publish was not counted on this connection; the
    /// client counts these answers too (4.9). Limits how far `unanswered` can fall.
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

impl Link {
    pub(super) fn new(terms: &Terms, options: &ServerOptions) -> Self {
        Self {
            version: terms.version,
            is_bridge: terms.is_bridge,
            tells_no_match: terms.version.is_v5(),
            window: terms.window,
            unacked: 0,
            unanswered: 0,
            // Clients before 5.0 cannot receive a Receive Maximum, so no limit applies.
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

impl Link {
    /// Takes a place for a publish from the client. Returns false if no place is free.
    pub(super) fn take_place(&mut self) -> bool {
        let has_place = self.unanswered < i32::from(self.receive_maximum);
        self.unanswered += i32::from(has_place);
        has_place
    }

    /// Frees the place of a publish after its final answer, also if the publish was not counted on this connection.
    pub(super) fn give_place(&mut self, was_counted: bool) {
        if was_counted {
            self.unanswered -= 1;
        } else if self.grace > 0 {
            self.grace -= 1;
            self.unanswered -= 1;
        }
    }
}
