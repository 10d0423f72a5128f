//! Access control for MQTT clients: password files, ACL files, and a rate limiter for password attempts.
//!
//! The crate contains only pure functions and state machines: text and time are arguments, and the caller reads and
//! writes the files. The broker, `primer user create --file` and the tests therefore check a file with the same code.
//!
//! - [`passwords`] reads, checks and edits password files in mosquitto's format.
//! - [`acl`] reads ACL files in mosquitto's format and checks the rights of a client.
//! - [`accounts`] has the users and rules that commands manage at run time.
//! - [`dynamic_security`] reads the users, groups and roles of mosquitto's plugin of that name.
//! - [`grant`] reads the groups and rights in a token or in the answer of a service, and [`rights`] checks them.
//! - [`login_backoff`] computes the delay for an address after wrong passwords.
//! - [`device_secret`] tells the secret of a device from other texts.
//!
//! The crate does not depend on MQTT packets, queues or sessions. The broker maps queue names, commands and `$SYS` to
//! topics before it checks a right.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod accounts;
pub mod acl;
pub mod device_secret;
pub mod dynamic_security;
mod fingerprint;
pub mod grant;
pub mod limits;
pub mod login_backoff;
pub mod passwords;
mod permissions;
mod preset;
pub mod rights;

pub use self::{
    accounts::{Accounts, AclRule, AclSubject},
    acl::{Acl, AclError, AclLine, Client, Reading},
    dynamic_security::{DynamicSecurity, DynamicSecurityError},
    fingerprint::fingerprint,
    grant::{Grant, GrantError, Issuer},
    login_backoff::{Guess, Guesses, Lane, Source},
    passwords::{Hash, Kind, PasswordFileError, Passwords},
    permissions::{Permissions, PermissionsError},
    preset::{Preset, PresetError},
    rights::Rights,
};
