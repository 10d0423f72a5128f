//! Model of the device registry: pure functions and state machines, for which text and time are arguments.
//!
//! - [`registration`], [`presence`] and [`claim`] are the rows and rules of the registry.
//! - [`flapping`] computes the delay for clones that compete for one identifier.
//! - [`twin`] is AWS's device shadow. [`sparkplug`] and [`home_assistant`] read what devices say about themselves.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod claim;
pub mod flapping;
pub mod home_assistant;
pub mod limits;
pub mod presence;
pub mod registration;
pub mod sparkplug;
pub mod twin;
