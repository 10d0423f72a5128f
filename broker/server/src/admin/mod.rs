//! Administration of a running broker: the console for other frontends, inspection, and the command handlers.

pub(crate) mod accounts;
pub(crate) mod bans;
pub(crate) mod clients;
pub(crate) mod cluster;
pub mod console;
pub(crate) mod effective_rights;
pub mod inspect;
mod listing;
pub(crate) mod retained;
