//! Port to the operating system for the wall clock, random numbers and threads. The disk and the network have ports of
//! their own, and tokio provides the monotonic clock.
//!
//! All code of a node and of its frontends calls the functions of this module. A simulator that runs nodes on one
//! thread [enters](enter) a [`System`] of its own before each step of a node. The course of the node then depends on
//! the simulator's seed alone (docs/design/cluster.md#simulation). Like the paused clock of tokio, the replacement
//! belongs to the thread, so no function has to pass it on.

use std::{
    any::Any,
    cell::RefCell,
    hash::{BuildHasher, RandomState},
    io,
    pin::Pin,
    rc::Rc,
    sync::Arc,
    time::SystemTime,
};

use foldhash::SharedSeed;
pub use foldhash::quality::SeedableRandomState as HashState;
use primer_storage::{
    Disk, Loader, MetaReader, OpenError, Opened, Options, Report, ScanItem, Store, StoreState, Writer,
};
use tokio::{
    runtime::Handle,
    task::{JoinError, JoinHandle},
};

/// Replacement for the operating system in a simulation.
pub trait System {
    /// Returns the time of the wall clock.
    fn wall_time(&self) -> SystemTime;

    /// Returns the next random number.
    fn random(&self) -> u64;

    /// Takes the two step functions of a store that has opened. The simulator calls them in place of threads.
    fn run_store(&self, writer: Writer, loader: Loader);
}

thread_local! {
    static SIMULATED: RefCell<Option<Rc<dyn System>>> = const { RefCell::new(None) };
}

/// Guard of [`enter`]. Dropping it restores the system that the thread had before.
#[must_use = "dropping the guard restores the previous system"]
pub struct Entered(Option<Rc<dyn System>>);

impl std::fmt::Debug for Entered {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Entered")
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        SIMULATED.set(self.0.take());
    }
}

/// Replaces the operating system for this thread. Only for simulations: secrets then come from [`System::random`].
pub fn enter(system: Rc<dyn System>) -> Entered {
    Entered(SIMULATED.replace(Some(system)))
}

fn simulated() -> Option<Rc<dyn System>> {
    // A thread that is ending has no thread-local values any more.
    SIMULATED.try_with(|system| system.borrow().clone()).ok().flatten()
}

/// Returns the time of the wall clock, which can be wrong and can jump.
#[must_use]
pub fn wall_time() -> SystemTime {
    simulated().map_or_else(SystemTime::now, |system| system.wall_time())
}

/// Returns a random number for an identifier or a choice. Secrets come from [`fill_secret`].
#[must_use]
pub fn random() -> u64 {
    simulated().map_or_else(|| RandomState::new().hash_one(0), |system| system.random())
}

/// Fills `bytes` from the cryptographic random source of the system.
///
/// # Errors
/// Fails if the system provides no random bytes.
pub fn fill_secret(bytes: &mut [u8]) -> io::Result<()> {
    let Some(system) = simulated() else { return getrandom::fill(bytes).map_err(io::Error::from) };
    bytes.fill_with(|| system.random().to_le_bytes()[0]);
    Ok(())
}

/// Returns the host name of this machine, without the suffix `.local` that macOS adds for multicast DNS.
#[must_use]
pub fn host_name() -> String {
    let name = gethostname::gethostname();
    let name = name.to_string_lossy();
    Some(name.trim_end_matches(".local")).filter(|name| !name.is_empty()).unwrap_or("localhost").to_owned()
}

/// Returns a hasher with a random key, for hashes that influence what the node does, such as the order of a table.
#[must_use]
pub fn hash_state() -> HashState {
    match simulated() {
        Some(system) => HashState::with_seed(system.random(), SharedSeed::global_fixed()),
        None => HashState::random(),
    }
}

/// Starts a task like `tokio::spawn`.
///
/// The future is boxed, so that the program has tokio's code for tasks once for each result and not for each future.
///
/// # Panics
/// Panics outside of a tokio runtime.
pub fn spawn<R: Send + 'static>(future: impl Future<Output = R> + Send + 'static) -> JoinHandle<R> {
    spawn_on(&Handle::current(), future)
}

/// Does the same as [`spawn`] on a certain runtime.
pub fn spawn_on<R: Send + 'static>(
    runtime: &Handle,
    future: impl Future<Output = R> + Send + 'static,
) -> JoinHandle<R> {
    let future: Pin<Box<dyn Future<Output = R> + Send>> = Box::pin(future);
    runtime.spawn(future)
}

/// Runs `work` on a thread that may block. In a simulation, the work is an ordinary task that takes no time.
///
/// The work begins at once, and goes on if the future is dropped. The future fails if the work panics.
///
/// # Panics
/// Panics outside of a tokio runtime.
pub fn spawn_blocking<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> impl Future<Output = Result<R, JoinError>> + Send {
    // Both types are erased, so that the program has tokio's code for such tasks only once.
    let task = spawn_erased(Box::new(move || Box::new(work())));
    async move { Ok(*task.await?.downcast().expect("the work has returned this type")) }
}

fn spawn_erased(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> JoinHandle<Box<dyn Any + Send>> {
    if simulated().is_some() { spawn(async move { work() }) } else { tokio::task::spawn_blocking(work) }
}

/// Opens a store as [`Store::open`] does, and lets the simulator run its steps if there is one.
pub(crate) fn open_store(
    disk: Arc<dyn Disk>,
    options: Options,
    meta_reader: MetaReader,
    visit: &mut dyn FnMut(&StoreState, ScanItem<'_>),
) -> Result<(Store, StoreState, Report), OpenError> {
    let Some(system) = simulated() else { return Store::open(disk, options, Some(meta_reader), visit) };
    let now = tokio::time::Instant::now().into_std();
    let Opened { store, writer, loader, state, report } =
        Store::open_without_threads(disk, options, now, Some(meta_reader), visit)?;
    system.run_store(writer, loader);
    Ok((store, state, report))
}
