//! Device twins in the protocol of AWS IoT's Device Shadow service.
//!
//! [`ShadowId::from_request_topic`] recognizes a request, and [`apply`] computes the new [`ShadowDocument`], the MQTT
//! messages and the HTTP response. The caller checks permissions, stores the document, and then sends the messages. In
//! a cluster, [`ShadowDocument::merge`] combines two nodes' copies.
//!
//! Sources: the AWS IoT Core Developer Guide ("Device Shadow service documents", "Device Shadow error messages",
//! "Device Shadow REST API"), and the transcripts in the shadow samples of AWS's device SDKs. The guide leaves some
//! cases open:
//!
//! - As in AWS's Greengrass shadow manager, an object remains as `{}` after its last key is removed, and removals alone
//!   never create an object.
//! - Numbers are compared numerically, so `1` and `1.0` don't produce a delta.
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
    document::ShadowDocument,
    list::list_named_shadows,
    operation::{ShadowMessage, ShadowOutcome, apply},
    record::ShadowRecordError,
    rejection::ShadowRejection,
    topic::{DELTA_SUFFIX, ShadowId, ShadowOperation},
    tree::ShadowStamp,
};
