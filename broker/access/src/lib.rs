//! Access control for MQTT clients: password files, ACL files, and a rate limiter for password attempts.
//!
//! This crate contains only pure functions and state machines: file contents and the time are passed in, and the caller
//! does all file I/O. The broker, `primer user create --file` and the tests therefore validate files with the same
//! code.
//!
//! - [`passwords`] parses, validates and edits password files in mosquitto's format.
//! - [`acl`] parses ACL files in mosquitto's format and checks a client's permissions.
//! - [`accounts`] holds the users and rules that are managed by commands at runtime.
//! - [`dynamic_security`] parses the users, groups and roles of mosquitto's dynamic security plugin.
//! - [`grant`] parses the groups and permissions in a token or service response, and [`rights`] checks them.
//! - [`login_backoff`] computes how long an address must wait after failed logins.
//! - [`device_secret`] recognizes device secrets in strings.
//!
//! This crate knows nothing about MQTT packets, queues or sessions. The broker maps queue names, commands and `$SYS` to
//! topics before checking a permission.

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
    accounts::{AccountSet, AclRule, AclSubject},
    acl::{Acl, AclClient, AclError, AclLine, ReadCoverage},
    dynamic_security::{DynamicSecurity, DynamicSecurityError},
    fingerprint::fingerprint,
    grant::{Grant, GrantError, Issuer},
    login_backoff::{HashedCredentials, LoginLane, LoginLimiter, SourceAddress},
    passwords::{Hash, HashAlgorithm, PasswordFileError, Passwords},
    permissions::{Permissions, PermissionsError},
    preset::{Preset, PresetError},
    rights::ClientPermissions,
};
