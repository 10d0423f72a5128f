//! Messages that a worker has pulled through another frontend, and the worker's answers.

use std::time::Duration;

use primer::internal::{
    cluster::{Cluster, NodeId},
    frontend::{Lease, WorkerAnswer},
};

use super::{Actor, Console};
use crate::{
    cluster::questions,
    pulls::{PullAnswer, PullError, Token},
};

impl Console {
    /// Keeps the leases of one pull, each of which lasts `lease`, and returns a token for each.
    ///
    /// # Errors
    /// Fails if too many pulls are open. The messages return to their group.
    pub fn keep_pulled(&self, worker: &Actor, leases: Vec<Lease>, lease: Duration) -> Result<Vec<String>, PullError> {
        let node = self.node().cluster().map_or(NodeId(0), Cluster::node);
        self.hub.pulls.add(self.hub.plane.clock.now_ms(), node, &worker.name, leases, lease)
    }

    /// Carries out the answer to a message that the same worker has pulled, at any node.
    ///
    /// # Errors
    /// Fails if the worker has no such lease, or if the node of the pull is silent.
    pub async fn answer_pulled(&self, worker: &Actor, token: &str, answer: WorkerAnswer) -> Result<(), PullError> {
        let NodeId(node) = Token::parse(token).ok_or(PullError::NoLease)?.node;
        let answer = PullAnswer { token: token.to_owned(), owner: worker.name.to_string(), answer };
        match self.node().cluster().filter(|cluster| node != 0 && node != cluster.node().0) {
            Some(cluster) => questions::pass_on(cluster, NodeId(node), &answer).await,
            None => self.hub.pulls.answer(self.hub.plane.clock.now_ms(), &answer),
        }
    }
}
