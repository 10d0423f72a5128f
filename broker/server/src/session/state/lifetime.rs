//! Life of a session: whether it has begun or ended, and when it expires.

use primer_mqtt::session::SESSION_NEVER_EXPIRES;

/// Stage and expiry of a session.
#[derive(Debug, Default)]
pub(crate) struct Lifetime {
    stage: Stage,
    expiry_s: u32,
    /// Time at which a disconnected session expires. Has no meaning while a client is connected.
    ends_at_ms: u64,
}

/// Stage in the life of a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    /// The first connection has not opened the session yet.
    #[default]
    New,
    /// A connection has opened the session, also before a restart or at another node.
    Established,
    /// The session must not be used any more.
    Ended,
}

impl Lifetime {
    /// Records that a connection has opened the session, also before a restart or at another node.
    pub(crate) const fn establish(&mut self) {
        self.stage = Stage::Established;
    }

    pub(super) const fn end(&mut self) {
        self.stage = Stage::Ended;
    }

    pub(crate) const fn set_expiry_s(&mut self, seconds: u32) {
        self.expiry_s = seconds;
    }

    /// Lets the expiry interval begin, at the end of a connection.
    pub(super) fn begin_absence(&mut self, now_ms: u64) {
        self.ends_at_ms = match self.expiry_s {
            SESSION_NEVER_EXPIRES => u64::MAX,
            seconds => now_ms + u64::from(seconds) * 1000,
        };
    }

    /// Sets the end of a session whose client has left before a restart, or at another node. `u64::MAX` is never.
    pub(crate) const fn set_ends_at_ms(&mut self, at_ms: u64) {
        self.ends_at_ms = at_ms;
    }

    /// Returns true if a connection has opened the session, and the session has not ended.
    pub(crate) const fn is_established(&self) -> bool {
        matches!(self.stage, Stage::Established)
    }

    pub(crate) const fn has_ended(&self) -> bool {
        matches!(self.stage, Stage::Ended)
    }

    /// Returns the seconds for which the session outlives a connection.
    pub(crate) const fn expiry_s(&self) -> u32 {
        self.expiry_s
    }

    /// Returns the time at which the session expires unless a client is connected.
    pub(crate) const fn ends_at_ms(&self) -> u64 {
        self.ends_at_ms
    }

    /// Returns true if a session without a connection has expired.
    pub(super) const fn is_over(&self, now_ms: u64) -> bool {
        self.is_established() && self.expiry_s != SESSION_NEVER_EXPIRES && now_ms >= self.ends_at_ms
    }
}
