//! Operations that the leader runs on behalf of other nodes: browse, purge and move. The leader has all messages and is
//! the only node that knows their leases, so every node returns the same result.

use std::sync::Arc;

use primer_core::queue::Position;
use primer_mesh::{
    log::wire::Bytes,
    queue::{
        query::{BrowseQuery, PageCursor, QueryReply, QueueQuery},
        replicated::stats::count,
    },
};
use prost::Message as _;

use crate::{
    clock::{time_of, unix_ms_of},
    node::Node,
    queue::{Browse, BrowseFrom},
};

pub(crate) const CALL: &str = "$cluster/queues/query";

/// Registers the handler for queries from other nodes.
pub(crate) fn serve(node: &Node) {
    let weak = Arc::downgrade(&node.parts);
    node.backend().channels().serve_bytes(CALL, move |body| Some(reply_to(Node { parts: weak.upgrade()? }, body)));
}

async fn reply_to(node: Node, body: Bytes) -> Option<Vec<u8>> {
    let query = QueueQuery::decode(body).ok()?;
    let reply = match node.find_queue(&query.queue) {
        Some(queue) => queue.perform(query.operation?).await,
        None => QueryReply::default(),
    };
    Some(reply.encode_to_vec())
}

#[doc(hidden)]
impl From<&Browse> for BrowseQuery {
    fn from(browse: &Browse) -> Self {
        let (header, header_value) = browse.header.clone().unzip();
        Self {
            from: browse.from.into(),
            messages_max: browse.messages_max as u64,
            topic: browse.topic.clone(),
            since_unix_ms: browse.since.map(unix_ms_of),
            until_unix_ms: browse.until.map(unix_ms_of),
            header,
            header_value: header_value.flatten(),
        }
    }
}

#[doc(hidden)]
impl From<BrowseQuery> for Browse {
    fn from(query: BrowseQuery) -> Self {
        Self {
            from: query.from.into(),
            messages_max: count(query.messages_max),
            topic: query.topic,
            since: query.since_unix_ms.map(time_of),
            until: query.until_unix_ms.map(time_of),
            header: query.header.map(|name| (name, query.header_value)),
        }
    }
}

#[doc(hidden)]
impl From<BrowseFrom> for PageCursor {
    fn from(from: BrowseFrom) -> Self {
        match from {
            BrowseFrom::Oldest => Self { position: 0, is_backward: false },
            BrowseFrom::Newest => Self { position: u64::MAX, is_backward: true },
            BrowseFrom::Position(Position(position)) => Self { position, is_backward: false },
            BrowseFrom::Before(Position(position)) => Self { position, is_backward: true },
        }
    }
}

#[doc(hidden)]
impl From<PageCursor> for BrowseFrom {
    fn from(PageCursor { position, is_backward }: PageCursor) -> Self {
        if is_backward { Self::Before(Position(position)) } else { Self::Position(Position(position)) }
    }
}
