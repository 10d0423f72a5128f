//! Inspection and alarms for a running broker.
//!
#![doc = include_str!("../README.md")]
//!
//! # Structure
//!
//! The broker records incidents, samples and traces as they happen. This crate reads those records and the broker's
//! state through a [`BrokerView`](primer_broker::admin::view::BrokerView), and never runs on the path of a publish.
//! It publishes alarms as [status messages](primer_broker::admin::status_messages), and uses commands for other changes.
//!
//! [`Inspector`] answers for the whole cluster: it sends `queries` to each node, and `merge` combines the replies. A
//! node computes its reply in `overview`, `flows`, `alarms` or `why`. Only `alarm_topics` runs periodically; everything
//! else runs on request. `docs/design/operation.md` explains the design.

mod alarm_topics;
mod alarms;
pub mod commands;
mod flows;
mod inspector;
mod limits;
mod merge;
pub mod model;
mod overview;
mod queries;
mod stalled;
mod why;

pub use self::inspector::Inspector;
