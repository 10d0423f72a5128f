//! Kafka as a sink: at least once, and in order for each key.
//!
//! A batch is split by partition, and the next batch waits until all in-sync replicas have every part. After a failure
//! the whole batch comes again, and readers tell the repetitions by the header `primer-id`.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::{join_all, try_join_all};
use primer::Delivery;
use primer_broker::bridging::VIA;
use rskafka::{
    BackoffConfig,
    chrono::DateTime,
    client::{
        Client, ClientBuilder, Credentials, SaslConfig,
        error::{Error, ProtocolError},
        partition::{Compression, PartitionClient, UnknownTopicHandling},
    },
    record::Record,
    topic::Topic,
};
use tokio::time::Instant;

use super::{Refusal, Sink, Target, Verdict, Write, id::MessageUuid};
use crate::{
    definition::Sasl,
    endpoint::{KAFKA_TOPIC_CHARS_MAX, Remote, is_kafka_char},
    handshake,
    limits::{METADATA_AGE, TOPICS_MAX},
};

pub(super) struct Kafka {
    client: Client,
    /// Partitions by topic. A topic that Kafka does not have, and does not create, has none.
    topics: BTreeMap<String, Vec<PartitionClient>>,
    /// Time at which `topics` was empty.
    known_since: Instant,
}

/// Records for one topic.
#[derive(Default)]
struct Part {
    records: Vec<Record>,
    /// Index of each record in the batch.
    indexes: Vec<usize>,
    /// True if the operator has written the name out. Otherwise a device may have made it up.
    is_named: bool,
}

impl Kafka {
    pub(super) async fn open(target: &Target) -> Result<Self, String> {
        let definition = &target.plan.definition;
        let server = &target.endpoint().server;
        // The client follows a change of leaders by itself, and then gives up early enough to tell why.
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

    async fn produce(&mut self, parts: BTreeMap<String, Part>) -> Result<Verdict, Error> {
        if self.known_since.elapsed() > METADATA_AGE || self.topics.len() > TOPICS_MAX {
            self.topics.clear();
            self.known_since = Instant::now();
        }
        let mut except = Vec::new();
        for (topic, part) in &parts {
            if !self.topics.contains_key(topic) {
                self.topics.insert(topic.clone(), find_partitions(&self.client, topic).await?);
            }
            // The outbox waits for a topic that the operator has named. One that a device has made up must not block
            // the others.
            match (self.topics[topic].is_empty(), part.is_named) {
                (true, true) => return Ok(Verdict::Postponed(unknown_topic(topic), Duration::ZERO)),
                (true, false) => except.extend(part.indexes.iter().map(|index| (*index, unknown_topic(topic)))),
                (false, _) => {}
            }
        }
        let mut requests = Vec::new();
        for (topic, part) in parts.into_iter().filter(|(topic, _)| !self.topics[topic].is_empty()) {
            let partitions = &self.topics[&topic];
            let mut shares = vec![Vec::new(); partitions.len()];
            for record in part.records {
                shares[partition_of(record.key.as_deref().unwrap_or_default(), partitions.len())].push(record);
            }
            let each = partitions.iter().zip(shares);
            requests.extend(each.map(|(partition, records)| partition.produce(records, Compression::NoCompression)));
        }
        // All requests end before the next ones begin, so that none overtakes another.
        let answers = join_all(requests).await;
        answers.into_iter().find_map(Result::err).map_or(Ok(Verdict::Accepted { except }), verdict_of)
    }
}

impl Sink for Kafka {
    fn write(mut self: Box<Self>, target: Target, batch: &[Delivery]) -> Write {
        let mut parts = BTreeMap::<String, Part>::new();
        for (index, delivery) in batch.iter().enumerate() {
            let (topic, is_named) = topic_of(&target, delivery);
            let part = parts.entry(topic).or_default();
            part.is_named |= is_named;
            part.indexes.push(index);
            part.records.push(record(&target, delivery));
        }
        let bytes = parts.values().flat_map(|part| &part.records).map(Record::approximate_size).sum();
        Write::new(bytes, async move {
            let verdict = target.in_time(async { self.produce(parts).await.map_err(|error| words(&error)) }).await?;
            Ok((self as Box<dyn Sink>, verdict))
        })
    }
}

/// Returns the partitions of a topic, in order; none if Kafka neither has nor creates the topic.
async fn find_partitions(client: &Client, topic: &str) -> Result<Vec<PartitionClient>, Error> {
    let partition = |index| client.partition_client(topic, index, UnknownTopicHandling::Retry);
    // Asking for a topic by name creates it, if the cluster allows that.
    let first = partition(0).await;
    let is_ready = |one: &Topic| one.name == topic && !one.partitions.is_empty();
    let Some(found) = client.list_topics().await?.into_iter().find(is_ready) else {
        return match first {
            Err(error) if is_unknown(&error) => Ok(Vec::new()),
            // The topic may still be in the making.
            other => Err(other.err().unwrap_or(Error::Timeout)),
        };
    };
    first?;
    try_join_all(found.partitions.into_iter().map(partition)).await
}

/// Returns true if Kafka says that it does not have a topic, or not for this user.
fn is_unknown(error: &Error) -> bool {
    use ProtocolError::{InvalidTopicException, TopicAuthorizationFailed, UnknownTopicOrPartition};
    let codes = [UnknownTopicOrPartition, InvalidTopicException, TopicAuthorizationFailed];
    // After its retries, the client has the cause only as an error of any type.
    codes.iter().any(|code| words(error).contains(&code.to_string()))
}

/// Returns the topic in Kafka, with true if it has no part of the message's own topic.
fn topic_of(target: &Target, delivery: &Delivery) -> (String, bool) {
    let mapping = target.plan.route_out(delivery.topic()).map(|route| &route.mapping);
    if let Remote::Kafka { topic: Some(topic) } = &target.endpoint().remote
        && mapping.is_none_or(|mapping| mapping.to.is_none())
    {
        return (topic.clone(), true);
    }
    let mapped = target.plan.map_out(delivery.topic()).0;
    let is_named = mapping.is_some_and(|mapping| *mapping.to.as_ref().unwrap_or(&mapping.topic) == *mapped);
    let legal = |c| match c {
        '/' => '.',
        c if is_kafka_char(c) => c,
        _ => '_',
    };
    (mapped.chars().map(legal).take(KAFKA_TOPIC_CHARS_MAX).collect(), is_named)
}

fn record(target: &Target, delivery: &Delivery) -> Record {
    let topic = delivery.topic();
    let key = target.plan.route_out(topic).map_or(topic.into(), |route| route.key.apply(topic));
    let id = MessageUuid::of(delivery).to_string();
    let given = delivery.headers().filter(|(name, _)| *name != VIA);
    let content_type = delivery.content_type().map(|value| ("content-type", value));
    let headers = given.chain(content_type).chain([("primer-id", id.as_str()), ("primer-topic", topic)]);
    // The deletion of a retained message is a tombstone, which deletes the key from a compacted topic.
    let is_deletion = delivery.sent().retain && delivery.payload().is_empty();
    Record {
        key: Some(key.into_owned().into_bytes()),
        value: (!is_deletion).then(|| delivery.payload().to_vec()),
        headers: headers.map(|(name, value)| (name.to_owned(), value.into())).collect(),
        timestamp: DateTime::from_timestamp_millis(delivery.time_unix_ms().cast_signed()).unwrap_or_default(),
    }
}

/// Returns the partition of a key, as Kafka's own partitioner does: by MurmurHash2 (Appleby, 2008) with Kafka's seed.
fn partition_of(key: &[u8], partitions: usize) -> usize {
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

fn unknown_topic(topic: &str) -> Refusal {
    let summary = format!("Kafka has no topic {topic:?} for this user: create it, or check the rights");
    Refusal { reason: "unknown_topic".to_owned(), summary, detail: String::new() }
}

/// Returns a refusal if a record has caused the error, and otherwise the error.
fn verdict_of(error: Error) -> Result<Verdict, Error> {
    let Error::ServerError { protocol_error, error_message, .. } = &error else { return Err(error) };
    let reason = match protocol_error {
        ProtocolError::MessageTooLarge | ProtocolError::RecordListTooLarge => "too_large",
        ProtocolError::InvalidRecord | ProtocolError::InvalidTimestamp => "invalid_record",
        _ => return Err(error),
    };
    let summary = format!("Kafka refuses the record ({protocol_error})");
    Ok(Verdict::Refused(Refusal {
        reason: reason.to_owned(),
        summary,
        detail: error_message.clone().unwrap_or_default(),
    }))
}

/// Returns the first cause of an error, since the client wraps it in all that it has tried.
fn words(error: &Error) -> String {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    let first = causes.last().map(ToString::to_string).unwrap_or_default();
    format!("Kafka: {first}")
}
