//! Session data: the locked state, the registry, and the [`Hub`](hub::Hub) that holds them.
//!
//! The hub and the sessions refer to each other. The hub owns the sessions, and a session updates counters, sets timers
//! and loads messages through the hub. The logic that operates on sessions is in `publish`, `will`, `subscription` and
//! `lifecycle`.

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
pub(crate) mod reserve_state;
pub(crate) mod retained_notes;
pub(crate) mod shared;
pub(crate) mod state;
pub(crate) mod subscription_rights;
pub(crate) mod uncommitted;
pub(crate) mod user_budget;
pub(crate) mod will;

pub(crate) use self::{
    shared::{SharedSession, Subscription},
    state::{SessionState, StoredRemnant},
};

/// The only reference to a later layer. A stored session points back at its own lock, so that the store's thread can
/// hand it the messages that it loaded. The state only keeps this handle, and `loading` uses it.
type WeakSession = std::sync::Weak<SharedSession>;
