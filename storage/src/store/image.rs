//! Images: the content of a running store at one moment, for a backup (decision 0080).
//!
//! Nothing is copied on the disk. The writer copies the state and the journal's rows between two commits. All other
//! rows never change, so the image reads them from the store's own files, in short transactions. A file that the store
//! removes in the meantime stays open until the image has read it. The store never waits for an image: if such files
//! need more room than is free, the image is abandoned.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::Ordering::Relaxed, mpsc::sync_channel},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use redb::StorageBackend;

use super::{
    Shared, Store,
    image_hold::{Held, ImageHold},
    writer::{Errand, Writer},
};
use crate::{
    disk::Disk,
    files::{
        run::Shown,
        segment::{Segment, name_of},
    },
    format::{message::Stored, record::Seal},
    history,
    limits::{IMAGE_REREADS, REREAD_PAUSE},
    recover::{
        OpenError, Report,
        scan::{Cursor, Files, Show},
    },
    state::StoreState,
};

const NO_ROOM: &str = "the store needs the room of old files that the backup has not read yet: download faster, try \
                       again with less traffic, or raise the disk limit";
const STOPPED: &str = "the store is closed";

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

impl Store {
    /// Takes an image with all commits that have ended. Blocks until the present commit is over.
    ///
    /// The store then commits nothing until [`ImageHandle::resume`], or until `pause` is over. Images of several stores
    /// show the same moment if all are taken before the first store resumes.
    ///
    /// # Errors
    /// Fails if the store is closed, or if a file of a log does not open.
    pub fn image(&self, pause: Duration) -> io::Result<(Image, ImageHandle)> {
        let (answer, answered) = sync_channel(1);
        self.shared.send_errand(Errand(Box::new(move |writer| {
            // The caller waits for the answer.
            let _ = answer.try_send((writer.take_image(pause), Arc::clone(&writer.opener.disk)));
        })));
        let (image, disk) = answered.recv().map_err(|_| io::Error::other(STOPPED))?;
        let handle = ImageHandle { shared: Arc::clone(&self.shared), hold: Arc::clone(&image.hold) };
        // Records leave the store only after a file has them, so files that are opened later lack none.
        image.hold.open_log_files(&*disk)?;
        Ok((image, handle))
    }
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
        let mut visit = |state: &StoreState, shown: Shown<'_>| {
            let Shown::Message(stored) = shown else { return }; // only summaries have runs
            if counted.replace(stored.sequence) != Some(stored.sequence) {
                hold.read_bytes.fetch_add(stored.len.into(), Relaxed);
            }
            unseen = unseen.saturating_sub(1);
            visit(state, stored);
        };
        Show::new(state, None, report, &mut visit).all(cursors, &RunningFiles { shared, hold }, *seal)?;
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
        self.hold.abandon("the backup was given up");
        self.resume();
    }
}

impl Writer {
    fn take_image(&mut self, pause: Duration) -> Image {
        let tail = self.journal.tail.read();
        // A later checkpoint writes only some rows of the journal to the segment.
        let end = tail.first_key_value().map_or(self.next_sequence, |(first, _)| *first);
        let cursors = Cursor::all(&self.ledger, &BTreeMap::new(), &tail, end);
        drop(tail);
        let state = self.state.clone();
        let paused_until = Some(self.now + pause);
        let held = Held { unread: self.ledger.segments().collect(), paused_until, ..Held::nothing() };
        let total_bytes = self.ledger.total().bytes.into();
        let hold = Arc::new(Hold { held: Mutex::new(held), total_bytes, read_bytes: 0.into() });
        self.images.push(Arc::clone(&hold));
        let report = Report { incarnation: self.incarnation, ..Report::default() };
        Image {
            shared: Arc::clone(&self.shared),
            hold,
            seal: self.seal,
            state,
            report,
            cursors,
            held: self.ledger.held(),
        }
    }

    /// Returns the end of the pause that an image has asked for; `None` if the writer may go on.
    pub(crate) fn pause_for_images(&self) -> Option<Instant> {
        let paused_until = |hold: &Arc<Hold>| {
            let mut held = hold.held.lock();
            held.paused_until.take_if(|until| self.now >= *until);
            held.paused_until
        };
        self.images.iter().filter_map(paused_until).max()
    }

    /// Keeps a removed segment open for the images that have not read it.
    pub(crate) fn hand_to_images(&self, segment: &Arc<Segment>) {
        for hold in &self.images {
            let mut held = hold.held.lock();
            if held.unread.contains(&segment.about.number) {
                segment.pin();
                held.removed.insert(segment.about.number, Arc::clone(segment));
            }
        }
    }

    /// Abandons the images whose removed files exceed the disk limit, or take room on a full disk.
    pub(crate) fn limit_images(&mut self) {
        self.images.retain(|hold| hold.held.lock().abandoned.is_none());
        if self.images.is_empty() {
            return;
        }
        let mut removed = BTreeMap::new();
        for hold in &self.images {
            removed.extend(hold.held.lock().removed.iter().map(|(number, segment)| (*number, self.charge(segment))));
        }
        let is_disk_full = self.reserve.lacks_room();
        if !is_disk_full && removed.values().sum::<u64>() <= self.free_bytes() {
            return;
        }
        let names = is_disk_full.then(|| self.opener.disk.list().ok()).flatten();
        let is_deleted = |name: &String| names.as_ref().is_some_and(|names| !names.contains(name));
        for hold in &self.images {
            let held = hold.held.lock();
            let takes_room = !held.removed.is_empty() || held.log_files.keys().any(is_deleted);
            drop(held);
            if takes_room {
                hold.abandon(NO_ROOM);
            }
        }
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

    fn abandon(&self, why: &'static str) {
        let mut held = self.held.lock();
        let abandoned = held.abandoned.or(Some(why));
        let files = std::mem::replace(&mut *held, Held { abandoned, ..Held::nothing() });
        drop(held);
        drop(files);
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
        let mut why = "it does not open".to_owned();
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
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.hold.read_bytes.fetch_add(out.len() as u64, Relaxed);
        self.file.read(offset, out)
    }

    fn set_len(&self, _len: u64) -> io::Result<()> {
        read_only()
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, _offset: u64, _data: &[u8]) -> io::Result<()> {
        read_only()
    }
}
