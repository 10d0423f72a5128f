//! Reads a dump line by line and verifies it against the end marker.

use std::io::{BufRead, Read};

use super::{
    DumpError, DumpProgress,
    format::{DumpLine, DumpTrailer, FORMAT, Header, PART_FORMAT, PartHeader},
};

/// Maximum line length in bytes. This fits a queue with the maximum number of maximum-length IDs. The largest message
/// in base64, plus the same amount of other data, uses half of it.
const LINE_BYTES_MAX: u64 = 1 << 30;

/// Lines of a dump, read one at a time.
pub(super) struct LineReader<R> {
    input: R,
    line: Vec<u8>,
    pub(super) number: u64,
    crc: u32,
    pub(super) progress: DumpProgress,
    pub(super) skipped: u64,
    part: Option<PartHeader>,
}

impl<R: BufRead> LineReader<R> {
    /// Reads the header of a single dump.
    pub(super) fn begin(input: R) -> Result<(Self, Header), DumpError> {
        let (lines, header) = Self::begin_part(input)?;
        if header.part.is_some() { Err(DumpError::OfCluster) } else { Ok((lines, header)) }
    }

    /// Reads the header of a single dump or a cluster backup.
    pub(super) fn begin_part(input: R) -> Result<(Self, Header), DumpError> {
        let empty = || DumpError::NoDump { found: "an empty file".to_owned() };
        let (lines, header) = Self::begin_after(input, 0)?.ok_or_else(empty)?;
        if header.part.as_ref().is_some_and(|part| part.number != 1) {
            return Err(out_of_order(1, 1));
        }
        Ok((lines, header))
    }

    /// Advances past a part's end marker to the next part. Returns `None` after the last part.
    pub(super) fn next_part(self) -> Result<Option<(Self, Header)>, DumpError> {
        let Some(before) = self.part.filter(|part| part.number < part.of) else { return Ok(None) };
        let line = self.number;
        let (lines, header) = Self::begin_after(self.input, line)?.ok_or(DumpError::CutOff { line })?;
        let number = before.number + 1;
        if !header.part.as_ref().is_some_and(|part| part.backup == before.backup && part.number == number) {
            return Err(out_of_order(lines.number, number));
        }
        Ok(Some((lines, header)))
    }

    fn begin_after(input: R, number: u64) -> Result<Option<(Self, Header)>, DumpError> {
        let line = Vec::new();
        let progress = DumpProgress::default();
        let mut lines = Self { input, line, number, crc: 0, progress, skipped: 0, part: None };
        if !lines.read()? {
            return Ok(None);
        }
        let header = header(&lines.line)?;
        lines.count();
        lines.part.clone_from(&header.part);
        Ok(Some((lines, header)))
    }

    /// Returns the [next](Self::next) line with its number.
    pub(super) fn next_numbered(&mut self) -> Result<Option<(DumpLine<'_>, u64)>, DumpError> {
        let number = self.number + 1;
        Ok(self.next()?.map(|line| (line, number)))
    }

    /// Returns the most recently read line again.
    pub(super) fn current(&self) -> Result<DumpLine<'_>, DumpError> {
        serde_json::from_slice(&self.line).map_err(|error| json_line_error(self.number, &error))
    }

    /// Returns the next session, queue, table, row or message. At the end marker, verifies the checksum and counts and
    /// returns `None`.
    pub(super) fn next(&mut self) -> Result<Option<DumpLine<'_>>, DumpError> {
        if !self.read()? {
            return Err(DumpError::CutOff { line: self.number });
        }
        if is_end(&self.line) {
            self.end()?;
            return Ok(None);
        }
        self.count();
        let number = self.number;
        let progress = &mut self.progress;
        let line = serde_json::from_slice(&self.line).map_err(|error| json_line_error(number, &error))?;
        match &line {
            DumpLine::PrimerDump(_) | DumpLine::End(_) => {
                let reason = "unexpected second header".to_owned();
                let expected = "a session, queue, table, message or end marker (backups cannot be concatenated)";
                return Err(DumpError::Line { line: number, reason, expected: expected.to_owned() });
            }
            line => progress.count(line),
        }
        Ok(Some(line))
    }

    /// Reads to the end, verifying the dump's integrity without interpreting the lines.
    pub(super) fn check(&mut self) -> Result<(), DumpError> {
        loop {
            if !self.read()? {
                return Err(DumpError::CutOff { line: self.number });
            }
            if is_end(&self.line) {
                return self.last().map(drop);
            }
            self.count();
        }
    }

    /// Reads a line. Returns false at EOF, or if the line is truncated (has no trailing newline).
    fn read(&mut self) -> Result<bool, DumpError> {
        self.line.clear();
        let number = self.number;
        let read = (&mut self.input).take(LINE_BYTES_MAX + 1).read_until(b'\n', &mut self.line);
        let read = read.map_err(|source| match source.kind() {
            std::io::ErrorKind::UnexpectedEof => DumpError::CutOff { line: number },
            _ => DumpError::Read { line: number, source },
        })?;
        if read as u64 > LINE_BYTES_MAX {
            let reason = "line is too long".to_owned();
            let expected = format!("at most {LINE_BYTES_MAX} bytes");
            return Err(DumpError::Line { line: number + 1, reason, expected });
        }
        // Only the last line may omit its newline, and the line type identifies it.
        if read == 0 || (self.line.last() != Some(&b'\n') && number > 0 && !is_end(&self.line)) {
            return Ok(false);
        }
        self.number += 1;
        Ok(true)
    }

    fn count(&mut self) {
        self.crc = crc32c::crc32c_append(self.crc, &self.line);
        self.progress.bytes += self.line.len() as u64;
    }

    fn last(&mut self) -> Result<DumpTrailer, DumpError> {
        let number = self.number;
        let end = match serde_json::from_slice(&self.line) {
            Ok(DumpLine::End(end)) => end,
            Err(error) if !error.is_eof() => return Err(json_line_error(number, &error)),
            _ => return Err(DumpError::CutOff { line: number }),
        };
        let found = hexadecimal(self.crc);
        if found != end.crc32c {
            return Err(DumpError::Altered { found, expected: end.crc32c });
        }
        let has_next_part = self.part.as_ref().is_some_and(|part| part.number < part.of);
        if !has_next_part && self.read()? {
            let reason = "unexpected data after the end marker".to_owned();
            return Err(DumpError::Line { line: self.number, reason, expected: "end of file".to_owned() });
        }
        Ok(end)
    }

    fn end(&mut self) -> Result<(), DumpError> {
        let end = self.last()?;
        self.skipped = end.skipped;
        let DumpProgress { sessions, queues, tables, rows, messages, .. } = self.progress;
        let counts = [
            ("sessions", sessions, end.sessions),
            ("queues", queues, end.queues),
            ("tables", tables, end.tables),
            ("rows", rows, end.rows),
            ("messages", messages, end.messages),
        ];
        for (what, found, expected) in counts {
            if found != expected {
                return Err(DumpError::Count { what, found, expected });
            }
        }
        Ok(())
    }
}

impl DumpProgress {
    pub(super) const fn count(&mut self, line: &DumpLine<'_>) {
        match line {
            DumpLine::Session(_) => self.sessions += 1,
            DumpLine::Queue(_) => self.queues += 1,
            DumpLine::Table(_) => self.tables += 1,
            DumpLine::Row(_) => self.rows += 1,
            DumpLine::Message(_) | DumpLine::Record(_) => self.messages += 1,
            DumpLine::Log(_) | DumpLine::PrimerDump(_) | DumpLine::End(_) => {}
        }
    }
}

fn out_of_order(line: u64, number: usize) -> DumpError {
    let reason = "unexpected header".to_owned();
    DumpError::Line { line, reason, expected: format!("part {number} of the backup") }
}

pub(super) fn hexadecimal(crc: u32) -> String {
    format!("{crc:08x}")
}

fn is_end(line: &[u8]) -> bool {
    let rest = line.trim_ascii_start().strip_prefix(b"{").map(<[u8]>::trim_ascii_start);
    rest.is_some_and(|rest| rest.starts_with(b"\"end\""))
}

/// Parses the header. The format number is checked first, since other formats may have different fields.
fn header(line: &[u8]) -> Result<Header, DumpError> {
    const SHOWN: usize = 40;
    let value: Result<serde_json::Value, _> = serde_json::from_slice(line);
    let format = value.ok().and_then(|value| value.get("primer_dump")?.get("format")?.as_u64());
    let Some(format) = format else {
        let text = String::from_utf8_lossy(&line[..line.len().min(SHOWN)]);
        return Err(DumpError::NoDump { found: format!("{:?}", text.trim_end()) });
    };
    if ![FORMAT, PART_FORMAT].map(u64::from).contains(&format) {
        return Err(DumpError::UnknownFormat { found: format });
    }
    match serde_json::from_slice(line) {
        Ok(DumpLine::PrimerDump(header)) => Ok(header),
        Ok(_) => Err(DumpError::NoDump { found: "a different record".to_owned() }),
        Err(error) => Err(json_line_error(1, &error)),
    }
}

/// Converts a JSON parser error, which combines the found and expected values in one sentence and always reports
/// line 1.
fn json_line_error(line: u64, error: &serde_json::Error) -> DumpError {
    let text = error.to_string();
    let text = text.rsplit_once(" at line ").map_or(&*text, |(text, _)| text);
    let (reason, expected) = match text.split_once(", expected ") {
        Some((reason, expected)) => (reason, expected.to_owned()),
        None if error.is_data() => (text, "a known field with a valid value".to_owned()),
        None => (text, "one JSON object per line".to_owned()),
    };
    DumpError::Line { line, reason: format!("column {}: {reason}", error.column()), expected }
}
