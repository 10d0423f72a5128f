//! Commands that inspect a running broker. Control characters in client-supplied strings are escaped before they reach
//! the terminal.

pub(crate) mod audit;
#[cfg(feature = "tools")]
mod hints;
#[cfg(feature = "tools")]
pub(crate) mod status;
#[cfg(feature = "tools")]
pub(crate) mod top;
#[cfg(feature = "tools")]
pub(crate) mod top_pages;
pub(crate) mod trace;
pub(crate) mod why;
