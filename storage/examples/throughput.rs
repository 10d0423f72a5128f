//! Measures the store's throughput and startup time on a real directory.
//!
//! ```text
//! cargo run --profile dist -p primer-storage --example throughput -- DIR commit [SECONDS]
//! cargo run --profile dist -p primer-storage --example throughput -- DIR fill MESSAGES
//! cargo run --profile dist -p primer-storage --example throughput -- DIR open
//! ```
//!
//! `commit` keeps 1, 10, 100 and 1,000 messages of 200 bytes in flight, replacing each one once it is durable. `fill`
//! exits without closing the store, to simulate a crash.

use std::{
    collections::VecDeque,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use primer_storage::{CommitId, Draft, DraftDestinations, Folder, Options, QueueId, Store, StoreChange, Ticket};

const CONTENT_BYTES: usize = 200;

fn main() -> ExitCode {
    let mut args = std::env::args().skip(1);
    let (Some(path), Some(what)) = (args.next().map(PathBuf::from), args.next()) else {
        eprintln!("throughput DIR commit|fill|open [NUMBER]");
        return ExitCode::from(2);
    };
    let number = args.next().and_then(|number| number.parse().ok());
    match what.as_str() {
        "fill" => fill(&path, number.unwrap_or(1_000_000)),
        "open" => open_and_close(&path),
        _ => {
            println!("in flight   messages/s  p50 us  p99 us   B/B  per commit  CPU us/message");
            for in_flight in [1, 10, 100, 1_000] {
                commit(&path.join(in_flight.to_string()), in_flight, Duration::from_secs(number.unwrap_or(4)));
            }
        }
    }
    ExitCode::SUCCESS
}

fn open(path: &Path) -> (Store, u64) {
    let folder = Folder::take(path).unwrap_or_else(|error| panic!("{error}"));
    let mut seen = 0;
    let opened = Store::open(Arc::new(folder), Options::default(), None, &mut |_, _| seen += 1);
    let (store, _, report) = opened.unwrap_or_else(|error| panic!("{error}"));
    println!("{report:?}");
    (store, seen)
}

fn wait(store: &Store, commit: CommitId) {
    let thread = std::thread::current();
    let waker = Waker::from(Arc::new(Unpark(thread)));
    let mut ended = Box::pin(store.ended(commit));
    loop {
        match ended.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(is_durable) => return assert!(is_durable, "{:?}", store.stats()),
            Poll::Pending => std::thread::park(),
        }
    }
}

struct Unpark(std::thread::Thread);

impl std::task::Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn message(draft: &mut Draft, queue: QueueId, position: u64) -> Arc<Ticket> {
    let ticket = Arc::new(Ticket::new());
    ticket.add();
    let mut destinations = DraftDestinations::default();
    destinations.push(queue, position, b"");
    draft.message(Arc::clone(&ticket), &destinations, None, &[&[position as u8; CONTENT_BYTES]]);
    ticket
}

/// Submits from one thread, like an event loop with many connections. Every durable message is replaced by a new draft,
/// which also contains the acknowledgement.
fn commit(path: &Path, in_flight: usize, duration: Duration) {
    let (store, _) = open(path);
    let mut draft = Draft::default();
    let queue = store.new_queue();
    draft.change(StoreChange::Define { queue, name: b"q".as_slice().into() });
    wait(&store, store.submit(draft));
    let before = store.stats();
    let cpu = cpu_us();
    let begin = Instant::now();
    let mut position = 0;
    let mut flying: VecDeque<(CommitId, Instant, u64, Arc<Ticket>)> = VecDeque::new();
    let mut took: Vec<u32> = Vec::new();
    let mut done: Vec<(u64, Arc<Ticket>)> = Vec::new();
    while begin.elapsed() < duration {
        while flying.len() < in_flight {
            let mut draft = Draft::default();
            let ticket = message(&mut draft, queue, position);
            if let Some((position, ticket)) = done.pop() {
                let at = Store::release(&ticket);
                draft.change(StoreChange::Gone { queue, position, floor: position.saturating_sub(4_000), at });
            }
            flying.push_back((store.submit(draft), Instant::now(), position, ticket));
            position += 1;
        }
        if let Some((group, ..)) = flying.front() {
            wait(&store, *group);
        }
        while let Some((_, since, position, ticket)) = flying.pop_front_if(|(g, ..)| store.outcome(*g).is_some()) {
            took.push(since.elapsed().as_micros() as u32);
            done.push((position, ticket));
        }
    }
    let seconds = begin.elapsed().as_secs_f64();
    let cpu = cpu_us() - cpu;
    let stats = store.stats();
    took.sort_unstable();
    let messages = stats.messages - before.messages;
    let written = stats.written_bytes - before.written_bytes;
    println!(
        "{in_flight:9} {:12.0} {:7} {:7} {:5.2} {:11.1} {:15.2}",
        took.len() as f64 / seconds,
        took[took.len() / 2],
        took[took.len() * 99 / 100],
        written as f64 / (messages * CONTENT_BYTES as u64) as f64,
        messages as f64 / (stats.commits - before.commits) as f64,
        cpu as f64 / messages as f64,
    );
}

fn fill(path: &Path, messages: u64) {
    let (store, _) = open(path);
    let mut draft = Draft::default();
    let queue = store.new_queue();
    draft.change(StoreChange::Define { queue, name: b"q".as_slice().into() });
    for position in 0..messages {
        message(&mut draft, queue, position);
        if position % 1_000 == 999 {
            wait(&store, store.submit(std::mem::take(&mut draft)));
        }
    }
    println!("{:?}", store.stats());
    // Exit without closing the store.
    std::mem::forget(store);
}

fn open_and_close(path: &Path) {
    let begin = Instant::now();
    let (store, seen) = open(path);
    println!("{seen} messages in {:.3} s, at most {} KB in memory", begin.elapsed().as_secs_f64(), peak_kb());
    let begin = Instant::now();
    store.close();
    println!("closed in {:.3} s", begin.elapsed().as_secs_f64());
}

/// Returns the user and system time of this process in microseconds.
fn cpu_us() -> u64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields: Vec<i64> = stat.rsplit(')').next().unwrap_or_default().split(' ').flat_map(str::parse).collect();
    // The state is not a number. The user time is the eleventh number, in hundredths of a second.
    fields.get(10..12).map_or(0, |times| times.iter().sum::<i64>() as u64 * 10_000)
}

fn peak_kb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.and_then(|line| line.trim().trim_end_matches(" kB").parse().ok()).unwrap_or(0)
}
