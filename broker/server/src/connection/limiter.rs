//! Rate limits of a connection: its own, and those that the connection shares with others.

use std::pin::Pin;

use tokio::time::{Sleep, sleep_until};

use crate::{quotas::Permit, session::hub::Plane, settings::Settings, token_bucket::Bucket};

#[derive(Debug)]
pub(super) struct Limiter {
    pub(super) publishes: Bucket,
    pub(super) bytes: Bucket,
    pub(super) permit: Option<Permit>,
    pub(super) pause: Pin<Box<Sleep>>,
    pub(super) is_paused: bool,
}

impl Limiter {
    /// Returns the limiter of a new connection; `None` without limits.
    pub(super) fn of(settings: &Settings, plane: &Plane, permit: Option<Permit>) -> Option<Box<Self>> {
        let options = &settings.options();
        let now_ms = plane.clock.now_ms();
        // A client gains nothing by connecting again.
        let wait_ms = permit.as_ref().map_or(0, |permit| permit.spend(0, now_ms));
        (options.publish_rate_max > 0 || options.byte_rate_max > 0 || permit.is_some()).then(|| {
            Box::new(Self {
                publishes: Bucket::new(options.publish_rate_max),
                bytes: Bucket::new(options.byte_rate_max),
                permit,
                pause: Box::pin(sleep_until(plane.clock.instant(now_ms + wait_ms).into())),
                is_paused: wait_ms > 0,
            })
        })
    }
}
