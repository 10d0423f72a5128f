//! `primer sub`: subscribes and prints messages.

use primer_core::{humanize::describe_reason, topic::matches};
use primer_mqtt::{
    ReasonCode,
    client::{ClientMessage, OutgoingMessage, SessionEvent},
    codec::{
        packet::QoS,
        properties::{Properties, PropertiesBuf},
    },
};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::Instant,
};

use crate::{
    arguments::SubArgs,
    client::{ClientEvent, MqttClient, until},
    failure::{ClientError, check_suback},
    limits::DISCONNECT_TIMEOUT,
    options::ClientOptions,
    print_warning, printer,
    publish::{PublishRejections, fail_on_disconnect, warn_connection_lost},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RunState {
    Goes,
    /// Exit as soon as the client's own publishes have completed.
    Ends,
}

/// Subscribes and prints messages until the run ends.
///
/// # Errors
/// Returns an error if the first connection fails, the broker rejects the client, or the timeout expires.
pub(crate) async fn run(options: &ClientOptions, arguments: &SubArgs) -> Result<(), ClientError> {
    let mut client = MqttClient::open(options).await?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let refusals = PublishRejections::default();
    let mut subscriber =
        SubscribeState { options, arguments, refusals, then: RunState::Goes, printed: 0, unsubscribing: 0 };
    let end = options.output.timeout.map(|timeout| Instant::now() + timeout);
    let (result, reason) = loop {
        if subscriber.then == RunState::Ends && client.session().pending_publishes() == 0 {
            break (subscriber.refusals.into_result(), ReasonCode::SUCCESS);
        }
        tokio::select! {
            event = client.next() => match event? {
                ClientEvent::Lost(why) => warn_connection_lost(options, &why),
                ClientEvent::Event(event) => subscriber.handle(&mut client, event)?,
            },
            _ = interrupt.recv() => break (Ok(()), ReasonCode::DISCONNECT_WITH_WILL),
            _ = terminate.recv() => break (Ok(()), ReasonCode::DISCONNECT_WITH_WILL),
            () = until(end) => break (Err(ClientError::TimedOut), ReasonCode::DISCONNECT_WITH_WILL),
        }
    };
    client.goodbye(reason, Some(DISCONNECT_TIMEOUT)).await?;
    result
}

/// Subscriber state that persists between events.
struct SubscribeState<'a> {
    options: &'a ClientOptions,
    arguments: &'a SubArgs,
    /// Retained message removals that the broker rejected.
    refusals: PublishRejections,
    then: RunState,
    printed: u32,
    /// Number of outstanding UNSUBACKs.
    unsubscribing: usize,
}

impl SubscribeState<'_> {
    fn handle(&mut self, client: &mut MqttClient<'_>, event: SessionEvent) -> Result<(), ClientError> {
        let options = self.options;
        match event {
            SessionEvent::Connected => {
                if !options.topics.is_empty() {
                    client.subscribe(&options.topics)?;
                }
                for filter in &self.arguments.unsubscribe {
                    client.session().unsubscribe(filter, Properties::EMPTY)?;
                }
                self.unsubscribing = self.arguments.unsubscribe.len();
            }
            SessionEvent::Subscribed { codes, why, .. } => self.handle_suback(&codes, why.as_deref())?,
            SessionEvent::Unsubscribed => {
                self.unsubscribing = self.unsubscribing.saturating_sub(1);
                if self.unsubscribing == 0 && options.topics.is_empty() {
                    self.then = RunState::Ends;
                }
            }
            SessionEvent::Message(message) => self.handle_message(client, &message)?,
            SessionEvent::Published { .. } => self.refusals.note(&event),
            // Reconnecting would take the session over from the other client, which would take it back, and so on.
            SessionEvent::Ended { reason: ReasonCode::SESSION_TAKEN_OVER, .. } | SessionEvent::Refused { .. } => {
                fail_on_disconnect(options, event)?;
            }
            // The connection closes next, and the client reconnects.
            SessionEvent::Ended { reason, why } => {
                let why = describe_reason(reason.name(), why.as_deref());
                print_warning(options, format!("disconnected by {}: {why}", options.server.place()));
            }
        }
        Ok(())
    }

    fn handle_suback(&mut self, codes: &[u8], why: Option<&str>) -> Result<(), ClientError> {
        check_suback(self.options, &self.options.topics, codes, why)?;
        if self.arguments.exit_after_sub {
            self.then = RunState::Ends;
        }
        Ok(())
    }

    /// Prints a message. Once the `-C` count is reached, further messages are not acknowledged, so a persistent session
    /// keeps them.
    fn handle_message(&mut self, client: &mut MqttClient<'_>, message: &ClientMessage) -> Result<(), ClientError> {
        let SubArgs { retained_only, remove_retained, filter_out, count, output, .. } = self.arguments;
        if *retained_only && !message.retain {
            self.then = RunState::Ends;
        }
        if self.then == RunState::Ends {
            return Ok(());
        }
        let is_filtered_out = filter_out.iter().any(|filter| matches(filter, &message.topic));
        let is_hidden = is_filtered_out || message.retain && output.no_retained;
        if !is_hidden {
            if !printer::print(&self.options.output, message)? {
                self.then = RunState::Ends;
                return Ok(());
            }
            if *remove_retained && message.retain {
                client.session().publish(removal(&message.topic))?;
            }
            self.printed = self.printed.saturating_add(1);
            if *count == Some(self.printed) {
                self.then = RunState::Ends;
            }
        }
        client.session().acknowledge(message);
        Ok(())
    }
}

fn removal(topic: &str) -> OutgoingMessage {
    let properties = PropertiesBuf::new();
    OutgoingMessage { topic: topic.to_owned(), payload: Vec::new(), qos: QoS::AtLeastOnce, retain: true, properties }
}
