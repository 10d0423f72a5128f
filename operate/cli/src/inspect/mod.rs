//! Commands that look into a running broker. Texts of clients reach the terminal only with escaped control characters.

pub(crate) mod audit;
#[cfg(feature = "tools")]
pub(crate) mod status;
#[cfg(feature = "tools")]
pub(crate) mod top;
#[cfg(feature = "tools")]
pub(crate) mod top_pages;
pub(crate) mod trace;
pub(crate) mod why;
