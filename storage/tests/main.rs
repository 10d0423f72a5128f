//! Tests of the store through its public interface.
//!
//! They are one test program, because cargo builds and runs each program by itself.

mod crash;
mod damage;
mod each_page;
mod faults;
mod full_disk;
mod golden;
mod journal;
mod offline;
mod sim;
mod space;
mod store;
mod summaries;
mod wear;
