//! The session lifecycle: opening, expiry and ending, and the events that announce connections.

pub(crate) mod arrival_order;
pub(crate) mod end;
pub(crate) mod events;
pub(crate) mod opening;
pub(crate) mod user_removal;
