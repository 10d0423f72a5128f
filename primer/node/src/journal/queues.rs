//! Records of queues in the store, for programs that read or write a store without a node. `queue/record.rs` specifies
//! the bytes.

pub use crate::queue::{
    item::Extra,
    record::{
        DEFINITION, GROUP, ID, Note, OPTIONS, PAUSED, QUEUE, REASONS, REPLICA, group_name, id_key, id_value, options,
        queue_name, read_group_name, read_id, read_note, read_options, write_note,
    },
};
