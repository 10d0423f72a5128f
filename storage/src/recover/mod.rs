//! Recovery: opens a store from its files, whatever their condition. A store in an older format is migrated first; see
//! `migration`.
//!
//! 1. Unfinished segments are removed. No data depends on them.
//! 2. Every segment without a usable summary is verified; see `sources` and `summary`.
//! 3. The state is rebuilt from the newest complete snapshot and all later deltas, the last of which are in the
//!    journal; see `rebuild` and `journal`. After corruption, the backup copy fills the gaps; see `mirror`.
//! 4. Salvaged records are written to a fresh segment. Only then are the files that failed to open renamed, so that
//!    after a crash, the next recovery still finds them in place.
//! 5. The owner visits every message that a queue still holds; see `scan_messages`.

pub(crate) mod migration;
pub(crate) mod rebuild;
pub(crate) mod rescue;
pub(crate) mod scan;
pub(crate) mod sources;

use std::{collections::BTreeMap, io, iter::Peekable, sync::Arc};

use primer_sets::RangeSet;

use self::{
    rebuild::rebuild,
    rescue::Rescue,
    scan::{CursorSource, MessageVisitor, ScanCursor},
    sources::{SegmentFiles, UnusableFile},
};
use crate::{
    disk::Disk,
    files::{
        identity::{self, StoreIdentity},
        journal::{self, ReplayedJournal, RowMap},
        manifest::{self, Manifest},
        mirror,
        queue_index::Indexes,
        reserve,
        run::ScanItem,
        salvage::SalvagedFile,
        segment::{self, CommitRows, FORMAT, Segment, SegmentHeader, SegmentOpener},
        summary::{self, SummaryHeader},
    },
    format::{block::RowSizes, cost::row_cost, record::RowKind},
    limits::{ACTIVE_CACHE_BYTES, OPEN_RETRIES, QUEUE_GAP, SEQUENCE_GAP},
    options::Options,
    state::{
        StoreState,
        ledger::{Ledger, Positions},
    },
    stats::StoreCounters,
};

/// The reason a store could not be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The data directory could not be read.
    #[error("failed to read data directory: {0}")]
    Disk(io::Error),
    /// An existing file could not be opened or read. This is not treated as corruption, and the file is left untouched.
    #[error("failed to read store file {file}")]
    Unreadable {
        /// Name of the file.
        file: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A file uses an unsupported format version.
    #[error("{file} has unsupported storage format {found} (expected {} to {reads})", segment::FORMATS.start())]
    UnknownFormat {
        /// Name of the file.
        file: String,
        /// The format version of the file.
        found: u8,
        /// The newest format version that this release supports.
        reads: u8,
    },
    /// The data directory is not writable.
    #[error("failed to write to data directory: {0}")]
    Unwritable(String),
    /// The store's threads could not be spawned.
    #[error("failed to spawn storage thread: {0}")]
    Thread(io::Error),
}

impl primer_diagnostic::Hint for OpenError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::UnknownFormat { .. } => {
                "run the version of Primer that wrote the file, or use another data directory"
            }
            Self::Unwritable(_) => "free up disk space, make the directory writable, or use another data directory",
            Self::Disk(_) | Self::Unreadable { .. } | Self::Thread(_) => return None,
        };
        Some(hint.to_owned())
    }
}

/// A file that was set aside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetAside {
    /// The file's new name.
    pub file: String,
    /// Why the file was set aside.
    pub why: String,
    /// Number of intact rows in the file.
    pub rows: u64,
}

/// Suffix added to the name of a file that is set aside, followed by a number.
const ASIDE: &str = ".damaged-";

/// What was found while opening a store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Number of open segments.
    pub segments: u64,
    /// Number of live messages, each counted once.
    pub messages: u64,
    /// Number of corrupt rows.
    pub damaged: u64,
    /// Messages whose records were lost to corruption. After a crash, a queue's last messages leave no trace if they
    /// were in the newest file.
    pub lost: Positions,
    /// Files that failed to open and were set aside.
    pub set_aside: Vec<SetAside>,
    /// Number of files set aside by earlier startups that are still present.
    pub moved_aside: u64,
    /// Names of missing files that the store did not remove.
    pub missing: Vec<String>,
    /// True if the store was not shut down cleanly.
    pub was_unclean: bool,
    /// The store's incarnation. Incremented after a startup that may have lost acknowledged data.
    pub incarnation: u64,
}

impl RecoveryReport {
    /// Returns the number of lost messages, counted once per queue, or the number of corrupt rows if that is higher.
    #[must_use]
    pub fn messages_lost(&self) -> u64 {
        self.lost.values().map(RangeSet::len).sum::<u64>().max(self.damaged)
    }

    /// Returns the number of files that may have lost data, namely those that were set aside or are missing.
    #[must_use]
    pub fn files_damaged(&self) -> u64 {
        (self.set_aside.len() + self.missing.len()) as u64
    }
}

/// The recovered state that the writer continues from.
pub(crate) struct RecoveredStore {
    pub(crate) opener: SegmentOpener,
    pub(crate) segments: BTreeMap<u64, Arc<Segment>>,
    /// The journal's tail, which continues the newest segment.
    pub(crate) tail: RowMap,
    pub(crate) state: StoreState,
    pub(crate) ledger: Ledger,
    pub(crate) next_sequence: u64,
    /// Sequence number of the last row that was found.
    pub(crate) last_sequence: u64,
    pub(crate) next_queue: u32,
    pub(crate) report: RecoveryReport,
    pub(crate) manifest: Manifest,
    /// Space used by the newest segment's rows, in bytes.
    pub(crate) active_bytes: u64,
    /// Size of the journal rows that a fresh segment started with.
    fresh_row_sizes: RowSizes,
    /// Corrupt row counts, by segment.
    pub(crate) suspects: BTreeMap<u64, u64>,
    /// Segments that were not read because they have a summary.
    pub(crate) summaries: BTreeMap<u64, SummaryHeader>,
    /// The newest segment's index.
    pub(crate) indexes: Indexes,
}

/// The recovered state before any messages have been visited.
pub(crate) struct PartialRecovery {
    pub(crate) recovered: RecoveredStore,
    /// True if recovery started a fresh segment.
    is_fresh: bool,
    /// Number of corrupt rows that were already known.
    known_damaged: u64,
}

/// Recovers the store on `disk`, following the steps in the module documentation, and passes its live messages to
/// `visit`.
///
/// If `use_summaries` is set, older segments are loaded from their summaries where possible, so `visit` may receive a
/// run in place of individual messages. Otherwise, every segment is read. Unused summaries are deleted.
pub(crate) fn recover(
    disk: &Arc<dyn Disk>,
    options: &Options,
    stats: &Arc<StoreCounters>,
    use_summaries: bool,
    visit: &mut dyn FnMut(&StoreState, ScanItem<'_>),
) -> Result<RecoveredStore, OpenError> {
    migration::migrate(disk, options)?;
    let names = disk.list().map_err(OpenError::Disk)?;
    let summarized: Vec<u64> =
        names.iter().filter(|_| use_summaries).filter_map(|name| summary::number_of(name)).collect();
    let PartialRecovery { mut recovered, is_fresh, known_damaged } = rebuild_store(disk, options, stats, &summarized)?;
    if let Err(error) = remove_summaries(&**disk, &recovered.summaries) {
        tracing::debug!(%error, "failed to remove unused segment summaries");
    }
    recovered.scan_messages(visit)?;
    // The scan can find corrupt rows that the rebuild did not. That is a new loss, so it starts a new incarnation. A
    // fresh segment's header persists both the incarnation and the corrupt row count, so that the next startup does not
    // count the same loss again. If the rebuild started a fresh segment, the store is either empty or already in a new
    // incarnation.
    if !is_fresh && recovered.report.damaged > known_damaged {
        recovered.report.incarnation += 1;
        let number = recovered.segments.keys().next_back().map_or(1, |newest| newest + 1);
        recovered.start_fresh(number, &[])?;
        // The scan has already filled the ledger, so the new segment must be added separately.
        if let Some((number, segment)) = recovered.segments.last_key_value() {
            recovered.ledger.add_segment(*number, segment.about.base);
            recovered.ledger.add_row_sizes(*number, recovered.fresh_row_sizes);
        }
        recovered.ledger.checkpointed(recovered.next_sequence);
        recovered.report.segments = recovered.segments.len() as u64;
    }
    recovered.write_manifest();
    Ok(recovered)
}

/// Rebuilds the state from the store's files and repairs any damage (steps 1 to 4), without scanning the messages.
/// Tries to use summaries for the `summarized` segments. The store must have been [migrated](migration::migrate).
pub(crate) fn rebuild_store(
    disk: &Arc<dyn Disk>,
    options: &Options,
    stats: &Arc<StoreCounters>,
    summarized: &[u64],
) -> Result<PartialRecovery, OpenError> {
    // Open the segments. The newest one is not sealed, so its summary is never used.
    let mut opener = SegmentOpener::new(Arc::clone(disk), Arc::clone(stats), options.segment_bytes(), 0);
    let names = disk.list().map_err(OpenError::Disk)?;
    let numbers = segment_numbers(&names);
    let stored_salt = read_salt(&**disk)?;
    opener.salt = stored_salt.unwrap_or(0);
    let is_sealed = |number: &&u64| numbers.binary_search(number).is_ok_and(|index| index + 1 < numbers.len());
    let read_head = |number: &u64| Some((*number, summary::read(&opener, *number).ok()?.head));
    let mut summaries = summarized.iter().filter(is_sealed).filter_map(read_head).collect();
    let SegmentFiles { opened, mut refused } = sources::open_all(&mut opener, stored_salt, &numbers, &mut summaries)?;
    // Only now is the directory known to use this format.
    remove_unfinished(&**disk, &names);
    if stored_salt.is_none() {
        identity::write(&**disk, FORMAT, opener.salt).map_err(|error| OpenError::Unwritable(error.to_string()))?;
    }

    // Find out what was lost, by comparing the segments with the manifest, the journal and the backup copy.
    let unreadable = |source| OpenError::Unreadable { file: manifest::NAME.to_owned(), source };
    let (manifest, listed) = Manifest::read(&**disk, opener.salt).map_err(unreadable)?;
    let moved_aside = names.iter().filter(|name| name.contains(ASIDE)).count() as u64;
    let mut report = RecoveryReport { missing: missing(&listed.numbers, &names), moved_aside, ..Default::default() };
    let last_segment_row = last_row_overall(&opened, &refused);
    let tail = read_journal(&opener, last_segment_row, &mut refused, &mut report)?;
    report.was_unclean = last_segment_row.is_some_and(|(_, kind)| kind != Some(RowKind::Clean));
    let last_stored = tail.keys().next_back().copied().or(last_segment_row.map(|(sequence, _)| sequence));
    let mirror = mirror::read(&opener);
    let is_file_damaged = !refused.is_empty() || !report.missing.is_empty();
    // If the journal's last commits are corrupt, they look unfinished. The backup copy reveals the difference.
    let lacks_commits = mirror.last_sequence() > last_stored.unwrap_or(0);
    report.damaged += u64::from(lacks_commits && !is_file_damaged);
    let has_lost = is_file_damaged || report.damaged > 0;

    // Rebuild the state. After a loss, salvaged rows and the backup copy fill the gaps.
    let useful_mirror = Some(&mirror).filter(|mirror| has_lost && !is_superseded(mirror, &opened, &refused));
    let found: Vec<&SalvagedFile> = refused.iter().map(|file| &file.found).chain(useful_mirror).collect();
    let state = rebuild(&opened, &found, &tail, opener.seal(), &mut report);
    if has_lost {
        // The state may once again hold messages that the summaries omitted as settled.
        remove_summaries(&**disk, &BTreeMap::new()).map_err(|error| OpenError::Unwritable(error.to_string()))?;
    }

    // Check the summaries, which is only possible now that the state is known.
    let is_usable = |number: &u64| summary::read(&opener, *number).is_ok_and(|summary| !summary.is_outdated(&state));
    // The segments that the state is rebuilt from must be verified, or corrupt deltas would go unnoticed.
    let verified_from = last_snapshot(&opened).map_or(0, |header| header.number);
    let usable: Vec<u64> = summaries.range(..verified_from).map(|(number, _)| *number).filter(is_usable).collect();
    if usable.len() < summaries.len() {
        // Some segments were left unverified because of a summary that is unusable after all. Close the files and start
        // over without those summaries. The list shrinks each time, so the recursion terminates.
        drop((opened, refused, mirror, state));
        return rebuild_store(disk, options, stats, &usable);
    }

    // Choose the next incarnation, queue ID and sequence number, skipping any that lost data may have used.
    let last_sequence = last_stored.max(lacks_commits.then(|| mirror.last_sequence()));
    let needs_fresh = opened.is_empty() || has_lost;
    let headers = || opened.values().map(|segment| &segment.about).chain(found.iter().flat_map(|file| &file.about));
    report.incarnation = headers().map(|header| header.incarnation).max().unwrap_or(0) + u64::from(has_lost);
    let next_queue = headers().map(|header| header.next_queue).max().unwrap_or(0).max(state.next_id());
    let next_queue = next_queue.saturating_add(if has_lost { QUEUE_GAP } else { 0 });
    // Also skip a missing segment's sequence numbers, in case the file turns up again.
    let first_safe_sequence = if report.missing.is_empty() { 0 } else { listed.next_sequence + SEQUENCE_GAP };
    let known_damaged = opened.values().next_back().map_or(0, |segment| segment.about.damaged);
    let mut recovered = RecoveredStore {
        opener,
        segments: opened,
        tail,
        state,
        ledger: Ledger::default(),
        next_sequence: last_sequence.map_or(1, |sequence| (sequence + 1).max(first_safe_sequence) + SEQUENCE_GAP),
        last_sequence: last_sequence.unwrap_or(0),
        next_queue,
        report,
        manifest,
        active_bytes: 0,
        fresh_row_sizes: RowSizes::default(),
        suspects: BTreeMap::new(),
        summaries,
        indexes: Indexes::default(),
    };

    // Save the state and the salvaged records before renaming the damaged files that they came from.
    if needs_fresh {
        recovered.start_fresh(numbers.last().max(listed.numbers.last()).map_or(1, |newest| newest + 1), &refused)?;
    }
    recovered.set_aside(refused)?;
    recovered.report.segments = recovered.segments.len() as u64;
    Ok(PartialRecovery { recovered, is_fresh: needs_fresh, known_damaged })
}

/// Returns the header of the newest segment that has a snapshot.
pub(crate) fn last_snapshot(segments: &BTreeMap<u64, Arc<Segment>>) -> Option<&SegmentHeader> {
    segments.values().map(|segment| &segment.about).rfind(|header| header.has_snapshot())
}

/// Removes all summaries except those in `stay`.
fn remove_summaries(disk: &dyn Disk, stay: &BTreeMap<u64, SummaryHeader>) -> io::Result<()> {
    let mut names = disk.list()?;
    names.retain(|name| summary::number_of(name).is_some_and(|number| !stay.contains_key(&number)));
    names.iter().try_for_each(|name| disk.remove(name))?;
    if names.is_empty() { Ok(()) } else { disk.sync() }
}

/// Returns the store's salt, or `None` if no file vouches for it.
pub(crate) fn read_salt(disk: &dyn Disk) -> Result<Option<u64>, OpenError> {
    Ok(read_identity(disk)?.map(|(_, salt)| salt))
}

/// Returns the format and the salt in `STORE`, or `None` if that file is lost.
fn read_identity(disk: &dyn Disk) -> Result<Option<(u8, u64)>, OpenError> {
    match identity::read(disk) {
        Ok(StoreIdentity::Known { format, salt }) => Ok(Some((format, salt))),
        Ok(StoreIdentity::Missing) => Ok(None),
        Ok(StoreIdentity::UnknownFormat(found)) => Err(sources::unknown_format(identity::NAME, found)),
        Err(source) => Err(OpenError::Unreadable { file: identity::NAME.to_owned(), source }),
    }
}

/// Returns true if a segment newer than the backup copy's has a complete snapshot. That snapshot may contain changes
/// that the copy's deltas would undo.
fn is_superseded(mirror: &SalvagedFile, opened: &BTreeMap<u64, Arc<Segment>>, refused: &[UnusableFile]) -> bool {
    let Some(own) = &mirror.about else { return false };
    let is_later = |header: &SegmentHeader| header.number > own.number && header.has_snapshot();
    let has_later_snapshot =
        |file: &UnusableFile| file.found.about.as_ref().is_some_and(is_later) && file.found.snapshot().is_some();
    opened.values().any(|segment| is_later(&segment.about)) || refused.iter().any(has_later_snapshot)
}

/// Returns the journal rows that follow `last_segment_row`, and reports any losses. Older rows are added to
/// a corrupt segment's salvaged rows.
pub(crate) fn read_journal(
    opener: &SegmentOpener,
    last_segment_row: Option<LastRow>,
    refused: &mut [UnusableFile],
    report: &mut RecoveryReport,
) -> Result<RowMap, OpenError> {
    let (covered, kind) = last_segment_row.unwrap_or((0, None));
    let replayed = journal::replay(&*opener.disk, opener.salt, covered);
    let ReplayedJournal { tail, older, damaged, exists, has_label } =
        replayed.map_err(|source| OpenError::Unreadable { file: journal::NAME.to_owned(), source })?;
    if let Some(newest) = refused.last_mut() {
        newest.found.journaled = older;
    }
    let was_in_use = kind == Some(RowKind::Checkpoint);
    if was_in_use && !exists {
        report.missing.push(journal::NAME.to_owned());
    }
    let is_label_damaged = was_in_use && exists && !has_label;
    let places = damaged + u64::from(is_label_damaged);
    if places > 0 {
        tracing::error!(
            count = places,
            hint = "replace the disk",
            "journal is corrupt; acknowledged messages may have been lost"
        );
        report.damaged += places;
    }
    Ok(tail)
}

/// Removes segments whose creation was interrupted.
fn remove_unfinished(disk: &dyn Disk, names: &[String]) {
    for name in names.iter().filter(|name| segment::is_unfinished(name)) {
        tracing::info!(file = name, "removing empty, partially created segment");
        if let Err(error) = disk.remove(name) {
            tracing::warn!(file = name, %error, "failed to remove partially created segment");
        }
    }
}

/// Returns the segment numbers found in `names`, in ascending order.
fn segment_numbers(names: &[String]) -> Vec<u64> {
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment::number_of(name)).collect();
    numbers.sort_unstable();
    numbers
}

/// Returns the file names of listed segments that are missing. A segment that was set aside before the manifest was
/// updated exists under another name, and does not count as missing.
pub(crate) fn missing(listed: &[u64], names: &[String]) -> Vec<String> {
    let is_present =
        |file: &str| names.iter().any(|name| name.strip_prefix(file).is_some_and(is_empty_or_aside_suffix));
    listed.iter().map(|number| segment::name_of(*number)).filter(|file| !is_present(file)).collect()
}

fn is_empty_or_aside_suffix(suffix: &str) -> bool {
    suffix.is_empty() || suffix.starts_with(ASIDE)
}

/// Sequence number and kind of the last row in the segments. The kind is `None` if it is not known.
pub(crate) type LastRow = (u64, Option<RowKind>);

/// Returns a segment's last row.
pub(crate) fn last_row(segment: &Segment) -> LastRow {
    let last = segment.last().ok().flatten();
    last.map_or((segment.about.base.saturating_sub(1), None), |(last, kind)| (last, Some(kind)))
}

/// Returns the last row across all segments.
fn last_row_overall(opened: &BTreeMap<u64, Arc<Segment>>, refused: &[UnusableFile]) -> Option<LastRow> {
    let from_opened = opened.values().map(|segment| last_row(segment));
    let from_refused = refused.iter().map(|file| (file.found.last_sequence(), None));
    from_opened.chain(from_refused).max_by_key(|(last, _)| *last)
}

/// Space that a segment needs in addition to its rows, in bytes.
const SEGMENT_SLACK_BYTES: u64 = 1 << 20;

impl RecoveredStore {
    /// Returns the first sequence number that is not in any segment.
    fn journal_start_sequence(&self) -> u64 {
        self.tail.first_key_value().map_or(self.next_sequence, |(first, _)| *first)
    }

    /// Starts segment `number` with a snapshot of the state, the journal's messages, and the live records salvaged from
    /// the `refused` files. Salvaged records that don't fit go into further segments.
    fn start_fresh(&mut self, number: u64, refused: &[UnusableFile]) -> Result<(), OpenError> {
        let rescue = Rescue::new(refused.iter().map(|file| &file.found), &self.segments, &self.state);
        let mut batches = rescue.peekable();
        for number in number.. {
            self.start_segment_with(number, &mut batches)?;
            if batches.peek().is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Starts a segment with as many batches as fit.
    fn start_segment_with(&mut self, number: u64, batches: &mut Peekable<Rescue<'_>>) -> Result<(), OpenError> {
        let unwritable = |error: segment::SegmentError| OpenError::Unwritable(error.to_string());
        let snapshot = self.state.snapshot();
        let header = SegmentHeader {
            salt: self.opener.salt,
            number,
            base: self.journal_start_sequence(),
            parts: Some(snapshot.len() as u32),
            incarnation: self.report.incarnation,
            next_queue: self.next_queue,
            damaged: self.suspects.values().sum(),
        };
        // The segment replaces the journal, whose deltas may be older than changes in the snapshot.
        let mut tail = std::mem::take(&mut self.tail);
        if !tail.is_empty() {
            tail.retain(|_, row| matches!(RowKind::of(row), Some(RowKind::Message | RowKind::Head | RowKind::Chunk)));
            tail.insert(self.next_sequence, self.opener.seal().row(RowKind::Commit, self.next_sequence, &[]));
            self.next_sequence += 1;
        }
        let stream: Vec<_> = tail.iter().map(|(sequence, row)| (*sequence, row.as_slice())).collect();
        let rows = CommitRows { stream: &stream, kept: &[] };
        let snapshot_bytes: u64 = snapshot.iter().map(|body| row_cost(body.len())).sum();
        // A record can be longer than a segment if it was written under a larger budget. redb needs twice that space
        // for a commit.
        let needed = batches.peek().map_or(0, |batch| batch.cost);
        let len_max = self.opener.len_max;
        self.opener.len_max = len_max.max((needed + snapshot_bytes) * 2 + SEGMENT_SLACK_BYTES);
        let mut created = self.opener.make(header.clone(), &snapshot, rows, ACTIVE_CACHE_BYTES);
        if matches!(created, Err(segment::SegmentError::DiskFull)) {
            reserve::remove(&*self.opener.disk);
            created = self.opener.make(header, &snapshot, rows, ACTIVE_CACHE_BYTES);
        }
        self.opener.len_max = len_max;
        let (segment, row_sizes) = created.map_err(unwritable)?;
        self.fresh_row_sizes = row_sizes;
        // Leave an eighth of the capacity as headroom, which fills about three quarters of the file. The limit is based
        // on this segment's own capacity, because a large snapshot or record makes it larger than usual.
        let mut bytes_left = (segment.capacity() / 8 * 7).saturating_sub(snapshot_bytes + row_sizes.file_bytes);
        while let Some(batch) = batches.next_if(|batch| batch.cost <= bytes_left) {
            let kept: Vec<_> = batch.rows.iter().map(|(sequence, row)| (*sequence, row.as_slice())).collect();
            let row_sizes = segment.append(CommitRows { stream: &[], kept: &kept }).map_err(unwritable)?;
            bytes_left = bytes_left.saturating_sub(row_sizes.file_bytes);
        }
        self.segments.insert(number, Arc::new(segment));
        Ok(())
    }

    /// Renames the files that failed to open. Their live records are already in a fresh segment.
    fn set_aside(&mut self, refused: Vec<UnusableFile>) -> Result<(), OpenError> {
        let disk = &self.opener.disk;
        for UnusableFile { name, why, found, .. } in refused {
            let names = disk.list().map_err(OpenError::Disk)?;
            let free = (1..).map(|n| format!("{name}{ASIDE}{n}")).find(|name| !names.contains(name));
            let file = free.unwrap_or_default();
            let rows = found.rows(0).count() as u64;
            drop(found); // closes the file
            let renamed = disk.rename(&name, &file).and_then(|()| disk.sync());
            renamed.map_err(|error| OpenError::Unwritable(error.to_string()))?;
            tracing::error!(
                file,
                error = why,
                rows,
                "failed to open store file; salvaged intact rows and moved the file aside"
            );
            self.report.set_aside.push(SetAside { file, why, rows });
        }
        Ok(())
    }

    /// Writes the manifest with the current segments.
    fn write_manifest(&mut self) {
        let numbers: Vec<u64> = self.segments.keys().copied().collect();
        let SegmentOpener { disk, salt, .. } = &self.opener;
        if let Err(error) = self.manifest.write(&**disk, *salt, &numbers, self.next_sequence) {
            tracing::warn!(%error, "failed to write segment manifest");
        }
    }

    /// Passes every live message to `visit` (step 5). The same pass fills the ledger, builds the newest segment's
    /// index, and adds corrupt rows and lost messages to the report.
    pub(crate) fn scan_messages(&mut self, visit: &mut dyn FnMut(&StoreState, ScanItem<'_>)) -> Result<(), OpenError> {
        for (number, segment) in &self.segments {
            self.ledger.add_segment(*number, segment.about.base);
        }
        self.ledger.checkpointed(self.journal_start_sequence());
        let mut cursors = ScanCursor::all(&self.ledger, &self.summaries, &self.tail, self.journal_start_sequence());
        let files = StoppedFiles { opener: &self.opener, segments: &self.segments, summaries: &self.summaries };
        let newest = self.ledger.segments().last().unwrap_or(0);
        let mut visitor = MessageVisitor::new(&self.state, Some(&mut self.ledger), &mut self.report, visit);
        visitor.index = Some((newest, self.indexes.building(newest)));
        self.suspects = visitor.all(&mut cursors, &files, self.opener.seal())?;
        for (number, head) in &self.summaries {
            self.ledger.add_row_sizes(*number, head.weight);
            self.ledger.recount(*number, head.live);
        }
        self.report.messages = self.ledger.total().records;
        if self.report.files_damaged() > 0 || self.report.damaged > 0 {
            self.report.lost = self.state.lost(&self.ledger);
        }
        cursors.iter().for_each(|cursor| self.ledger.add_row_sizes(cursor.number, cursor.weight));
        let in_newest = cursors.iter().filter(|cursor| Some(cursor.number) == self.ledger.segments().last());
        self.active_bytes = in_newest.map(|cursor| cursor.weight.file_bytes).sum();
        Ok(())
    }
}

/// The files of a store that is not running yet.
struct StoppedFiles<'r> {
    opener: &'r SegmentOpener,
    segments: &'r BTreeMap<u64, Arc<Segment>>,
    summaries: &'r BTreeMap<u64, SummaryHeader>,
}

impl CursorSource for StoppedFiles<'_> {
    fn fill(&self, cursor: &mut ScanCursor) -> Result<(), OpenError> {
        if cursor.is_summary_cursor() {
            let unreadable = |source| OpenError::Unreadable { file: summary::name_of(cursor.number), source };
            // Startup has already read this file and found it intact.
            let read = || summary::read(self.opener, cursor.number);
            let summary = (0..OPEN_RETRIES).fold(read(), |result, _| result.or_else(|_| read()));
            cursor.take_entries(summary.map_err(unreadable)?.entries);
            return Ok(());
        }
        let file = segment::name_of(cursor.number);
        let read = cursor.read(&self.segments[&cursor.number]);
        read.map_err(|error| OpenError::Unreadable { file, source: io::Error::other(error.to_string()) })
    }

    /// Logs the progress of a startup that has to read sealed segments, such as the first one after a migration.
    fn release(&self, number: u64) {
        if self.summaries.contains_key(&number) {
            return;
        }
        let done = self.segments.range(..=number).count();
        if done < self.segments.len() {
            tracing::info!(segment = done, of = self.segments.len(), "loaded segment without a summary");
        }
    }
}
