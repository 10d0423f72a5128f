//! Answers of other nodes that a publish or a subscription waits for.

use std::{
    sync::Arc,
    task::{Wake, Waker},
};

use parking_lot::Mutex;
use primer_core::commit::{Durable, Refused};

/// Answers of other nodes that one publish or one subscription waits for.
#[derive(Debug, Default)]
pub struct Confirmation(Mutex<Answers>);

#[derive(Debug, Default)]
struct Answers {
    missing: usize,
    refused: Option<Refused>,
    is_unanswered: bool,
    is_duplicate: bool,
    waker: Option<Waker>,
}

impl Confirmation {
    /// Creates a confirmation that waits for `answers` answers.
    #[must_use]
    pub fn of(answers: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Answers { missing: answers, ..Answers::default() })))
    }

    /// Creates a confirmation that is complete once all of `parts` are. Returns `None` without parts.
    pub fn all(parts: impl IntoIterator<Item = Arc<Self>>) -> Option<Arc<Self>> {
        let mut parts: Vec<Arc<Self>> = parts.into_iter().collect();
        if parts.len() < 2 {
            return parts.pop();
        }
        let all = Self::of(parts.len());
        for part in parts {
            let all = Arc::clone(&all);
            part.then(move |answer| all.confirm(answer.unwrap_or(Ok(()))));
        }
        Some(all)
    }

    /// Records an answer, and wakes the waiting task after the last answer.
    pub fn confirm(&self, answer: Result<(), Refused>) {
        self.answer(answer).into_iter().for_each(Waker::wake);
    }

    /// Waits for one more answer. The confirmation must not be complete.
    pub(super) fn expect_another(&self) {
        self.0.lock().missing += 1;
    }

    /// Records that the receiver had the message from an earlier publish. Call this before the answer.
    pub(crate) fn mark_duplicate(&self) {
        self.0.lock().is_duplicate = true;
    }

    /// Returns true if a receiver had the message from an earlier publish.
    #[must_use]
    pub fn is_duplicate(&self) -> bool {
        self.0.lock().is_duplicate
    }

    /// Calls `next` with the result, at once or on the thread of the last answer. The result is `None` if a node has
    /// fallen silent instead of answering. Replaces any other waiter.
    pub fn then(self: Arc<Self>, next: impl FnOnce(Option<Result<(), Refused>>) + Send + 'static) {
        let own = Arc::clone(&self);
        let call = move || next(own.outcome(()).filter(|_| !own.is_unanswered()));
        let waker = Waker::from(Arc::new(Callback(Mutex::new(Some(call)))));
        if !self.wake_when_complete(&waker) {
            waker.wake();
        }
    }

    /// Returns true if a node has fallen silent instead of answering.
    pub(super) fn is_unanswered(&self) -> bool {
        self.0.lock().is_unanswered
    }

    /// Stops waiting for a node that does not answer.
    pub(super) fn give_up(&self) -> Option<Waker> {
        self.0.lock().is_unanswered = true;
        self.answer(Ok(()))
    }

    /// Records an answer. Returns the waker of the connection that waits, if this was the last one.
    pub(super) fn answer(&self, answer: Result<(), Refused>) -> Option<Waker> {
        let mut answers = self.0.lock();
        answers.missing = answers.missing.saturating_sub(1);
        if let Err(why) = answer {
            answers.refused.get_or_insert(why);
        }
        if answers.missing == 0 { answers.waker.take() } else { None }
    }

    /// Returns true once all answers have arrived.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.0.lock().missing == 0
    }

    /// Wakes `waker` when the last answer arrives. Returns false if all answers have arrived already.
    #[must_use]
    pub fn wake_when_complete(&self, waker: &Waker) -> bool {
        let mut answers = self.0.lock();
        if answers.missing == 0 {
            return false;
        }
        answers.waker = Some(waker.clone());
        true
    }

    /// Waits for the last answer.
    ///
    /// # Errors
    /// Returns the reason of the first refusal.
    pub async fn wait(&self) -> Result<(), Refused> {
        std::future::poll_fn(|cx| match self.wake_when_complete(cx.waker()) {
            true => std::task::Poll::Pending,
            false => std::task::Poll::Ready(()),
        })
        .await;
        self.outcome(()).unwrap_or(Ok(()))
    }
}

/// The receivers have accepted the message under their own policies, and keep it.
impl Durable for Confirmation {
    type CommitId = ();

    fn outcome(&self, (): ()) -> Option<Result<(), Refused>> {
        let answers = self.0.lock();
        (answers.missing == 0).then(|| answers.refused.map_or(Ok(()), Err))
    }
}

/// Function that takes the place of a waiting task.
struct Callback<F>(Mutex<Option<F>>);

impl<F: FnOnce() + Send> Wake for Callback<F> {
    fn wake(self: Arc<Self>) {
        let call = self.0.lock().take();
        call.into_iter().for_each(|call| call());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_refusal_counts_and_the_last_answer_wakes() {
        let confirmation = Confirmation::of(3);
        assert!(confirmation.wake_when_complete(Waker::noop()));
        assert!(confirmation.answer(Err(Refused::QueueFull)).is_none());
        assert!(confirmation.answer(Err(Refused::DiskFull)).is_none());
        assert_eq!(confirmation.outcome(()), None);
        assert!(confirmation.answer(Ok(())).is_some());
        assert_eq!(confirmation.outcome(()), Some(Err(Refused::QueueFull)));
        assert!(!confirmation.wake_when_complete(Waker::noop()));
    }
}
