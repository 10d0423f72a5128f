//! Publishes without a connection, on the path of a client's publish: rules, destinations, commit, copies, proof.

use std::sync::Arc;

use primer::internal::frontend::SubscriberKey;
use primer_core::{
    address::Address,
    backlog::Backlog,
    commit::{Accepted, Outcome, Refused},
    topic,
};
use primer_mqtt::{
    ReasonCode,
    codec::{Role, Rules, packet::QoS, properties::PropertiesBuf},
    session::{Incoming, PublishToken, Step, TopicRef},
};

use super::{Actor, Console};
use crate::{
    access::{self, Identity},
    front::readiness,
    hub::Hub,
    publish::{
        ack_collector::{AckCollector, Acks},
        batch::{Batch, Burst, Publication, RetainedChange},
        pipeline::{self, Arrival, Publisher},
        refusal, retaining, targets,
    },
    session::SharedSession,
};

const OWN_TOPIC: &str = "the topic is the broker's own";

/// Message to publish.
#[derive(Debug)]
pub struct Outgoing {
    /// Topic.
    pub topic: String,
    /// Payload.
    pub payload: Vec<u8>,
    /// QoS.
    pub qos: QoS,
    /// Retain flag.
    pub retain: bool,
    /// Time to live.
    pub expiry_s: Option<u32>,
    /// Properties for the subscribers.
    pub properties: PropertiesBuf,
}

/// Refusal of a publish. As over MQTT, some destinations may have the message all the same.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct PublishError {
    /// Reason code that a client would get.
    pub code: ReasonCode,
    /// Reason in words.
    pub text: String,
}

impl Console {
    /// Publishes a message at once, which can block. The future waits until a client would get PUBACK, and returns true
    /// if the message has a subscriber or a queue.
    ///
    /// # Errors
    /// The message is invalid, or is a command. The error of the future is the refusal of a destination or a rule.
    pub fn publish(
        &self,
        actor: &Actor,
        message: &Outgoing,
    ) -> Result<impl Future<Output = Result<bool, PublishError>> + Send + use<>, PublishError> {
        let hub = Arc::clone(&self.hub);
        let identity = Arc::new(actor.identity());
        self.check(&identity, message)?;
        let incoming = Incoming {
            topic: TopicRef::Packet(&message.topic),
            qos: message.qos,
            retain: message.retain,
            expiry_s: message.expiry_s,
            properties: message.properties.as_properties(),
            forwards_unchanged: false,
            payload: &message.payload,
        };
        let session = Arc::new(SharedSession::new(
            SubscriberKey(u64::MAX),
            Arc::clone(&identity.client_id),
            Backlog::new(Arc::clone(&hub.settings.queue_bounds())),
        ));
        let from = Publisher {
            session: &session,
            identity: &identity,
            queue: None,
            is_late: readiness::takes_no_publishes(&hub.plane, &hub.shutdown),
            bridge: None,
        };
        let mut batch = Batch::begin_as(&self.hub, Arc::clone(&identity));
        let mut acks = Acks::default();
        pipeline::publish(
            &hub,
            &mut batch,
            &mut acks,
            &from,
            &[Arrival { incoming: &incoming, token: Some(PublishToken::DETACHED) }],
        );

        hub.stats.counters.publishes_received.add([0, 1, 2].map(|qos| u64::from(qos == message.qos as u8)));
        hub.stats.counters.totals.payload_received_bytes.add(message.payload.len() as u64);
        let rules = Rules { role: Role::Server, version: None, max_packet_size: 0 };
        hub.diagnostics.watch.read(
            batch.now_ms,
            &identity.client_id,
            &[],
            &rules,
            &[Step::Publish { incoming, token: None }],
        );
        Ok(outcome(hub, batch, acks))
    }

    /// Deletes a retained message at all nodes. Unlike an empty publish, the deletion reaches no subscriber.
    ///
    /// # Errors
    /// The topic is the broker's own, or the disk has failed. The message stays.
    pub async fn delete_retained(&self, topic: &str) -> Result<(), PublishError> {
        if access::is_sys(topic) {
            return Err(PublishError { code: ReasonCode::NOT_AUTHORIZED, text: OWN_TOPIC.to_owned() });
        }
        let Some(old) = self.retained(topic) else { return Ok(()) };
        let mut batch = Batch::begin(&self.hub);
        let mut acks = Acks::default();
        let empty =
            Publication { payload: &[], ..Publication::of_message(&old.message, QoS::AtLeastOnce, true, batch.now_ms) };
        let ack = acks.open(PublishToken::DETACHED);
        let mut collector = AckCollector::of(&mut acks, Some(ack));
        let change = RetainedChange::Quiet;
        retaining::give_to_retained(&self.hub, &mut batch, Burst::one(&empty), &mut collector, change);
        collector.close(&self.hub.settings, &self.hub.plane, &mut batch, Burst::one(&empty));
        outcome(Arc::clone(&self.hub), batch, acks).await.map(drop)
    }

    /// Makes the checks that the codec and the session make for a client.
    fn check(&self, identity: &Identity, message: &Outgoing) -> Result<(), PublishError> {
        let Outgoing { topic, payload, qos, retain, properties, .. } = message;
        let limits = &self.hub.settings.options().protocol;
        let plain = targets::undelayed(topic);
        let (code, text) = if let Err(error) = topic::check_topic(topic) {
            (ReasonCode::TOPIC_NAME_INVALID, format!("the topic {error}"))
        } else if Address::of(plain).needs_connection()
            || !self.hub.access.decider.may_publish(identity, plain, *qos, *retain)
        {
            (ReasonCode::NOT_AUTHORIZED, OWN_TOPIC.to_owned())
        } else if topic.len() + properties.len() + payload.len() > limits.packet_bytes_max as usize {
            (
                ReasonCode::PACKET_TOO_LARGE,
                format!("a message has at most {} bytes (mqtt.max_packet_size)", limits.packet_bytes_max),
            )
        } else if *qos > limits.qos_max {
            (ReasonCode::QOS_NOT_SUPPORTED, "the QoS is above mqtt.max_qos".to_owned())
        } else if *retain && !limits.retain_available {
            (ReasonCode::RETAIN_NOT_SUPPORTED, "mqtt.retain_available is off".to_owned())
        } else {
            return Ok(());
        };
        Err(PublishError { code, text })
    }
}

/// Ends a batch with one open acknowledgement. The future waits for the store and the other nodes.
fn outcome(
    hub: Arc<Hub>,
    mut batch: Batch<'_>,
    mut acks: Acks,
) -> impl Future<Output = Result<bool, PublishError>> + use<> {
    let stored = batch.submit(&hub);
    let copies = batch.take_unconfirmed().map(|(acks, _)| acks);
    batch.finish(&hub);
    async move {
        if let Some(((commit, waiting), journal)) = stored.zip(hub.plane.journal()) {
            for ack in waiting {
                if !journal.store().ended(commit).await {
                    hub.uncommitted.take_back_remembered(journal);
                }
                acks.answer(ack, Accepted::by(journal, commit).unwrap_or(Err(Refused::DiskFailed)));
            }
        }
        for (confirmation, ack) in copies.into_iter().flatten() {
            // The outcome is read below.
            let _ = confirmation.wait().await;
            acks.answer(ack, Accepted::by(&*confirmation, ()).unwrap_or(Err(Refused::TooFewCopies)));
        }
        match acks.release().expect("every destination has answered") {
            Outcome::Committed(proof) => Ok(proof.reached()),
            Outcome::Refused { why, .. } => {
                Err(PublishError { code: refusal::code_of(&hub.settings, why), text: why.to_string() })
            }
        }
    }
}
