//! Rhai rules that route, transform and re-enqueue messages.
//!
//! The pure half of this crate compiles scripts, calls a rule with a message and returns the results, without touching
//! the wall clock, disk or node. The `run` module applies those results to a node.

#[doc(hidden)]
pub mod bench;
mod builtins;
mod call;
pub mod commands;
mod declaration;
mod destinations;
pub mod dry_run;
mod duration;
mod engine;
mod executor;
mod failure;
mod fields;
mod file_stamp;
mod functions;
mod host;
mod limits;
mod load_error;
mod lookup;
mod memory_usage;
mod message;
mod meter;
mod name_check;
mod options;
mod output;
pub mod record;
mod reference;
mod rule;
mod ruleset;
mod run;
mod script;
mod shard;
mod silence;
mod source;
mod state;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod timer;
mod unused_results;
mod values;

pub use primer_diagnostic::Diagnostic;
pub use rhai;

pub use self::{
    executor::{CallOptions, CallResult, CallTrace},
    failure::{CallFailure, FailureReason},
    fields::MissingField,
    host::Host,
    limits::{Limits, RULES_PER_FILE_MAX, SCRIPT_BYTES_MAX},
    load_error::{LoadError, LoadErrors},
    lookup::{LookupError, LookupFormat, LookupReload, LookupTables},
    message::{MessageContent, MessageOrigin, Msg, RuleStage},
    options::{DeliveryGuarantee, KeyBy, OnError, QueueStart, RuleOptions},
    output::{EmittedMessage, OutputTarget, RuleVerdict},
    reference::reference,
    rule::Rule,
    ruleset::Ruleset,
    run::{COMMANDS, Mapping, OWN_QUEUES, ReloadOutcome, RuleStats, view},
    silence::Silence,
    source::RuleSource,
    state::{RuleState, StateChange},
};
