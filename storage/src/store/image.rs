//! Images: the content of a running store at one moment, for a backup (docs/design/storage.md#backups).
//!
//! Nothing is copied on the disk. The writer copies the state and the journal's rows between two commits. All other
//! rows never change, so the image reads them from the store's own files, in short transactions. A file that the store
//! removes in the meantime stays open until the image has read it. The store never waits for an image: if such files
//! need more room than is free, the image is abandoned.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::Ordering::Relaxed, mpsc::sync_channel},
    time::Duration,
};

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use super::{
    image_hold::{Held, ImageHold},
    shared::Shared,
    writer::{Job, stream::Stream},
};
use crate::{
    disk::Disk,
    files::{
        run::ScanItem,
        segment::{Segment, name_of},
    },
    format::{message::Stored, record::Seal},
    history,
    limits::{IMAGE_REREADS, REREAD_PAUSE},
    recover::{
        OpenError, Report,
        scan::{Cursor, Files, Visitor},
    },
    state::StoreState,
};

const STOPPED: &str = "store is closed";

type Hold = ImageHold<Segment>;

/// Content of a store at one moment: the same that a start would find after a kill at that moment.
#[derive(Debug)]
pub struct Image {
    shared: Arc<Shared>,
    hold: Arc<Hold>,
    seal: Seal,
    state: StoreState,
    report: Report,
    cursors: Vec<Cursor>,
    /// Number of positions at which queues hold a record.
    held: u64,
}

/// Control over an image that another thread reads. Dropping the handle abandons the image.
#[derive(Debug)]
pub struct ImageHandle {
    shared: Arc<Shared>,
    hold: Arc<Hold>,
}

/// Segments of a running store, as an image reads them.
struct RunningFiles<'i> {
    shared: &'i Shared,
    hold: &'i Hold,
}

impl Image {
    /// Calls `visit` for every message that a queue holds, like [`Reading::visit`](crate::offline::Reading::visit).
    /// `visit` may block. Must not be called twice.
    ///
    /// # Errors
    /// Fails if the image was abandoned, or if a file cannot be read.
    pub fn visit(&mut self, visit: &mut dyn FnMut(&StoreState, Stored<'_>)) -> Result<(), OpenError> {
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
        Visitor::new(state, None, report, &mut visit).all(cursors, &RunningFiles { shared, hold }, *seal)?;
        // A segment under repair shows only its sound rows.
        report.damaged = report.damaged.max(unseen);
        Ok(())
    }

    /// Returns the state of all queues.
    #[must_use]
    pub const fn state(&self) -> &StoreState {
        &self.state
    }

    /// Returns the incarnation, and after [`visit`](Self::visit) the numbers of messages and of damaged rows.
    #[must_use]
    pub const fn report(&self) -> &Report {
        &self.report
    }

    /// Returns the files of the logs. They may have records that are newer than the image.
    #[must_use]
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(LogFiles(Arc::clone(&self.hold)))
    }
}

impl ImageHandle {
    /// Lets the store commit again. Returns false if the store has not paused until now.
    pub fn resume(&self) -> bool {
        let was_paused = self.hold.held.lock().paused_until.take().is_some();
        self.shared.tell_writer(|_| {});
        was_paused
    }

    /// Returns the bytes that were read, and an estimate of all bytes.
    #[must_use]
    pub fn progress(&self) -> (u64, u64) {
        let total = self.hold.total_bytes.load(Relaxed);
        (self.hold.read_bytes.load(Relaxed).min(total), total)
    }

    /// Checks that the image was not abandoned.
    ///
    /// # Errors
    /// Returns the reason otherwise.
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

/// Takes an image, as [`Store::image`](crate::Store::image) describes.
pub(super) fn take(shared: &Arc<Shared>, pause: Duration) -> io::Result<(Image, ImageHandle)> {
    let (answer, answered) = sync_channel(1);
    shared.send_job(Job(Box::new(move |stream| {
        // The caller waits for the answer.
        let _ = answer.try_send((take_between_commits(stream, pause), Arc::clone(&stream.opener.disk)));
    })));
    let (image, disk) = answered.recv().map_err(|_| io::Error::other(STOPPED))?;
    let handle = ImageHandle { shared: Arc::clone(shared), hold: Arc::clone(&image.hold) };
    // Records leave the store only after a file has them, so files that are opened later lack none.
    image.hold.open_log_files(&*disk)?;
    Ok((image, handle))
}

fn take_between_commits(stream: &mut Stream, pause: Duration) -> Image {
    let tail = stream.journal.tail.read();
    // A later checkpoint writes only some rows of the journal to the segment.
    let end = tail.first_key_value().map_or(stream.next_sequence, |(first, _)| *first);
    let cursors = Cursor::all(&stream.ledger, &BTreeMap::new(), &tail, end);
    drop(tail);
    let state = stream.state.clone();
    let paused_until = Some(stream.now + pause);
    let held = Held { unread: stream.ledger.segments().collect(), paused_until, ..Held::nothing() };
    let total_bytes = stream.ledger.total().bytes.into();
    let hold = Arc::new(Hold { held: Mutex::new(held), total_bytes, read_bytes: 0.into() });
    stream.images.push(Arc::clone(&hold));
    let report = Report { incarnation: stream.incarnation, ..Report::default() };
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

impl Hold {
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

    /// Returns a segment; `None` while the writer reopens the segment.
    fn segment(&self, shared: &Shared, number: u64) -> io::Result<Option<Arc<Segment>>> {
        if shared.pending.lock().is_stopped {
            return Err(io::Error::other(STOPPED));
        }
        let in_store = shared.segments.read().get(&number).cloned();
        let held = self.held.lock();
        held.check()?;
        Ok(in_store.or_else(|| held.removed.get(&number).cloned()))
    }
}

impl Files for RunningFiles<'_> {
    /// Keeps neither a transaction nor the segment, because the writer reopens segments.
    fn fill(&self, cursor: &mut Cursor) -> Result<(), OpenError> {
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

/// Files of logs that were open when the image was taken, as a disk that can only be read.
#[derive(Debug)]
struct LogFiles(Arc<Hold>);

#[derive(Debug)]
struct LogFile {
    file: Arc<dyn StorageBackend>,
    hold: Arc<Hold>,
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
