//! A connection's rate limits, both its own and those shared with other connections.

use std::pin::Pin;

use tokio::time::{Sleep, sleep_until};

use crate::{quotas::QuotaPermit, session::hub::Plane, settings::BrokerSettings, token_bucket::TokenBucket};

#[derive(Debug)]
pub(super) struct ConnectionLimiter {
    pub(super) publishes: TokenBucket,
    pub(super) bytes: TokenBucket,
    pub(super) permit: Option<QuotaPermit>,
    pub(super) pause: Pin<Box<Sleep>>,
    pub(super) is_paused: bool,
}

impl ConnectionLimiter {
    /// Creates the limiter for a new connection, or returns `None` if no limits apply.
    pub(super) fn of(settings: &BrokerSettings, plane: &Plane, permit: Option<QuotaPermit>) -> Option<Box<Self>> {
        let options = &settings.options();
        let now_ms = plane.clock.now_ms();
        // Reconnecting must not reset the limit.
        let wait_ms = permit.as_ref().map_or(0, |permit| permit.spend(0, now_ms));
        (options.publish_rate_max > 0 || options.byte_rate_max > 0 || permit.is_some()).then(|| {
            Box::new(Self {
                publishes: TokenBucket::new(options.publish_rate_max),
                bytes: TokenBucket::new(options.byte_rate_max),
                permit,
                pause: Box::pin(sleep_until(plane.clock.instant(now_ms + wait_ms).into())),
                is_paused: wait_ms > 0,
            })
        })
    }
}
