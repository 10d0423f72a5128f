//! Converts logs between a data directory and dump lines. A log's records follow the line that defines it.

use std::borrow::Cow;

use primer::{
    frontend::{publish::RecordOrigin, system::unix_ms_of},
    log::{self, LogError},
    offline::{LogHeader, LogImport, StoredLog},
};
use primer_core::message::{MessageParts, NEVER_MS};

use super::{
    DumpError,
    format::{Base64, DumpedLog, DumpedRecord},
    import,
};
use crate::format::{DumpLineError, line_error};

pub(super) fn line(header: &LogHeader, epoch: Option<u64>) -> DumpedLog<'_> {
    let entries = header.entries.iter().map(|(key, value)| (key.clone(), Base64(Cow::Borrowed(value)))).collect();
    DumpedLog {
        name: header.name.clone(),
        definition: header.definition.clone(),
        next_offset: header.next_offset,
        epoch,
        entries,
    }
}

pub(super) fn record_line(record: &log::Record) -> DumpedRecord<'_> {
    let RecordOrigin { publisher, key, .. } = record.origin();
    DumpedRecord {
        offset: record.offset,
        time_unix_ms: unix_ms_of(record.time),
        topic: record.topic().into(),
        payload: Base64(record.payload().into()),
        properties: super::export::properties(record.message().properties()).unwrap_or_default(),
        publisher: publisher.map(Cow::Borrowed),
        key: key.map(|key| Base64(key.into())),
    }
}

pub(super) fn begin(
    log_import: &mut LogImport,
    DumpedLog { name, definition, next_offset, entries, .. }: DumpedLog<'_>,
) -> Result<(), DumpLineError> {
    const VALID: &str = "a valid, uniquely named log with an offset below 2^63";
    i64::try_from(next_offset).map_err(|_| line_error(format!("invalid offset {next_offset}"), VALID))?;
    let entries = entries.into_iter().map(|(key, value)| (key, value.0.into_owned())).collect();
    log_import
        .begin(LogHeader { name, definition, next_offset, entries })
        .map_err(|error| line_error(error.to_string(), VALID))
}

pub(super) fn add(log_import: &mut LogImport, record: &DumpedRecord<'_>) -> Result<(), DumpLineError> {
    let properties = import::content(&record.topic, &record.properties)?;
    let parts = MessageParts {
        topic: &record.topic,
        properties: &properties,
        payload: &record.payload.0,
        expires_at_ms: NEVER_MS,
    };
    let origin = RecordOrigin {
        publisher: record.publisher.as_deref(),
        key: record.key.as_ref().map(|key| &*key.0),
        ..RecordOrigin::default()
    };
    let is_added = log_import.add(record.offset, record.time_unix_ms, &parts, origin);
    is_added.then_some(()).ok_or_else(|| {
        line_error(
            format!("unexpected record at offset {}", record.offset),
            "records in ascending order after their log's definition",
        )
    })
}

pub(super) fn write(log_import: &mut LogImport, is_due: bool) -> Result<(), DumpError> {
    log_import.write(is_due).map_err(|error| DumpError::Refused { reason: error.to_string() })
}

/// Carries over a log from the existing store during a merge. Returns the number of omitted records.
pub(super) fn keep(log_import: &mut LogImport, log: &mut StoredLog) -> Result<u64, DumpError> {
    match log_import.begin(log.header.clone()) {
        Err(LogError::Exists(_)) if log.header.next_offset == 0 => return Ok(0),
        result => result.map_err(|_| DumpError::LogTwice { name: log.header.name.clone() })?,
    }
    let mut failed = None;
    let mut skipped = 0;
    let missing = log.visit(&mut |record| {
        skipped += u64::from(add(log_import, &record_line(record)).is_err());
        failed = failed.take().or(write(log_import, false).err());
    });
    failed.map_or_else(|| write(log_import, true), Err)?;
    Ok(skipped + missing.map_err(|error| DumpError::Refused { reason: error.to_string() })?)
}
