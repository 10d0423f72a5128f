//! Sessions: the locked state, the registry, and the [`Hub`](hub::Hub) that holds them.
//!
//! The modules before `hub` define what the hub owns, and never refer to it. The modules after it operate on sessions
//! through the hub, for example to update counters, set timers and load messages. Larger operations are in the crate's
//! `publish`, `will`, `subscription` and `lifecycle` modules.
//!
//! # Layers
//!
//! Each module uses only those listed before it, except through [`WeakSession`]. The order also applies to the methods
//! of [`SessionState`], which are in `state` and in items 8 to 10.
//!
//! 1. `buffers`, `recent_packets`, `disconnect_reason`, `subscription_rights`: small utilities.
//! 2. `user_budget`, `reserve_state`: tenants' budgets, and the reserve for overloads.
//! 3. `retained_notes`, `replication_state`: this node's state for replicated sessions.
//! 4. `feed`, `delivery`, `will`, `uncommitted`: messages from queues and logs, queued messages, wills, and the moves
//!    that depend on a commit.
//! 5. `state`: everything behind a session's lock.
//! 6. `shared`, `registry`: the lock, and all sessions by client ID.
//! 7. `hub`: the state that all connections share.
//! 8. `persistence`, `drops`, `accounting`: a session's bookkeeping for the store, dropped messages and memory.
//! 9. `loading`, `sending`, `receiving`: a queued message's path from the store to the client's acknowledgement.
//! 10. `consume`, `transitions`: consuming from queues and logs, and connecting, disconnecting and ending.
//! 11. `authorization`, `kept_messages`, `reserve`, `eviction`: permissions and limits.

mod accounting;
pub(crate) mod authorization;
pub(crate) mod buffers;
pub(crate) mod consume;
pub(crate) mod delivery;
pub(crate) mod disconnect_reason;
mod drops;
pub(crate) mod eviction;
pub(crate) mod feed;
pub(crate) mod hub;
pub(crate) mod kept_messages;
pub(crate) mod loading;
mod persistence;
mod receiving;
pub(crate) mod recent_packets;
pub(crate) mod registry;
pub(crate) mod replication_state;
pub(crate) mod reserve;
pub(crate) mod reserve_state;
pub(crate) mod retained_notes;
mod sending;
pub(crate) mod shared;
pub(crate) mod state;
pub(crate) mod subscription_rights;
mod transitions;
pub(crate) mod uncommitted;
pub(crate) mod user_budget;
pub(crate) mod will;

pub(crate) use self::{
    shared::{RoutedSubscription, SharedSession},
    state::{SessionState, StoredRemnant},
};

/// The only reference to a later layer. A stored session points back at its own lock, so that the store's thread can
/// hand it the messages that it loaded. The state only keeps this handle, and `loading` uses it.
type WeakSession = std::sync::Weak<SharedSession>;
