//! SUBSCRIBE and UNSUBSCRIBE handling, stored subscriptions, and a new subscription's initial messages.

pub(crate) mod browse;
pub(crate) mod held_suback;
pub(crate) mod retained_replay;
pub(crate) mod stored;
pub(crate) mod subscribe;
