//! SUBSCRIBE and UNSUBSCRIBE, stored subscriptions, and the first messages of a new subscription.

pub(crate) mod browse;
pub(crate) mod held_suback;
pub(crate) mod retained_replay;
pub(crate) mod stored;
pub(crate) mod subscribe;
