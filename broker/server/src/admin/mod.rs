//! Administration of a running broker: the console for other frontends, the read-only view for inspection, and the
//! command handlers.

pub(crate) mod accounts;
pub(crate) mod bans;
pub(crate) mod clients;
pub(crate) mod cluster;
pub mod console;
pub(crate) mod effective_rights;
mod listing;
pub(crate) mod retained;
pub mod status_messages;
pub mod view;
