//! One call to all brokers of a cluster, for an answer about the whole cluster (docs/decisions/0079).

use crate::{
    cluster::{Call, Cluster, Replies},
    commands::CommandError,
    limits::CALL_PATIENCE,
    node::Backend,
    queue::cluster::replicator::REMOVED,
};

/// # Calls to other nodes
impl Backend<'_> {
    /// Returns true if the node is to join a cluster, and has never reached another member. It then lacks all tables of
    /// that cluster.
    #[must_use]
    pub fn has_met_nobody(self) -> bool {
        let has_forgotten_some = self.find_table(REMOVED).is_some_and(|table| !table.entries("").is_empty());
        let is_alone = |cluster: &Cluster| !cluster.has_ended() && !cluster.is_first() && cluster.peers().len() == 1;
        self.node.cluster().is_some_and(is_alone) && !has_forgotten_some
    }

    /// Calls the other brokers whose names are wanted, all at once, and waits for 3 seconds at most.
    pub async fn call_others<C: Call>(self, call: &C, is_wanted: impl Fn(&str) -> bool) -> Replies<C::Reply> {
        let mut replies = Replies { by_node: Vec::new(), missing: Vec::new() };
        let Some(cluster) = self.node.cluster().filter(|cluster| !cluster.has_ended()) else { return replies };
        let mut tasks = Vec::new();
        for peer in cluster.brokers() {
            let name = peer.member.name.clone();
            if peer.id != cluster.node() && !peer.member.is_witness && is_wanted(&name) {
                let calls = self.node.inner.node_calls.clone();
                tasks.push((name, tokio::spawn(calls.call(cluster.clone(), peer, call.clone(), CALL_PATIENCE))));
            }
        }
        for (name, task) in tasks {
            match task.await {
                Ok(Some(reply)) => replies.by_node.push((name, reply)),
                _ => replies.missing.push(name),
            }
        }
        replies.missing.sort();
        replies
    }

    /// Returns the replies of all brokers, or of the broker `only`. `own` is the reply of this node, and comes first.
    ///
    /// Nothing crosses a link if `only` names this node. A node without a cluster replies under any name.
    ///
    /// # Errors
    /// The node `only` does not exist, or does not answer.
    pub async fn call_all<C: Call>(
        self,
        call: &C,
        only: Option<&str>,
        own: impl Future<Output = C::Reply>,
    ) -> Result<Replies<C::Reply>, CommandError> {
        let name = self.node.cluster().filter(|cluster| !cluster.has_ended()).map(Cluster::name);
        if let Some(only) = only.filter(|only| name.is_some_and(|name| name != *only)) {
            let replies = self.call_others(call, |node| node == only).await;
            return match (&replies.by_node[..], &replies.missing[..]) {
                ([], []) => {
                    Err(CommandError::not_found(format!("there is no node {only:.300?}: see `primer cluster status`")))
                }
                ([], _) => {
                    Err(CommandError::unavailable(format!("the node {only:?} does not answer: ask it directly")))
                }
                _ => Ok(replies),
            };
        }
        let (mut replies, reply) = tokio::join!(biased; self.call_others(call, |_| only.is_none()), own);
        replies.by_node.insert(0, (name.unwrap_or_default().to_owned(), reply));
        Ok(replies)
    }
}
