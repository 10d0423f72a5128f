//! A node's end of its cluster.

pub mod content;
mod peer;
mod redundancy;

pub use self::{
    peer::Peer,
    redundancy::{CopySync, Redundancy},
};
