//! Sliding windows over a key's recent values, sized by count or by time.
//!
//! A time window consists of at most [`PARTS_MAX`] buckets, each holding the count, sum, minimum and maximum of its
//! values. A value is merged into the last bucket if it arrives within 1/256 of the window length after that bucket
//! started. This bounds the window's size, and the window is exact except for its oldest 1/256, which expires as a
//! unit.

use minicbor::{Decoder, Encoder, decode};

use crate::values::{ValueError, write_float};

/// Maximum length of a count-based window.
pub(super) const VALUES_MAX: usize = 512;

/// Maximum number of buckets in a time window.
pub(super) const PARTS_MAX: u64 = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WindowSize {
    /// Number of values.
    Values(usize),
    /// Time in milliseconds.
    Ms(u64),
}

/// A window's values, oldest first.
#[derive(Debug, Default, PartialEq)]
pub(super) struct SlidingWindow {
    parts: Vec<WindowBucket>,
}

/// One value, or several that arrived close together.
#[derive(Debug, Clone, Copy, PartialEq)]
struct WindowBucket {
    /// Arrival time of the first value. Unused in count-based windows.
    begin_unix_ms: u64,
    count: u64,
    sum: f64,
    least: f64,
    greatest: f64,
}

impl SlidingWindow {
    /// Decodes a stored window. Returns an empty window if the data is invalid or belongs to the other kind of window.
    pub(super) fn read(kept: Option<&[u8]>, span: WindowSize) -> Self {
        let parts = kept.and_then(|kept| read(kept, span).ok()).unwrap_or_default();
        Self { parts }
    }

    /// Encodes the window for storage. The encoding starts with the time at which the last value expires, if it does.
    pub(super) fn write(&self, span: WindowSize) -> Result<Vec<u8>, ValueError> {
        let mut out = Encoder::new(Vec::with_capacity(16 + self.parts.len() * 9));
        let failed = |error: minicbor::encode::Error<std::convert::Infallible>| ValueError::Type(error.to_string());
        let last_unix_ms = self.parts.last().map_or(0, |last| last.begin_unix_ms);
        let end_ms = match span {
            WindowSize::Values(_) => None,
            WindowSize::Ms(length) => Some(last_unix_ms.saturating_add(length)),
        };
        out.begin_array().map_err(failed)?.encode(end_ms).map_err(failed)?;
        let mut begin_unix_ms = 0;
        for part in &self.parts {
            if matches!(span, WindowSize::Ms(_)) {
                out.u64(part.begin_unix_ms - begin_unix_ms).map_err(failed)?.u64(part.count).map_err(failed)?;
                begin_unix_ms = part.begin_unix_ms;
            }
            write_float(&mut out, part.sum)?;
            if part.count > 1 {
                write_float(&mut out, part.least)?;
                write_float(&mut out, part.greatest)?;
            }
        }
        out.end().map_err(failed)?;
        Ok(out.into_writer())
    }

    /// Adds a value and evicts those that have fallen out of the window.
    pub(super) fn push(&mut self, value: f64, now_unix_ms: u64, span: WindowSize) {
        let part = WindowBucket { begin_unix_ms: now_unix_ms, count: 1, sum: value, least: value, greatest: value };
        match span {
            WindowSize::Values(values) => {
                self.parts.push(part);
                let past = self.parts.len().saturating_sub(values);
                self.parts.drain(..past);
            }
            WindowSize::Ms(length) => {
                // A bucket too far in the future predates a backward clock adjustment.
                self.parts.retain(|part| {
                    now_unix_ms.saturating_sub(part.begin_unix_ms) < length
                        && part.begin_unix_ms <= now_unix_ms.saturating_add(length)
                });
                match self.parts.last_mut() {
                    Some(last) if now_unix_ms < last.begin_unix_ms.saturating_add(length.div_ceil(PARTS_MAX)) => {
                        last.join(value);
                    }
                    _ => self.parts.push(part),
                }
            }
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.parts.iter().fold(0, |count, part| part.count.saturating_add(count))
    }

    pub(super) fn sum(&self) -> f64 {
        self.parts.iter().map(|part| part.sum).sum()
    }

    pub(super) fn average(&self) -> f64 {
        #[expect(clippy::cast_precision_loss, reason = "a window never holds 2^53 values")]
        let count = self.count() as f64;
        self.sum() / count
    }

    pub(super) fn least(&self) -> f64 {
        self.parts.iter().map(|part| part.least).fold(f64::INFINITY, f64::min)
    }

    pub(super) fn greatest(&self) -> f64 {
        self.parts.iter().map(|part| part.greatest).fold(f64::NEG_INFINITY, f64::max)
    }
}

impl WindowBucket {
    fn join(&mut self, value: f64) {
        self.count = self.count.saturating_add(1);
        self.sum += value;
        self.least = self.least.min(value);
        self.greatest = self.greatest.max(value);
    }
}

fn read(kept: &[u8], span: WindowSize) -> Result<Vec<WindowBucket>, decode::Error> {
    let mut source = Decoder::new(kept);
    source.array()?;
    if source.decode::<Option<u64>>()?.is_some() != matches!(span, WindowSize::Ms(_)) {
        return Ok(Vec::new());
    }
    let mut parts = Vec::new();
    let mut begin_unix_ms: u64 = 0;
    // The last byte marks the end of the array.
    while source.position() + 1 < kept.len() {
        let mut count = 1;
        if matches!(span, WindowSize::Ms(_)) {
            begin_unix_ms = begin_unix_ms.saturating_add(source.u64()?);
            count = source.u64()?;
        }
        let sum = source.f64()?;
        let (least, greatest) = if count > 1 { (source.f64()?, source.f64()?) } else { (sum, sum) };
        parts.push(WindowBucket { begin_unix_ms, count, sum, least, greatest });
    }
    Ok(parts)
}
