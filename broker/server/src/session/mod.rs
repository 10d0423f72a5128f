//! Sessions: their opening for a connection, the state shared with all publishers, subscriptions, wills, and the end.

pub(crate) mod authorization;
pub(crate) mod buffers;
pub(crate) mod consume;
pub(crate) mod delivery;
pub(crate) mod direct_messages;
pub(crate) mod disconnect_reason;
pub(crate) mod end;
pub(crate) mod eviction;
pub(crate) mod held_suback;
pub(crate) mod intake;
pub(crate) mod keep_alive;
pub(crate) mod opening;
pub(crate) mod registry;
pub(crate) mod retained;
pub(crate) mod share_handover;
mod shared;
pub(crate) mod state;
pub(crate) mod stored_subscription;
pub(crate) mod subscribe;
pub(crate) mod subscription_rights;
pub(crate) mod user_budget;
pub(crate) mod will;

pub(crate) use self::{
    shared::{SharedSession, Subscription},
    state::{SessionState, StoredRest},
};
