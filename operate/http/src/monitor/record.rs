//! Record format of the `HISTORY` file. Numbers are LEB128, and *bytes* are length-prefixed.
//!
//! ```text
//! file    "PrimerHi", u8 version (2), records
//! record  bytes: a zlib stream, with its checksum, of the body
//! body    bytes: JSON with `incidents` (newest first) and `alarms` (oldest first); frames (oldest first)
//! frame   bytes: a `Frame` in the encoding of Protocol Buffers
//! row     key of the chart, three counts, three levels
//! ```

use std::io::{self, Read, Write};

use flate2::{Compression, read::ZlibDecoder, write::ZlibEncoder};
use primer_broker::diagnostics::model::Incident;
use primer_core::row::{RowReader, RowWriter};
use prost::Message;
use serde::{Deserialize, Serialize};

use super::{
    history::RaisedAlarm,
    readings::{ChartKey, ChartValues},
};
use crate::limits::HISTORY_READ_BYTES_MAX;

/// File header: magic and version.
pub(super) const HEAD: &[u8] = b"PrimerHi\x02";

/// The data written by one save.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct MonitorRecord {
    pub(super) incidents: Vec<Incident>,
    pub(super) alarms: Vec<RaisedAlarm>,
    #[serde(skip)]
    pub(super) frames: Vec<ChartFrame>,
}

/// The values of all charts for one interval. Rows are kept encoded in memory, at about 12 bytes each.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct ChartFrame {
    #[prost(uint64, tag = "1")]
    pub(super) end_unix_ms: u64,
    /// At least 1.
    #[prost(uint64, tag = "2")]
    pub(super) interval_ms: u64,
    /// Bitmask of the subjects whose rows were truncated.
    #[prost(uint64, tag = "3")]
    pub(super) cut_subjects: u64,
    #[prost(bytes = "vec", tag = "4")]
    rows: Vec<u8>,
}

impl MonitorRecord {
    pub(super) fn encode(&self) -> io::Result<Vec<u8>> {
        let mut body = RowWriter::default();
        body.bytes(&serde_json::to_vec(self)?);
        for frame in &self.frames {
            body.bytes(&frame.encode_to_vec());
        }
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&body.0)?;
        let mut record = RowWriter::default();
        record.bytes(&encoder.finish()?);
        Ok(record.0)
    }

    /// Reads the next record. Returns `None` if it is torn or corrupt.
    pub(super) fn decode(file: &mut RowReader<'_>) -> Option<Self> {
        let mut body = Vec::new();
        ZlibDecoder::new(file.bytes()?).take(HISTORY_READ_BYTES_MAX).read_to_end(&mut body).ok()?;
        let mut body = RowReader(&body);
        let mut record: Self = serde_json::from_slice(body.bytes()?).ok()?;
        while !body.0.is_empty() {
            let frame = ChartFrame::decode(body.bytes()?).ok()?;
            record.frames.push(ChartFrame { interval_ms: frame.interval_ms.max(1), ..frame });
        }
        Some(record)
    }
}

impl ChartFrame {
    pub(super) fn new(end_unix_ms: u64, interval_ms: u64, cut_subjects: u64, rows: &[(ChartKey, ChartValues)]) -> Self {
        let mut bytes = RowWriter::default();
        for (key, values) in rows {
            for number in [key.0].into_iter().chain(values.counts).chain(values.levels) {
                bytes.number(number);
            }
        }
        bytes.0.shrink_to_fit();
        Self { end_unix_ms, interval_ms: interval_ms.max(1), cut_subjects, rows: bytes.0 }
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = (ChartKey, ChartValues)> {
        let mut bytes = RowReader(&self.rows);
        std::iter::from_fn(move || {
            let key = ChartKey(bytes.number()?);
            let counts = [bytes.number()?, bytes.number()?, bytes.number()?];
            let levels = [bytes.number()?, bytes.number()?, bytes.number()?];
            Some((key, ChartValues { counts, levels }))
        })
    }

    /// Returns a chart's values, or `None` if its row may have been omitted.
    pub(super) fn values(&self, key: ChartKey) -> Option<ChartValues> {
        let row = self.rows().find(|(known, _)| *known == key).map(|(_, values)| values);
        row.or((self.cut_subjects & key.subject_bit() == 0).then(ChartValues::default))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_round_trips_and_rejects_truncation() {
        let row = (ChartKey(1 << 32), ChartValues { counts: [1, 2, u64::MAX], levels: [4, 5, 6] });
        let frames = vec![ChartFrame::new(7, 8, 2, &[row])];
        let bytes = MonitorRecord { frames: frames.clone(), ..MonitorRecord::default() }.encode().expect("a record");
        assert_eq!(MonitorRecord::decode(&mut RowReader(&bytes)).expect("a record").frames, frames);
        assert_eq!(
            [1 << 32, 5, 5 + (1 << 32)].map(|key| frames[0].values(ChartKey(key)).is_some()),
            [true, true, false]
        );
        assert!((0..bytes.len()).all(|len| MonitorRecord::decode(&mut RowReader(&bytes[..len])).is_none()));
    }
}
