//! Effects of a reload on an open connection. The limits that its CONNACK has announced stay.

use primer_mqtt::ReasonCode;

use super::{Connection, limiter::Limiter};

impl<S> Connection<S> {
    /// Takes the present rates and quotas, and ends the connection if its listener might refuse the client now.
    #[cold]
    pub(super) fn follow_reload(&mut self) {
        let hub = &*self.hub;
        self.reloads = hub.settings.reloads(); // first, so that a further reload is not missed
        let permit = hub.access.quotas.keep(&hub.settings.options(), &self.identity);
        let has_other_rules = self.counted.listener().has_other_rules(&hub.access, &self.identity);
        if self.limiter.as_ref().is_some_and(|limiter| limiter.is_paused) {
            self.session.set_heard(hub.plane.clock.now_ms()); // the client was not read, so it was not silent
        }
        self.limiter = Limiter::of(&hub.settings, &hub.plane, permit);
        if has_other_rules {
            self.activity.last_bytes = 0; // rules that were never meant for this client would judge its last packets
        }
        if has_other_rules || !self.counted.listener().keeps(&self.identity) {
            let listener = self.counted.listener().name();
            let client = &*self.identity.client_id;
            tracing::info!(client, listener, "is disconnected, because its listener is closed or has changed");
            self.session.lock().attachment.request_close(ReasonCode::ADMINISTRATIVE_ACTION);
        }
    }
}
