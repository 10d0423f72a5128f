//! Runs long work for one client without stalling the others.
//!
//! A busy runtime worker may be the one that polls for I/O, in which case no client is served until it finishes. To
//! avoid this, the worker first hands its tasks off to another thread.

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Semaphore,
};

use crate::limits::HEAVY_THREADS_MAX;

/// Limits the number of threads in `block_in_place`. Under CPU pressure all work looks heavy, and every connection
/// would otherwise get its own thread.
static HEAVY_THREADS: Semaphore = Semaphore::const_new(HEAVY_THREADS_MAX);

/// Runs `work`, off the runtime's worker pool if `is_heavy` is set and a thread is available. Use this only in the
/// broker's own tasks: a host application may call the broker from a thread that must not block.
pub(crate) fn run<T>(is_heavy: bool, work: impl FnOnce() -> T) -> T {
    run_limited(&HEAVY_THREADS, is_heavy, work)
}

fn run_limited<T>(threads: &Semaphore, is_heavy: bool, work: impl FnOnce() -> T) -> T {
    let has_workers =
        || Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread);
    if is_heavy
        && has_workers()
        && let Ok(_permit) = threads.try_acquire()
    {
        return tokio::task::block_in_place(work);
    }
    work()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn current_thread_runtime_runs_work_inline() {
        assert_eq!(run(true, || 1), 1);
    }

    /// Regression: a busy broker had hundreds of threads.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn heavy_work_uses_limited_threads() {
        static THREADS: Semaphore = Semaphore::const_new(2);
        static RUNNING: AtomicUsize = AtomicUsize::new(0);
        let work = || {
            let running = RUNNING.fetch_add(1, Ordering::SeqCst) + 1;
            std::thread::park_timeout(std::time::Duration::from_millis(10));
            RUNNING.fetch_sub(1, Ordering::SeqCst);
            running
        };
        let tasks = Vec::from_iter((0..20).map(|_| tokio::spawn(async move { run_limited(&THREADS, true, work) })));
        for task in tasks {
            assert!(task.await.unwrap() <= 3, "only two threads and the worker may run at once");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn heavy_work_does_not_block_other_tasks() {
        let worker = tokio::spawn(async {
            let (answer, answered) = std::sync::mpsc::sync_channel(1);
            run(true, || {
                // This closure occupies the only worker, so the task runs only if another thread has replaced it.
                tokio::spawn(async move { answer.send(()) });
                answered.recv_timeout(std::time::Duration::from_secs(10))
            })
        });
        assert_eq!(worker.await.unwrap(), Ok(()));
    }
}
