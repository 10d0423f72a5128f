//! Session state machine tests: individual clauses, a simulated client on an unreliable connection, and random packets.

#![expect(clippy::expect_used, reason = "tests fail by panicking")]

mod aliases;
mod arbitrary;
mod connack;
mod farewell;
mod inbound;
mod negotiation;
mod outbound;
mod packet_ids;
mod proof;
mod receive_maximum;
mod resume;
mod rig;
mod simulation;
