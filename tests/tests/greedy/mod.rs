//! One greedy client must not hurt the others. Each greedy client runs alongside an ordinary client with a steady load.
//! None of the ordinary client's requests may be rejected, and its longest wait is printed (`--no-capture`).

mod beside;
mod descriptors;
mod memory;
mod neighbour;
mod passwords;
mod queues;
mod random;
mod shares;
mod subscriptions;
