//! The operating system interface for the wall clock, random numbers and threads. The disk and network have their own
//! interfaces, and tokio provides the monotonic clock.
//!
//! All node and frontend code goes through this module. A simulator that runs nodes on one thread [enters](enter) its
//! own [`System`] before each step of a node, so the node's behavior depends only on the simulator's seed
//! (docs/design/cluster.md#simulation). Like tokio's paused clock, the override is thread-local, so it doesn't need to
//! be passed around.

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
    Disk, Loader, MetaReader, OpenError, OpenedStore, Options, RecoveryReport, ScanItem, Store, StoreState, Writer,
};
use tokio::{
    runtime::Handle,
    task::{JoinError, JoinHandle},
};

/// Stands in for the operating system in a simulation.
pub trait System {
    /// Returns the wall-clock time.
    fn wall_time(&self) -> SystemTime;

    /// Returns the next random number.
    fn random(&self) -> u64;

    /// Receives the two step functions of a newly opened store. The simulator calls them instead of running threads.
    fn run_store(&self, writer: Writer, loader: Loader);
}

thread_local! {
    static SIMULATED: RefCell<Option<Rc<dyn System>>> = const { RefCell::new(None) };
}

/// The guard returned by [`enter`]. Dropping it restores the thread's previous system.
#[must_use = "dropping the guard restores the previous system"]
pub struct SystemGuard(Option<Rc<dyn System>>);

impl std::fmt::Debug for SystemGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Entered")
    }
}

impl Drop for SystemGuard {
    fn drop(&mut self) {
        SIMULATED.set(self.0.take());
    }
}

/// Overrides the operating system for this thread. Use this only in simulations, because secrets then come from
/// [`System::random`].
pub fn enter(system: Rc<dyn System>) -> SystemGuard {
    SystemGuard(SIMULATED.replace(Some(system)))
}

fn simulated() -> Option<Rc<dyn System>> {
    // Thread-locals are unavailable while a thread is exiting.
    SIMULATED.try_with(|system| system.borrow().clone()).ok().flatten()
}

/// Returns the wall-clock time, which may be wrong and may jump.
#[must_use]
pub fn wall_time() -> SystemTime {
    simulated().map_or_else(SystemTime::now, |system| system.wall_time())
}

/// Returns a random number for IDs and random choices. Use [`fill_secret`] for secrets.
#[must_use]
pub fn random() -> u64 {
    simulated().map_or_else(|| RandomState::new().hash_one(0), |system| system.random())
}

/// Fills `bytes` from the operating system's cryptographic random number generator.
///
/// # Errors
/// Fails if the operating system can't provide random bytes.
pub fn fill_secret(bytes: &mut [u8]) -> io::Result<()> {
    let Some(system) = simulated() else { return getrandom::fill(bytes).map_err(io::Error::from) };
    bytes.fill_with(|| system.random().to_le_bytes()[0]);
    Ok(())
}

/// Returns this machine's hostname, without the `.local` suffix that macOS adds for multicast DNS.
#[must_use]
pub fn host_name() -> String {
    let name = gethostname::gethostname();
    let name = name.to_string_lossy();
    Some(name.trim_end_matches(".local")).filter(|name| !name.is_empty()).unwrap_or("localhost").to_owned()
}

/// Returns a randomly keyed hasher, for hashes that affect the node's behavior, such as a table's iteration order.
#[must_use]
pub fn hash_state() -> HashState {
    match simulated() {
        Some(system) => HashState::with_seed(system.random(), SharedSeed::global_fixed()),
        None => HashState::random(),
    }
}

/// Spawns a task, like `tokio::spawn`.
///
/// The future is boxed so that tokio's task code is instantiated once per output type rather than once per future.
///
/// # Panics
/// Panics if called outside a tokio runtime.
pub fn spawn<R: Send + 'static>(future: impl Future<Output = R> + Send + 'static) -> JoinHandle<R> {
    spawn_on(&Handle::current(), future)
}

/// Like [`spawn`], but on the given runtime.
pub fn spawn_on<R: Send + 'static>(
    runtime: &Handle,
    future: impl Future<Output = R> + Send + 'static,
) -> JoinHandle<R> {
    let future: Pin<Box<dyn Future<Output = R> + Send>> = Box::pin(future);
    runtime.spawn(future)
}

/// Runs `work` on a blocking thread. In a simulation, it runs as an ordinary task that takes no time.
///
/// The work starts immediately, and continues if the future is dropped. The future fails if the work panics.
///
/// # Panics
/// Panics if called outside a tokio runtime.
pub fn spawn_blocking<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> impl Future<Output = Result<R, JoinError>> + Send {
    // Erase both types so that tokio's code for these tasks is only instantiated once.
    let task = spawn_erased(Box::new(move || Box::new(work())));
    async move { Ok(*task.await?.downcast().expect("the closure returns this type")) }
}

fn spawn_erased(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> JoinHandle<Box<dyn Any + Send>> {
    if simulated().is_some() { spawn(async move { work() }) } else { tokio::task::spawn_blocking(work) }
}

/// Like [`Store::open`], but lets the simulator drive the store's steps if there is one.
pub(crate) fn open_store(
    disk: Arc<dyn Disk>,
    options: Options,
    meta_reader: MetaReader,
    visit: &mut dyn FnMut(&StoreState, ScanItem<'_>),
) -> Result<(Store, StoreState, RecoveryReport), OpenError> {
    let Some(system) = simulated() else { return Store::open(disk, options, Some(meta_reader), visit) };
    let now = tokio::time::Instant::now().into_std();
    let OpenedStore { store, writer, loader, state, report } =
        Store::open_without_threads(disk, options, now, Some(meta_reader), visit)?;
    system.run_store(writer, loader);
    Ok((store, state, report))
}
