//! Long work for a single client, without delays for the other clients.
//!
//! A busy worker of the runtime may be the worker that polls for arriving bytes. No client would then be served until
//! the work is done, so the worker hands its place to another thread first.

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Semaphore,
};

use crate::limits::HEAVY_THREADS_MAX;

/// One permit for each thread that has handed over its place. Under CPU pressure all work looks heavy, and each
/// connection would otherwise get a thread of its own.
static HEAVY_THREADS: Semaphore = Semaphore::const_new(HEAVY_THREADS_MAX);

/// Runs `work`, beside the runtime's workers if `is_heavy` and a thread is available. Only for the broker's own tasks:
/// a host program may call the broker where a thread must not block.
pub(crate) fn run<T>(is_heavy: bool, work: impl FnOnce() -> T) -> T {
    run_limited(&HEAVY_THREADS, is_heavy, work)
}

fn run_limited<T>(threads: &Semaphore, is_heavy: bool, work: impl FnOnce() -> T) -> T {
    let has_workers = || Handle::try_current().is_ok_and(|it| it.runtime_flavor() == RuntimeFlavor::MultiThread);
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
    async fn a_runtime_of_one_thread_does_it_itself() {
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
    async fn others_go_on_meanwhile() {
        let worker = tokio::spawn(async {
            let (answer, answered) = std::sync::mpsc::sync_channel(1);
            run(true, || {
                // The only worker is here, so this task runs only if another thread has taken its place.
                tokio::spawn(async move { answer.send(()) });
                answered.recv_timeout(std::time::Duration::from_secs(10))
            })
        });
        assert_eq!(worker.await.unwrap(), Ok(()));
    }
}
