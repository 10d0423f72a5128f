//! Tests of the commands that work on a data directory without a broker: `primer dump`, `restore` and `store`.

mod characters;
mod cycle;
mod faults;
mod fixture;
mod large;
mod merge;
mod queue_lines;
mod queues;
mod rows;
mod store;
mod tables;
