//! Looking into a running broker (docs/design/operation.md#inspection), from the records of `diagnostics`.
//!
//! `alarm_topics` runs at an interval, and the other modules only when an operator asks. `inspector` answers for the
//! cluster: it sends `queries` to each node, and `merge` joins the replies.

pub(crate) mod alarm_topics;
pub(crate) mod alarms;
pub mod commands;
pub(crate) mod flows;
pub(crate) mod inspector;
mod merge;
pub(crate) mod overview;
mod queries;
mod stalled;
pub(crate) mod why;
