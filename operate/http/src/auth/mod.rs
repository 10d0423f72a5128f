//! Credentials: sign-in links, sessions, and API keys.

pub(crate) mod caller;
pub mod commands;
pub(crate) mod keys;
pub(crate) mod tokens;
