//! Opens the segment files at startup, separating intact segments from rejected files and their salvaged rows.

use std::{collections::BTreeMap, io, sync::Arc};

use super::OpenError;
use crate::{
    files::{
        reserve,
        salvage::{self, SalvagedFile},
        segment::{self, Segment, SegmentError, SegmentOpener},
        summary::SummaryHeader,
    },
    limits::{ACTIVE_CACHE_BYTES, OPEN_RETRIES, READ_CACHE_BYTES},
};

/// All of the store's segment files.
pub(crate) struct SegmentFiles {
    pub(crate) opened: BTreeMap<u64, Arc<Segment>>,
    pub(crate) refused: Vec<UnusableFile>,
}

/// A file that cannot be used as is.
pub(crate) struct UnusableFile {
    pub(crate) name: String,
    pub(crate) why: String,
    pub(crate) found: SalvagedFile,
}

pub(crate) fn unknown_format(file: &str, found: u8) -> OpenError {
    OpenError::UnknownFormat { file: file.to_owned(), found, reads: segment::FORMAT }
}

/// Verifies all segments that don't have `summaries`, and discards summaries that don't match their files. Only the
/// newest segment stays open. If `known` is `None`, the store's salt is taken from the segments.
pub(crate) fn open_all(
    opener: &mut SegmentOpener,
    known: Option<u64>,
    numbers: &[u64],
    summaries: &mut BTreeMap<u64, SummaryHeader>,
) -> Result<SegmentFiles, OpenError> {
    let mut opened = BTreeMap::new();
    let mut bad: Vec<(String, String)> = Vec::new();
    for (done, number) in (1_usize..).zip(numbers) {
        let name = segment::name_of(*number);
        // A failed open doesn't indicate corruption. The process may have too many open files, or another user may own
        // the file.
        let len = with_file(opener, &name, |file| Ok(file.len().ok()))?;
        if let Some(head) = summaries.get(number).filter(|head| Some(head.segment_len) == len) {
            opened.insert(*number, Arc::new(opener.trust(head.about.clone(), head.bounds.clone(), head.segment_len)));
            continue;
        }
        summaries.remove(number);
        if done < numbers.len() {
            tracing::info!(segment = done, of = numbers.len(), "verifying segment without a summary");
        }
        let open = || match numbers.last() == Some(number) {
            true => opener.open_verified(*number, ACTIVE_CACHE_BYTES),
            false => opener.close(opener.open_verified(*number, READ_CACHE_BYTES)?),
        };
        let mut result = open();
        for _ in 0..OPEN_RETRIES {
            match &result {
                Err(SegmentError::DiskFull) => reserve::remove(&*opener.disk), // redb may need space for a repair
                Err(SegmentError::Io(error)) => {
                    tracing::warn!(file = name, error, "failed to open store file; retrying");
                }
                _ => break,
            }
            result = open();
        }
        match result {
            Ok(segment) if segment.about.number == *number => {
                opened.insert(*number, Arc::new(segment));
            }
            Ok(segment) => bad.push((
                name,
                format!("file name does not match segment number {} in the header", segment.about.number),
            )),
            Err(SegmentError::UnknownFormat { found }) => return Err(unknown_format(&name, found)),
            // A full disk is not corruption, so the file's contents must not count as lost.
            Err(error @ SegmentError::DiskFull) => return Err(OpenError::Unwritable(error.to_string())),
            // A persistent disk error may be a bad block in this file, whose other rows can still be salvaged.
            Err(error) => bad.push((name, error.to_string())),
        }
    }
    opener.salt = match known.or_else(|| most_common_salt(opened.values().map(|segment| (1, segment.about.salt)))) {
        Some(salt) => salt,
        None => guess_store_salt(opener, &bad)?,
    };
    let salt = opener.salt;
    opened.retain(|number, segment: &mut Arc<Segment>| {
        let is_ours = segment.about.salt == salt;
        if !is_ours {
            bad.push((segment::name_of(*number), "file belongs to a different store".to_owned()));
        }
        is_ours
    });
    let refused = bad.into_iter().map(|(name, why)| salvage_rejected_file(opener, name, why));
    Ok(SegmentFiles { opened, refused: refused.collect::<Result<_, _>>()? })
}

/// Returns the salt with the highest total weight.
fn most_common_salt(salts: impl Iterator<Item = (u64, u64)>) -> Option<u64> {
    let mut sums: BTreeMap<u64, u64> = BTreeMap::new();
    salts.for_each(|(weight, salt)| *sums.entry(salt).or_default() += weight);
    sums.into_iter().max_by_key(|(_, sum)| *sum).map(|(salt, _)| salt)
}

fn guess_store_salt(opener: &SegmentOpener, bad: &[(String, String)]) -> Result<u64, OpenError> {
    let mut salts = Vec::new();
    for (name, _) in bad {
        salts.extend(with_file(opener, name, salvage::guess_salt)?);
    }
    Ok(most_common_salt(salts.into_iter()).unwrap_or_else(|| opener.disk.new_salt()))
}

fn salvage_rejected_file(opener: &SegmentOpener, name: String, why: String) -> Result<UnusableFile, OpenError> {
    let found = opener.disk.open(&name, false).and_then(|file| salvage::salvage(file, opener.salt));
    let found = found.map_err(|source| OpenError::Unreadable { file: name.clone(), source })?;
    if let Some(format) = found.unknown_format {
        return Err(unknown_format(&name, format));
    }
    tracing::warn!(file = name, error = why, "store file is unusable; salvaging intact rows");
    Ok(UnusableFile { name, why, found })
}

pub(crate) fn with_file<T>(
    opener: &SegmentOpener,
    name: &str,
    work: impl FnOnce(&dyn redb::StorageBackend) -> io::Result<T>,
) -> Result<T, OpenError> {
    let done = opener.disk.open(name, false).and_then(|file| {
        let done = work(&*file);
        file.close()?;
        done
    });
    done.map_err(|source| OpenError::Unreadable { file: name.to_owned(), source })
}
