//! Random parameters for one run of the simulation.

use primer_random::Random;

use crate::{Version, codec::packet::QoS, session::ServerOptions};

/// Returns a number in `low..=high`.
pub(super) fn between(random: &mut Random, low: u16, high: u16) -> u16 {
    low + u16::try_from(random.below(u64::from(high - low) + 1)).unwrap()
}

pub(super) fn random_qos(random: &mut Random) -> QoS {
    match random.below(10) {
        0 => QoS::AtMostOnce,
        1..5 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    }
}

/// Parameters of one run.
pub(super) struct Plan {
    pub(super) version: Version,
    pub(super) options: ServerOptions,
    /// Percentage of connections with a clean start.
    pub(super) clean_percent: usize,
    /// Maximum number of open exchanges of a client without a Receive Maximum.
    pub(super) client_window: usize,
    /// True if the client counts its quota as in 4.9, even where 3.3.4 allows less: the PUBCOMP for an exchange of an
    /// earlier connection then frees a place taken on the current one.
    pub(super) counts_freely: bool,
    /// True if the client answers in the order of the requests.
    pub(super) is_orderly: bool,
    /// True if the client answers packets of an earlier connection on a new one.
    pub(super) answers_late: bool,
    /// Percentage of publishes refused instead of committed.
    pub(super) refused_percent: usize,
    /// Percentage of messages refused by the client (5.0).
    pub(super) rejected_percent: usize,
    /// Percentage of connections whose Maximum Packet Size excludes large messages (5.0).
    pub(super) small_percent: usize,
    /// Number of steps in a thousand that break the connection.
    pub(super) cut_permille: usize,
    /// True if the server's packet identifiers start near the end of their range.
    pub(super) begins_late: bool,
    pub(super) steps: usize,
}

impl Plan {
    pub(super) fn new(random: &mut Random) -> Self {
        Self {
            version: if random.chance(50) { Version::V5 } else { Version::V311 },
            options: ServerOptions {
                receive_maximum: between(random, 1, 6),
                inflight_max: between(random, 1, 6),
                alias_maximum: between(random, 0, 3),
                alias_out_maximum: between(random, 0, 3),
                ..ServerOptions::default()
            },
            clean_percent: [0, 0, 0, 20, 100][random.index(5)],
            client_window: usize::from(between(random, 1, 12)),
            counts_freely: random.chance(50),
            is_orderly: random.chance(60),
            answers_late: random.chance(30),
            refused_percent: [0, 10, 30][random.index(3)],
            rejected_percent: [0, 10, 40][random.index(3)],
            small_percent: [0, 0, 40][random.index(3)],
            cut_permille: [2, 8, 20, 40][random.index(4)],
            begins_late: random.chance(25),
            steps: 400 + random.index(800),
        }
    }
}
