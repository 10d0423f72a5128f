//! Credentials: sign-in links, sessions, and API keys.

pub(crate) mod caller;
pub(crate) mod commands;
pub(crate) mod keys;
pub(crate) mod tokens;
