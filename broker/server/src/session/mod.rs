//! Sessions: their opening for a connection, the state shared with all publishers, subscriptions, wills, and the end.

mod announcement;
pub(crate) mod attachment;
pub(crate) mod authorization;
pub(crate) mod browse;
pub(crate) mod buffers;
pub(crate) mod consume;
pub(crate) mod delivery;
pub(crate) mod direct;
pub(crate) mod end;
pub(crate) mod ending;
pub(crate) mod feed;
mod filters;
pub(crate) mod handover;
pub(crate) mod held_suback;
pub(crate) mod intake;
pub(crate) mod keep_alive;
mod lease;
pub(crate) mod log_feed;
pub(crate) mod opening;
mod outgoing;
pub(crate) mod party;
pub(crate) mod registry;
pub(crate) mod relief;
pub(crate) mod replay;
pub(crate) mod replays;
pub(crate) mod replica;
mod shared;
pub(crate) mod state;
pub(crate) mod stored_subscription;
pub(crate) mod subscribe;
pub(crate) mod subscription_rights;
pub(crate) mod will;

pub(crate) use self::{
    shared::{SharedSession, Subscription},
    state::{SessionState, StoredRest},
};
