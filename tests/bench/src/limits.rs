//! This crate's fixed limits and the reasons for them.

use std::time::Duration;

/// Size of a worker's read buffer, in bytes.
pub(crate) const READ_BYTES: usize = 64 * 1024;

/// Maximum number of reads from one socket before moving on to the others.
pub(crate) const READS_PER_EVENT_MAX: usize = 4;

/// Maximum number of concurrent connection attempts per worker. Kept below the listen backlog.
pub(crate) const CONNECTING_MAX: usize = 128;

/// Maximum time that a worker waits for sockets in one round.
pub(crate) const ROUND_MAX: Duration = Duration::from_millis(20);

/// How often the coordinator polls the workers' counters.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(1);

/// Maximum number of clients in a run. A single address runs out of ports well before this.
pub(crate) const CLIENTS_MAX: u32 = 1_000_000;

/// Connection timeout used when a broker has several addresses.
pub(crate) const CONNECT_MAX: Duration = Duration::from_secs(2);

/// Maximum number of messages per second in an open loop; no machine reaches this rate.
pub(crate) const RATE_MAX: f64 = 1e9;

/// Maximum number of worker threads.
pub(crate) const THREADS_MAX: usize = 64;

/// Maximum number of messages with numbered topics (six digits).
pub(crate) const NUMBERS_MAX: u64 = 1_000_000;

/// Maximum number of QoS 1 and 2 publishes in flight per client.
pub(crate) const WINDOW_MAX: u16 = 16_384;

/// Maximum payload size in bytes. Each publisher holds a copy of the payload.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 64 << 20;

/// Maximum size of a packet accepted from a broker: the largest payload plus ample space for topic and properties.
pub(crate) const PACKET_BYTES_MAX: u32 = (64 << 20) + (1 << 20);

/// Maximum length of a string option in bytes. MQTT encodes lengths in two bytes; the remainder is reserved for
/// suffixes.
pub(crate) const TEXT_BYTES_MAX: usize = 60_000;

/// Maximum number of bytes that a publisher buffers for its socket.
pub(crate) const AHEAD_BYTES_MAX: usize = 128 * 1024;

/// Maximum number of response bytes that a broker may leave unread before the client fails.
pub(crate) const UNREAD_BYTES_MAX: usize = 16 << 20;

/// Open loop: maximum number of messages that a worker sends before checking its sockets again.
pub(crate) const DUE_PER_ROUND_MAX: usize = 1024;

/// Open loop: maximum number of late messages per worker. Any beyond that count as unsent.
pub(crate) const LATE_MAX: u64 = 4_000_000;

/// Open loop: how long to keep sending late messages after the load ends. Any that remain count as unsent.
pub(crate) const CATCH_UP_MAX: Duration = Duration::from_secs(2);

/// Maximum number of sequence gaps that a subscriber tracks per publisher. Messages in older gaps count as lost.
pub(crate) const HOLES_MAX: usize = 100_000;

/// Time to wait for duplicates at the end of a run, after all messages have arrived.
pub(crate) const LINGER: Duration = Duration::from_millis(20);

/// How long to wait for a broker to start accepting connections.
pub(crate) const START_MAX: Duration = Duration::from_secs(30);

/// How long to wait for a broker to stop before killing it.
pub(crate) const STOP_MAX: Duration = Duration::from_secs(5);

/// How long to wait for more deliveries after a crash before counting the missing messages as lost.
pub(crate) const CRASH_PATIENCE: Duration = Duration::from_secs(3);

/// Receive Maximum advertised by the bridge's remote.
pub(crate) const REMOTE_RECEIVE_MAXIMUM: u16 = 1000;

/// Maximum number of messages sent to a distant remote: three seconds' worth at the rate the window allows.
pub(crate) const FAR_MESSAGES_MAX: u64 = 60_000;

/// Maximum time to let an edge finish writing, before and after a workload whose writes are measured.
pub(crate) const SETTLE_MAX: Duration = Duration::from_secs(3);
