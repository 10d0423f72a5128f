//! What `primer serve --data DIR` preserves after SIGKILL, after SIGTERM, and on a full disk.
//!
//! Each test has its own broker and data directory. `killing` kills a broker under load at random moments. The other
//! modules stop the broker at a known moment and test one aspect each.

mod clock;
mod damage;
mod delayed;
mod directory;
mod disk_full;
mod disk_limit;
mod disk_queues;
pub(crate) mod fixture;
mod inbound;
pub(crate) mod killing;
mod messages;
mod mount;
mod offline;
mod outbound;
mod power_cut;
mod read_only;
mod retained;
mod sessions;
mod subscriptions;
mod wear;
mod wills;
