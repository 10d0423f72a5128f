//! Batches refills of a small window on a nearby remote, such as mosquitto's window of 20 on the same network.
//!
//! Such a remote acknowledges one message while the bridge sends the next, so every message would cost its own TCP
//! segment and loop iteration on both sides. Instead, the bridge waits until the remote has processed part of the
//! window. It cannot wait for the acknowledgments, because mosquitto holds them back until the next segment (Nagle's
//! algorithm). The pause is shorter than the runtime's timer resolution, so it runs on a thread.

use std::{pin::Pin, task::Context, time::Duration};

/// Maximum time from publish to acknowledgment for a remote to count as nearby.
const NEAR: Duration = Duration::from_millis(2);
/// Largest window that counts as small. Larger windows naturally refill in bursts.
const SMALL_WINDOW_MAX: u16 = 100;

#[derive(Default)]
pub(super) struct WindowRefill {
    pause: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl WindowRefill {
    /// Records an acknowledgment that arrived after `took` and freed a slot in a full window of size `window`.
    #[expect(clippy::disallowed_methods, reason = "the sleep runs on a thread that is allowed to block")]
    pub(super) fn handle_freed_slot(&mut self, took: Duration, window: u16) {
        let is_near = !took.is_zero() && took < NEAR;
        if self.pause.is_none() && is_near && window <= SMALL_WINDOW_MAX {
            self.pause = Some(Box::pin(async move {
                // If the runtime shuts down, so does the link.
                let _ = primer::frontend::system::spawn_blocking(move || std::thread::sleep(took / 4)).await;
            }));
        }
    }

    /// Returns true if the bridge must keep waiting. The wait ends early once a quarter of the window is free.
    pub(super) fn is_waiting(&mut self, cx: &Context<'_>, free: usize, window: usize) -> bool {
        let mut cx = Context::from_waker(cx.waker());
        self.pause.take_if(|pause| free >= window / 4 || pause.as_mut().poll(&mut cx).is_ready());
        self.pause.is_some()
    }
}
