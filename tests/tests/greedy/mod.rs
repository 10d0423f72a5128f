//! Tests that one greedy client cannot hurt the others. Beside each greedy client runs an ordinary client with a steady
//! load. None of its requests may be refused, and its longest wait is printed (`--no-capture`).

mod beside;
mod descriptors;
mod memory;
mod neighbour;
mod passwords;
mod queues;
mod random;
mod shares;
mod subscriptions;
