//! Authorities that admit clients which the broker's password file does not know
//! (docs/design/access.md#tokens-and-the-hook).
//!
//! The crate verifies logins. `primer-access` reads and checks the rights, and `primer-broker` stores them with the
//! session. No log line and no error contains a password, a token, a secret or the body of an answer.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod hook;
mod jwt;
mod limits;
mod options;
mod service;

pub use self::{
    hook::{Hook, HookMemory},
    jwt::Tokens,
    options::{HookOptions, HookStyle, JwtOptions, OptionError, Secret},
    service::ServiceUrl,
};
