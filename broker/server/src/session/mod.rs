//! Sessions as data: their state under its lock, their registry, and the [`Hub`](hub::Hub) that holds them.
//!
//! The hub and the sessions refer to each other: the hub owns the sessions, and a session counts, sets timers and loads
//! messages through the hub. `publish`, `will`, `subscription` and `lifecycle` have the work that is done with sessions.

pub(crate) mod authorization;
pub(crate) mod buffers;
pub(crate) mod consume;
pub(crate) mod delivery;
pub(crate) mod disconnect_reason;
pub(crate) mod eviction;
pub(crate) mod hub;
pub(crate) mod recent_packets;
pub(crate) mod registry;
pub(crate) mod replication_state;
pub(crate) mod reserve;
pub(crate) mod retained_notes;
pub(crate) mod shared;
pub(crate) mod state;
pub(crate) mod subscription_rights;
pub(crate) mod uncommitted;
pub(crate) mod user_budget;
pub(crate) mod will;

pub(crate) use self::{
    shared::{SharedSession, Subscription},
    state::{SessionState, StoredRest},
};
