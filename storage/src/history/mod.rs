//! A log's history: committed records in compressed files next to the store, named `log-ID-NUMBER.log`.
//!
//! Files are append-only and deleted whole, unless the history turns out to be wrong. The history may have holes, which
//! later files can fill. A block found to be corrupt becomes a hole. All functions are blocking.
//!
//! The `log-ID.label` file describes the records in case the store is lost. It holds a u32 CRC32C followed by the
//! owner's bytes.

mod borrowed;
mod file;
mod memory;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, io, ops::Range, sync::Arc};

use primer_sets::RangeSet;

use self::file::{BlockHeader, UNSYNCED_BYTES_MAX};
pub use self::{borrowed::BorrowedDisk, memory::MemoryDisk};
use crate::{disk::Disk, limits::LABEL_BYTES_MAX};

/// Consecutive records, which are compressed and read together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    /// The records' offsets. Must not be empty.
    pub offsets: Range<u64>,
    /// The earliest record timestamp, in Unix milliseconds. It may precede the timestamps in earlier blocks.
    pub earliest_unix_ms: u64,
    /// Upper bound for the records' timestamps. It never decreases from one block to the next.
    pub last_unix_ms: u64,
    /// The records, in the owner's encoding.
    pub body: Vec<u8>,
}

/// One log's history files.
#[derive(Debug)]
pub struct LogHistory {
    disk: Arc<dyn Disk>,
    log: u64,
    files: BTreeMap<u64, HistoryFile>,
    next_number: u64,
    damaged: u64,
}

#[derive(Debug, Default)]
struct HistoryFile {
    len: u64,
    blocks: Vec<BlockHeader>,
    /// Offset after the last block that the file has ever held. 0 if unknown, which exempts the file from retention.
    end: u64,
    /// True if blocks may be appended.
    is_open: bool,
    /// True if startup found bytes that aren't an intact block, due to either corruption or an interrupted write.
    has_damaged_parts: bool,
}

/// Parses the log ID and file number from a history file's name.
#[must_use]
pub fn read_name(name: &str) -> Option<(u64, u64)> {
    let (log, number) = name.strip_prefix("log-")?.strip_suffix(".log")?.split_once('-')?;
    Some((u64::from_str_radix(log, 16).ok()?, number.parse().ok()?))
}

impl LogHistory {
    /// Opens the log's files among `names`. Reads their indexes, or the tail of any file without one. Unreadable files
    /// are logged and left untouched.
    #[must_use]
    pub fn open(disk: Arc<dyn Disk>, log: u64, names: &[String]) -> Self {
        let mut history = Self { disk, log, files: BTreeMap::new(), next_number: 1, damaged: 0 };
        for (_, number) in names.iter().filter_map(|name| read_name(name)).filter(|(of, _)| *of == log) {
            let file = history.open_file(number).unwrap_or_else(|error| {
                tracing::error!(
                    file = history.name(number),
                    %error,
                    hint = "check the disk",
                    "failed to read log file; skipping its records"
                );
                history.damaged += 1;
                HistoryFile::default()
            });
            history.files.insert(number, file);
            history.next_number = history.next_number.max(number.saturating_add(1));
        }
        history
    }

    /// Durably writes blocks in ascending order. A file is complete once it reaches `file_bytes` bytes.
    ///
    /// # Errors
    /// Fails on a disk error. Use [`held`](Self::held) to find out which blocks are durable.
    pub fn append(&mut self, mut blocks: &[Block], file_bytes: u64) -> io::Result<()> {
        while let Some(mut end) = blocks.first().map(|block| block.offsets.start) {
            let open = self.files.iter().find(|(_, file)| file.is_open && file.end == end);
            let (number, len) = open.map_or((self.next_number, 0), |(number, file)| (*number, file.len));
            let mut bytes = Vec::new();
            let mut headers = Vec::new();
            while let [block, rest @ ..] = blocks
                && block.offsets.start == end
                && (bytes.is_empty()
                    || len + (bytes.len() as u64) < file_bytes
                        && ((bytes.len() + block.body.len()) as u64) < UNSYNCED_BYTES_MAX * 9 / 10)
            {
                headers.push(BlockHeader::write_block(self.log, len, block, &mut bytes));
                blocks = rest;
                end = block.offsets.end;
            }
            self.next_number = self.next_number.max(number.saturating_add(1));
            let file = self.extend(number, &bytes)?;
            file.blocks.extend(headers);
            file.end = end;
            file.is_open = true;
            if file.len >= file_bytes || self.locate(end).is_some() {
                self.close(number)?;
            }
        }
        Ok(())
    }

    /// Returns the body of the block that contains `offset`, or `None` if it falls in a hole.
    ///
    /// # Errors
    /// Fails if a file cannot be opened, for example because file descriptors are exhausted. The call may be retried.
    pub fn read(&mut self, offset: u64) -> io::Result<Option<Vec<u8>>> {
        while let Some((number, header)) = self.locate(offset) {
            let name = self.name(number);
            match self.open_to_read(&name).map(|file| header.read_body(&*file)) {
                Ok(Ok(Some(body))) => return Ok(Some(body)),
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            tracing::error!(
                file = name,
                first_offset = header.first,
                last_offset = header.end - 1,
                hint = "check the disk",
                "skipping corrupt log records"
            );
            self.damaged += 1;
            self.files.entry(number).or_default().blocks.retain(|block| *block != header);
        }
        Ok(None)
    }

    /// Deletes the files whose records are all below `offset`. `u64::MAX` also deletes files that cannot be read.
    ///
    /// # Errors
    /// Fails if a file cannot be deleted.
    pub fn trim(&mut self, offset: u64) -> io::Result<()> {
        let old = self.files.iter().filter(|(_, file)| (1..=offset).contains(&file.end) || offset == u64::MAX);
        for number in old.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.remove_file(&self.name(number))?;
            self.files.remove(&number);
        }
        if offset == u64::MAX {
            self.remove_file(&self.label_name())?;
        }
        // Close the file, because one that kept growing could never be deleted.
        let cut = self
            .files
            .iter()
            .find(|(_, file)| file.is_open && file.blocks.first().is_some_and(|block| block.first < offset));
        cut.map(|(number, _)| *number).map_or(Ok(()), |number| self.close(number))
    }

    /// Durably removes the blocks that contain any record at or after `offset`.
    ///
    /// # Errors
    /// Fails on a disk error. The call may be retried.
    pub fn truncate(&mut self, offset: u64) -> io::Result<()> {
        let is_longer =
            |file: &HistoryFile| file.end > offset || file.blocks.last().is_some_and(|block| block.end > offset);
        let longer = self.files.iter().filter(|(_, file)| is_longer(file));
        for number in longer.map(|(number, _)| *number).collect::<Vec<_>>() {
            let name = self.name(number);
            let known = self.files.entry(number).or_default();
            let Some(last) = known.blocks.iter().rfind(|block| block.end <= offset).copied() else {
                self.remove_file(&name)?;
                self.files.remove(&number);
                continue;
            };
            let file = self.disk.open(&name, false)?;
            file.set_len(last.next_position())?;
            file.sync_data()?;
            known.blocks.retain(|block| block.end <= offset);
            known.len = last.next_position();
            known.end = last.end;
            known.is_open = false;
        }
        self.disk.sync()
    }

    /// Durably replaces the label if it has changed.
    ///
    /// # Errors
    /// Fails on a disk error, in which case the old label may be lost.
    pub fn set_label(&mut self, label: &[u8]) -> io::Result<()> {
        if self.label().as_deref() == Some(label) {
            return Ok(());
        }
        let bytes = [&crc32c::crc32c(label).to_le_bytes(), label].concat();
        let file = self.disk.open(&self.label_name(), true)?;
        file.set_len(bytes.len() as u64)?;
        file.write(0, &bytes)?;
        file.sync_data()?;
        self.disk.sync()
    }

    /// Returns the label, or `None` if it is missing or corrupt.
    #[must_use]
    pub fn label(&self) -> Option<Vec<u8>> {
        let file = self.open_to_read(&self.label_name()).ok()?;
        let bytes = file::read(&*file, 0, file.len().ok()?.min(LABEL_BYTES_MAX)).ok()?;
        let (checksum, label) = bytes.split_first_chunk()?;
        (u32::from_le_bytes(*checksum) == crc32c::crc32c(label)).then(|| label.to_vec())
    }

    /// Returns the offsets of all records.
    #[must_use]
    pub fn held(&self) -> RangeSet {
        let mut held = RangeSet::default();
        for run in self.files.values().flat_map(|file| file.blocks.chunk_by(|a, b| a.end == b.first)) {
            if let Some((first, last)) = run.first().zip(run.last()) {
                held.insert(first.first, last.end.saturating_sub(1));
            }
        }
        held
    }

    /// Returns the starting offset of the first block with a record at or after `unix_ms`.
    #[must_use]
    pub fn seek(&self, unix_ms: u64) -> Option<u64> {
        let blocks = self
            .files
            .values()
            .filter_map(|file| file.blocks.get(file.blocks.partition_point(|block| block.last_unix_ms < unix_ms)));
        blocks.map(|block| block.first).min()
    }

    /// Returns the starting offset of the last block with a record older than `unix_ms`.
    #[must_use]
    pub fn seek_last_before(&self, unix_ms: u64) -> Option<u64> {
        let blocks =
            self.files.values().filter_map(|file| file.blocks.iter().rfind(|block| block.earliest_unix_ms < unix_ms));
        blocks.map(|block| block.first).max()
    }

    /// Returns the offset to [`trim`](Self::trim) to so that at most `bytes` bytes remain.
    #[must_use]
    pub fn offset_to_keep(&self, bytes: u64) -> u64 {
        let mut files: Vec<_> = self.files.values().map(|file| (file.end, file.len)).collect();
        files.sort_unstable();
        let mut kept = 0;
        let first_evicted = files.iter().rfind(|(_, len)| {
            kept += len;
            kept > bytes
        });
        first_evicted.map_or(0, |(end, _)| *end)
    }

    /// Returns the offset to [`trim`](Self::trim) to in order to delete the oldest file.
    #[must_use]
    pub fn oldest_end(&self) -> Option<u64> {
        self.files.values().map(|file| file.end).filter(|end| *end > 0).min()
    }

    /// Returns the total size of all files, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.files.values().map(|file| file.len).sum()
    }

    /// Returns the number of corrupt blocks and files found.
    #[must_use]
    pub const fn damaged(&self) -> u64 {
        self.damaged
    }

    /// For a log with no other copy, returns the offset from which records can only be missing due to corruption.
    ///
    /// Retention deletes the oldest files before the store learns of it. Records before the oldest block are therefore
    /// expected to be missing, unless the start of a file is corrupt.
    #[must_use]
    pub fn complete_from(&self) -> u64 {
        let starts_damaged =
            |file: &HistoryFile| file.has_damaged_parts && file.blocks.first().is_none_or(|block| block.position > 0);
        if self.files.values().any(starts_damaged) {
            return 0;
        }
        self.held().iter().next().map_or(u64::MAX, |(first, _)| first)
    }

    /// Counts corruption detected by the owner, namely records that should be in the files but are missing.
    pub const fn count_damage(&mut self) {
        self.damaged += 1;
    }

    fn name(&self, number: u64) -> String {
        format!("log-{:016x}-{number:08}.log", self.log)
    }

    fn label_name(&self) -> String {
        format!("log-{:016x}.label", self.log)
    }

    fn remove_file(&self, name: &str) -> io::Result<()> {
        match self.disk.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Finds the block that contains `offset`, preferring later files because they may repair earlier ones.
    fn locate(&self, offset: u64) -> Option<(u64, BlockHeader)> {
        self.files.iter().rev().find_map(|(number, file)| {
            let block = file.blocks.get(file.blocks.partition_point(|block| block.end <= offset))?;
            (block.first <= offset).then_some((*number, *block))
        })
    }

    fn open_to_read(&self, name: &str) -> io::Result<Box<dyn redb::StorageBackend>> {
        self.disk.open(name, false).or_else(|error| self.disk.open_to_read(name).map_err(|_| error))
    }

    fn open_file(&mut self, number: u64) -> io::Result<HistoryFile> {
        let file = self.open_to_read(&self.name(number))?;
        let mut found = HistoryFile { len: file.len()?, ..HistoryFile::default() };
        let mut unreadable = Vec::new();
        if let Some(blocks) = file::read_index(self.log, &*file)? {
            found.blocks = blocks;
        } else {
            // A killed process may have left blocks that are not durable yet.
            let is_synced = file.sync_data().is_ok() && self.disk.sync().is_ok();
            let (blocks, is_clean) = file::scan(self.log, &*file, &mut unreadable)?;
            found.blocks = blocks;
            found.is_open = is_clean && is_synced;
            found.has_damaged_parts = !is_clean;
        }
        if unreadable.is_empty() {
            found.end = found.blocks.last().map_or(0, |block| block.end);
        } else {
            tracing::error!(
                file = self.name(number),
                hint = "check the disk",
                "log file is partly unreadable; skipping the affected records"
            );
            self.damaged += 1;
        }
        Ok(found)
    }

    fn close(&mut self, number: u64) -> io::Result<()> {
        let file = self.files.entry(number).or_default();
        let index = file::index(self.log, file.len, &file.blocks);
        self.extend(number, &index).map(drop)
    }

    /// Durably appends bytes to a file, and marks it as not open.
    fn extend(&mut self, number: u64, bytes: &[u8]) -> io::Result<&mut HistoryFile> {
        let name = self.name(number);
        let known = self.files.entry(number).or_default();
        let at = known.len;
        let disk = &self.disk;
        known.is_open = false;
        let written = disk.open(&name, at == 0).and_then(|file| {
            let written = file
                .set_len(at + bytes.len() as u64)
                .and_then(|()| file.write(at, bytes))
                .and_then(|()| file.sync_data());
            written.inspect_err(|_| drop(file.set_len(at)))?;
            if at == 0 { disk.sync() } else { Ok(()) }
        });
        if written.is_err() && at == 0 {
            self.files.remove(&number);
            // The file has no records, so leaving it behind is harmless.
            let _ = disk.remove(&name);
        }
        written?;
        let known = self.files.entry(number).or_default();
        known.len += bytes.len() as u64;
        Ok(known)
    }
}
