//! Tracks the responses from other nodes that a publish or subscription is waiting for.

use std::{
    sync::Arc,
    task::{Wake, Waker},
};

use parking_lot::Mutex;
use primer_core::commit::{DurableStore, Refused};

/// The responses from other nodes that one publish or subscription is waiting for.
#[derive(Debug, Default)]
pub struct Confirmation(Mutex<ConfirmationState>);

#[derive(Debug, Default)]
struct ConfirmationState {
    missing: usize,
    refused: Option<Refused>,
    is_unanswered: bool,
    is_duplicate: bool,
    waker: Option<Waker>,
}

impl Confirmation {
    /// Creates a confirmation that waits for `answers` responses.
    #[must_use]
    pub fn of(answers: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(ConfirmationState { missing: answers, ..ConfirmationState::default() })))
    }

    /// Creates a confirmation that completes once all of `parts` have. Returns `None` if there are no parts.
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

    /// Records a response, and wakes the waiting task if it was the last one.
    pub fn confirm(&self, answer: Result<(), Refused>) {
        self.answer(answer).into_iter().for_each(Waker::wake);
    }

    /// Adds one more expected response. The confirmation must not be complete yet.
    pub(super) fn expect_another(&self) {
        self.0.lock().missing += 1;
    }

    /// Records that the receiver already had the message from an earlier publish. Call this before recording the
    /// response.
    pub(crate) fn mark_duplicate(&self) {
        self.0.lock().is_duplicate = true;
    }

    /// Returns true if a receiver already had the message from an earlier publish.
    #[must_use]
    pub fn is_duplicate(&self) -> bool {
        self.0.lock().is_duplicate
    }

    /// Calls `next` with the result, either immediately or on the thread that records the last response. The result is
    /// `None` if a node went silent instead of responding. Replaces any other waiter.
    pub fn then(self: Arc<Self>, next: impl FnOnce(Option<Result<(), Refused>>) + Send + 'static) {
        let own = Arc::clone(&self);
        let call = move || next(own.outcome(()).filter(|_| !own.is_unanswered()));
        let waker = Waker::from(Arc::new(Callback(Mutex::new(Some(call)))));
        if !self.wake_when_complete(&waker) {
            waker.wake();
        }
    }

    /// Returns true if a node went silent instead of responding.
    pub(super) fn is_unanswered(&self) -> bool {
        self.0.lock().is_unanswered
    }

    /// Stops waiting for an unresponsive node.
    pub(super) fn give_up(&self) -> Option<Waker> {
        self.0.lock().is_unanswered = true;
        self.answer(Ok(()))
    }

    /// Records a response. If it was the last one, returns the waiting connection's waker.
    pub(super) fn answer(&self, answer: Result<(), Refused>) -> Option<Waker> {
        let mut answers = self.0.lock();
        answers.missing = answers.missing.saturating_sub(1);
        if let Err(why) = answer {
            answers.refused.get_or_insert(why);
        }
        if answers.missing == 0 { answers.waker.take() } else { None }
    }

    /// Returns true once all responses have arrived.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.0.lock().missing == 0
    }

    /// Wakes `waker` when the last response arrives. Returns false if all responses have already arrived.
    #[must_use]
    pub fn wake_when_complete(&self, waker: &Waker) -> bool {
        let mut answers = self.0.lock();
        if answers.missing == 0 {
            return false;
        }
        answers.waker = Some(waker.clone());
        true
    }

    /// Waits for the last response.
    ///
    /// # Errors
    /// Returns the reason for the first rejection.
    pub async fn wait(&self) -> Result<(), Refused> {
        std::future::poll_fn(|cx| match self.wake_when_complete(cx.waker()) {
            true => std::task::Poll::Pending,
            false => std::task::Poll::Ready(()),
        })
        .await;
        self.outcome(()).unwrap_or(Ok(()))
    }
}

/// The receivers have accepted the message under their own policies and are keeping it.
impl DurableStore for Confirmation {
    type CommitId = ();

    fn outcome(&self, (): ()) -> Option<Result<(), Refused>> {
        let answers = self.0.lock();
        (answers.missing == 0).then(|| answers.refused.map_or(Ok(()), Err))
    }
}

/// A callback that is used in place of a waiting task.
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
    fn first_rejection_wins_and_last_response_wakes() {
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
