//! The application-facing [`Queue`] handle.

pub(crate) mod backend;
pub(crate) mod catalog;
pub(crate) mod commands;
pub(crate) mod leader_answer;
pub(crate) mod leader_queries;
pub(crate) mod publisher;

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, SystemTime},
};

use primer_core::{
    limits::PEEK_MAX,
    queue::{Counts, DeliveryState, GroupOptions, ItemOrStub, PeekedMessage, Position, name},
    shares::TenantId,
};
use primer_mesh::{
    limits::WINDOW_BYTES_MAX,
    queue::{
        query::{MoveQuery, PageCursor, QueryOperation, QueryReply, QueueQuery, SeenMessage},
        replicated::{QueryRoute, stats::count},
    },
};
use prost::Message as _;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout_at},
};

use self::{backend::QueueBackend, leader_answer::LeaderOutcome, leader_queries::CALL, publisher::Publisher};
use super::Node;
use crate::{
    cluster::{Cluster, Confirmation, NoReply, NodeId},
    definition::Definition,
    drops::reason_of,
    limits::QUERY_TIMEOUT,
    message::{
        Message,
        item::{PushOptions, SharedItem},
    },
    queue::{
        Consumer, DEFAULT_GROUP, Envelope, Group, GroupInfo, Moved, Pusher, QueueError,
        browse::{Browse, BrowseFrom, Page, Seen, read_all},
        definitions,
        effects::PushInDraft,
        moving::MoveOutcome,
        push::{PushError, Receipt},
        queues::Queues,
        replication::copies,
        request_reply::CallError,
        shared_queue::SharedQueue,
    },
    store::{CommitId, Draft, Location, Move},
};

/// Maximum number of messages examined per page.
const SCANNED_MAX: usize = 10_000;

/// Maximum number of messages read per batch.
const BATCH_MAX: usize = 256;

/// Byte limit for a page, and for a single read from disk.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// Polling interval while waiting for a new leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A handle to a message queue. Cheap to clone; all clones refer to the same queue.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = primer::Node::builder().start().await?;
/// let jobs = node.queue("jobs")?;
/// let mut worker = jobs.consume(10)?;
/// jobs.push("print 7 pages").await?;
/// let job = worker.next().await.expect("node is running");
/// assert_eq!(job.text(), Some("print 7 pages"));
/// job.ack()?;
/// # node.shutdown(std::time::Duration::from_secs(1)).await; Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Queue {
    node: Node,
    shared_queue: Arc<SharedQueue>,
}

/// The status and statistics of a queue.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let jobs = node.queue("jobs")?;
/// jobs.push("a").await?;
/// let info = jobs.info();
/// assert_eq!((info.messages, info.counts.pushed, info.groups.len()), (1, 1, 0));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct QueueInfo {
    /// Name of the queue.
    pub name: Arc<str>,
    /// Configuration of the queue.
    pub definition: Arc<Definition>,
    /// Number of messages, including leased ones. On a node that does not hold the queue, this may lag by up to 100 ms.
    pub messages: usize,
    /// Number of messages stored on this node.
    pub messages_here: usize,
    /// Total size of the messages in bytes, including those that are only on disk.
    pub bytes: u64,
    /// Whether delivery is paused.
    pub is_paused: bool,
    /// Whether the messages survive a restart.
    pub is_durable: bool,
    /// Message counters by outcome, since the process started.
    pub counts: Counts,
    /// Whether this node dropped messages from the queue in the last minute because it ran out of space.
    pub has_trimmed: bool,
    /// Description of the last trim on this node, including the limit reached and the user who lost the most messages.
    pub last_trim: Option<String>,
    /// An ordering key whose first message keeps failing, while either 1,000 or more messages are waiting behind it or
    /// its group has no memory left to track more active keys.
    pub blocked_key: Option<String>,
    /// When the oldest message was published. `None` if the queue is empty or that message is only on disk.
    pub oldest: Option<SystemTime>,
    /// The queue's consumer groups.
    pub groups: Vec<GroupInfo>,
    /// The cluster node that dispatches the queue's messages. `None` for a local queue or outside a cluster.
    pub leader: Option<NodeId>,
    /// Whether this node holds all of the queue's messages. Other nodes keep only the messages published through them.
    pub is_holder: bool,
    /// The other holders that are up to date with this node's messages.
    pub followers: Vec<NodeId>,
    /// The unreachable node that the queue's at-most-once groups are waiting for. They resume when that node reconnects
    /// or is [forgotten](crate::ClusterMembers::forget).
    pub stalled_by: Option<NodeId>,
}

impl Queue {
    pub(crate) const fn new(node: Node, shared_queue: Arc<SharedQueue>) -> Self {
        Self { node, shared_queue }
    }

    /// Returns the name of the queue.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.shared_queue.name
    }

    /// Returns the queue's definition.
    #[must_use]
    pub fn definition(&self) -> Arc<Definition> {
        self.shared_queue.definition()
    }

    /// Replaces the queue's definition. The new settings also apply to existing groups and consumers. Messages that are
    /// already in the queue keep their expiry time, priority and key.
    ///
    /// # Errors
    /// Returns an error if the queue was deleted, or if [`Node::check_queue`] rejects the definition.
    pub fn redefine(&self, definition: Definition) -> Result<(), QueueError> {
        self.node.check_queue(self.name(), &definition)?;
        self.node.parts.queues.registry.redefine(&self.node.parts.queues, &self.shared_queue, definition)?;
        definitions::share(&self.node.parts.queues, self.name(), &self.definition());
        Ok(())
    }

    /// Returns the queue's status and statistics.
    #[must_use]
    pub fn info(&self) -> QueueInfo {
        let state = self.shared_queue.state.lock();
        let groups = state.machine.inspect().groups().map(|(group, name, options)| GroupInfo {
            name: name.to_owned(),
            options: state.definition.group_settings(name).effective_options(options),
            stats: state.group_stats(name, state.machine.inspect().group_stats(group)),
        });
        QueueInfo {
            name: Arc::clone(&self.shared_queue.name),
            definition: Arc::clone(&state.definition),
            messages: state.messages(),
            messages_here: state.machine.len(),
            bytes: state.bytes(),
            is_paused: state.machine.is_paused(),
            is_durable: state.kept.is_some(),
            counts: *state.machine.inspect().counts(),
            has_trimmed: state
                .trimmed_at_ms
                .is_some_and(|at_ms| self.node.parts.services.clock.now_ms() < at_ms + 60_000),
            last_trim: state.machine.inspect().last_trim().map(|cause| cause.describe("max_messages", "max_bytes")),
            blocked_key: state.blocked_key(),
            oldest: state.oldest(),
            groups: groups.collect(),
            leader: state.replicated.as_ref().and_then(|replicated| replicated.replica.summary().leader.holder()),
            is_holder: state.replicated.as_ref().is_none_or(|replicated| replicated.is_holder()),
            followers: state
                .replicated
                .iter()
                .flat_map(|replicated| replicated.replica.inspect().in_sync_holders())
                .collect(),
            stalled_by: state.replicated.as_ref().and_then(|replicated| replicated.stalled_by(&state.machine)),
        }
    }

    /// Returns the named consumer group. If it does not exist, it is created with the options from the queue's
    /// definition and receives all messages already in the queue.
    ///
    /// # Errors
    /// Returns an error if the name is invalid or the queue has reached its group limit.
    pub fn group(&self, name: &str) -> Result<Group, QueueError> {
        Group::open(&self.node.parts.queues, &self.shared_queue, name, None, false, TenantId::NOBODY)
    }

    /// Like [`group`](Self::group), but uses the given options if the group has to be created. An existing group is not
    /// changed.
    ///
    /// If `from_now` is `true`, a new group receives only messages pushed from now on. In that case, messages already
    /// in the queue are removed if there is no other group.
    ///
    /// # Errors
    /// Returns an error if the name is invalid or the queue has reached its group limit.
    pub fn group_with(&self, name: &str, options: GroupOptions, from_now: bool) -> Result<Group, QueueError> {
        Group::open(&self.node.parts.queues, &self.shared_queue, name, Some(options), from_now, TenantId::NOBODY)
    }

    /// Adds a consumer to the default group, with up to `prefetch` unsettled messages at a time.
    ///
    /// # Errors
    /// Returns an error if the queue was deleted or has reached its group limit.
    pub fn consume(&self, prefetch: u32) -> Result<Consumer, QueueError> {
        self.group(DEFAULT_GROUP)?.consume(prefetch)
    }

    /// Pauses delivery until [`resume`](Self::resume) is called, even across restarts. Pushes and acknowledgments are
    /// still accepted.
    pub fn pause(&self) {
        self.set_paused(true);
    }

    /// Resumes delivery after a [`pause`](Self::pause).
    pub fn resume(&self) {
        self.set_paused(false);
    }

    fn set_paused(&self, is_paused: bool) {
        let queues = &self.node.parts.queues;
        self.shared_queue.with(queues, |state, _| {
            self.shared_queue.mark_as_existing(queues, state);
            state.set_paused(queues, is_paused);
        });
    }

    /// Removes all messages that are not leased to a consumer, and returns how many were removed.
    ///
    /// # Errors
    /// In a cluster, returns an error if the nodes that hold the messages are unreachable.
    ///
    /// # Cancel safety
    /// If the future is dropped, the messages may still be removed.
    pub async fn purge(&self) -> Result<usize, QueueError> {
        match self.purge_at_leader().await {
            LeaderOutcome::Answered(count) => Ok(count),
            LeaderOutcome::Here => Ok(self.purge_locally()),
            LeaderOutcome::Unanswered => Err(QueueError::OutOfReach(self.name().to_owned())),
        }
    }

    /// Returns `true` if the queue is known to be empty on every node that holds it. Unlike checking the count in
    /// [`info`](Self::info), this returns `false` if this node cannot be sure, such as right after startup or while all
    /// holders are unreachable.
    #[must_use]
    pub fn is_known_empty(&self) -> bool {
        let state = self.shared_queue.state.lock();
        state.messages() == 0 && state.knows_all_messages(&self.node.parts.queues)
    }

    fn purge_locally(&self) -> usize {
        self.shared_queue.with(&self.node.parts.queues, |state, _| {
            // Purged messages must not remain among the hidden ends, or the next leader would deliver them.
            if let Some(replicated) = &mut state.replicated {
                replicated.replica.reveal_completions();
            }
            state.machine.purge()
        })
    }

    /// Returns `true` once the queue has been defined or has received a message.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.shared_queue.is_known()
    }

    /// Returns `true` if the queue was deleted, even if another queue has since been created with the same name.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.shared_queue.state.lock().is_ended
    }

    /// Returns the node that this queue belongs to.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.node
    }

    pub(crate) fn pusher(&self) -> Pusher<'_> {
        Pusher { queues: &self.node.parts.queues, shared_queue: &self.shared_queue }
    }

    pub(crate) const fn shared_queue(&self) -> &Arc<SharedQueue> {
        &self.shared_queue
    }
}

/// Request-reply messaging.
impl Queue {
    /// Pushes a message and waits for a reply.
    ///
    /// The consumer replies with [`Delivery::reply`](crate::Delivery::reply) or by publishing to the message's response
    /// topic. The message expires after `timeout` unless it has its own time to live.
    ///
    /// # Errors
    /// Returns an error if the queue rejects the message or no reply arrives in time.
    ///
    /// # Cancel safety
    /// This method is not cancel safe. Once the future has been polled, the message may be delivered even if the future
    /// is dropped.
    pub async fn call(&self, message: impl Into<Message>, timeout: Duration) -> Result<Envelope, CallError> {
        let (waiting, reply_rx) = self.node().parts.calls.begin(&self.node().parts.services);
        let message = waiting.ask(message.into()).within(timeout);
        let answer = async {
            self.push(message).await?;
            Ok(reply_rx.await.ok())
        };
        match tokio::time::timeout(timeout, answer).await {
            Ok(Ok(Some(answer))) => Ok(answer),
            Ok(Err(error)) => Err(CallError::Push(error)),
            Ok(Ok(None)) | Err(_) => Err(CallError::TimedOut(timeout)),
        }
    }
}

/// Browsing.
impl Queue {
    /// Returns a page of messages without consuming them. In a cluster, the messages and positions come from the
    /// leader, or from this node if the leader is unreachable.
    ///
    /// # Cancel safety
    /// This method is cancel safe because it has no side effects.
    pub async fn browse(&self, browse: &Browse) -> Page {
        match self.browse_at_leader(browse).await {
            LeaderOutcome::Answered(page) => page,
            LeaderOutcome::Here => self.browse_locally(browse).await,
            LeaderOutcome::Unanswered => Page { is_partial: true, ..self.browse_locally(browse).await },
        }
    }

    /// Returns the oldest message without consuming it. Contacts another node only if this one does not hold the queue.
    ///
    /// # Cancel safety
    /// This method is cancel safe because it has no side effects.
    pub async fn oldest(&self) -> Option<Envelope> {
        let first = Browse { messages_max: 1, ..Browse::default() };
        let has_all = self.shared_queue.state.lock().stats_at_leader().is_none();
        let page = if has_all { self.browse_locally(&first).await } else { self.browse(&first).await };
        page.messages.into_iter().next().map(|seen| seen.envelope)
    }

    /// Returns a page of this node's messages.
    pub(super) async fn browse_locally(&self, browse: &Browse) -> Page {
        let messages_max = browse.messages_max.clamp(1, PEEK_MAX);
        let mut page = Page::default();
        let (mut at, is_backward) = match browse.from {
            BrowseFrom::Oldest => (Some(Position(0)), false),
            BrowseFrom::Newest => (Some(Position(u64::MAX)), true),
            BrowseFrom::Position(position) => (Some(position), false),
            BrowseFrom::Before(position) => (position.0.checked_sub(1).map(Position), true),
        };
        // Without filters, peeking one message past the page shows whether there are more.
        let batch = if browse.has_conditions() { BATCH_MAX } else { BATCH_MAX.min(messages_max + 1) };
        let mut examined = 0;
        let mut page_bytes = 0;
        while let Some(from) = at
            && examined < SCANNED_MAX
            && page.messages.len() < messages_max
            && page_bytes < PAGE_BYTES_MAX
        {
            let wanted = batch.min(SCANNED_MAX - examined);
            let mut peeked = self.shared_queue.state.lock().machine.inspect().peek(from, is_backward, wanted);
            let found = peeked.len();
            peeked.truncate(read_batch_len(&peeked));
            let is_at_end = found < wanted && peeked.len() == found;
            examined += peeked.len();
            let next = |position: Position| match is_backward {
                true => position.0.checked_sub(1).map(Position),
                false => position.0.checked_add(1).map(Position),
            };
            at = if is_at_end { None } else { peeked.last().and_then(|last| next(last.position)) };
            let total = peeked.len();
            let envelopes = read_all(&self.node.parts.services, &self.shared_queue, peeked).await;
            for (index, (position, state, envelope)) in envelopes.into_iter().enumerate() {
                let Some(envelope) = envelope else {
                    page.unreadable += 1;
                    continue;
                };
                if !browse.wants(&envelope) {
                    continue;
                }
                page_bytes += envelope.payload().len();
                page.messages.push(Seen { envelope, state });
                if page.messages.len() == messages_max {
                    if index + 1 < total {
                        at = next(position);
                    }
                    break;
                }
            }
        }
        page.next = at.map(|at| browse.from.resumed_at(at));
        page
    }
}

/// Operations that the leader performs on behalf of other nodes.
impl Queue {
    /// Returns a page of the leader's messages.
    pub(crate) async fn browse_at_leader(&self, browse: &Browse) -> LeaderOutcome<Page> {
        self.ask_leader(QueryOperation::Browse(browse.into())).await.map(
            |QueryReply { messages, next, unreadable, .. }| {
                let now_ms = self.node.parts.services.clock.now_ms();
                let messages = messages.iter().filter_map(|message| decode_seen(now_ms, message)).collect();
                Page { messages, next: next.map(BrowseFrom::from), unreadable: count(unreadable), is_partial: false }
            },
        )
    }

    /// Asks the leader to purge the queue.
    pub(crate) async fn purge_at_leader(&self) -> LeaderOutcome<usize> {
        self.ask_leader(QueryOperation::Purge(())).await.map(|reply| count(reply.removed))
    }

    /// Asks the leader to move messages.
    pub(crate) async fn move_at_leader(&self, target: Option<&Self>, messages_max: usize) -> LeaderOutcome<Moved> {
        let target = target.map(|target| target.name().to_owned());
        self.ask_leader(QueryOperation::Move(MoveQuery { target, messages_max: messages_max as u64 })).await.map(
            |reply| {
                let QueryReply { removed, refused, unreadable, orphaned, .. } = reply;
                Moved {
                    moved: count(removed),
                    refused: count(refused),
                    unreadable: count(unreadable),
                    orphaned: count(orphaned),
                }
            },
        )
    }

    /// Sends an operation to the leader. If it is unresponsive and this node doesn't have all messages, waits for the
    /// next leader.
    async fn ask_leader(&self, operation: QueryOperation) -> LeaderOutcome<QueryReply> {
        let queues = &self.node.parts.queues;
        let deadline = Instant::now() + QUERY_TIMEOUT;
        while Instant::now() < deadline {
            let Some(cluster) = queues.services.cluster().filter(|_| queues.replicator.is_on()) else {
                return LeaderOutcome::Here;
            };
            let route = self
                .shared_queue
                .state
                .lock()
                .replicated
                .as_ref()
                .map(|replicated| replicated.route(&cluster.membership()));
            let (leader, has_all) = match route {
                None | Some(QueryRoute::Here) => return LeaderOutcome::Here,
                Some(QueryRoute::OutOfReach) => return LeaderOutcome::Unanswered,
                Some(QueryRoute::Leader { node, has_all }) => (node, has_all),
            };
            match self.ask(cluster, leader, operation.clone(), deadline).await {
                Some(outcome) => return outcome,
                None if has_all => return LeaderOutcome::Here,
                None => sleep(LEADER_POLL_INTERVAL).await,
            }
        }
        LeaderOutcome::Unanswered
    }

    /// Sends an operation to one node. Returns `None` if it doesn't respond and it is safe to try another node.
    async fn ask(
        &self,
        cluster: &Cluster,
        to: NodeId,
        operation: QueryOperation,
        end: Instant,
    ) -> Option<LeaderOutcome<QueryReply>> {
        let is_move = matches!(operation, QueryOperation::Move(_));
        let is_browse = matches!(operation, QueryOperation::Browse(_));
        let query = QueueQuery { queue: self.name().to_owned(), operation: Some(operation) };
        let call = cluster.call_bytes(to, CALL, query.encode_to_vec());
        let reply = if is_move { call.await } else { timeout_at(end, call).await.unwrap_or(Err(NoReply::Unanswered)) };
        match reply {
            Ok(body) => Some(QueryReply::decode(body).map_or(LeaderOutcome::Unanswered, LeaderOutcome::Answered)),
            Err(NoReply::Unsent) => None,
            // Repeating a move would duplicate messages, and repeating a purge would remove those that have arrived
            // since.
            Err(NoReply::Unconfirmed) => is_move.then_some(LeaderOutcome::Unanswered),
            Err(NoReply::Unanswered) => (!is_browse).then_some(LeaderOutcome::Unanswered),
        }
    }

    async fn perform(&self, operation: QueryOperation) -> QueryReply {
        let moved = match operation {
            QueryOperation::Browse(query) => return self.reply_with_page(&query.into()).await,
            QueryOperation::Purge(()) => Moved { moved: self.purge_locally(), ..Moved::default() },
            QueryOperation::Move(MoveQuery { target, messages_max }) => {
                let find = |name: String| self.node.find_queue(&name).map_or_else(|| self.node.queue(&name), Ok);
                match target.map(find).transpose() {
                    Ok(target) => self.move_here(target.as_ref(), count(messages_max)).await,
                    Err(_) => Moved { refused: self.info().messages, ..Moved::default() },
                }
            }
        };
        if let Some(known) = self.backend().known_everywhere() {
            // Offline nodes learn of the change when they return.
            let _ = known.wait().await;
        }
        let Moved { moved, refused, unreadable, orphaned } = moved;
        QueryReply {
            removed: moved as u64,
            refused: refused as u64,
            unreadable: unreadable as u64,
            orphaned: orphaned as u64,
            ..QueryReply::default()
        }
    }

    /// Returns a page, truncated so that it doesn't monopolize the link.
    async fn reply_with_page(&self, browse: &Browse) -> QueryReply {
        let Page { messages, next, unreadable, .. } = self.browse_locally(browse).await;
        let mut reply =
            QueryReply { unreadable: unreadable as u64, next: next.map(PageCursor::from), ..QueryReply::default() };
        let mut bytes = 0;
        for seen in messages {
            if bytes > WINDOW_BYTES_MAX {
                reply.next = Some(browse.from.resumed_at(seen.envelope.position()).into());
                break;
            }
            let encoded = encode_seen(&self.node.parts.queues, &seen);
            bytes += encoded.encoded_len();
            reply.messages.push(encoded);
        }
        reply
    }
}

/// A message that has left its queue on this node, but not yet on the other nodes.
#[derive(Debug)]
struct PendingMove {
    position: Position,
    /// The move's commit, or `None` for an in-memory node.
    commit: Option<CommitId>,
    /// Completes once the message is replicated in its new queue.
    copied: Option<Arc<Confirmation>>,
}

/// Moving messages between queues, such as returning dead letters to their original queue.
impl Queue {
    /// Moves up to `messages_max` unleased messages to `target`, oldest first. If `target` is `None`, each dead letter
    /// is returned to its original queue.
    ///
    /// Messages keep their priority and key, and their delivery count is reset. In a cluster, this method completes
    /// once the messages have been replicated in the target queue.
    ///
    /// A dead letter returned to its original queue goes only to the group that dead-lettered it. If that group no
    /// longer exists but others do, the message is not moved. Pass the queue as `target` to deliver it to every group
    /// instead.
    ///
    /// The move runs on the leader, because only the leader knows which messages are leased. Messages moved to a
    /// [local](crate::Definition::local) queue therefore end up on the leader.
    ///
    /// # Errors
    /// In a cluster, returns an error if the leader does not respond. Some or all messages may have been moved.
    ///
    /// # Cancel safety
    /// If the future is dropped, some or all messages may have been moved. No messages are lost.
    pub async fn move_to(&self, target: Option<&Self>, messages_max: usize) -> Result<Moved, QueueError> {
        match self.move_at_leader(target, messages_max).await {
            LeaderOutcome::Answered(moved) => Ok(moved),
            LeaderOutcome::Here => Ok(self.move_here(target, messages_max).await),
            LeaderOutcome::Unanswered => Err(QueueError::OutOfReach(self.name().to_owned())),
        }
    }

    /// Moves messages stored on this node.
    pub(super) async fn move_here(&self, target: Option<&Self>, messages_max: usize) -> Moved {
        let mut moved = Moved::default();
        let end = self.shared_queue.state.lock().machine.inspect().next_position();
        let mut from = Some(BrowseFrom::Oldest);
        let mut left = messages_max;
        let mut endings = Vec::new();
        while let Some(at) = from
            && left > 0
        {
            let page =
                self.browse_locally(&Browse { from: at, messages_max: left.min(100), ..Browse::default() }).await;
            moved.unreadable += page.unreadable;
            from = page.next;
            let mut pending = Vec::new();
            for seen in &page.messages {
                if seen.envelope.position() >= end {
                    from = None; // this message returned or arrived during the move
                    break;
                }
                match self.move_one(target, seen, &mut pending) {
                    MoveOutcome::Moved => moved.moved += 1,
                    MoveOutcome::Refused => moved.refused += 1,
                    MoveOutcome::Orphaned => {
                        moved.orphaned += 1;
                        continue; // doesn't count towards the maximum, or the letters behind it would be stuck
                    }
                    MoveOutcome::Skipped => continue,
                }
                left -= 1;
            }
            endings.extend(self.finish_moves_on_peers(pending));
            tokio::task::yield_now().await; // the queue may contain millions of messages
        }
        for ending in endings {
            // The task only fails if the runtime shuts down.
            let _ = ending.await;
        }
        moved
    }

    fn move_one(&self, target: Option<&Self>, seen: &Seen, pending: &mut Vec<PendingMove>) -> MoveOutcome {
        let queues = &self.node.parts.queues;
        let item = seen.envelope.item();
        let position = seen.envelope.position();
        let is_target_explicit = target.is_some();
        let origin = || queues.registry.get_or_create(queues, &item.dead()?.queue).ok();
        let Some(target) = target.map_or_else(origin, |target| Some(target.shared_queue.clone())) else {
            return MoveOutcome::Skipped;
        };
        let mut other_groups = Vec::new();
        if let Some(letter) = item.dead().filter(|letter| letter.queue == target.name && !letter.group.is_empty()) {
            let groups = target.group_names(|_, _| true);
            if groups.iter().any(|name| **name == *letter.group) {
                other_groups.extend(groups.into_iter().filter(|name| **name != *letter.group));
            } else if !groups.is_empty() && !is_target_explicit {
                return MoveOutcome::Orphaned;
            }
        }
        if queues.services.storage().is_some_and(|storage| storage.admits().is_err()) {
            return MoveOutcome::Refused; // neither queue accepts messages, so the message keeps its place
        }
        let finished_groups =
            self.shared_queue.group_names(|machine, group| !machine.inspect().is_pending(group, position));
        let mut draft = Draft::default();
        if !self.remove_for_move(position, &mut draft) {
            return MoveOutcome::Skipped;
        }
        let mut extra = item.extra();
        extra.id = None;
        extra.is_tapped = false;
        extra.due_at = None;
        if !target.name.starts_with(name::DEAD) {
            extra.dead = None;
        }
        let options = PushOptions { priority: item.priority, extra, ..PushOptions::default() };
        let now_ms = queues.services.clock.now_ms();
        let time = Some(item.time_unix_ms);
        let message = &item.message;
        let push = PushInDraft {
            message,
            options: &options,
            time_unix_ms: time,
            is_own: true,
            is_held: false,
            deferral: None,
            skipped_groups: &other_groups,
        };
        let is_taken = target.push_in_draft(queues, now_ms, push, &mut draft);
        if is_taken.is_err() {
            let options = PushOptions { extra: item.extra(), ..options };
            let push = PushInDraft { options: &options, skipped_groups: &finished_groups, ..push };
            if let Err(why) = self.shared_queue.push_in_draft(queues, now_ms, push, &mut draft) {
                if queues.services.storage().is_none() {
                    queues.services.drops.add(reason_of(why), 1);
                }
                // The store still has the record, so the message is back in its old position after a restart.
                return MoveOutcome::Refused;
            }
        }
        let copied = if is_taken.is_ok() { &target } else { &self.shared_queue }.await_copies(queues, 1);
        let commit = queues.services.storage().map(|storage| storage.store().submit(draft));
        if let Some(commit) = commit {
            queues.dead_letters.moved(commit, &self.shared_queue, position);
        }
        pending.push(PendingMove { position, commit, copied });
        if is_taken.is_ok() { MoveOutcome::Moved } else { MoveOutcome::Refused }
    }

    /// Removes moved messages from the other nodes once the moves are durable and replicated. Runs as a separate task,
    /// because the caller may be canceled. Returns `None` without a cluster.
    fn finish_moves_on_peers(&self, pending: Vec<PendingMove>) -> Option<JoinHandle<()>> {
        let queues = self.node.parts.queues.handle();
        let queue = Arc::clone(&self.shared_queue);
        if !queues.replicator.is_on() || pending.is_empty() {
            return None;
        }
        Some(crate::system::spawn(async move {
            let mut safe = Vec::new();
            for PendingMove { position, commit, copied } in pending {
                if let Some((storage, commit)) = queues.services.storage().zip(commit)
                    && !storage.store().ended(commit).await
                {
                    continue;
                }
                if let Some(copied) = copied {
                    // Even if the message is under-replicated, it is durable on this node.
                    let _ = copied.wait().await;
                }
                safe.push(position);
            }
            queue.with(&queues, |state, now_ms| {
                safe.iter().for_each(|position| state.end_move(&queues, position.0));
                // Store the summary, or the other nodes would send the messages back after a restart.
                state.persist_summary(now_ms, true);
            });
        }))
    }

    /// Removes a message from the state machine and records the removal in `draft`.
    fn remove_for_move(&self, position: Position, draft: &mut Draft) -> bool {
        let mut state = self.shared_queue.state.lock();
        state.deferred.iter_mut().for_each(|deferred| {
            crate::queue::effects::write_deferred(&self.node.parts.queues, deferred.advance(0, true));
        });
        let left = state.machine.remove_one(position);
        // The move in the draft supersedes the removal event.
        drop(state.machine.take_events());
        let Some(left) = left else { return false };
        state.replicated.iter_mut().for_each(|replicated| replicated.begin_move(position.0));
        if let Some(kept) = &state.kept {
            let queue = kept.id;
            let position = position.0;
            let at = match &left {
                ItemOrStub::Item(item) => item.0.at.clone(),
                ItemOrStub::Stub(_) => Location::Nowhere,
            };
            draft.when_durable(Move::Gone { queue, position, at });
            state.hold_floor(Position(position));
        }
        true
    }
}

/// Pipelined publishing.
impl Queue {
    /// Creates a named [`Publisher`]. `next` is the sequence number of its first message, and `window` is the maximum
    /// number of unconfirmed messages, with a minimum of 1.
    #[must_use]
    pub fn publisher(&self, name: &str, next: u64, window: usize) -> Publisher {
        Publisher {
            queue: self.clone(),
            name: name.into(),
            next,
            window: window.max(1),
            pending: VecDeque::new(),
            confirmed: next.saturating_sub(1),
            has_gap: false,
        }
    }
}

/// Pushing messages.
impl Queue {
    /// Pushes a message onto the queue. Returns a receipt once the message is as durable as the queue's definition
    /// requires.
    ///
    /// # Errors
    /// Returns an error if the message is invalid, the queue is full or deleted, the write to disk fails, too few nodes
    /// are reachable, or the node is shutting down.
    ///
    /// # Cancel safety
    /// This method is not cancel safe. Once the future has been polled, the message may be delivered even if the future
    /// is dropped. Set a [message ID](Message::id) to make retries safe.
    pub async fn push(&self, message: impl Into<Message>) -> Result<Receipt, PushError> {
        self.pusher().push(message.into()).await
    }

    /// Pushes messages in order and waits for all of them, which is faster than pushing them one by one. Returns one
    /// result per message. A rejected message does not affect the others.
    ///
    /// # Errors
    /// Each message can fail for the same reasons as in [`push`](Self::push).
    ///
    /// # Cancel safety
    /// This method is not cancel safe. Once the future has been polled, the messages may be delivered even if the
    /// future is dropped.
    pub async fn push_all(&self, messages: &[Message]) -> Vec<Result<Receipt, PushError>> {
        let begun = self.pusher().begin_all(messages);
        let mut receipts = Vec::with_capacity(begun.len());
        for pending in begun {
            receipts.push(match pending {
                Ok(pending) => self.pusher().finish_push(pending).await,
                Err(error) => Err(error),
            });
        }
        receipts
    }
}

/// Not public API: see [`frontend`](crate::frontend).
#[doc(hidden)]
impl Queue {
    /// Returns the interface for frontends.
    #[must_use]
    pub const fn backend(&self) -> QueueBackend<'_> {
        QueueBackend { queue: self }
    }

    /// Drops the handle, and unregisters the queue if it is empty and has no other handles.
    pub fn forget_if_unused(self) {
        let Self { node, shared_queue } = self;
        node.parts.queues.registry.forget(&node.parts.queues, &shared_queue);
    }
}

/// Returns how many of the leading messages fit in one disk read. At least one always does.
fn read_batch_len(peeked: &[PeekedMessage<SharedItem>]) -> usize {
    let mut bytes = 0;
    let fills_page = |entry: &PeekedMessage<SharedItem>| {
        if let ItemOrStub::Stub(stub) = &entry.left {
            bytes += stub.len as usize;
        }
        bytes >= PAGE_BYTES_MAX
    };
    peeked.iter().position(fills_page).map_or(peeked.len(), |last| last + 1)
}

fn encode_seen(queues: &Queues, Seen { envelope, state }: &Seen) -> SeenMessage {
    let now_ms = queues.services.clock.now_ms();
    SeenMessage {
        position: envelope.position().0,
        message: copies::CopyEncoder::default().encode(queues, now_ms, envelope.item(), None),
        is_leased: *state == DeliveryState::Leased,
        wait_ms: if let DeliveryState::Waiting(due_ms) = state { Some(due_ms.saturating_sub(now_ms)) } else { None },
    }
}

fn decode_seen(now_ms: u64, seen: &SeenMessage) -> Option<Seen> {
    let (item, _) = copies::decode(now_ms, &seen.message)?;
    let state = match seen.wait_ms {
        Some(wait_ms) => DeliveryState::Waiting(now_ms.saturating_add(wait_ms)),
        None if seen.is_leased => DeliveryState::Leased,
        None => DeliveryState::Ready,
    };
    Some(Seen { envelope: Envelope::new(Arc::new(item), Position(seen.position)), state })
}
