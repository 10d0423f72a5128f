//! The device registry's model: pure functions and state machines that take their input and the time as arguments.
//!
//! - [`registration`], [`presence`] and [`claim`] define the registry's rows and rules.
//! - [`flapping`] computes the delay for clones that compete for one identifier.
//! - [`twin`] implements AWS device shadows. [`sparkplug`] and [`home_assistant`] parse the descriptions that devices
//!   publish about themselves.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod claim;
pub mod flapping;
pub mod home_assistant;
pub mod limits;
pub mod presence;
pub mod registration;
pub mod sparkplug;
pub mod twin;
