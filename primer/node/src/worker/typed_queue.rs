//! A queue handle that encodes values of one type as JSON.

use std::{fmt, marker::PhantomData};

use serde::Serialize;

use super::Worker;
use crate::{
    message::{Message, MessageError},
    node::queue_handle::Queue,
    queue::{PushError, Receipt},
};

/// A handle to a queue of `T` values. Created by [`Queue::typed`], and cheap to clone.
///
/// Values are stored as plain JSON, so MQTT clients and other programs can share the queue. The queue does not record
/// the type. When you change `T`, make sure that it can still decode the jobs that are already queued, for example with
/// `#[serde(default)]`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Print { pages: u32 }
///
/// let prints = node.queue("prints")?.typed::<Print>();
/// prints.push(&Print { pages: 7 }).await?;
/// prints.push_with(&Print { pages: 1 }, |message| message.priority(9).key("hall")).await?;
/// assert_eq!(prints.untyped().info().messages, 2);
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
pub struct TypedQueue<T> {
    queue: Queue,
    data: PhantomData<fn(T) -> T>,
}

/// Typed jobs and workers.
impl Queue {
    /// Returns a handle to the same queue that pushes values of type `T` and creates [workers](Worker) for them.
    #[must_use]
    pub fn typed<T>(&self) -> TypedQueue<T> {
        TypedQueue { queue: self.clone(), data: PhantomData }
    }
}

impl<T> TypedQueue<T> {
    /// Creates a worker that runs one job at a time in the default group.
    pub fn worker(&self) -> Worker<T> {
        Worker::new(self.queue.clone())
    }

    /// Returns the underlying queue, for operations such as pausing and browsing.
    #[must_use]
    pub const fn untyped(&self) -> &Queue {
        &self.queue
    }
}

impl<T: Serialize> TypedQueue<T> {
    /// Pushes a value onto the queue. Returns a receipt once it is as durable as the queue's definition requires.
    ///
    /// # Errors
    /// Returns [`MessageError::Json`] if the value cannot be serialized, and otherwise fails like [`Queue::push`].
    ///
    /// # Cancel safety
    /// This method is not cancel safe. Once the future has been polled, the job may run even if the future is dropped.
    pub async fn push(&self, data: &T) -> Result<Receipt, PushError> {
        self.push_with(data, |message| message).await
    }

    /// Like [`push`](Self::push), but lets `configure` set the [`Message`]'s priority, key, delay and other options.
    ///
    /// # Errors
    /// Same as [`push`](Self::push).
    ///
    /// # Cancel safety
    /// Same as [`push`](Self::push). To make retries safe, set a [message ID](Message::id) and the queue's
    /// [`dedupe_window`](crate::Definition::dedupe_window).
    pub async fn push_with(&self, data: &T, configure: impl FnOnce(Message) -> Message) -> Result<Receipt, PushError> {
        let message = Message::json(data).map_err(|error| MessageError::Json(error.to_string()))?;
        self.queue.push(configure(message)).await
    }
}

// Deriving these traits would require them of `T` as well.
impl<T> Clone for TypedQueue<T> {
    fn clone(&self) -> Self {
        self.queue.typed()
    }
}

impl<T> fmt::Debug for TypedQueue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TypedQueue").field(&self.queue.name()).finish()
    }
}
