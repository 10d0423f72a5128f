//! Records of queues in the store, for programs that read or write a store without a node. `queue/record.rs` specifies
//! the bytes.

pub use crate::queue::{
    item::Extra,
    record::{
        DEFINITION, GROUP, GroupRecord, ID, IdRecord, Note, OPTIONS, PAUSED, QUEUE, REASONS, REPLICA, group_name,
        id_key, queue_name, read_group_name, read_note, write_note,
    },
};
