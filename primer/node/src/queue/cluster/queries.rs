//! Operations that the leader carries out for other nodes: browse, purge and move. The leader has all messages, and
//! alone knows their leases, so every node gives the same answer.

use std::{sync::Arc, time::Duration};

use primer_core::queue::{Position, Standing};
use primer_mesh::{
    limits::WINDOW_BYTES_MAX,
    log::wire::Bytes,
    queue::{
        query::{BrowseQuery, Cursor, MoveQuery, Operation, Query, Reply, SeenMessage},
        replicated::{Route, stats::count},
    },
};
use prost::Message as _;
use tokio::time::{Instant, sleep, timeout_at};

use super::copies;
use crate::{
    clock::{time_of, unix_ms_of},
    cluster::{Cluster, NoReply, NodeId},
    limits::QUERY_PATIENCE,
    node::Node,
    queue::queues::Queues,
    queue::{Browse, BrowseFrom, Envelope, Moved, Page, Queue, Seen, at_leader::AtLeader},
};

/// Pause between two looks for a new leader.
const LOOK_PAUSE: Duration = Duration::from_millis(100);

const CALL: &str = "$cluster/queues/query";

/// Lets a node answer the queries of other nodes.
pub(crate) fn serve(node: &Node) {
    let weak = Arc::downgrade(&node.parts);
    node.backend().channels().serve_bytes(CALL, move |body| Some(reply_to(Node { parts: weak.upgrade()? }, body)));
}

async fn reply_to(node: Node, body: Bytes) -> Option<Vec<u8>> {
    let query = Query::decode(body).ok()?;
    let reply = match node.find_queue(&query.queue) {
        Some(queue) => queue.carry_out(query.operation?).await,
        None => Reply::default(),
    };
    Some(reply.encode_to_vec())
}

impl Queue {
    /// Returns a page of the leader's messages.
    pub(in crate::queue) async fn browse_at_leader(&self, browse: &Browse) -> AtLeader<Page> {
        self.ask_leader(Operation::Browse(browse.into())).await.map(|Reply { messages, next, unreadable, .. }| {
            let now_ms = self.node.parts.services.clock.now_ms();
            let messages = messages.iter().filter_map(|one| decode_seen(now_ms, one)).collect();
            Page { messages, next: next.map(BrowseFrom::from), unreadable: count(unreadable), is_partial: false }
        })
    }

    /// Lets the leader purge the queue.
    pub(in crate::queue) async fn purge_at_leader(&self) -> AtLeader<usize> {
        self.ask_leader(Operation::Purge(())).await.map(|reply| count(reply.removed))
    }

    /// Lets the leader move messages.
    pub(in crate::queue) async fn move_at_leader(&self, target: Option<&Self>, messages_max: usize) -> AtLeader<Moved> {
        let target = target.map(|target| target.name().to_owned());
        self.ask_leader(Operation::Move(MoveQuery { target, messages_max: messages_max as u64 })).await.map(|reply| {
            let Reply { removed, refused, unreadable, .. } = reply;
            Moved { moved: count(removed), refused: count(refused), unreadable: count(unreadable) }
        })
    }

    /// Asks the leader, or waits for the next one if the local node lacks messages.
    async fn ask_leader(&self, operation: Operation) -> AtLeader<Reply> {
        let queues = &self.node.parts.queues;
        let deadline = Instant::now() + QUERY_PATIENCE;
        while Instant::now() < deadline {
            let Some(cluster) = queues.services.cluster().filter(|_| queues.replicator.is_on()) else {
                return AtLeader::Here;
            };
            let route = self.shared_queue.state.lock().replicated.as_ref().map(|one| one.route(&cluster.membership()));
            let (leader, has_all) = match route {
                None | Some(Route::Here) => return AtLeader::Here,
                Some(Route::OutOfReach) => return AtLeader::Unanswered,
                Some(Route::Leader { node, has_all }) => (node, has_all),
            };
            match self.ask(cluster, leader, operation.clone(), deadline).await {
                Some(outcome) => return outcome,
                None if has_all => return AtLeader::Here,
                None => sleep(LOOK_PAUSE).await,
            }
        }
        AtLeader::Unanswered
    }

    /// Asks one node. Returns `None` if that node is silent, and it does no harm to ask another one.
    async fn ask(&self, cluster: &Cluster, to: NodeId, operation: Operation, end: Instant) -> Option<AtLeader<Reply>> {
        let is_move = matches!(operation, Operation::Move(_));
        let is_browse = matches!(operation, Operation::Browse(_));
        let query = Query { queue: self.name().to_owned(), operation: Some(operation) };
        let call = cluster.call_bytes(to, CALL, query.encode_to_vec());
        let reply = if is_move { call.await } else { timeout_at(end, call).await.unwrap_or(Err(NoReply::Unanswered)) };
        match reply {
            Ok(body) => Some(Reply::decode(body).map_or(AtLeader::Unanswered, AtLeader::Answered)),
            Err(NoReply::Unsent) => None,
            // A second move would double messages, and a second purge would remove those that have come since.
            Err(NoReply::Unconfirmed) => is_move.then_some(AtLeader::Unanswered),
            Err(NoReply::Unanswered) => (!is_browse).then_some(AtLeader::Unanswered),
        }
    }

    async fn carry_out(&self, operation: Operation) -> Reply {
        let moved = match operation {
            Operation::Browse(query) => return self.reply_with_page(&query.into()).await,
            Operation::Purge(()) => Moved { moved: self.purge_here(), ..Moved::default() },
            Operation::Move(MoveQuery { target, messages_max }) => {
                let find = |name: String| self.node.find_queue(&name).map_or_else(|| self.node.queue(&name), Ok);
                match target.map(find).transpose() {
                    Ok(target) => self.move_here(target.as_ref(), count(messages_max)).await,
                    Err(_) => Moved { refused: self.info().messages, ..Moved::default() },
                }
            }
        };
        if let Some(known) = self.backend().known_everywhere() {
            // Absent nodes learn of the change when they return.
            let _ = known.wait().await;
        }
        let Moved { moved, refused, unreadable } = moved;
        Reply { removed: moved as u64, refused: refused as u64, unreadable: unreadable as u64, ..Reply::default() }
    }

    /// Returns a page, cut to a size that leaves the link to others.
    async fn reply_with_page(&self, browse: &Browse) -> Reply {
        let Page { messages, next, unreadable, .. } = self.browse_here(browse).await;
        let mut reply = Reply { unreadable: unreadable as u64, next: next.map(Cursor::from), ..Reply::default() };
        let mut bytes = 0;
        for seen in messages {
            if bytes > WINDOW_BYTES_MAX {
                reply.next = Some(browse.from.resumed_at(seen.envelope.position()).into());
                break;
            }
            let one = encode_seen(&self.node.parts.queues, &seen);
            bytes += one.encoded_len();
            reply.messages.push(one);
        }
        reply
    }
}

fn encode_seen(queues: &Queues, Seen { envelope, standing }: &Seen) -> SeenMessage {
    let now_ms = queues.services.clock.now_ms();
    SeenMessage {
        position: envelope.position().0,
        message: copies::Encoder::default().encode(queues, now_ms, envelope.item(), None),
        is_leased: *standing == Standing::Leased,
        wait_ms: if let Standing::Waiting(due_ms) = standing { Some(due_ms.saturating_sub(now_ms)) } else { None },
    }
}

fn decode_seen(now_ms: u64, seen: &SeenMessage) -> Option<Seen> {
    let (item, _) = copies::decode(now_ms, &seen.message)?;
    let standing = match seen.wait_ms {
        Some(wait_ms) => Standing::Waiting(now_ms.saturating_add(wait_ms)),
        None if seen.is_leased => Standing::Leased,
        None => Standing::Ready,
    };
    Some(Seen { envelope: Envelope::new(Arc::new(item), Position(seen.position)), standing })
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
impl From<BrowseFrom> for Cursor {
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
impl From<Cursor> for BrowseFrom {
    fn from(Cursor { position, is_backward }: Cursor) -> Self {
        if is_backward { Self::Before(Position(position)) } else { Self::Position(Position(position)) }
    }
}
