//! Merges the parts of a cluster backup into the lines of a single dump, in which each replicated item appears once.
//!
//! Each session and queue is taken from a single part, along with its positions and progress in that part. Messages
//! found only in other parts are appended. The file is read three times, and no payloads are held in memory.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    io::BufRead,
    path::Path,
};

use primer::frontend::storage::RangeSet;

use super::{
    DumpError,
    format::{DumpDestination, DumpLine, DumpedMessage, Header},
    gzip::open_file,
    lines::LineReader,
    queue_lines::DumpedQueue,
};

/// Callback that receives a line and its line number in the file.
pub(super) type LineCallback<'t> = &'t mut dyn FnMut(DumpLine<'_>, u64) -> Result<(), DumpError>;

type FileLines = LineReader<Box<dyn BufRead>>;

/// Tracks which part supplies each item, and which lines have already been taken.
#[derive(Default)]
pub(super) struct PartMerger {
    parts: usize,
    /// Highest incarnation across all parts.
    pub(super) incarnation: u64,
    pub(super) skipped: u64,
    sessions: HashMap<String, Replica>,
    queues: HashMap<String, Replica>,
    /// Stamp and part of the newest retained message on each topic.
    retained: HashMap<String, (Option<(u64, u64)>, usize)>,
    tables: HashSet<String>,
    rows: HashSet<(String, String)>,
    /// Next position for a retained message.
    own_next: u64,
}

/// One part's copy of a session or queue.
#[derive(Default)]
struct Replica {
    part: usize,
    /// Epoch and last connection time; both zero for a queue.
    served: (u64, u64),
    messages: u64,
    /// First position after all those that the part uses.
    next: u64,
    /// Numbers of the messages taken so far, by writer.
    taken: HashMap<u64, RangeSet>,
}

/// Reads the logs in one part.
struct LogReader {
    lines: FileLines,
    /// Name of the current log and offset of the current record. The offset is `None` on the log's own line.
    at: (String, Option<u64>),
    next_offset: u64,
    epoch: Option<u64>,
}

impl PartMerger {
    /// Verifies all parts of a file and chooses among their replicas.
    pub(super) fn read(path: &Path) -> Result<Self, DumpError> {
        let mut union = Self::default();
        let mut next = Some(LineReader::begin_part(open_file(path)?)?);
        while let Some((mut lines, Header { incarnation, .. })) = next {
            union.choose(&mut lines)?;
            union.parts += 1;
            union.incarnation = union.incarnation.max(incarnation);
            union.skipped += lines.skipped;
            next = lines.next_part()?;
        }
        Ok(union)
    }

    /// Passes the merged lines to `take`.
    pub(super) fn visit(mut self, path: &Path, take: LineCallback<'_>) -> Result<(), DumpError> {
        let mut next = Some(LineReader::begin_part(open_file(path)?)?);
        let mut part = 0;
        while let Some((mut lines, _)) = next {
            while let Some((mut line, number)) = lines.next_numbered()? {
                if self.take_chosen(part, &mut line) {
                    take(line, number)?;
                }
            }
            part += 1;
            next = lines.next_part()?;
        }
        let mut readers = Vec::new();
        for part in 0..self.parts {
            readers.extend(self.visit_missing_messages(part, open_part(path, part)?, take)?);
        }
        visit_logs(readers, take)
    }

    fn choose(&mut self, lines: &mut FileLines) -> Result<(), DumpError> {
        let part = self.parts;
        let mut sessions: HashMap<String, Replica> = HashMap::new();
        let mut queues: HashMap<String, Replica> = HashMap::new();
        while let Some(line) = lines.next()? {
            match line {
                DumpLine::Session(session) => {
                    let served = session.served.unwrap_or_default();
                    sessions.insert(session.client_id, Replica { part, served, ..Replica::default() });
                }
                DumpLine::Queue(queue) => {
                    let next = first_unused(&queue);
                    queues.insert(queue.name, Replica { part, next, ..Replica::default() });
                }
                DumpLine::Message(DumpedMessage { topic, to, .. }) => to.into_iter().for_each(|to| match to {
                    DumpDestination::Session { client_id, position, .. } => {
                        count(sessions.get_mut(&client_id), position);
                    }
                    DumpDestination::Queue(place) => count(queues.get_mut(&place.name), place.position),
                    DumpDestination::Retained { stamp, .. } => {
                        let newest = self.retained.entry(topic.to_string()).or_insert((stamp, part));
                        if stamp > newest.0 {
                            *newest = (stamp, part);
                        }
                    }
                }),
                _ => {}
            }
        }
        keep_best_replicas(&mut self.sessions, sessions);
        keep_best_replicas(&mut self.queues, queues);
        Ok(())
    }

    /// Filters a line down to the items for which this part was chosen. Returns false if nothing is left.
    fn take_chosen(&mut self, part: usize, line: &mut DumpLine<'_>) -> bool {
        let is_chosen = |replica: Option<&Replica>| replica.is_some_and(|replica| replica.part == part);
        match line {
            DumpLine::Session(session) => is_chosen(self.sessions.get(&session.client_id)),
            DumpLine::Queue(queue) => is_chosen(self.queues.get(&queue.name)),
            // Most tables and rows are the same on all nodes. For the rest, the first node wins.
            DumpLine::Table(table) => self.tables.insert(table.name.to_string()),
            DumpLine::Row(row) => self.rows.insert((row.table.to_string(), row.key.to_string())),
            DumpLine::Message(DumpedMessage { topic, to, .. }) => {
                to.retain_mut(|to| self.take_chosen_destination(part, topic, to));
                !to.is_empty()
            }
            DumpLine::Log(_) | DumpLine::Record(_) | DumpLine::PrimerDump(_) | DumpLine::End(_) => false,
        }
    }

    fn take_chosen_destination(&mut self, part: usize, topic: &str, to: &mut DumpDestination) -> bool {
        let (replica, message_id) = match to {
            DumpDestination::Session { client_id, message_id, .. } => (self.sessions.get_mut(client_id), *message_id),
            DumpDestination::Queue(place) => (self.queues.get_mut(&place.name), place.message_id),
            DumpDestination::Retained { .. } if self.retained.get(topic).is_none_or(|newest| newest.1 != part) => {
                return false;
            }
            DumpDestination::Retained { position, .. } => {
                *position = self.own_next;
                self.own_next += 1;
                return true;
            }
        };
        let Some(replica) = replica.filter(|replica| replica.part == part) else { return false };
        replica.take(message_id);
        true
    }

    /// Emits the part's messages that are missing from the chosen replicas. Returns a reader for the part's logs.
    fn visit_missing_messages(
        &mut self,
        part: usize,
        mut lines: FileLines,
        take: LineCallback<'_>,
    ) -> Result<Option<LogReader>, DumpError> {
        while let Some((line, number)) = lines.next_numbered()? {
            match line {
                DumpLine::Message(mut message) => {
                    message.to.retain_mut(|to| self.take_if_missing(part, to));
                    if !message.to.is_empty() {
                        take(DumpLine::Message(message), number)?;
                    }
                }
                DumpLine::Log(log) => {
                    let next_offset = log.next_offset;
                    let epoch = log.epoch;
                    let at = (log.name, None);
                    return Ok(Some(LogReader { lines, at, next_offset, epoch }));
                }
                _ => {}
            }
        }
        Ok(None)
    }

    /// Repositions a destination after the chosen replica's messages. Returns false if the replica already has the
    /// message.
    fn take_if_missing(&mut self, part: usize, to: &mut DumpDestination) -> bool {
        let (replica, message_id, position) = match to {
            DumpDestination::Session { client_id, message_id, position, packet_id, .. } => {
                *packet_id = None; // the chosen replica may use the identifier for another message
                (self.sessions.get_mut(client_id), *message_id, position)
            }
            DumpDestination::Queue(place) => (self.queues.get_mut(&place.name), place.message_id, &mut place.position),
            DumpDestination::Retained { .. } => return false,
        };
        let Some(replica) = replica.filter(|replica| replica.part != part) else { return false };
        let is_missing = replica.take(message_id);
        if is_missing {
            *position = replica.next;
            replica.next = replica.next.saturating_add(1);
        }
        is_missing
    }
}

impl Replica {
    /// Records a message. Returns false if it was already taken. A message without an ID has no copies.
    fn take(&mut self, message_id: Option<(u64, u64)>) -> bool {
        let Some((writer, number)) = message_id else { return true };
        let numbers = self.taken.entry(writer).or_default();
        let is_new = !numbers.contains(number);
        numbers.insert(number, number);
        is_new
    }
}

impl LogReader {
    /// Advances to the next line. Returns `None` at the end of the part.
    fn advance(mut self) -> Result<Option<Self>, DumpError> {
        match self.lines.next()? {
            Some(DumpLine::Log(log)) => {
                self.next_offset = log.next_offset;
                self.epoch = log.epoch;
                self.at = (log.name, None);
            }
            Some(DumpLine::Record(record)) => self.at.1 = Some(record.offset),
            _ => return Ok(None),
        }
        Ok(Some(self))
    }

    /// Ranks the current line against the corresponding lines in other parts. The highest rank wins.
    ///
    /// A former head may still hold uncommitted records at offsets that a later chain has reused. The log's own line is
    /// taken from the longest replica, so that all records fit.
    fn rank(&self) -> (Option<u64>, u64) {
        let is_record = self.at.1.is_some();
        (self.epoch.filter(|_| is_record), self.next_offset)
    }
}

/// Merges the logs of all parts, which are sorted by name and offset.
fn visit_logs(mut readers: Vec<LogReader>, take: LineCallback<'_>) -> Result<(), DumpError> {
    while let Some(first) = readers.iter().min_by_key(|reader| (&reader.at, Reverse(reader.rank()))) {
        take(first.lines.current()?, first.lines.number)?;
        let at = first.at.clone();
        let advanced =
            readers.into_iter().map(|reader| if reader.at == at { reader.advance() } else { Ok(Some(reader)) });
        readers = advanced.filter_map(Result::transpose).collect::<Result<_, _>>()?;
    }
    Ok(())
}

/// Opens the part with the given zero-based index.
fn open_part(path: &Path, part: usize) -> Result<FileLines, DumpError> {
    let (mut lines, _) = LineReader::begin_part(open_file(path)?)?;
    for _ in 0..part {
        lines.check()?;
        let cut_off = DumpError::CutOff { line: lines.number };
        (lines, _) = lines.next_part()?.ok_or(cut_off)?;
    }
    Ok(lines)
}

fn count(replica: Option<&mut Replica>, position: u64) {
    if let Some(replica) = replica {
        replica.messages += 1;
        replica.next = replica.next.max(position.saturating_add(1));
    }
}

/// Prefers the node that had the last connection, since it knows which messages are in flight, and then the longest
/// backlog.
fn keep_best_replicas(chosen: &mut HashMap<String, Replica>, others: HashMap<String, Replica>) {
    let rank = |replica: &Replica| (replica.served, replica.messages);
    for (name, other) in others {
        if chosen.get(&name).is_none_or(|known| rank(&other) > rank(known)) {
            chosen.insert(name, other);
        }
    }
}

/// Returns the first position that all of a queue's groups will treat as a new message.
fn first_unused(queue: &DumpedQueue) -> u64 {
    let group_positions = queue.groups.iter().flat_map(|group| {
        let done = group.done.iter().map(|(_, last)| *last);
        let delivered = group.deliveries.iter().map(|(position, _)| *position);
        done.chain(delivered).map(|position| position.saturating_add(1)).chain([group.from])
    });
    group_positions.fold(queue.next, u64::max)
}
