//! Hook in front of the routing, which inspects each publish from outside the program and decides on it.

use primer_core::commit::Refused;

use super::Message;
use crate::store::Draft;

/// An incoming publish.
#[derive(Debug, Clone, Copy)]
pub struct Arriving<'a> {
    /// Topic of the message.
    pub topic: &'a str,
    /// Properties in the encoding of [`primer_core::properties`].
    pub properties: &'a [u8],
    /// Payload of the message.
    pub payload: &'a [u8],
    /// Quality of service, 0 to 2.
    pub qos: u8,
    /// True if the message is to be retained.
    pub retain: bool,
    /// Time to live in seconds.
    pub expiry_s: Option<u32>,
    /// Client identifier of the publisher.
    pub client: Option<&'a std::sync::Arc<str>>,
    /// User name of the client.
    pub user: Option<&'a std::sync::Arc<str>>,
}

/// Message that is published or pushed into a queue in addition to, or in place of, an incoming publish.
#[derive(Debug, Clone)]
pub struct Product {
    /// Destination queue; `None` to publish the message to its topic.
    pub queue: Option<String>,
    /// The message.
    pub message: Message,
}

/// Reverts the notes that an [`Ingress`] has made about a publish.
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
    pub const fn is_nothing(&self) -> bool {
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

/// Decision about a publish.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "it is made and taken apart at once, for publishes that a rule wants")]
pub enum Admission {
    /// Routes the publish unchanged.
    Pass,
    /// Replaces or ends the publish. The products are destinations of the publish: the publisher gets its
    /// acknowledgement when all destinations have accepted.
    Changed {
        /// Message to route instead; `None` ends the publish with an acknowledgement.
        message: Option<Message>,
        /// Additional messages.
        products: Vec<Product>,
        /// Changes for the store, which join the publish's commit.
        draft: Draft,
        /// Action to run if a queue or the disk refuses the publish after all.
        undo: Undo,
    },
    /// Refuses the publish and reports the reason to the publisher.
    Refused(Refused),
}

/// Hook that inspects each publish before routing. The publisher is blocked while the hook runs.
pub trait Ingress: Send + Sync + std::fmt::Debug {
    /// Returns true if publishes to this topic are to be inspected. Called for each publish, so it has to be fast.
    fn matches(&self, topic: &str) -> bool;

    /// Decides on a publish.
    fn admit(&self, arriving: &Arriving<'_>) -> Admission;

    /// Returns the names of the rules for a topic, for people.
    fn rules(&self, _topic: &str) -> Vec<String> {
        Vec::new()
    }

    /// Tries each rule with its last message of a topic, without any effect. Returns a sentence for each rule, with
    /// true if the message goes on under the same topic.
    fn dry_run(&self, _topic: &str) -> Vec<(bool, String)> {
        Vec::new()
    }
}
