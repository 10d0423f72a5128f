//! A pre-routing hook that inspects each external publish and decides how to handle it.

use primer_core::commit::Refused;

use super::Message;
use crate::store::Draft;

/// An incoming publish.
#[derive(Debug, Clone, Copy)]
pub struct IngressMessage<'a> {
    /// The topic that the message was published to.
    pub topic: &'a str,
    /// Properties, in the [`primer_core::properties`] encoding.
    pub properties: &'a [u8],
    /// The raw message payload.
    pub payload: &'a [u8],
    /// Quality of service, 0 to 2.
    pub qos: u8,
    /// Whether the retain flag is set.
    pub retain: bool,
    /// Time to live in seconds.
    pub expiry_s: Option<u32>,
    /// The publisher's client ID.
    pub client: Option<&'a std::sync::Arc<str>>,
    /// The publisher's username.
    pub user: Option<&'a std::sync::Arc<str>>,
}

/// A message that is published or pushed to a queue in addition to, or instead of, an incoming publish.
#[derive(Debug, Clone)]
pub struct IngressOutput {
    /// The destination queue, or `None` to publish the message to its topic.
    pub queue: Option<String>,
    /// The message to publish or push.
    pub message: Message,
}

/// Reverts the state that an [`Ingress`] recorded for a publish.
#[derive(Default)]
pub struct Undo(Option<Box<dyn FnOnce() + Send>>);

impl Undo {
    /// Creates an undo action.
    #[must_use]
    pub fn new(undo: impl FnOnce() + Send + 'static) -> Self {
        Self(Some(Box::new(undo)))
    }

    /// Returns true if there is nothing to undo.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Runs the undo action.
    pub fn run(self) {
        if let Some(undo) = self.0 {
            undo();
        }
    }
}

impl std::fmt::Debug for Undo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Undo").field(&self.0.is_some()).finish()
    }
}

/// How an incoming publish should be handled.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "short-lived, and only built for publishes that match a rule")]
pub enum IngressDecision {
    /// Routes the publish unchanged.
    Pass,
    /// Replaces or drops the publish. The products count as destinations of the publish, so the publisher is
    /// acknowledged only once all of them have been accepted.
    Changed {
        /// The message to route instead, or `None` to acknowledge and drop the publish.
        message: Option<Message>,
        /// Additional messages to publish or push.
        products: Vec<IngressOutput>,
        /// Store changes to include in the publish's commit.
        draft: Draft,
        /// Action to run if a queue or the disk subsequently rejects the publish.
        undo: Undo,
    },
    /// Rejects the publish and reports the reason to the publisher.
    Refused(Refused),
}

/// A hook that inspects each publish before it is routed. The publisher is blocked while the hook runs.
pub trait Ingress: Send + Sync + std::fmt::Debug {
    /// Returns true if publishes to this topic should be inspected. Called for every publish, so it must be fast.
    fn matches(&self, topic: &str) -> bool;

    /// Decides how to handle a publish.
    fn admit(&self, arriving: &IngressMessage<'_>) -> IngressDecision;

    /// Returns the human-readable names of the rules that apply to a topic.
    fn rules(&self, _topic: &str) -> Vec<String> {
        Vec::new()
    }

    /// Runs each rule on the last message it saw for a topic, without side effects. Returns one description per rule,
    /// paired with true if the message continues under the same topic.
    fn dry_run(&self, _topic: &str) -> Vec<(bool, String)> {
        Vec::new()
    }
}
