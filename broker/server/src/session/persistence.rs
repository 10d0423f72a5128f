//! Writes a session's terms to the store, and holds packets back until its changes are durable.

use super::{hub::Plane, state::SessionState};
use crate::schema;

impl SessionState {
    /// Stores the terms of a session that has no local connection. `absent_ms` is `None` while the client is connected
    /// elsewhere.
    pub(crate) fn store_terms(&mut self, plane: &Plane, absent_ms: Option<u64>) {
        let (Some(durable), Some(storage)) = (&mut self.durable, plane.storage()) else { return };
        let now = storage.to_steady(plane.clock.now_ms());
        let earliest = schema::ENDED.plus_ms(1);
        match absent_ms.zip(now).map(|(absent_ms, now)| now.minus_ms(absent_ms).max(earliest)) {
            Some(gone_at) => durable.put(schema::GONE_AT.into(), gone_at.to_le_bytes().into()),
            None => durable.remove(schema::GONE_AT.into()),
        }
        durable.put(schema::EXPIRY.into(), self.lifetime.expiry_s().to_le_bytes().into());
        match self.will.get() {
            Some(will) => durable.put(schema::WILL.into(), will.to_stored()),
            None => durable.remove(schema::WILL.into()),
        }
        match self.permissions.reader() {
            Some(reader) => durable.put(schema::USER.into(), schema::identity(reader).into()),
            None => durable.remove(schema::USER.into()),
        }
        durable.note(storage);
    }

    /// Records in the next commit which of a replicated session's messages are spare copies.
    pub(crate) fn store_spares(&mut self, plane: &Plane) {
        if let Some(replica) = &mut self.replica {
            replica.store_spares(plane.storage(), self.durable.as_deref_mut());
        }
    }

    /// Holds packets back until the session's changes are durable.
    pub(crate) fn hold_packets(&mut self, plane: &Plane, held: Vec<u8>) {
        if !held.is_empty()
            && let (Some(durable), Some(storage)) = (&mut self.durable, plane.storage())
        {
            let commit = durable.submit(storage);
            durable.hold(commit, held);
        }
    }

    /// Returns true if the session outlives the process, in the store or in its rows.
    pub(crate) fn is_durable(&self, plane: &Plane) -> bool {
        self.durable.is_some() || self.replica.is_some() && plane.storage().is_some()
    }
}
