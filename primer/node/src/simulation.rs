//! The interface through which the simulator replaces the operating system behind
//! [`frontend::system`](crate::frontend::system). To replace the disk and the network, it implements
//! [`Disk`](crate::frontend::storage::Disk) and [`Transport`](crate::frontend::cluster::Transport).
//!
//! **This module is not covered by semantic versioning, and may change in any release.**

pub use crate::system::{System, SystemGuard, enter};
