//! Queries to a replica, at this node or at another, and their answers.

use std::sync::Arc;

use primer_mesh::{
    log::{
        GROUP, Reach, appending,
        query::{Answer, Frame, Query, Status, fault},
        wire::{Bytes, Entry, Incarnation, Packet, Progress, Put},
    },
    session::wire::Message as _,
};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{
    dispatching,
    error::LogError,
    limits::{ANSWER_PATIENCE, BEAT, PATIENCE, RETRY, TICK},
    logs::{Input, Logs},
    shared_log::SharedLog,
};
use crate::{
    cluster::{Cluster, Encoded, NodeId},
    log::host::LogHost,
};

const CALL: &str = "$cluster/logs/query";

/// Lets the logs of a node take the frames and the queries of other nodes.
pub(crate) fn serve(host: &Arc<LogHost>) {
    let logs = Arc::clone(host.logs());
    host.services.channels.serve(move |frame, responder| {
        if let Some(frame) = logs.receive(frame) {
            logs.tell(Input::Frame(frame.into()));
        }
        responder.confirm();
    });
    let logs = Arc::clone(host.logs());
    host.services.channels.serve_bytes(CALL, move |body| {
        let frame = logs.receive(Frame::decode(body).ok()?)?;
        Some(Arc::clone(&logs).reply_to(frame))
    });
}

impl Logs {
    /// Takes the generations in a frame. Returns `None` if they show that the local disk is an old image.
    fn receive(&self, frame: Frame) -> Option<Frame> {
        let (own, start) = self.reach.borrow().identity();
        if frame.to == own && !self.generations.lock().handle(frame.from, frame.generation, frame.known) {
            let outdated = Frame { to: own, start, is_outdated: true, ..Frame::default() };
            self.tell(Input::Frame(outdated.into()));
            return None;
        }
        Some(frame)
    }

    async fn reply_to(self: Arc<Self>, Frame { from, to, query, .. }: Frame) -> Option<Vec<u8>> {
        let mut query = query?;
        // At other times, a request that looks old only shows that two clocks differ.
        if self.is_after_outage() {
            appending::date_if_delayed(&mut query, self.clock.wall_time());
        }
        // The sender may have seen this node a moment before this node sees the sender.
        let is_known = self.reach.wait_for(|reach| reach.own == to && reach.nodes.contains_key(&from));
        timeout(BEAT, is_known).await.ok()?;
        let answer = Some(self.answer(query).await);
        Some(self.with_generations(Frame { to: from, answer, ..Frame::default() }).encode_to_vec())
    }

    /// Returns true shortly after a pause of this process, or the return of another node.
    fn is_after_outage(&self) -> bool {
        self.cluster().is_some_and(|cluster| cluster.membership().is_healing(self.clock.now_ms()))
    }

    /// Sends a frame, if its receiver answers. The machine repeats what is lost.
    pub(super) fn send(&self, frame: Frame) {
        let node = self.reach.borrow().nodes.get(&frame.to).copied();
        if let Some(node) = node {
            self.send_to(node, frame);
        }
    }

    pub(super) fn send_to(&self, to: NodeId, frame: Frame) {
        if let Some(cluster) = self.cluster() {
            cluster.try_send(to, &Encoded::new(&self.with_generations(frame)));
        }
    }

    fn cluster(&self) -> Option<Cluster> {
        self.host()?.services.cluster().cloned()
    }

    /// Adds the sender to a frame, and what it knows about both disks.
    fn with_generations(&self, mut frame: Frame) -> Frame {
        let from = self.reach.borrow().own;
        let generations = self.generations.lock();
        frame.generation = generations.own_for(frame.to);
        frame.known = generations.of(frame.to);
        if let Some(packet) = frame.packet.as_mut().filter(|_| !generations.is_vouched_by(frame.to)) {
            // The answer shows whether this disk is current. All that is left out here is repeated.
            *packet = Packet { rank: packet.rank, asks: true, ..Packet::default() };
        }
        Frame { from, ..frame }
    }

    /// Asks one node. Returns `None` if the node does not answer, or cannot now.
    pub(super) async fn ask(self: &Arc<Self>, to: Incarnation, query: Query) -> Option<Answer> {
        let reach = &self.reach;
        let own = reach.borrow().own;
        if to == own {
            return Some(self.answer(query).await).filter(|answer| answer.fault != fault::NOT_NOW);
        }
        let node = reach.borrow().nodes.get(&to).copied()?;
        let cluster = self.cluster()?;
        let frame = self.with_generations(Frame { to, query: Some(query), ..Frame::default() });
        let call = timeout(ANSWER_PATIENCE, cluster.call_bytes(node, CALL, frame.encode_to_vec()));
        // A node whose disk is stuck still answers heartbeats, and so does one that has begun another incarnation.
        let was_in_view = reach.borrow().view.get(to).is_some();
        let is_gone = |reach: &Reach| {
            reach.own != own || !reach.nodes.contains_key(&to) || reach.view.get(to).is_some() != was_in_view
        };
        let body = tokio::select! {
            biased;
            body = call => body.ok()?.ok()?,
            () = reach.wait_for(is_gone) => return None,
        };
        self.receive(Frame::decode(body).ok()?)?.answer.filter(|answer| answer.fault != fault::NOT_NOW)
    }

    /// Repeats a query until the head of the log answers.
    pub(super) async fn ask_head(self: &Arc<Self>, log: &SharedLog, query: &Query) -> Result<Answer, LogError> {
        let asking = async {
            loop {
                let head = log.state.lock().layout.head();
                let must_wait = query.append.is_some() && log.state.lock().must_reconcile;
                if !must_wait && let Some(answer) = self.ask(head, Query { log: log.id, ..query.clone() }).await {
                    return answer;
                }
                sleep(RETRY).await;
            }
        };
        tokio::select! {
            biased;
            error = self.until_blocked(log) => Err(error),
            answer = timeout(PATIENCE, asking) => answer.map_err(|_| LogError::Blocked),
        }
    }

    /// Changes an entry. Returns false if the entry does not have the expected value.
    pub(super) async fn put(
        self: &Arc<Self>,
        log: &SharedLog,
        entry: Entry,
        expected: Option<Bytes>,
    ) -> Result<bool, LogError> {
        match self.ask_head(log, &Query { put: Some(Put { entry, expected }), ..Query::default() }).await?.fault {
            fault::TOO_MANY => Err(LogError::TooMany("groups")),
            fault => Ok(fault == 0),
        }
    }

    /// Creates the group with this key, unless it exists.
    pub(super) async fn create_group(
        self: &Arc<Self>,
        log: &SharedLog,
        group: &str,
        first: &Progress,
    ) -> Result<(), LogError> {
        self.put(log, Entry::of(format!("{GROUP}{group}"), first), Some(Bytes::new())).await.map(drop)
    }

    /// Creates a group that has begun during an outage, with what it has done at this node since `first`.
    pub(super) async fn create_provisional_group(
        self: &Arc<Self>,
        log: &SharedLog,
        group: &str,
        first: &Progress,
    ) -> Result<(), LogError> {
        let so_far = log.state.lock().provisional.progress_in_log(group);
        self.create_group(log, group, so_far.as_ref().unwrap_or(first)).await
    }

    /// Returns the status of the head, or else of the next replica that answers.
    pub(super) async fn status(self: &Arc<Self>, log: &SharedLog) -> Result<Status, LogError> {
        let chain = log.state.lock().layout.chain.clone();
        for incarnation in chain {
            let answer = self.ask(incarnation, Query { log: log.id, waits: true, ..Query::default() }).await;
            if let Some(status) = answer.and_then(|answer| answer.status).filter(|status| status.is_member) {
                return Ok(status);
            }
        }
        Err(LogError::Blocked)
    }

    /// Returns the local status of a former replica that reaches no present one. Its end may be weeks old.
    pub(super) fn status_if_left_alone(&self, log: &SharedLog) -> Option<Status> {
        let state = log.state.lock();
        state.is_left_alone(self.clock.now_ms()).then(|| state.status())
    }

    /// Returns the status of one node.
    pub(super) async fn status_at(self: &Arc<Self>, log: &SharedLog, incarnation: Incarnation) -> Option<Status> {
        self.ask(incarnation, Query { log: log.id, ..Query::default() }).await?.status
    }

    /// Returns the nodes that may have records: the replicas first, and among equals this node.
    pub(super) fn sources(&self, log: &SharedLog) -> Vec<Incarnation> {
        log.state.lock().sources(&self.reach.borrow())
    }

    /// Syncs the unawaited records before a reader learns the offsets, because a power cut would give the offsets to
    /// other records. Returns false if the disk has failed.
    pub(super) async fn sync(&self) -> bool {
        let host = self.host();
        let unsynced = *self.unsynced.lock();
        match host.filter(|host| host.services.journal().is_some_and(|journal| !journal.store().is_synced(unsynced))) {
            Some(host) => host.services.sync().await.is_ok(),
            None => true,
        }
    }

    async fn until_blocked(&self, log: &SharedLog) -> LogError {
        loop {
            match &*log.state.lock() {
                state if state.is_deleted => return LogError::Unknown(state.layout.name.clone()),
                state if self.is_stopped() || state.is_blocked(self.clock.now_ms()) => return LogError::Blocked,
                _ => {}
            }
            sleep(TICK).await;
        }
    }

    async fn answer(self: &Arc<Self>, mut query: Query) -> Answer {
        let log = self.catalog.borrow().logs.get(&query.log).cloned();
        // Records that may belong to a history that has lost must not spread.
        let log = log.filter(|log| !log.state.lock().must_reconcile);
        let (asker, answer) = oneshot::channel();
        match (log, query.pull.take()) {
            (None, _) => drop(asker),
            (Some(log), Some(pull)) => dispatching::pass_on(self, &log, pull, asker),
            _ if query.append.is_some() || query.put.is_some() => self.tell(Input::Request(query.into(), asker)),
            (Some(log), None) => {
                let answer =
                    look_up(&log, &query, self.clock.now_ms()).await.unwrap_or_else(|_| Answer::failed(fault::NOT_NOW));
                if answer.page.is_some() || answer.found.is_some() || query.waits {
                    // A failed disk cannot give the offsets to other records.
                    let _ = self.sync().await;
                }
                return answer;
            }
        }
        timeout(PATIENCE, answer).await.ok().and_then(Result::ok).unwrap_or_else(|| Answer::failed(fault::NOT_NOW))
    }
}

/// Answers with records, or else with the status.
async fn look_up(log: &Arc<SharedLog>, query: &Query, now_ms: u64) -> std::io::Result<Answer> {
    if query.waits {
        let index = log.state.lock().last.index;
        let is_ready = log.until(|state| state.can_answer(now_ms, query.read, index));
        // The status shows whether the log has become ready.
        let _ = timeout(BEAT, is_ready).await;
    }
    if let Some(offset) = query.read.filter(|offset| *offset >= log.state.lock().first)
        && let Some(page) = log.read(offset).await?
    {
        return Ok(Answer { page: Some(page), ..Answer::default() });
    }
    let mut answer = Answer { status: Some(log.state.lock().status()), ..Answer::default() };
    if let Some(unix_ms) = query.seek {
        answer.found = log.seek(unix_ms).await?;
    }
    Ok(answer)
}
