//! A session's lifetime: whether it has started or ended, and when it expires.

use primer_mqtt::session::SESSION_NEVER_EXPIRES;

#[derive(Debug, Default)]
pub(crate) struct SessionLifetime {
    stage: SessionStage,
    expiry_s: u32,
    /// When a disconnected session expires. Meaningless while a client is connected.
    ends_at_ms: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum SessionStage {
    /// The first connection has not opened the session yet.
    #[default]
    New,
    /// A connection has opened the session, possibly before a restart or on another node.
    Established,
    /// The session must no longer be used.
    Ended,
}

impl SessionLifetime {
    /// Records that a connection has opened the session, possibly before a restart or on another node.
    pub(crate) const fn establish(&mut self) {
        self.stage = SessionStage::Established;
    }

    pub(crate) const fn end(&mut self) {
        self.stage = SessionStage::Ended;
    }

    pub(crate) const fn set_expiry_s(&mut self, seconds: u32) {
        self.expiry_s = seconds;
    }

    /// Starts the expiry interval when a connection closes.
    pub(crate) fn start_expiry_interval(&mut self, now_ms: u64) {
        self.ends_at_ms = match self.expiry_s {
            SESSION_NEVER_EXPIRES => u64::MAX,
            seconds => now_ms + u64::from(seconds) * 1000,
        };
    }

    /// Sets the expiry time of a session whose client left before a restart or on another node. `u64::MAX` means never.
    pub(crate) const fn set_ends_at_ms(&mut self, at_ms: u64) {
        self.ends_at_ms = at_ms;
    }

    /// Returns true if a connection has opened the session, and the session has not ended.
    pub(crate) const fn is_established(&self) -> bool {
        matches!(self.stage, SessionStage::Established)
    }

    pub(crate) const fn has_ended(&self) -> bool {
        matches!(self.stage, SessionStage::Ended)
    }

    /// Returns how long the session outlives its connection, in seconds.
    pub(crate) const fn expiry_s(&self) -> u32 {
        self.expiry_s
    }

    /// Returns the time at which the session expires unless a client is connected.
    pub(crate) const fn ends_at_ms(&self) -> u64 {
        self.ends_at_ms
    }

    /// Returns true if the session has expired, assuming it has no connection.
    pub(super) const fn is_over(&self, now_ms: u64) -> bool {
        self.is_established() && self.expiry_s != SESSION_NEVER_EXPIRES && now_ms >= self.ends_at_ms
    }
}
