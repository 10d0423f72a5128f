//! Bridge limits and the reasons for them.

use std::time::Duration;

use primer_core::backoff::Backoff;

/// Maximum number of bridges per broker. Every publish is matched against the mappings of all bridges.
pub(crate) const BRIDGES_MAX: usize = 100;
/// Maximum number of mappings in each direction.
pub(crate) const MAPPINGS_MAX: usize = 1_000;
/// Maximum number of addresses, lanes or connections per bridge.
pub(crate) const PARTS_MAX: usize = 16;

/// Grace period before an unused lane is deleted. Publishers and other nodes may still be writing to it.
pub(crate) const LANE_GRACE: Duration = Duration::from_secs(2);
/// Size of the QoS 0 lane, which only absorbs bursts.
pub(crate) const LIVE_BYTES: u64 = 32 << 20;

/// Default window for MQTT 5.0, where the remote can ask for a smaller one, and for earlier versions.
pub(crate) const WINDOW_V5: u16 = 1_000;
pub(crate) const WINDOW_V3: u16 = 100;
/// QoS 2 window before MQTT 5.0. mosquitto acknowledges but drops publishes beyond 20 open exchanges.
pub(crate) const EXCHANGES_V3_MAX: usize = 10;
/// Highest packet ID used for QoS 2. The range is small because a new process has to release every ID in it.
pub(crate) const EXCHANGE_ID_MAX: u16 = 256;
/// Maximum window. It leaves packet IDs free for requests and for messages from the previous connection.
pub(crate) const WINDOW_MAX: u16 = 30_000;

/// Amount of buffered output at which a link stops dequeuing messages, so that a high-priority lane never waits long.
pub(crate) const OUTPUT_BYTES: usize = 64 << 10;
/// Limit on responses that the remote has not yet read. A link stops reading once its output exceeds this.
pub(crate) const ANSWERS_BYTES_MAX: usize = 1 << 20;
pub(crate) const READ_BYTES: usize = 64 << 10;
/// Size of a partial packet beyond which further bytes count as progress, because the remote's responses are queued
/// behind that packet.
pub(crate) const LARGE_BYTES: usize = 4 << 10;
/// How often a busy link checks the sizes of the queued messages.
pub(crate) const REVIEW: Duration = Duration::from_millis(100);
/// Number of iterations a link runs before yielding to other tasks.
pub(crate) const TURNS_MAX: usize = 8;
/// Number of unresolved incoming publishes at which a link stops reading. Only reachable before MQTT 5.0.
pub(crate) const OPEN_PUBLISHES_MAX: usize = 65_535;

/// Number of disconnects, or failed writes to a sink, after which the bridge suspects that a message is the cause.
pub(crate) const STRIKES_MAX: u8 = 3;
/// Number of failed retries after which a message is dead-lettered, provided that the remote accepts other messages.
/// For unspecific errors, a remote that randomly fails half of all requests causes at most one message in a thousand to
/// be blamed.
pub(crate) const SPECIFIC_STRIKES_MAX: u8 = 2;
pub(crate) const VAGUE_STRIKES_MAX: u8 = 10;
/// Maximum number and total size of rejected messages that a connection holds while it tries later ones.
pub(crate) const SUSPECTS_MAX: usize = 10_000;
pub(crate) const SUSPECT_BYTES_MAX: u64 = 8 << 20;
/// Number of rejected messages that one accepted message can confirm as bad.
pub(crate) const ACCUSED_PER_ACCEPTANCE: u64 = 100;
/// With multiple connections, the retry delay at which a rejected message stops blocking its topic.
pub(crate) const PIPELINE_PAUSE: Duration = Duration::from_secs(8);
/// Minimum number of new messages per round to offer to a remote that is rejecting everything.
pub(crate) const PROBES_MIN: usize = 16;
/// How long a topic goes straight to the dead letters after two of its messages have caused disconnects.
pub(crate) const DENIED_TOPIC: Duration = Duration::from_secs(600);
/// Initial and maximum delay before a rejected message is retried.
pub(crate) const REFUSAL_PAUSE: Backoff<Duration> =
    Backoff { first: Duration::from_millis(250), max: Duration::from_secs(30) };
/// How long a link pauses after this broker rejects a message from the remote.
pub(crate) const STALL_PAUSE: Backoff<Duration> = Backoff { first: Duration::from_secs(1), ..REFUSAL_PAUSE };
/// How long a link must stay up to reset the backoff.
pub(crate) const STEADY: Duration = Duration::from_secs(30);
/// Time allowed for the window to drain before a link is closed.
pub(crate) const DRAIN: Duration = Duration::from_secs(5);
/// Interval between probes of the primary address, and the maximum interval if that address keeps failing.
pub(crate) const FAILBACK: Backoff<Duration> =
    Backoff { first: Duration::from_secs(15), max: Duration::from_secs(600) };
/// How often a link retries rejected subscriptions and releases unused packet IDs.
pub(crate) const UPKEEP: Duration = Duration::from_secs(60);

/// How many sent messages are tracked for echo detection, and for how many milliseconds.
pub(crate) const ECHOES: (usize, u64) = (200_000, 30_000);
/// Idle time that marks the end of a new subscription's retained messages.
pub(crate) const REPLAY_SILENCE: Duration = Duration::from_secs(2);
/// Maximum number of topics compared in one replay.
pub(crate) const REPLAY_TOPICS_MAX: usize = 1 << 20;
/// Number of retained messages at which a replay counts as large. A non-Primer broker may have truncated such a replay.
pub(crate) const REPLAY_SMALL_MAX: usize = 100;
/// Number of retained QoS 1 messages that mosquitto sends without using its queue, which may be very short.
pub(crate) const REPLAY_UNQUEUED_MAX: usize = 20;
/// Delay before the next replay, per topic in a large replay, and the maximum delay. Without it, a flapping link would
/// waste time and bandwidth on unchanged messages.
pub(crate) const REPLAY_PAUSE: Duration = Duration::from_millis(60);
pub(crate) const REPLAY_PAUSE_MAX: Duration = Duration::from_secs(600);
/// Maximum time that one direction of a two-way bridge waits for the other direction's backlog.
pub(crate) const PRECEDENCE: Duration = Duration::from_secs(10);
/// Idle time that marks the end of the remote's backlog.
pub(crate) const BACKLOG_SILENCE: Duration = Duration::from_millis(200);

/// Maximum number of messages in one write to a sink.
pub(crate) const BATCH_MAX: usize = 10_000;
/// Default number of messages per POST, and per write to PostgreSQL or Kafka.
pub(crate) const BATCH_HTTP: usize = 100;
pub(crate) const BATCH_BULK: usize = 5_000;
/// Default size of a POST body, or of a write to PostgreSQL or Kafka. Kafka accepts 1 MiB by default.
pub(crate) const BODY_BYTES: usize = 1 << 20;
/// Overhead of a Kafka record in bytes: the key, headers and length fields.
pub(crate) const RECORD_BYTES: usize = 200;
/// How long a topic's partitions are cached, like `metadata.max.age.ms` in Kafka's own client.
#[cfg(feature = "kafka")]
pub(crate) const METADATA_AGE: Duration = Duration::from_secs(300);
/// Maximum number of Kafka topics whose partitions are cached.
#[cfg(feature = "kafka")]
pub(crate) const TOPICS_MAX: usize = 4_096;
/// How many bytes of a response to read, and how many to display.
pub(crate) const RESPONSE_BYTES: (usize, usize) = (1 << 20, 200);
/// Maximum delay that Retry-After can request.
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// Maximum number of consecutive timeouts that each halve the batch size and double the timeout.
pub(crate) const SLOWNESS_MAX: u32 = 5;
/// Timeout for reading a response body once the status has determined the result.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Delays after a node comes back at which a disconnected bridge retries. The election is usually over by the first
/// retry.
pub(crate) const HEAL_RETRIES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(10)];

/// Maximum number of consecutive connections that start by sending PUBREL for every packet ID. Some brokers disconnect
/// on an unknown ID.
pub(crate) const SWEEPS_MAX: u8 = 3;
