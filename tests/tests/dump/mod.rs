//! Tests of `primer backup`, and of the commands for a data directory without a broker: `dump`, `restore` and `store`.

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
