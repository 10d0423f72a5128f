//! Requests and responses for `$CONTROL/retained/v1`. These commands ignore messages on topics that the caller may not
//! read.

use primer::frontend::command::Empty;
use serde::{Deserialize, Serialize};

use super::listing::Listing;

pub(crate) const HANDLER: &str = "retained";

primer::frontend::command::commands! {
    handler HANDLER;
    Reads "listRetained": ListRetained => Listing<RetainedDetails>;
    Reads "listRetainedLevel": ListRetainedLevel => RetainedLevel;
    Reads "getRetained": GetRetained => RetainedDetails;
    Changes "deleteRetained": DeleteRetained => Empty;
}

primer::frontend::command::requests! {
    /// Lists the messages that match `filter` (default: `#`), sorted by topic. `topic_contains` is case-insensitive.
    /// With `preview`, includes the first 256 bytes of each payload.
    ListRetained {
        filter: Option<String>,
        topic_contains: Option<String>,
        preview: Option<bool>,
        skip: Option<u64>,
        limit: Option<usize>
    }
    /// Lists up to 100 entries directly below `prefix`, which includes the trailing `/`. `from` is the value of `next`
    /// from the previous page. With `preview`, includes the first 256 bytes of each payload.
    ListRetainedLevel { prefix: Option<String>, from: Option<String>, preview: Option<bool> }
    /// Returns a message with its whole payload.
    GetRetained { topic: String }
    /// Deletes a message on all nodes, without sending an empty message to subscribers.
    DeleteRetained { topic: String }
}

/// A retained message.
#[derive(Debug, Serialize, Deserialize)]
pub struct RetainedDetails {
    /// Topic, truncated to 1,024 bytes.
    pub topic: String,
    /// QoS with which the message was published.
    pub qos: u8,
    /// Size of the whole payload.
    pub bytes: usize,
    /// When the message was published, to the second.
    pub published_unix_ms: Option<u64>,
    /// Publisher's client ID. May be missing if its node is unreachable, or after the first 100 messages of a list.
    pub publisher: Option<String>,
    /// Base64-encoded payload or preview, if requested.
    pub payload: Option<String>,
}

/// One level of the retained topic tree.
#[derive(Debug, Serialize, Deserialize)]
pub struct RetainedLevel {
    /// Prefixes of deeper topics, each including the trailing `/`.
    pub prefixes: Vec<String>,
    /// Messages at this level.
    pub messages: Vec<RetainedDetails>,
    /// Where the next page starts, if there is one.
    pub next: Option<String>,
}
