//! Per-device counters, local to this node and this process.

use primer::frontend::storage::PackedMap;
use primer_broker::devices::TrafficTotals;
use primer_core::row::{RowReader, RowWriter};

/// A device's counters on this node since startup. An active session's initial totals are subtracted up front.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DeviceCounters {
    pub(crate) is_connected: bool,
    pub(crate) connects: u64,
    pub(crate) refusals: u64,
    pub(crate) totals: TrafficTotals,
}

impl DeviceCounters {
    pub(crate) fn add(&mut self, totals: TrafficTotals, add: fn(u64, u64) -> u64) {
        let TrafficTotals { messages, bytes } = self.totals;
        self.totals = TrafficTotals { messages: add(messages, totals.messages), bytes: add(bytes, totals.bytes) };
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut row = RowReader(bytes);
        let is_connected = row.number()? == 1;
        let connects = row.number()?;
        let refusals = row.number()?;
        Some(Self {
            is_connected,
            connects,
            refusals,
            totals: TrafficTotals { messages: row.number()?, bytes: row.number()? },
        })
    }
}

/// Counters by identifier.
#[derive(Debug, Default)]
pub(super) struct DeviceCounterTable {
    rows: PackedMap,
    /// Number of connected devices.
    pub(super) connected: usize,
}

impl DeviceCounterTable {
    pub(super) fn get(&self, id: &str) -> DeviceCounters {
        self.rows.get(id.as_bytes()).and_then(DeviceCounters::decode).unwrap_or_default()
    }

    pub(super) fn change(&mut self, id: &str, change: impl FnOnce(&mut DeviceCounters)) {
        let mut counters = self.get(id);
        let mut row = RowWriter::default();
        self.connected -= usize::from(counters.is_connected);
        change(&mut counters);
        self.connected += usize::from(counters.is_connected);
        row.number(counters.is_connected.into()).number(counters.connects).number(counters.refusals);
        self.rows.insert(id.as_bytes(), &row.number(counters.totals.messages).number(counters.totals.bytes).0);
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.connected -= usize::from(self.get(id).is_connected);
        self.rows.remove(id.as_bytes());
    }
}
