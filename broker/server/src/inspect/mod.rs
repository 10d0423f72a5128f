//! Looking into a running broker (docs/design/operation.md#inspection). [`model`] has the answers of
//! `$CONTROL/broker/v1`.
//!
//! Connections write to `incidents`, `topics`, `traffic` and `watch`. `alarm_topics` runs at an interval, and the
//! other modules only when an operator asks.
//! `inspector` answers for the cluster: it puts `questions` to each node, and `merge` joins the replies.

pub(crate) mod alarm_topics;
pub(crate) mod alarms;
pub(crate) mod audit;
pub mod commands;
mod flows;
pub(crate) mod incidents;
pub(crate) mod inspector;
mod merge;
pub mod model;
pub(crate) mod overview;
pub(crate) mod packets;
mod questions;
pub(crate) mod topics;
pub(crate) mod traffic;
pub(crate) mod watch;
pub(crate) mod why;
