//! Inspects a running broker (docs/design/operation.md#inspection), using the records in `diagnostics`.
//!
//! `alarm_topics` runs periodically; the other modules only run on an operator's request. `inspector` answers for the
//! whole cluster: it sends `queries` to each node, and `merge` combines the replies.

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
