//! Refill of a small window at a near remote, such as mosquitto's 20 in the same network.
//!
//! Such a remote acknowledges one message while the bridge sends the next, and so each message would get a segment and
//! a turn of its own at both sides. The bridge therefore waits until the remote has worked off a part of the window. It
//! cannot wait for the acknowledgements, because mosquitto holds them back until the next segment (Nagle). The pause is
//! shorter than a tick of the runtime's timers, so a thread takes it.

use std::{pin::Pin, task::Context, time::Duration};

/// Longest time from a publish to its acknowledgement at a near remote.
const NEAR: Duration = Duration::from_millis(2);
/// Largest window that counts as small. A larger one is refilled in bursts by itself.
const SMALL_WINDOW_MAX: u16 = 100;

#[derive(Default)]
pub(super) struct Refill {
    pause: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl Refill {
    /// Notes an acknowledgement that has taken this time, and has made room in a full window of this size.
    #[expect(clippy::disallowed_methods, reason = "the sleep is on a thread that may block")]
    pub(super) fn handle_room(&mut self, took: Duration, window: u16) {
        let is_near = !took.is_zero() && took < NEAR;
        if self.pause.is_none() && is_near && window <= SMALL_WINDOW_MAX {
            self.pause = Some(Box::pin(async move {
                // If the runtime ends, the link ends too.
                let _ = primer::internal::system::spawn_blocking(move || std::thread::sleep(took / 4)).await;
            }));
        }
    }

    /// Returns true if the bridge has to wait. It does not if a quarter of the window is free.
    pub(super) fn is_waiting(&mut self, cx: &Context<'_>, free: usize, window: usize) -> bool {
        let mut cx = Context::from_waker(cx.waker());
        self.pause.take_if(|pause| free >= window / 4 || pause.as_mut().poll(&mut cx).is_ready());
        self.pause.is_some()
    }
}
