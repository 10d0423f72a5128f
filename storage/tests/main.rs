//! Integration tests for the store's public API.
//!
//! They share one test binary, because cargo builds and runs each binary separately.

mod crash;
mod damage;
mod each_page;
mod faults;
mod full_disk;
mod golden;
mod journal;
mod migration;
mod offline;
mod sim;
mod space;
mod store;
mod summaries;
mod wear;
