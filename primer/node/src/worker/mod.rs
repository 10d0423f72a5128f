//! Typed queues, and workers that run a handler for each job. A worker is an ordinary consumer: the queue still decides
//! on order, retries and dead letters (docs/design/queues.md#library-structure).

mod attempt;
pub(crate) mod job;
pub(crate) mod typed_queue;

use std::{fmt, marker::PhantomData};

use primer_core::queue::Mode;
use serde::de::DeserializeOwned;
use tokio::{
    task::{JoinError, JoinSet},
    time::sleep,
};

use self::{
    attempt::JobAttempt,
    job::{Job, JobError},
};
use crate::{
    limits::WORKER_IDLE_INTERVAL,
    node::queue_handle::Queue,
    queue::{Consumer, DEFAULT_GROUP, Group, QueueError},
};

/// Runs an async handler for each job in a queue. Created by [`TypedQueue::worker`](crate::TypedQueue::worker).
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// # async fn download(_url: &str) -> std::io::Result<()> { Ok(()) }
/// let urls = node.queue("urls")?.typed::<String>();
/// let (stop, stopped) = tokio::sync::oneshot::channel();
/// let worker = tokio::spawn(urls.worker().concurrency(8).run_until(stopped, async |job| {
///     download(&job.data).await?;
///     Ok(())
/// }));
///
/// urls.push(&"https://example.com".to_owned()).await?;
///
/// let _ = stop.send(());
/// worker.await??; // waits for running jobs
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
///
/// # Outcomes
///
/// | Event | The job is |
/// |---|---|
/// | The handler returns `Ok` | acknowledged |
/// | The handler returns an error or panics | retried after [`retry_delay`], up to [`max_deliveries`] attempts |
/// | The handler returns [`JobError::permanent`] | dead-lettered, with the error as the reason |
/// | The payload is not valid JSON for `T` | dead-lettered, without calling the handler |
///
/// A job that runs out of attempts is dead-lettered too, with the handler's last error as the reason. Every failure is
/// logged as a warning. An attempt that ends in a crash of the whole process is not always counted.
///
/// With the default [`Durability`](crate::Durability), a job occupies its slot until its acknowledgment is on disk. A
/// crash therefore repeats at most [`concurrency`](Self::concurrency) jobs. Handlers must be safe to repeat.
///
/// # Handlers
///
/// Each job runs in its own tokio task, with its own clone of the handler. An `async move` closure can therefore
/// capture a connection pool or an `Arc`, but changes to a captured plain value are not visible to other jobs.
///
/// To use a function that returns another error type, wrap it: `async |job| Ok(handle(job).await?)`.
///
/// The worker renews a job's [lease](crate::Definition::lease) for as long as the handler runs. To limit that time, use
/// [`tokio::time::timeout`] in the handler. A handler that blocks its thread also blocks the renewal, so move such work
/// to [`tokio::task::spawn_blocking`]. If a renewal finds that the lease is lost, the handler is canceled, because the
/// job may already be running elsewhere.
///
/// # Other kinds of queue
///
/// - **Ordered by key.** With [`by_key`], jobs with the same key run one at a time and in order, including their
///   retries. Jobs with different keys run concurrently.
/// - **At most once.** Nothing is retried, and a failed job is discarded. Permanent failures and invalid payloads are
///   still dead-lettered. Prefetched jobs cannot return to the queue, so a stopping worker runs them. It can still lose
///   jobs that are on their way from another node, or that are being dispatched when the node shuts down.
/// - **Clustered.** Workers can run on any node. After a failover or during a partition, a job can run on two nodes at
///   once. Only workers on the queue's leader notice a lost lease.
/// - **Dead letters.** Rejecting a dead letter would delete it, so every failure is retried, without a limit. Return
///   `Ok` to discard a dead letter, and use [`serde_json::Value`] or a [`Consumer`] if payloads may not match `T`.
///
/// [`retry_delay`]: crate::Definition::retry_delay
/// [`max_deliveries`]: crate::Definition::max_deliveries
/// [`by_key`]: crate::Definition::by_key
#[must_use = "a worker does nothing until it is run"]
pub struct Worker<T> {
    queue: Queue,
    group: String,
    concurrency: usize,
    until: StopCondition,
    data: PhantomData<fn() -> T>,
}

impl<T> Worker<T> {
    fn new(queue: Queue) -> Self {
        let group = DEFAULT_GROUP.to_owned();
        Self { queue, group, concurrency: 1, until: StopCondition::NodeStopping, data: PhantomData }
    }

    /// Sets how many jobs may run at the same time. The default and the minimum are 1.
    pub fn concurrency(mut self, jobs: usize) -> Self {
        self.concurrency = jobs.max(1);
        self
    }

    /// Joins the named [consumer group](crate::Group) instead of the default one, creating it if necessary.
    ///
    /// The group is created when the worker starts, and misses the jobs that other groups have already finished. If
    /// several groups must see every job, first create them all with [`Queue::group`].
    pub fn group(mut self, name: &str) -> Self {
        name.clone_into(&mut self.group);
        self
    }

    /// Makes the worker also stop once its group has no jobs left. It waits for jobs that are delayed, due for a retry
    /// or running in another worker.
    pub fn stop_when_empty(mut self) -> Self {
        self.until = StopCondition::GroupEmpty;
        self
    }
}

impl<T: DeserializeOwned + 'static> Worker<T> {
    /// Handles jobs until the node shuts down, then waits for the running ones. Jobs that finish after the deadline of
    /// [`Node::shutdown`](crate::Node::shutdown) run again after a restart, possibly without being marked as
    /// redelivered.
    ///
    /// # Errors
    /// Returns an error if the group cannot be created, or [`QueueError::Unknown`] if the queue or group is deleted.
    /// Handler errors do not stop the worker.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the running handlers, and counts as a failed attempt for each of their jobs. Use
    /// [`run_until`](Self::run_until) to let them finish.
    pub async fn run<H, F>(self, handler: H) -> Result<(), QueueError>
    where
        H: FnOnce(Job<T>) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), JobError>> + Send + 'static,
    {
        self.run_until(std::future::pending::<()>(), handler).await
    }

    /// Like [`run`](Self::run), but also stops when `stop` completes, such as `tokio::signal::ctrl_c()`. The worker
    /// then returns prefetched jobs to the queue without counting an attempt, and waits for the running ones.
    ///
    /// # Errors
    /// Same as [`run`](Self::run).
    ///
    /// # Cancel safety
    /// Same as [`run`](Self::run).
    pub async fn run_until<H, F>(self, stop: impl Future, handler: H) -> Result<(), QueueError>
    where
        H: FnOnce(Job<T>) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), JobError>> + Send + 'static,
    {
        let mut pool = JobPool::join(self.queue, &self.group, self.concurrency)?;
        let mut start = move |attempt: JobAttempt| attempt.run(handler.clone());
        let result = tokio::select! {
            biased;
            _ = stop => Ok(()),
            result = pool.serve(self.until, &mut start) => result,
        };
        if pool.is_at_most_once() && result.is_ok() {
            // The queue won't take these jobs back, so run the ones that it has already dispatched.
            pool.consumer.set_prefetch(0);
            // If the queue is deleted in the meantime, there is nothing left to run.
            let _ = pool.serve(StopCondition::ConsumerIdle, &mut start).await;
        }
        pool.finish().await;
        result
    }
}

impl<T> fmt::Debug for Worker<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker")
            .field("queue", &self.queue.name())
            .field("group", &self.group)
            .field("concurrency", &self.concurrency)
            .finish_non_exhaustive()
    }
}

/// When a pool stops starting jobs, unless the consumer's stream ends first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopCondition {
    NodeStopping,
    /// The group has no jobs left, or the node is stopping.
    GroupEmpty,
    /// All jobs that were dispatched to the consumer have finished.
    ConsumerIdle,
}

/// A running worker's consumer and tasks. Dropping it aborts the tasks.
struct JobPool {
    queue: Queue,
    consumer: Consumer,
    group: Group,
    concurrency: usize,
    running: JoinSet<()>,
}

impl JobPool {
    fn join(queue: Queue, group: &str, concurrency: usize) -> Result<Self, QueueError> {
        let group = queue.group(group)?;
        // With a larger prefetch, jobs would wait here while other workers are idle.
        let consumer = group.consume(u32::try_from(concurrency).unwrap_or(u32::MAX))?;
        Ok(Self { queue, consumer, group, concurrency, running: JoinSet::new() })
    }

    /// The mode is not cached, because merging with another node can change it.
    fn is_at_most_once(&self) -> bool {
        self.group.info().is_some_and(|info| info.options.mode == Mode::AtMostOnce)
    }

    /// Starts jobs as they arrive, until the condition is met. This method is cancel safe.
    async fn serve<F>(&mut self, until: StopCondition, mut start: impl FnMut(JobAttempt) -> F) -> Result<(), QueueError>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut was_done = false;
        // The stream of a stopping node still has the prefetched jobs, which should return to the queue instead.
        while until == StopCondition::ConsumerIdle || !self.queue.node().backend().is_stopping() {
            // A lost lease or a new leader frees credit while its job is still running, so the prefetch alone does
            // not enforce the limit.
            let has_slot = self.running.len() < self.concurrency;
            let may_be_done = self.running.is_empty() && until != StopCondition::NodeStopping;
            tokio::select! {
                biased;
                Some(joined) = self.running.join_next() => log_panic(&self.queue, joined),
                delivery = self.consumer.next(), if has_slot => {
                    let Some(delivery) = delivery else { return self.end_of_stream() };
                    self.running.spawn(start(JobAttempt { queue: self.queue.clone(), delivery }));
                    was_done = false;
                }
                () = sleep(WORKER_IDLE_INTERVAL), if may_be_done => {
                    let is_done = (until == StopCondition::ConsumerIdle || self.consumer.is_group_empty())
                        && self.consumer.is_idle();
                    // An at-most-once job leaves its group before the leader sends it here, so check twice.
                    if is_done && was_done {
                        break;
                    }
                    was_done = is_done;
                }
            }
        }
        Ok(())
    }

    /// Returns prefetched jobs to the queue, and waits for the running ones.
    async fn finish(mut self) {
        drop(self.consumer);
        while let Some(joined) = self.running.join_next().await {
            log_panic(&self.queue, joined);
        }
    }

    fn end_of_stream(&self) -> Result<(), QueueError> {
        if self.queue.node().backend().is_stopping() {
            return Ok(());
        }
        Err(QueueError::Unknown(self.queue.name().to_owned()))
    }
}

/// Logs a handler's panic. Unwinding has already dropped the delivery, which counts as a failed attempt.
fn log_panic(queue: &Queue, joined: Result<(), JoinError>) {
    if let Err(error) = joined
        && error.is_panic()
    {
        tracing::warn!(queue = queue.name(), %error, "job handler panicked");
    }
}
