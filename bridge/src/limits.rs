//! Limits of bridges, with reasons.

use std::time::Duration;

use primer_core::backoff::Backoff;

/// Maximum number of bridges of a broker. Each publish is compared with the mappings of all bridges.
pub(crate) const BRIDGES_MAX: usize = 100;
/// Maximum number of mappings in each direction.
pub(crate) const MAPPINGS_MAX: usize = 1_000;
/// Maximum number of addresses, of lanes, and of connections of a bridge.
pub(crate) const PARTS_MAX: usize = 16;

/// Time before an unused lane is deleted. Publishers and other nodes may still be filling the lane.
pub(crate) const LANE_GRACE: Duration = Duration::from_secs(2);
/// Size of the lane for QoS 0, which only evens out bursts.
pub(crate) const LIVE_BYTES: u64 = 32 << 20;

/// Default window in MQTT 5.0, where the remote can ask for less, and before 5.0.
pub(crate) const WINDOW_V5: u16 = 1_000;
pub(crate) const WINDOW_V3: u16 = 100;
/// Window for QoS 2 before 5.0. mosquitto acknowledges and drops publishes beyond 20 open exchanges.
pub(crate) const EXCHANGES_V3_MAX: usize = 10;
/// Last packet identifier for QoS 2. The range is small, because a new process releases the whole range.
pub(crate) const EXCHANGE_ID_MAX: u16 = 256;
/// Largest window, which leaves identifiers for requests and for the messages of the last connection.
pub(crate) const WINDOW_MAX: u16 = 30_000;

/// Output at which a link takes no further message, so that an urgent lane does not wait behind much.
pub(crate) const OUTPUT_BYTES: usize = 64 << 10;
/// Limit of unread answers. A link with more output stops reading.
pub(crate) const ANSWERS_BYTES_MAX: usize = 1 << 20;
pub(crate) const READ_BYTES: usize = 64 << 10;
/// Part of a packet beyond which further bytes count as progress, because the remote's answers wait behind the packet.
pub(crate) const LARGE_BYTES: usize = 4 << 10;
/// Interval in which a busy link looks at the sizes of the waiting messages.
pub(crate) const REVIEW: Duration = Duration::from_millis(100);
/// Turns of a link before other tasks run.
pub(crate) const TURNS_MAX: usize = 8;
/// Number of received publishes without an outcome at which a link stops reading. Binds only before 5.0.
pub(crate) const OPEN_PUBLISHES_MAX: usize = 65_535;

/// Number of hang-ups, or of failed writes to a sink, after which the bridge looks for a message as their cause.
pub(crate) const STRIKES_MAX: u8 = 3;
/// Number of failed retries that make a message a dead letter while the remote accepts other messages. With an error
/// that may have any cause, a remote that fails half of all requests at random blames one message in a thousand at most.
pub(crate) const SPECIFIC_STRIKES_MAX: u8 = 2;
pub(crate) const VAGUE_STRIKES_MAX: u8 = 10;
/// Maximum number and size of the rejected messages that a connection holds while it tries later ones.
pub(crate) const SUSPECTS_MAX: usize = 10_000;
pub(crate) const SUSPECT_BYTES_MAX: u64 = 8 << 20;
/// Number of rejected messages that one accepted message can prove to be bad.
pub(crate) const ACCUSED_PER_ACCEPTANCE: u64 = 100;
/// Pause between retries from which a rejected message no longer holds back its topic, with several connections.
pub(crate) const PIPELINE_PAUSE: Duration = Duration::from_secs(8);
/// Minimum number of new messages per round that are offered to a remote that accepts none.
pub(crate) const PROBES_MIN: usize = 16;
/// Duration of sending a topic straight to the dead letters, after hang-ups on two messages of the topic.
pub(crate) const DENIED_TOPIC: Duration = Duration::from_secs(600);
/// First and longest pause before a rejected message is retried.
pub(crate) const REFUSAL_PAUSE: Backoff<Duration> =
    Backoff { first: Duration::from_millis(250), max: Duration::from_secs(30) };
/// Pause of a link after this broker has refused a message of the remote.
pub(crate) const STALL_PAUSE: Backoff<Duration> = Backoff { first: Duration::from_secs(1), ..REFUSAL_PAUSE };
/// Life of a link after which the backoff begins anew.
pub(crate) const STEADY: Duration = Duration::from_secs(30);
/// Time for the window to drain before a link is closed.
pub(crate) const DRAIN: Duration = Duration::from_secs(5);
/// Interval of probes of the first address, and longest interval if that address fails again and again.
pub(crate) const FAILBACK: Backoff<Duration> =
    Backoff { first: Duration::from_secs(15), max: Duration::from_secs(600) };
/// Interval in which a link repeats refused subscriptions and releases unused identifiers.
pub(crate) const UPKEEP: Duration = Duration::from_secs(60);

/// Number of sent messages, and time in milliseconds, for which an echo is expected.
pub(crate) const ECHOES: (usize, u64) = (200_000, 30_000);
/// Silence marking the end of the retained messages of a new subscription.
pub(crate) const REPLAY_SILENCE: Duration = Duration::from_secs(2);
/// Maximum number of topics that are compared in one replay.
pub(crate) const REPLAY_TOPICS_MAX: usize = 1 << 20;
/// Number of retained messages from which a replay is large, and a foreign broker may have cut it short.
pub(crate) const REPLAY_SMALL_MAX: usize = 100;
/// Number of retained messages at QoS 1 that mosquitto sends without its queue, which may be very short.
pub(crate) const REPLAY_UNQUEUED_MAX: usize = 20;
/// Pause before the next replay for each topic of a large one, and the longest pause. A link that comes and goes would
/// otherwise spend its time and its megabytes on unchanged messages.
pub(crate) const REPLAY_PAUSE: Duration = Duration::from_millis(60);
pub(crate) const REPLAY_PAUSE_MAX: Duration = Duration::from_secs(600);
/// Longest time for which one direction of a two-way bridge waits for the backlog of the other direction.
pub(crate) const PRECEDENCE: Duration = Duration::from_secs(10);
/// Silence marking the end of the remote's backlog.
pub(crate) const BACKLOG_SILENCE: Duration = Duration::from_millis(200);

/// Maximum number of messages in one write to a sink.
pub(crate) const BATCH_MAX: usize = 10_000;
/// Default number of messages in a POST, and in a write to PostgreSQL or Kafka.
pub(crate) const BATCH_HTTP: usize = 100;
pub(crate) const BATCH_BULK: usize = 5_000;
/// Default size of the body of a POST, and of a write to PostgreSQL or Kafka. Kafka takes 1 MiB by default.
pub(crate) const BODY_BYTES: usize = 1 << 20;
/// Bytes that a record of Kafka has beyond its message: the key, the headers and the lengths.
pub(crate) const RECORD_BYTES: usize = 200;
/// Time for which the partitions of a topic are known, as `metadata.max.age.ms` in Kafka's own client.
#[cfg(feature = "kafka")]
pub(crate) const METADATA_AGE: Duration = Duration::from_secs(300);
/// Maximum number of Kafka's topics whose partitions are known.
#[cfg(feature = "kafka")]
pub(crate) const TOPICS_MAX: usize = 4_096;
/// Bytes of a response to read, and bytes to show.
pub(crate) const RESPONSE_BYTES: (usize, usize) = (1 << 20, 200);
/// Longest wait that Retry-After can ask for.
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// Number of time-outs in a row that each halve the batch and double the patience.
pub(crate) const SLOWNESS_MAX: u32 = 5;
/// Time for the body of a response, after the status has decided.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Times after the return of a node at which a disconnected bridge tries again. The election is usually over by the
/// first.
pub(crate) const HEAL_RETRIES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(10)];

/// Number of connections in a row that begin with a PUBREL for each identifier. Some brokers hang up on an unknown one.
pub(crate) const SWEEPS_MAX: u8 = 3;
