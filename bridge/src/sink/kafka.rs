//! Kafka sink: at-least-once delivery, ordered per key.
//!
//! A batch is split by partition, and the next batch waits until all in-sync replicas have every part. After a failure,
//! the whole batch is resent, and consumers can detect duplicates by the `primer-id` header.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::{join_all, try_join_all};
use primer::Delivery;
use primer_broker::bridging::VIA;
use primer_diagnostic::Diagnostic;
use rskafka::{
    BackoffConfig,
    chrono::DateTime,
    client::{
        Client, ClientBuilder, Credentials, SaslConfig,
        error::{Error, ProtocolError},
        partition::{Compression, PartitionClient, UnknownTopicHandling},
    },
    record::Record,
};
use tokio::time::Instant;

use super::{BatchVerdict, BatchWrite, Sink, SinkTarget, id::MessageUuid};
use crate::{
    definition::Sasl,
    endpoint::{KAFKA_TOPIC_CHARS_MAX, RemoteKind, is_kafka_char},
    handshake,
    limits::{METADATA_AGE, TOPICS_MAX},
    triage::{RejectionKind, RemoteRejection, SendAttempt},
};

pub(super) struct Kafka {
    client: Client,
    /// Cached partitions by topic. The list is empty for a topic that doesn't exist and that Kafka won't create.
    topics: BTreeMap<String, Vec<PartitionClient>>,
    /// When `topics` was last cleared.
    known_since: Instant,
}

/// Records for one topic.
#[derive(Default)]
struct TopicBatch {
    records: Vec<Record>,
    /// Index of each record in the batch.
    indexes: Vec<usize>,
    /// True if any of the records has been rejected before.
    has_retry: bool,
}

impl Kafka {
    pub(super) async fn open(target: &SinkTarget) -> Result<Self, Diagnostic> {
        let definition = &target.plan.definition;
        let server = &target.endpoint().server;
        // The client follows leader changes automatically, but should give up early enough to report why it failed.
        let backoff = BackoffConfig {
            init_backoff: Duration::from_millis(50),
            max_backoff: Duration::from_secs(1),
            base: 2.0,
            deadline: Some(definition.ack_timeout.0 / 8),
        };
        let client_id = definition.client_id.as_deref().unwrap_or("primer");
        let mut builder = ClientBuilder::new(vec![server.place()]).client_id(client_id).backoff_config(backoff);
        if let Some(config) = handshake::tls_config(server).await? {
            builder = builder.tls_config(config);
        }
        if let Some(username) = definition.username.clone() {
            let login = Credentials::new(username, handshake::password(&target.plan).await?.unwrap_or_default());
            builder = builder.sasl_config(match definition.sasl.unwrap_or_default() {
                Sasl::Plain => SaslConfig::Plain(login),
                Sasl::ScramSha256 => SaslConfig::ScramSha256(login),
                Sasl::ScramSha512 => SaslConfig::ScramSha512(login),
            });
        }
        let client = builder.build().await.map_err(|error| words(&error))?;
        Ok(Self { client, topics: BTreeMap::new(), known_since: Instant::now() })
    }

    async fn produce(&mut self, parts: BTreeMap<String, TopicBatch>) -> Result<BatchVerdict, Error> {
        if self.known_since.elapsed() > METADATA_AGE || self.topics.len() > TOPICS_MAX {
            self.topics.clear();
            self.known_since = Instant::now();
        }
        // Only a retry looks up a missing topic again. If a new record found the topic, it would overtake the rejected
        // ones.
        let is_stale = |topic: &String, part: &TopicBatch| {
            self.topics.get(topic).is_none_or(|known| known.is_empty() && part.has_retry)
        };
        let stale = parts.iter().filter(|(topic, part)| is_stale(topic, part)).map(|(topic, _)| topic);
        let look_up =
            async |topic: &String| Ok::<_, Error>((topic.clone(), find_partitions(&self.client, topic).await?));
        let found = try_join_all(stale.map(look_up)).await?;
        self.topics.extend(found);

        let mut except = Vec::new();
        let mut requests = Vec::new();
        for (topic, part) in parts {
            let partitions = &self.topics[&topic];
            if partitions.is_empty() {
                except.extend(part.indexes.iter().map(|index| (*index, unknown_topic(&topic))));
                continue;
            }
            let mut shares = vec![(Vec::new(), Vec::new()); partitions.len()];
            for (index, record) in part.indexes.into_iter().zip(part.records) {
                let (indexes, records) =
                    &mut shares[partition_for_key(record.key.as_deref().unwrap_or_default(), partitions.len())];
                indexes.push(index);
                records.push(record);
            }
            requests.extend(partitions.iter().zip(shares).map(async |(partition, (indexes, records))| {
                let result = partition.produce(records, Compression::NoCompression).await;
                result.map_err(|error| (partition.topic().to_owned(), indexes, error))
            }));
        }
        // Wait for all requests before starting the next ones, so that none overtakes another.
        let results = join_all(requests).await;
        for (topic, indexes, error) in results.into_iter().filter_map(Result::err) {
            if !error_is(&error, &[ProtocolError::TopicAuthorizationFailed]) {
                return classify_produce_error(error);
            }
            except.extend(indexes.into_iter().map(|index| (index, unknown_topic(&topic))));
            self.topics.insert(topic, Vec::new());
        }
        Ok(BatchVerdict::Accepted { except })
    }
}

impl Sink for Kafka {
    fn write(mut self: Box<Self>, target: SinkTarget, batch: &[SendAttempt]) -> BatchWrite {
        let mut parts = BTreeMap::<String, TopicBatch>::new();
        for (index, delivery) in batch.iter().enumerate() {
            let part = parts.entry(kafka_topic_for(&target, delivery)).or_default();
            part.has_retry |= delivery.last_rejection().is_some();
            part.indexes.push(index);
            part.records.push(record(&target, delivery));
        }
        let bytes = parts.values().flat_map(|part| &part.records).map(Record::approximate_size).sum();
        BatchWrite::new(bytes, async move {
            let verdict = target.in_time(async { self.produce(parts).await.map_err(|error| words(&error)) }).await?;
            Ok((self as Box<dyn Sink>, verdict))
        })
    }
}

/// Returns a topic's partitions in order, or an empty list if the topic doesn't exist and Kafka won't create it.
async fn find_partitions(client: &Client, topic: &str) -> Result<Vec<PartitionClient>, Error> {
    use ProtocolError::{InvalidTopicException, TopicAuthorizationFailed, UnknownTopicOrPartition};
    // Requesting a topic by name creates it if the cluster allows that. Waiting for it here would hold up the other
    // topics, so its records are rejected for now and find the topic when they are retried.
    match client.partition_client(topic, 0, UnknownTopicHandling::Error).await {
        Err(error) if error_is(&error, &[UnknownTopicOrPartition, InvalidTopicException, TopicAuthorizationFailed]) => {
            return Ok(Vec::new());
        }
        other => drop(other?),
    }
    let found = client.list_topics().await?.into_iter().find(|known| known.name == topic);
    // A broker also reports a partition as unknown while it is moving to another broker.
    let partition = |index| client.partition_client(topic, index, UnknownTopicHandling::Retry);
    try_join_all(found.into_iter().flat_map(|found| found.partitions).map(partition)).await
}

fn error_is(error: &Error, codes: &[ProtocolError]) -> bool {
    matches!(error, Error::ServerError { protocol_error, .. } if codes.contains(protocol_error))
}

/// Returns the Kafka topic for a message.
fn kafka_topic_for(target: &SinkTarget, delivery: &Delivery) -> String {
    let mapping = target.plan.route_out(delivery.topic()).map(|route| &route.mapping);
    if let RemoteKind::Kafka { topic: Some(topic) } = &target.endpoint().remote
        && mapping.is_none_or(|mapping| mapping.to.is_none())
    {
        return topic.clone();
    }
    let mapped = target.plan.map_out(delivery.topic()).0;
    let legal = |c| match c {
        '/' => '.',
        c if is_kafka_char(c) => c,
        _ => '_',
    };
    mapped.chars().map(legal).take(KAFKA_TOPIC_CHARS_MAX).collect()
}

fn record(target: &SinkTarget, delivery: &Delivery) -> Record {
    let topic = delivery.topic();
    let key = target.plan.route_out(topic).map_or(topic.into(), |route| route.key.apply(topic));
    let id = MessageUuid::of(delivery).to_string();
    let given = delivery.headers().filter(|(name, _)| *name != VIA);
    let content_type = delivery.content_type().map(|value| ("content-type", value));
    let headers = given.chain(content_type).chain([("primer-id", id.as_str()), ("primer-topic", topic)]);
    // Deleting a retained message produces a tombstone, which removes the key from a compacted topic.
    let is_deletion = delivery.sent().retain && delivery.payload().is_empty();
    Record {
        key: Some(key.into_owned().into_bytes()),
        value: (!is_deletion).then(|| delivery.payload().to_vec()),
        headers: headers.map(|(name, value)| (name.to_owned(), value.into())).collect(),
        timestamp: DateTime::from_timestamp_millis(delivery.time_unix_ms().cast_signed()).unwrap_or_default(),
    }
}

/// Returns the partition for a key. Matches Kafka's own partitioner: MurmurHash2 (Appleby, 2008) with Kafka's seed.
fn partition_for_key(key: &[u8], partitions: usize) -> usize {
    const SEED: u32 = 0x9747_B28C;
    const FACTOR: u32 = 0x5BD1_E995;
    let (words, rest) = key.as_chunks();
    let mut hash = SEED ^ key.len() as u32;
    for word in words {
        let mixed = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        hash = hash.wrapping_mul(FACTOR) ^ (mixed ^ mixed >> 24).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let last = rest.iter().rfold(0, |word, byte| word << 8 | u32::from(*byte));
        hash = (hash ^ last).wrapping_mul(FACTOR);
    }
    hash = (hash ^ hash >> 13).wrapping_mul(FACTOR);
    ((hash ^ hash >> 15) & 0x7FFF_FFFF) as usize % partitions
}

fn unknown_topic(topic: &str) -> RemoteRejection {
    let summary = format!("Kafka topic {topic:?} does not exist, or this user is not authorized to write to it");
    // Kafka may still be creating the topic.
    RemoteRejection { kind: RejectionKind::Vague, reason: "unknown_topic".to_owned(), summary, detail: String::new() }
}

/// Converts an error caused by a record into a rejection. Other errors are returned unchanged.
fn classify_produce_error(error: Error) -> Result<BatchVerdict, Error> {
    let Error::ServerError { protocol_error, error_message, .. } = &error else { return Err(error) };
    let reason = match protocol_error {
        ProtocolError::MessageTooLarge | ProtocolError::RecordListTooLarge => "too_large",
        ProtocolError::InvalidRecord | ProtocolError::InvalidTimestamp => "invalid_record",
        _ => return Err(error),
    };
    let summary = format!("Kafka rejected a record ({protocol_error})");
    Ok(BatchVerdict::Rejected(RemoteRejection {
        kind: RejectionKind::Specific,
        reason: reason.to_owned(),
        summary,
        detail: error_message.clone().unwrap_or_default(),
    }))
}

/// Reports an error's root cause, since the client wraps it in a record of everything it tried.
fn words(error: &Error) -> Diagnostic {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    let first = causes.last().map(ToString::to_string).unwrap_or_default();
    format!("Kafka request failed: {first}").into()
}
