//! Device twins in the protocol of AWS IoT's Device Shadow service.
//!
//! [`ShadowId::from_request_topic`] recognises a request, and [`apply`] computes the new [`Document`], the MQTT
//! messages and the HTTP response. The caller checks rights, stores the document, and then sends the messages. In a
//! cluster, [`Document::merge`] combines the copies of two nodes.
//!
//! Sources: the AWS IoT Core Developer Guide ("Device Shadow service documents", "Device Shadow error messages",
//! "Device Shadow REST API"), and the transcripts in the shadow samples of AWS's device SDKs. The guide leaves some
//! cases open:
//!
//! - An object stays as `{}` after the removal of the last key, and removals alone create no object, as in AWS's
//!   Greengrass shadow manager.
//! - Numbers are compared by value: `1` and `1.0` cause no delta.
//! - A missing shadow matches only `"version": 0`.

mod document;
mod json;
mod list;
mod operation;
mod record;
mod rejection;
mod request;
mod topic;
mod tree;

#[cfg(test)]
mod merge_tests;
#[cfg(test)]
mod tests;

pub use self::{
    document::Document,
    list::list_named_shadows,
    operation::{ShadowMessage, ShadowOutcome, apply},
    record::ShadowRecordError,
    rejection::ShadowRejection,
    topic::{DELTA_SUFFIX, ShadowId, ShadowOperation},
    tree::ShadowStamp,
};
