//! Interface for frontends: servers that put a network protocol in front of a node, as `primer-broker` does for MQTT. A
//! program that only embeds queues does not need this module.
//!
//! A frontend has subscribers of its own ([`Frontend`]), offers messages to queues ([`Offering`]), and keeps the data
//! of its protocol in a [`DataPlane`]. It reaches into the node through a [`Backend`]. An [`Ingress`] processes each
//! publish before it is routed.

use std::sync::Arc;

pub use primer_core::queue::name;
pub use primer_mesh::link::endpoint::content::QUEUE_DEFINITIONS;
use serde_json::{Map, Value};

pub use crate::{
    budget::{Budget, Charge, Deposit},
    clock::{Clock, time_of, unix_ms_of},
    commands::{
        Call, Caller, Carrying, Command, CommandError, Commands, DefinitionChanges, Effect, Empty, ErrorCode, Router,
        execute, read_request, refuse, within,
    },
    data_plane::{DataPlane, NodeOptions},
    delayed::delayed_note,
    drops::Drops,
    ingress::{Admission, Arriving, Ingress, Product, Undo},
    journal::{Journal, Room},
    keyed::{
        KeyedTable, Saving,
        content::FoundRows,
        row::{KeyedRow, keyed_name, read_keyed_name},
    },
    lease::{Acknowledgements, Lease, WorkerAnswer},
    message::QUEUE_PROPERTIES,
    node::Backend,
    publish::Frontend,
    queue::{Deferral, InTransit, Offered, Offering, QueueBackend, Sent, cluster::replicator::QueueCopies},
    restore::FoundQueues,
    retained_store::{Published, RetainedMessage, RetainedPage, RetainedStore},
    room::Holder,
    routes::{Routes, SubscriberKey},
    setting::{Setting, Settings},
    transaction::Along,
};
use crate::{
    cluster::{Channels, saved_rows::SavedRows},
    commands::write_json,
    journal, log,
    node::Node,
    queue::{self, QueueError},
    queue_commands, room,
};

/// Carries out a command at a node, for a caller that may read all topics. The answer takes about `room` bytes at most.
///
/// # Errors
/// Returns the error of the command, or [`ErrorCode::NotFound`] if the node has no handler for it.
pub async fn call<C: Command>(node: &Node, request: C, room: usize) -> Result<C::Answer, CommandError> {
    let answer = call_with_json(node, C::HANDLER, C::NAME, write_json(&request)?, room).await?;
    serde_json::from_value(answer).map_err(|error| CommandError::unavailable(format!("cannot read JSON: {error}")))
}

async fn call_with_json(
    node: &Node,
    handler: &str,
    command: &str,
    request: Value,
    room: usize,
) -> Result<Value, CommandError> {
    let missing = || CommandError::not_found(format!("this broker runs without {handler}"));
    let commands = node.backend().commands(handler).ok_or_else(missing)?;
    let fields = if let Value::Object(fields) = request { fields } else { Map::new() };
    commands.carry_out(command, fields, Call { caller: None, room }).await
}

/// Waits until the changes of a command are durable.
///
/// # Errors
/// Fails if the disk has not taken the changes.
pub async fn stored(node: &Node) -> Result<(), CommandError> {
    node.sync().await.map_err(|_| CommandError::not_stored())
}

impl<'n> Backend<'n> {
    /// Registers `commands` as the handler of the commands with this name.
    pub fn set_commands(self, name: &str, commands: Arc<dyn Commands>) {
        self.node.parts.commands.set(name, commands);
    }

    /// Returns the handler of the commands with this name.
    #[must_use]
    pub fn commands(self, name: &str) -> Option<Arc<dyn Commands>> {
        match name {
            queue_commands::HANDLER => Some(Arc::new(queue_commands::router(self.node.clone()))),
            log::commands::HANDLER => Some(Arc::new(log::commands::router(self.node.parts.log_host.handle()))),
            _ => self.node.parts.commands.get(name),
        }
    }

    /// Starts a node that a frontend has built, on the current tokio runtime.
    ///
    /// # Errors
    /// Fails if a defined queue cannot be created.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    pub fn run(self) -> Result<(), QueueError> {
        let runtime = tokio::runtime::Handle::current();
        self.node.parts.services.run_on(runtime.clone());
        for name in self.node.parts.queues.registry.defined() {
            self.node.queue(&name)?;
        }
        let queues = &self.node.parts.queues;
        log::run(&self.node.parts.log_host);
        crate::system::spawn_on(
            &runtime,
            queue::run(Arc::downgrade(queues), Arc::clone(&queues.timers), queues.services.clock.clone()),
        );
        Ok(())
    }

    /// Sets the frontend, which then receives the publishes of the host program. Further calls have no effect.
    pub fn set_frontend(self, frontend: Arc<dyn Frontend>) {
        self.node.parts.set_frontend(frontend);
    }

    /// Returns the handlers for the requests of other nodes.
    #[must_use]
    pub fn channels(self) -> &'n Channels {
        &self.node.parts.services.channels
    }

    /// Sets the ingress, which processes each publish before it is routed. Further calls have no effect.
    pub fn set_ingress(self, ingress: Arc<dyn Ingress>) {
        self.node.parts.set_ingress(ingress);
    }

    /// Returns the ingress if it processes publishes to this topic.
    #[must_use]
    pub fn ingress_of(self, topic: &str) -> Option<&'n Arc<dyn Ingress>> {
        self.node.parts.ingress().filter(|ingress| ingress.matches(topic))
    }

    /// Delivers a message of a frontend to the subscriptions of the host program. Returns true if there are any.
    pub fn deliver(self, message: &primer_core::message::Message) -> bool {
        self.node.parts.subscriptions.deliver(
            message,
            self.node.parts.services.clock.unix_ms(),
            &self.node.parts.services.drops,
        )
    }

    /// Returns true if the host program has subscriptions.
    #[must_use]
    pub fn has_subscribers(self) -> bool {
        self.node.parts.subscriptions.is_any()
    }

    /// Passes an answer from a frontend to the waiting call. Returns true if the call still waited.
    pub fn answer(self, message: &primer_core::message::Message) -> bool {
        crate::calls::deliver(&self.node.parts.calls, &self.node.parts.services, message)
    }

    /// Restores the queues of the store before anything is pushed. For frontends, which open the store themselves.
    pub fn restore(self, mut found: FoundQueues, state: &journal::StoreState) {
        self.node.parts.tables.restore(state);
        *self.node.parts.services.saved_rows.lock() = SavedRows::find(state);
        if let Some(journal) = self.node.parts.services.journal() {
            log::restore(&self.node.parts.log_host, std::mem::take(&mut found.of_logs), state);
            self.node.parts.services.drops.add(crate::drops::Reason::Damaged, found.rows.left_out);
            std::mem::take(&mut found.rows).restore(
                &self.node.parts.keyed,
                &self.node.parts.services.budget,
                journal,
                state,
            );
            found.of_queues.restore(&self.node.parts.queues, journal, state);
        }
    }

    /// Returns the queue in which a frontend keeps delayed publishes.
    ///
    /// # Errors
    /// Fails if the node has too many queues.
    pub fn delayed_queue(self) -> Result<queue::Queue, QueueError> {
        Ok(queue::Queue::new(self.node.clone(), self.node.parts.queues.registry.get_or_add(name::DELAYED)?))
    }

    /// Returns the number of queues that can still be created.
    #[must_use]
    pub fn queues_left(self) -> usize {
        self.node.parts.queues.registry.names_left()
    }

    /// Removes the messages that the store [has lost](journal::Store::take_lost) from all queues.
    pub fn lose(self, lost: &journal::Positions) {
        queue::timers::lose(&self.node.parts.queues, lost);
    }

    /// Evicts messages because the store's budget is used up: the oldest messages of the largest holders. Returns the
    /// approximate number of freed bytes.
    pub fn make_room(self, room: &Room, others: Vec<Box<dyn Holder>>) -> u64 {
        let mut holders = room::holders(&self.node.parts.queues);
        holders.extend(others);
        room::make_room(room, holders)
    }
}
