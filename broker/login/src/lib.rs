//! Authorities that admit clients that are not in the broker's password file
//! (docs/design/access.md#tokens-and-the-hook).
//!
//! This crate verifies logins. `primer-access` parses and checks permissions, and `primer-broker` stores them with the
//! session. Logs and errors never contain a password, token, secret or response body.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod hook;
mod jwt;
mod limits;
mod options;
mod service;

pub use self::{
    hook::{AuthHook, LoginCache},
    jwt::JwtAuthority,
    options::{HookOptions, HookStyle, JwtOptions, OptionError, SecretString},
    service::ServiceUrl,
};
