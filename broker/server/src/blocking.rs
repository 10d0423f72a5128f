//! Long work for a single client, without delays for the other clients.
//!
//! A busy worker of the runtime may be the worker that polls for arriving bytes. No client would then be served until
//! the work is done, so the worker hands its place to another thread first.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs `work`, beside the runtime's workers if `is_heavy`. Only for the broker's own tasks: a host program may call
/// the broker where a thread must not block.
pub(crate) fn run<T>(is_heavy: bool, work: impl FnOnce() -> T) -> T {
    let has_workers = || Handle::try_current().is_ok_and(|it| it.runtime_flavor() == RuntimeFlavor::MultiThread);
    if is_heavy && has_workers() { tokio::task::block_in_place(work) } else { work() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_runtime_of_one_thread_does_it_itself() {
        assert_eq!(run(true, || 1), 1);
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
