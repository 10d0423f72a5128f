//! Recovery: opens a store from its files, whatever their condition.
//!
//! 1. Unfinished segments are removed. No data depends on them.
//! 2. Every segment without a usable summary is verified; see `sources` and `summary`.
//! 3. The state is rebuilt from the newest complete snapshot and all later deltas, of which the journal has the last;
//!    see `rebuild` and `journal`. After damage, the second copy fills the gaps; see `mirror`.
//! 4. Salvaged records are written to a fresh segment. Only then are files that did not open renamed: if a crash comes
//!    first, the next recovery still finds them in place.
//! 5. The owner visits every message that a queue still holds; see `show`.

pub(crate) mod rebuild;
pub(crate) mod rescue;
pub(crate) mod scan;
pub(crate) mod sources;

use std::{collections::BTreeMap, io, iter::Peekable, sync::Arc};

use primer_sets::RangeSet;

use self::{
    rebuild::rebuild,
    rescue::Rescue,
    scan::{Cursor, Files, Visitor},
    sources::{Refused, Sources},
};
use crate::{
    disk::Disk,
    files::{
        identity::{self, Identity},
        journal::{self, Replayed, RowMap},
        manifest::{self, Manifest},
        mirror,
        queue_index::Indexes,
        reserve,
        run::ScanItem,
        salvage::Salvaged,
        segment::{self, About, Opener, Rows, Segment},
        summary::{self, Head},
    },
    format::{block::Weight, cost::row_cost, record::Kind},
    limits::{ACTIVE_CACHE_BYTES, OPEN_RETRIES, QUEUE_GAP, SEQUENCE_GAP},
    options::Options,
    state::{
        StoreState,
        ledger::{Ledger, Positions},
    },
    stats::Stats,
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
    #[error("{file} has unsupported storage format {found} (expected {reads})")]
    UnknownFormat {
        /// Name of the file.
        file: String,
        /// The format version of the file.
        found: u8,
        /// The format version that this release supports.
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
    /// New name of the file.
    pub file: String,
    /// Reason why the file was set aside.
    pub why: String,
    /// Number of sound rows in the file.
    pub rows: u64,
}

/// Suffix for the name of a file that is set aside. A number follows.
const ASIDE: &str = ".damaged-";

/// Result of opening a store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Number of open segments.
    pub segments: u64,
    /// Number of live messages, each counted once.
    pub messages: u64,
    /// Number of damaged rows.
    pub damaged: u64,
    /// Messages whose records were lost to damage. After a crash, the last ones of a queue leave no trace if they were
    /// in the newest file.
    pub lost: Positions,
    /// Files that did not open and were set aside.
    pub set_aside: Vec<SetAside>,
    /// Number of remaining files that earlier starts have set aside.
    pub left_aside: u64,
    /// Names of missing files that the store did not remove.
    pub missing: Vec<String>,
    /// True if the store was not closed before.
    pub was_unclean: bool,
    /// Incarnation of the store. Goes up by one after a start that may have lost acknowledged data.
    pub incarnation: u64,
}

impl Report {
    /// Returns the number of lost messages, counted once for each queue, or the number of damaged rows if that is higher.
    #[must_use]
    pub fn messages_lost(&self) -> u64 {
        self.lost.values().map(RangeSet::len).sum::<u64>().max(self.damaged)
    }

    /// Returns the number of files with possible losses: files that were set aside or are missing.
    #[must_use]
    pub fn files_damaged(&self) -> u64 {
        (self.set_aside.len() + self.missing.len()) as u64
    }
}

/// Result of the recovery, from which the writer continues.
pub(crate) struct Recovered {
    pub(crate) opener: Opener,
    pub(crate) segments: BTreeMap<u64, Arc<Segment>>,
    /// Tail of the journal: the continuation of the newest segment.
    pub(crate) tail: RowMap,
    pub(crate) state: StoreState,
    pub(crate) ledger: Ledger,
    pub(crate) next_sequence: u64,
    /// Sequence number of the last row that was found.
    pub(crate) last_sequence: u64,
    pub(crate) next_queue: u32,
    pub(crate) report: Report,
    pub(crate) manifest: Manifest,
    /// Bytes that the rows of the newest segment take.
    pub(crate) active_bytes: u64,
    /// Rows of the journal with which a fresh segment has begun.
    fresh_weight: Weight,
    /// Segments with damaged rows, and the number of these rows.
    pub(crate) suspects: BTreeMap<u64, u64>,
    /// Segments that were not read, because they have a summary.
    pub(crate) summaries: BTreeMap<u64, Head>,
    /// Index of the newest segment.
    pub(crate) indexes: Indexes,
}

/// Result of the recovery before any message is visited.
pub(crate) struct Gathered {
    pub(crate) recovered: Recovered,
    /// True if the recovery has started a fresh segment.
    is_fresh: bool,
    /// Number of damaged rows that were known before.
    known_damaged: u64,
}

pub(crate) fn recover(
    disk: &Arc<dyn Disk>,
    options: &Options,
    stats: &Arc<Stats>,
    takes_runs: bool,
    visit: &mut dyn FnMut(&StoreState, ScanItem<'_>),
) -> Result<Recovered, OpenError> {
    let names = disk.list().map_err(OpenError::Disk)?;
    let summarized: Vec<u64> =
        names.iter().filter(|_| takes_runs).filter_map(|name| summary::number_of(name)).collect();
    let Gathered { mut recovered, is_fresh, known_damaged } = gather(disk, options, stats, &summarized)?;
    if let Err(error) = remove_summaries(&**disk, &recovered.summaries) {
        tracing::debug!(%error, "failed to remove unused segment summaries");
    }
    recovered.show(visit)?;
    if !is_fresh && recovered.report.damaged > known_damaged {
        recovered.report.incarnation += 1;
        let number = recovered.segments.keys().next_back().map_or(1, |newest| newest + 1);
        recovered.begin_fresh(number, &[])?;
        if let Some((number, segment)) = recovered.segments.last_key_value() {
            recovered.ledger.add_segment(*number, segment.about.base);
            recovered.ledger.weigh(*number, recovered.fresh_weight);
        }
        recovered.ledger.checkpointed(recovered.next_sequence);
        recovered.report.segments = recovered.segments.len() as u64;
    }
    recovered.list();
    Ok(recovered)
}

/// Performs all steps of the recovery but the last. Tries the summaries of the `summarized` segments.
pub(crate) fn gather(
    disk: &Arc<dyn Disk>,
    options: &Options,
    stats: &Arc<Stats>,
    summarized: &[u64],
) -> Result<Gathered, OpenError> {
    let mut opener = Opener::new(Arc::clone(disk), Arc::clone(stats), options.segment_bytes(), 0);
    let names = disk.list().map_err(OpenError::Disk)?;
    let numbers = segment_numbers(&names);
    let known = read_salt(&**disk)?;
    opener.salt = known.unwrap_or(0);
    let is_sealed = |number: &&u64| numbers.binary_search(number).is_ok_and(|index| index + 1 < numbers.len());
    let read_head = |number: &u64| Some((*number, summary::read(&opener, *number).ok()?.head));
    let mut summaries = summarized.iter().filter(is_sealed).filter_map(read_head).collect();
    let Sources { opened, mut refused } = sources::open_all(&mut opener, known, &numbers, &mut summaries)?;
    // Only now is the folder known to be of this format.
    remove_unfinished(&**disk, &names);
    if known.is_none() {
        identity::write(&**disk, opener.salt).map_err(|error| OpenError::Unwritable(error.to_string()))?;
    }
    let unreadable = |source| OpenError::Unreadable { file: manifest::NAME.to_owned(), source };
    let (manifest, listed) = Manifest::read(&**disk, opener.salt).map_err(unreadable)?;
    let left_aside = names.iter().filter(|name| name.contains(ASIDE)).count() as u64;
    let mut report = Report { missing: missing(&listed.numbers, &names), left_aside, ..Report::default() };
    let last = last_of(&opened, &refused);
    let tail = read_journal(&opener, last, &mut refused, &mut report)?;
    report.was_unclean = last.is_some_and(|(_, kind)| kind != Some(Kind::Clean));
    let last = tail.keys().next_back().copied().or(last.map(|(last, _)| last));
    let mirror = mirror::read(&opener);
    let is_file_damaged = !refused.is_empty() || !report.missing.is_empty();
    // The last commits of the journal look like unfinished ones if they are damaged. The second copy knows better.
    let lacks_commits = mirror.last_sequence() > last.unwrap_or(0);
    report.damaged += u64::from(lacks_commits && !is_file_damaged);
    let has_lost = is_file_damaged || report.damaged > 0;
    let useful_mirror = Some(&mirror).filter(|mirror| has_lost && !is_superseded(mirror, &opened, &refused));
    let found: Vec<&Salvaged> = refused.iter().map(|file| &file.found).chain(useful_mirror).collect();
    let state = rebuild(&opened, &found, &tail, opener.seal(), &mut report);
    if has_lost {
        // The state may hold messages again that the summaries have left out as done.
        remove_summaries(&**disk, &BTreeMap::new()).map_err(|error| OpenError::Unwritable(error.to_string()))?;
    }
    let is_usable = |number: &u64| summary::read(&opener, *number).is_ok_and(|summary| !summary.is_outdated(&state));
    // The segments that the state is rebuilt from must be verified, or corrupt deltas would go unnoticed.
    let verified_from = last_snapshot(&opened).map_or(0, |about| about.number);
    let usable: Vec<u64> = summaries.range(..verified_from).map(|(number, _)| *number).filter(is_usable).collect();
    if usable.len() < summaries.len() {
        drop((opened, refused, mirror, state));
        return gather(disk, options, stats, &usable);
    }
    let last = last.max(lacks_commits.then(|| mirror.last_sequence()));
    let needs_fresh = opened.is_empty() || has_lost;
    let abouts = || opened.values().map(|segment| &segment.about).chain(found.iter().flat_map(|file| &file.about));
    report.incarnation = abouts().map(|about| about.incarnation).max().unwrap_or(0) + u64::from(has_lost);
    let next_queue = abouts().map(|about| about.next_queue).max().unwrap_or(0).max(state.next_id());
    let next_queue = next_queue.saturating_add(if has_lost { QUEUE_GAP } else { 0 });
    // The sequence numbers of a missing segment are skipped as well, in case the file turns up again.
    let used = if report.missing.is_empty() { 0 } else { listed.next_sequence + SEQUENCE_GAP };
    let known_damaged = opened.values().next_back().map_or(0, |segment| segment.about.damaged);
    let mut recovered = Recovered {
        opener,
        segments: opened,
        tail,
        state,
        ledger: Ledger::default(),
        next_sequence: last.map_or(1, |last| (last + 1).max(used) + SEQUENCE_GAP),
        last_sequence: last.unwrap_or(0),
        next_queue,
        report,
        manifest,
        active_bytes: 0,
        fresh_weight: Weight::default(),
        suspects: BTreeMap::new(),
        summaries,
        indexes: Indexes::default(),
    };
    if needs_fresh {
        recovered.begin_fresh(numbers.last().max(listed.numbers.last()).map_or(1, |newest| newest + 1), &refused)?;
    }
    recovered.set_aside(refused)?;
    recovered.report.segments = recovered.segments.len() as u64;
    Ok(Gathered { recovered, is_fresh: needs_fresh, known_damaged })
}

/// Returns the description of the newest segment that has a snapshot.
pub(crate) fn last_snapshot(segments: &BTreeMap<u64, Arc<Segment>>) -> Option<&About> {
    segments.values().map(|segment| &segment.about).rfind(|about| about.parts.is_some())
}

/// Removes all summaries but those that `stay`.
fn remove_summaries(disk: &dyn Disk, stay: &BTreeMap<u64, Head>) -> io::Result<()> {
    let mut names = disk.list()?;
    names.retain(|name| summary::number_of(name).is_some_and(|number| !stay.contains_key(&number)));
    names.iter().try_for_each(|name| disk.remove(name))?;
    if names.is_empty() { Ok(()) } else { disk.sync() }
}

/// Returns the salt of the store; `None` if no file vouches for it.
pub(crate) fn read_salt(disk: &dyn Disk) -> Result<Option<u64>, OpenError> {
    match identity::read(disk) {
        Ok(Identity::Salt(salt)) => Ok(Some(salt)),
        Ok(Identity::Missing) => Ok(None),
        Ok(Identity::UnknownFormat(found)) => Err(sources::unknown_format(identity::NAME, found)),
        Err(source) => Err(OpenError::Unreadable { file: identity::NAME.to_owned(), source }),
    }
}

/// Returns true if a later segment than that of the second copy has a whole snapshot. Such a snapshot may have changes
/// that the deltas of the copy would undo.
fn is_superseded(mirror: &Salvaged, opened: &BTreeMap<u64, Arc<Segment>>, refused: &[Refused]) -> bool {
    let Some(own) = &mirror.about else { return false };
    let is_later = |about: &About| about.number > own.number && about.parts.is_some();
    let is_later_and_whole =
        |file: &Refused| file.found.about.as_ref().is_some_and(is_later) && file.found.snapshot().is_some();
    opened.values().any(|segment| is_later(&segment.about)) || refused.iter().any(is_later_and_whole)
}

/// Returns the journal's rows after the `last` row of the segments, and reports losses. Older rows join the salvaged
/// rows of a damaged segment.
pub(crate) fn read_journal(
    opener: &Opener,
    last: Option<LastRow>,
    refused: &mut [Refused],
    report: &mut Report,
) -> Result<RowMap, OpenError> {
    let (covered, kind) = last.unwrap_or((0, None));
    let replayed = journal::replay(&*opener.disk, opener.salt, covered);
    let Replayed { tail, older, damaged, exists, has_label } =
        replayed.map_err(|source| OpenError::Unreadable { file: journal::NAME.to_owned(), source })?;
    if let Some(newest) = refused.last_mut() {
        newest.found.journaled = older;
    }
    let was_in_use = kind == Some(Kind::Checkpoint);
    if was_in_use && !exists {
        report.missing.push(journal::NAME.to_owned());
    }
    let is_spoilt = was_in_use && exists && !has_label;
    let places = damaged + u64::from(is_spoilt);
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

/// Removes the segments whose making was interrupted.
fn remove_unfinished(disk: &dyn Disk, names: &[String]) {
    for name in names.iter().filter(|name| segment::is_unfinished(name)) {
        tracing::info!(file = name, "removing empty, partially created segment");
        if let Err(error) = disk.remove(name) {
            tracing::warn!(file = name, %error, "failed to remove partially created segment");
        }
    }
}

/// Returns the numbers of the segments among the files, in ascending order.
fn segment_numbers(names: &[String]) -> Vec<u64> {
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment::number_of(name)).collect();
    numbers.sort_unstable();
    numbers
}

/// Returns the file names of listed segments that are missing. A segment that was set aside before the manifest was
/// updated exists under another name, and does not count as missing.
pub(crate) fn missing(listed: &[u64], names: &[String]) -> Vec<String> {
    let is_there = |file: &str| names.iter().any(|name| name.strip_prefix(file).is_some_and(is_whole_or_aside));
    listed.iter().map(|number| segment::name_of(*number)).filter(|file| !is_there(file)).collect()
}

fn is_whole_or_aside(suffix: &str) -> bool {
    suffix.is_empty() || suffix.starts_with(ASIDE)
}

/// Sequence number and kind of the last row in the segments. The kind is `None` if it is not known.
pub(crate) type LastRow = (u64, Option<Kind>);

/// Returns the last row of a segment.
pub(crate) fn last_row(segment: &Segment) -> LastRow {
    let last = segment.last().ok().flatten();
    last.map_or((segment.about.base.saturating_sub(1), None), |(last, kind)| (last, Some(kind)))
}

/// Returns the last row of all segments.
fn last_of(opened: &BTreeMap<u64, Arc<Segment>>, refused: &[Refused]) -> Option<LastRow> {
    let of_opened = opened.values().map(|segment| last_row(segment));
    let of_refused = refused.iter().map(|file| (file.found.last_sequence(), None));
    of_opened.chain(of_refused).max_by_key(|(last, _)| *last)
}

/// Bytes that a segment has beside its rows.
const SEGMENT_SLACK_BYTES: u64 = 1 << 20;

impl Recovered {
    /// Returns the first sequence number that no segment has.
    fn journal_from(&self) -> u64 {
        self.tail.first_key_value().map_or(self.next_sequence, |(first, _)| *first)
    }

    fn begin_fresh(&mut self, number: u64, refused: &[Refused]) -> Result<(), OpenError> {
        let rescue = Rescue::new(refused.iter().map(|file| &file.found), &self.segments, &self.state);
        let mut batches = rescue.peekable();
        for number in number.. {
            self.begin_with(number, &mut batches)?;
            if batches.peek().is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Starts a segment with as many of the batches as fit.
    fn begin_with(&mut self, number: u64, batches: &mut Peekable<Rescue<'_>>) -> Result<(), OpenError> {
        let unwritable = |error: segment::SegmentError| OpenError::Unwritable(error.to_string());
        let snapshot = self.state.snapshot();
        let about = About {
            salt: self.opener.salt,
            number,
            base: self.journal_from(),
            parts: Some(snapshot.len() as u32),
            incarnation: self.report.incarnation,
            next_queue: self.next_queue,
            damaged: self.suspects.values().sum(),
        };
        // The segment takes the place of the journal, whose deltas may be older than changes in the snapshot.
        let mut tail = std::mem::take(&mut self.tail);
        if !tail.is_empty() {
            tail.retain(|_, row| matches!(Kind::of(row), Some(Kind::Message | Kind::Head | Kind::Chunk)));
            tail.insert(self.next_sequence, self.opener.seal().row(Kind::Commit, self.next_sequence, &[]));
            self.next_sequence += 1;
        }
        let stream: Vec<_> = tail.iter().map(|(sequence, row)| (*sequence, row.as_slice())).collect();
        let rows = Rows { stream: &stream, kept: &[] };
        let snapshot_bytes: u64 = snapshot.iter().map(|body| row_cost(body.len())).sum();
        // A record can be longer than a segment if the budget was larger when the record was written. redb needs as
        // much space again for a commit.
        let needed = batches.peek().map_or(0, |batch| batch.cost);
        let len_max = self.opener.len_max;
        self.opener.len_max = len_max.max((needed + snapshot_bytes) * 2 + SEGMENT_SLACK_BYTES);
        let mut made = self.opener.make(about.clone(), &snapshot, rows, ACTIVE_CACHE_BYTES);
        if matches!(made, Err(segment::SegmentError::DiskFull)) {
            reserve::remove(&*self.opener.disk);
            made = self.opener.make(about, &snapshot, rows, ACTIVE_CACHE_BYTES);
        }
        self.opener.len_max = len_max;
        let (segment, weight) = made.map_err(unwritable)?;
        self.fresh_weight = weight;
        let mut room = (segment.room() / 8 * 7).saturating_sub(snapshot_bytes + weight.file_bytes);
        while let Some(batch) = batches.next_if(|batch| batch.cost <= room) {
            let kept: Vec<_> = batch.rows.iter().map(|(sequence, row)| (*sequence, row.as_slice())).collect();
            let weight = segment.append(Rows { stream: &[], kept: &kept }).map_err(unwritable)?;
            room = room.saturating_sub(weight.file_bytes);
        }
        self.segments.insert(number, Arc::new(segment));
        Ok(())
    }

    /// Renames the files that did not open. Their live records are already in a fresh segment.
    fn set_aside(&mut self, refused: Vec<Refused>) -> Result<(), OpenError> {
        let disk = &self.opener.disk;
        for Refused { name, why, found, .. } in refused {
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
    fn list(&mut self) {
        let numbers: Vec<u64> = self.segments.keys().copied().collect();
        let Opener { disk, salt, .. } = &self.opener;
        if let Err(error) = self.manifest.write(&**disk, *salt, &numbers, self.next_sequence) {
            tracing::warn!(%error, "failed to write segment manifest");
        }
    }

    pub(crate) fn show(&mut self, visit: &mut dyn FnMut(&StoreState, ScanItem<'_>)) -> Result<(), OpenError> {
        for (number, segment) in &self.segments {
            self.ledger.add_segment(*number, segment.about.base);
        }
        self.ledger.checkpointed(self.journal_from());
        let mut cursors = Cursor::all(&self.ledger, &self.summaries, &self.tail, self.journal_from());
        let files = StoppedFiles { opener: &self.opener, segments: &self.segments };
        let newest = self.ledger.segments().last().unwrap_or(0);
        let mut show = Visitor::new(&self.state, Some(&mut self.ledger), &mut self.report, visit);
        show.index = Some((newest, self.indexes.building(newest)));
        self.suspects = show.all(&mut cursors, &files, self.opener.seal())?;
        for (number, head) in &self.summaries {
            self.ledger.weigh(*number, head.weight);
            self.ledger.recount(*number, head.live);
        }
        self.report.messages = self.ledger.total().records;
        if self.report.files_damaged() > 0 || self.report.damaged > 0 {
            self.report.lost = self.state.lost(&self.ledger);
        }
        cursors.iter().for_each(|cursor| self.ledger.weigh(cursor.number, cursor.weight));
        let of_newest = cursors.iter().filter(|cursor| Some(cursor.number) == self.ledger.segments().last());
        self.active_bytes = of_newest.map(|cursor| cursor.weight.file_bytes).sum();
        Ok(())
    }
}

/// Files of a store that does not run yet.
struct StoppedFiles<'r> {
    opener: &'r Opener,
    segments: &'r BTreeMap<u64, Arc<Segment>>,
}

impl Files for StoppedFiles<'_> {
    fn fill(&self, cursor: &mut Cursor) -> Result<(), OpenError> {
        if cursor.is_of_summary() {
            let unreadable = |source| OpenError::Unreadable { file: summary::name_of(cursor.number), source };
            // The start has read the file before, and found it sound.
            let read = || summary::read(self.opener, cursor.number);
            let summary = (0..OPEN_RETRIES).fold(read(), |result, _| result.or_else(|_| read()));
            cursor.take_entries(summary.map_err(unreadable)?.entries);
            return Ok(());
        }
        let file = segment::name_of(cursor.number);
        let read = cursor.read(&self.segments[&cursor.number]);
        read.map_err(|error| OpenError::Unreadable { file, source: io::Error::other(error.to_string()) })
    }
}
