//! Queues from the operator's perspective: `primer queue`, the MQTT commands behind it, and the file that
//! `primer serve --queues` reads.

mod commands;
mod control;
mod file;
mod fixture;
mod messages;
mod restarts;
