//! Images: point-in-time views of a running store, used for backups (docs/design/storage.md#backups).
//!
//! Nothing is copied on disk. The writer copies the state and the journal's rows between two commits. All other rows
//! are immutable, so the image reads them from the store's own files in short transactions. A file that the store
//! removes in the meantime stays open until the image has read it. The store never waits for an image, so if such files
//! need more space than is free, the image is abandoned.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::Ordering::Relaxed, mpsc::sync_channel},
    time::Duration,
};

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use super::{
    image_hold::{HeldFiles, ImageHold},
    shared::SharedState,
    writer::{WriterJob, stream::WriteStream},
};
use crate::{
    disk::Disk,
    files::{
        run::ScanItem,
        segment::{Segment, name_of},
    },
    format::{message::StoredMessageView, record::RowSeal},
    history,
    limits::{IMAGE_REREADS, REREAD_PAUSE},
    recover::{
        OpenError, RecoveryReport,
        scan::{CursorSource, MessageVisitor, ScanCursor},
    },
    state::StoreState,
};

const STOPPED: &str = "store is closed";

type SegmentHold = ImageHold<Segment>;

/// A point-in-time view of a store, identical to what startup would find after a kill at that moment.
#[derive(Debug)]
pub struct Image {
    shared: Arc<SharedState>,
    hold: Arc<SegmentHold>,
    seal: RowSeal,
    state: StoreState,
    report: RecoveryReport,
    cursors: Vec<ScanCursor>,
    /// Number of queue positions that hold a record.
    held: u64,
}

/// Controls an image that another thread is reading. Dropping the handle abandons the image.
#[derive(Debug)]
pub struct ImageHandle {
    shared: Arc<SharedState>,
    hold: Arc<SegmentHold>,
}

/// A running store's segments, as read by an image.
struct RunningFiles<'i> {
    shared: &'i SharedState,
    hold: &'i SegmentHold,
}

impl Image {
    /// Calls `visit` for every message that a queue holds, like
    /// [`OfflineStore::visit`](crate::offline::OfflineStore::visit). `visit` may block. Must not be called twice.
    ///
    /// # Errors
    /// Fails if the image was abandoned, or if a file cannot be read.
    pub fn visit(&mut self, visit: &mut dyn FnMut(&StoreState, StoredMessageView<'_>)) -> Result<(), OpenError> {
        let Self { shared, hold, seal, state, report, cursors, held } = self;
        let mut unseen = *held;
        let mut counted = None;
        let mut visit = |state: &StoreState, scan_item: ScanItem<'_>| {
            let ScanItem::Message(stored) = scan_item else { return }; // only summaries have runs
            if counted.replace(stored.sequence) != Some(stored.sequence) {
                hold.read_bytes.fetch_add(stored.len.into(), Relaxed);
            }
            unseen = unseen.saturating_sub(1);
            visit(state, stored);
        };
        MessageVisitor::new(state, None, report, &mut visit).all(cursors, &RunningFiles { shared, hold }, *seal)?;
        // A segment under repair only exposes its intact rows.
        report.damaged = report.damaged.max(unseen);
        Ok(())
    }

    /// Returns the state of all queues.
    #[must_use]
    pub const fn state(&self) -> &StoreState {
        &self.state
    }

    /// Returns the incarnation and, after [`visit`](Self::visit), the message and corrupt row counts.
    #[must_use]
    pub const fn report(&self) -> &RecoveryReport {
        &self.report
    }

    /// Returns the log files. They may contain records that are newer than the image.
    #[must_use]
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(LogFiles(Arc::clone(&self.hold)))
    }
}

impl ImageHandle {
    /// Lets the store resume committing. Returns false if it did not stay paused until now.
    pub fn resume(&self) -> bool {
        let was_paused = self.hold.held.lock().paused_until.take().is_some();
        self.shared.notify_writer(|_| {});
        was_paused
    }

    /// Returns the number of bytes read so far, and an estimate of the total.
    #[must_use]
    pub fn progress(&self) -> (u64, u64) {
        let total = self.hold.total_bytes.load(Relaxed);
        (self.hold.read_bytes.load(Relaxed).min(total), total)
    }

    /// Checks that the image has not been abandoned.
    ///
    /// # Errors
    /// Returns the reason if it has.
    pub fn check(&self) -> io::Result<()> {
        self.hold.held.lock().check()
    }
}

impl Drop for ImageHandle {
    fn drop(&mut self) {
        self.hold.abandon("backup was canceled");
        self.resume();
    }
}

/// Takes an image. See [`Store::image`](crate::Store::image).
pub(super) fn take(shared: &Arc<SharedState>, pause: Duration) -> io::Result<(Image, ImageHandle)> {
    let (answer, answered) = sync_channel(1);
    shared.send_job(WriterJob(Box::new(move |stream| {
        // The caller is waiting for the result.
        let _ = answer.try_send((take_between_commits(stream, pause), Arc::clone(&stream.opener.disk)));
    })));
    let (image, disk) = answered.recv().map_err(|_| io::Error::other(STOPPED))?;
    let handle = ImageHandle { shared: Arc::clone(shared), hold: Arc::clone(&image.hold) };
    // Records only leave the store once they are in a log file, so opening the files later doesn't miss any.
    image.hold.open_log_files(&*disk)?;
    Ok((image, handle))
}

fn take_between_commits(stream: &mut WriteStream, pause: Duration) -> Image {
    let tail = stream.journal.tail.read();
    // A later checkpoint only writes some of the journal's rows to the segment.
    let end = tail.first_key_value().map_or(stream.next_sequence, |(first, _)| *first);
    let cursors = ScanCursor::all(&stream.ledger, &BTreeMap::new(), &tail, end);
    drop(tail);
    let state = stream.state.clone();
    let paused_until = Some(stream.now + pause);
    let held = HeldFiles { unread: stream.ledger.segments().collect(), paused_until, ..HeldFiles::nothing() };
    let total_bytes = stream.ledger.total().bytes.into();
    let hold = Arc::new(SegmentHold { held: Mutex::new(held), total_bytes, read_bytes: 0.into() });
    stream.images.push(Arc::clone(&hold));
    let report = RecoveryReport { incarnation: stream.incarnation, ..RecoveryReport::default() };
    Image {
        shared: Arc::clone(&stream.shared),
        hold,
        seal: stream.seal,
        state,
        report,
        cursors,
        held: stream.ledger.held(),
    }
}

impl SegmentHold {
    fn open_log_files(&self, disk: &dyn Disk) -> io::Result<()> {
        for name in disk.list()?.into_iter().filter(|name| history::read_name(name).is_some()) {
            let file = match disk.open_to_read(&name) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue, // retention was faster
                opened => opened?,
            };
            self.total_bytes.fetch_add(file.len()?, Relaxed);
            self.held.lock().log_files.insert(name, file.into());
        }
        Ok(())
    }

    /// Returns a segment, or `None` while the writer is reopening it.
    fn segment(&self, shared: &SharedState, number: u64) -> io::Result<Option<Arc<Segment>>> {
        if shared.pending.lock().is_stopped {
            return Err(io::Error::other(STOPPED));
        }
        let in_store = shared.segments.read().get(&number).cloned();
        let held = self.held.lock();
        held.check()?;
        Ok(in_store.or_else(|| held.removed.get(&number).cloned()))
    }
}

impl CursorSource for RunningFiles<'_> {
    /// Doesn't hold on to a transaction or the segment, because the writer may reopen segments.
    fn fill(&self, cursor: &mut ScanCursor) -> Result<(), OpenError> {
        let mut why = "failed to open segment".to_owned();
        for _ in 0..IMAGE_REREADS {
            let segment = self.hold.segment(self.shared, cursor.number).map_err(OpenError::Disk)?;
            match segment.map(|segment| cursor.read(&segment)) {
                Some(Ok(())) => return Ok(()),
                Some(Err(error)) => {
                    self.shared.report_error(cursor.number, &error);
                    why = error.to_string();
                }
                None => {}
            }
            std::thread::park_timeout(REREAD_PAUSE);
        }
        Err(OpenError::Unreadable { file: name_of(cursor.number), source: io::Error::other(why) })
    }

    fn release(&self, number: u64) {
        let mut held = self.hold.held.lock();
        held.unread.remove(&number);
        let removed = held.removed.remove(&number);
        drop(held);
        drop(removed); // closes the file, which the writer must not wait for
    }
}

/// A read-only disk containing the log files that were open when the image was taken.
#[derive(Debug)]
struct LogFiles(Arc<SegmentHold>);

#[derive(Debug)]
struct LogFile {
    file: Arc<dyn StorageBackend>,
    hold: Arc<SegmentHold>,
}

fn read_only<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl Disk for LogFiles {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.held.lock().log_files.keys().cloned().collect())
    }

    fn open(&self, name: &str, _create: bool) -> io::Result<Box<dyn StorageBackend>> {
        let held = self.0.held.lock();
        held.check()?;
        let file = held.log_files.get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(LogFile { file, hold: Arc::clone(&self.0) }))
    }

    fn rename(&self, _from: &str, _to: &str) -> io::Result<()> {
        read_only()
    }

    fn remove(&self, _name: &str) -> io::Result<()> {
        read_only()
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

impl StorageBackend for LogFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.hold.read_bytes.fetch_add(out.len() as u64, Relaxed);
        self.file.read(offset, out)
    }

    fn set_len(&self, _len: u64) -> Result<(), BackendError> {
        Ok(read_only()?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, _offset: u64, _data: &[u8]) -> Result<(), BackendError> {
        Ok(read_only()?)
    }
}
