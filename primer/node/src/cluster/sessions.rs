//! Means for a frontend that replicates sessions: messages for one node, and the state of a merge.

use std::{sync::Arc, task::Waker};

use primer_core::{message::Message, scope::Scope};
use primer_mesh::{
    id::NodeId,
    link::{
        endpoint::content::{Forwarded, Member},
        forwards::Parcel,
    },
    routes::{Audience, Interest},
    session::wire::{Addressees, Message as _, Notice},
};

use super::{Cluster, confirmation::Confirmation};

/// # For frontends
impl Cluster {
    /// Returns true while rows of another node have arrived only in part. A replaced row may be missing until then.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.0.endpoint.lock().mesh.is_partial()
    }

    /// Returns true while rows or messages from before a new connection are on their way from a node that answers.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.0.endpoint.lock().mesh.has_backlog()
    }

    /// Records that messages for a node have waited for seconds before they could be sent.
    pub(crate) fn note_long_wait(&self, node: NodeId) {
        self.0.endpoint.lock().mesh.handle_long_wait(self.0.now_ms(), node);
    }

    /// Adds an interest in the topics of a filter, or in those within a scope. Interests are counted.
    pub fn add_interest(&self, interest: Interest, filter: &str, scope: Option<&Arc<Scope>>) {
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.add_interest(now_ms, interest, filter, scope));
    }

    /// Removes an interest that was added with the same arguments.
    pub fn remove_interest(&self, interest: Interest, filter: &str, scope: Option<&Arc<Scope>>) {
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.remove_interest(now_ms, interest, filter, scope));
    }

    /// Sends the copy of a message to one node, where it arrives with `addressees` in its [`Audience`]. The
    /// confirmation is [unanswered](Confirmation::then) if the node is or falls silent; the copy may still arrive
    /// later. The caller wakes `wakers`.
    pub fn send_copy(
        &self,
        node: NodeId,
        message: Message,
        addressees: &Addressees,
        wakers: &mut Vec<Waker>,
    ) -> Arc<Confirmation> {
        let addressees = addressees.encode_to_vec();
        let bytes = message.len() + addressees.len();
        let audience = Audience { addressees: Some(addressees.into()), ..Audience::default() };
        let parcel = Parcel::new(bytes, audience, Forwarded { message, qos: 1, retain: false });
        self.0.act(wakers, |endpoint, now_ms| endpoint.send_to(now_ms, node, parcel))
    }

    /// Sends a notice from this node. The receiver answers once the notice is carried out.
    pub fn send_notice(&self, node: NodeId, notice: Notice) -> Arc<Confirmation> {
        self.send(node, &Notice { from: self.node().0, ..notice })
    }

    /// Tells all nodes whether the local node is draining. A restart ends the draining. A witness is always draining,
    /// so that it gets no sessions.
    pub fn set_draining(&self, is_draining: bool) {
        self.change_member(|member| member.is_draining = is_draining || member.is_witness);
    }

    /// Changes what all nodes know about this one.
    pub fn change_member(&self, change: impl FnOnce(&mut Member)) {
        self.0.act_now(|endpoint, now_ms| endpoint.change_member(now_ms, change));
    }
}
