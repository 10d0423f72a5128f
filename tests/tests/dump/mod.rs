//! Tests of `primer backup`, and of the offline commands that work on a data directory.

mod backup;
mod cycle;
mod faults;
mod fixture;
mod golden;
mod large;
mod merge;
mod queue_lines;
mod queues;
mod rows;
mod site;
mod store;
mod tables;
