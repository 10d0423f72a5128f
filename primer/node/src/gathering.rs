//! One call to all brokers of a cluster, for an answer about the whole cluster
//! (docs/design/operation.md#cluster-wide-answers).

use std::sync::Arc;

use primer_mesh::log::wire::Bytes;
use tokio::{task::JoinHandle, time::timeout};

use crate::{
    cluster::{Call, Cluster, Peer, Replies},
    commands::CommandError,
    limits::CALL_PATIENCE,
    node::Backend,
};

/// # Calls to other nodes
impl Backend<'_> {
    /// Calls the other brokers whose names are wanted, all at once, and waits for 3 seconds at most.
    pub async fn call_others<C: Call>(self, call: &C, is_wanted: impl Fn(&str) -> bool) -> Replies<C::Reply> {
        let json = Bytes::from(serde_json::to_vec(call).unwrap_or_default());
        let tasks = self.begin_calls(C::CHANNEL, &json, &is_wanted);
        let mut replies = Replies::default();
        for (name, task) in tasks {
            let json = task.await.ok().flatten();
            match json.and_then(|json| serde_json::from_slice(&json).ok()) {
                Some(reply) => replies.by_node.push((name, reply)),
                None => replies.missing.push(name),
            }
        }
        replies.missing.sort_unstable();
        replies
    }

    /// Calls all other brokers once they have this node's changes of shared tables.
    pub async fn call_after_changes<C: Call>(self, call: &C) -> Replies<C::Reply> {
        if let Some(known) = self.node.cluster().and_then(Cluster::routes_known) {
            // A node that does not answer is missing from the replies.
            let _ = known.wait().await;
        }
        self.call_others(call, |_| true).await
    }

    /// Starts a task for each wanted broker. Returns the names, each with the task that gives the JSON of the reply.
    fn begin_calls(
        self,
        call: &'static str,
        json: &Bytes,
        is_wanted: &dyn Fn(&str) -> bool,
    ) -> Vec<(String, JoinHandle<Option<Bytes>>)> {
        let mut tasks = Vec::new();
        let Some(cluster) = self.node.cluster().filter(|cluster| !cluster.has_ended()) else { return tasks };
        for peer in cluster.brokers() {
            let name = peer.member.name.clone();
            if peer.id != cluster.node() && !peer.member.is_witness && is_wanted(&name) {
                let task = crate::system::spawn(call_briefly(cluster.clone(), peer, call, json.clone()));
                tasks.push((name, task));
            }
        }
        tasks
    }

    /// Sets the name under which the node replies while it has no cluster.
    pub fn set_name(self, name: &str) {
        name.clone_into(&mut self.node.parts.name.lock());
    }

    /// Returns the replies of all brokers, or of the broker `only`. The reply of this node, from `state`, comes first.
    ///
    /// Nothing crosses a link if `only` names this node.
    ///
    /// # Errors
    /// The node `only` does not exist, or does not answer.
    pub async fn gather<C: Call>(
        self,
        call: C,
        state: &Arc<C::State>,
        only: Option<&str>,
    ) -> Result<Replies<C::Reply>, CommandError> {
        let name = self.node.cluster().map_or_else(|| self.node.parts.name.lock().clone(), |it| it.name().to_owned());
        let other = only.filter(|only| *only != name);
        let others = self.call_others(&call, |node| only.is_none() || other == Some(node));
        let replies = if other.is_some() {
            others.await
        } else {
            let (mut replies, reply) = tokio::join!(biased; others, call.clone().answer(state));
            match reply {
                Some(reply) => replies.by_node.insert(0, (name, reply)),
                None => replies.missing.push(name),
            }
            replies
        };
        match only {
            Some(only) if replies.by_node.is_empty() => Err(no_reply(only, &replies.missing)),
            _ => Ok(replies),
        }
    }
}

/// Returns the error for a node that was called alone, and has not replied.
fn no_reply(node: &str, missing: &[String]) -> CommandError {
    let node = format!("{node:.300}");
    match missing.is_empty() {
        true => CommandError::not_found(format!("there is no node {node:?}: see `primer cluster status`")),
        false => CommandError::unavailable(format!("the node {node:?} does not answer: ask it directly")),
    }
}

async fn call_briefly(cluster: Cluster, peer: Peer, name: &str, json: Bytes) -> Option<Bytes> {
    // On a link that is too thin, the replies would hold up the messages of devices.
    if peer.link.is_some_and(|link| link.is_slow) {
        return None;
    }
    timeout(CALL_PATIENCE, cluster.call_bytes(peer.id, name, json)).await.ok()?.ok()
}
