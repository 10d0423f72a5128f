//! `primer pub`: publishes messages.

use primer_core::humanize::describe_reason;
use primer_diagnostic::Diagnostic;
use primer_mqtt::client::SessionEvent;
use std::future::pending;

use primer_mqtt::ReasonCode;
use tokio::{sync::mpsc::Receiver, time::Instant};

use crate::{
    arguments::PubArgs,
    client::{ClientEvent, MqttClient, until},
    failure::{ClientError, refused},
    limits::UNSENT_BYTES_MAX,
    options::ClientOptions,
    print_warning, source,
};

/// Lines of standard input.
type StdinLines = Receiver<Result<Vec<u8>, String>>;

/// Tracks publishes that the broker rejected.
#[derive(Default)]
pub(crate) struct PublishRejections {
    count: usize,
    last_reason: String,
}

impl PublishRejections {
    /// Records the response to a publish if it is a rejection.
    pub(crate) fn note(&mut self, event: &SessionEvent) {
        if let SessionEvent::Published { reason, why, .. } = event
            && reason.is_error()
        {
            self.count += 1;
            self.last_reason = describe_reason(reason.name(), why.as_deref());
        }
    }

    pub(crate) fn into_result(self) -> Result<(), ClientError> {
        if self.count == 0 { Ok(()) } else { Err(ClientError::NotTaken { count: self.count, why: self.last_reason }) }
    }
}

/// Runs `primer pub`.
///
/// # Errors
/// Returns an error if a message was not sent, not acknowledged, or rejected.
pub(crate) async fn run(options: &ClientOptions, arguments: &PubArgs) -> Result<(), ClientError> {
    if arguments.lines {
        return publish_lines(options, arguments.retain).await;
    }
    publish_one(options, arguments, &source::load(&arguments.message)?).await
}

/// Publishes one message `--repeat` times, waiting for each publish to complete before starting the next.
async fn publish_one(options: &ClientOptions, arguments: &PubArgs, payload: &[u8]) -> Result<(), ClientError> {
    let mut refusals = PublishRejections::default();
    let topic = options.topics.first().map_or("", String::as_str);
    let mut client = MqttClient::open(options).await?;
    let mut count = 0;
    let mut next_at = None;
    loop {
        tokio::select! {
            event = client.next() => match event? {
                ClientEvent::Lost(why) => {
                    let why = with_denial_hint(options, &mut client, why);
                    return Err(ClientError::Lost { place: options.server.place(), why });
                }
                ClientEvent::Event(SessionEvent::Connected) => {
                    client.publish(topic, payload.to_vec(), arguments.retain)?;
                }
                ClientEvent::Event(event @ SessionEvent::Published { .. }) => {
                    refusals.note(&event);
                    count += 1;
                    if count == arguments.repeat {
                        break;
                    }
                    next_at = Some(Instant::now() + arguments.repeat_delay);
                }
                ClientEvent::Event(event) => fail_on_disconnect(options, event)?,
            },
            () = until(next_at) => {
                next_at = None;
                client.publish(topic, payload.to_vec(), arguments.retain)?;
            }
        }
    }
    client.goodbye(ReasonCode::SUCCESS, None).await?;
    refusals.into_result()
}

/// Publishes each line as a message. After a lost connection, reconnects and resends unacknowledged messages.
async fn publish_lines(options: &ClientOptions, retain: bool) -> Result<(), ClientError> {
    let mut refusals = PublishRejections::default();
    let topic = options.topics.first().map_or("", String::as_str);
    let mut client = MqttClient::open(options).await?;
    let mut lines = source::lines();
    let mut has_ended = false;
    while !(has_ended && client.session().is_connected() && client.session().pending_publishes() == 0) {
        let wants_line = !has_ended
            && client.session().is_connected()
            && !client.session().is_window_full()
            && client.unsent() < UNSENT_BYTES_MAX;
        tokio::select! {
            event = client.next() => match event? {
                ClientEvent::Lost(why) => warn_connection_lost(options, &with_denial_hint(options, &mut client, why)),
                ClientEvent::Event(SessionEvent::Connected) => {}
                ClientEvent::Event(event @ SessionEvent::Published { .. }) => refusals.note(&event),
                ClientEvent::Event(event) => fail_on_disconnect(options, event)?,
            },
            line = next_line(&mut lines, wants_line) => match line {
                Some(Ok(line)) => {
                    client.publish(topic, line, retain)?;
                }
                Some(Err(why)) => return Err(ClientError::Stdin(why)),
                None => has_ended = true,
            },
        }
    }
    client.goodbye(ReasonCode::SUCCESS, None).await?;
    refusals.into_result()
}

/// Adds a hint if an MQTT 3.x connection closed with a publish in flight, which is how a broker signals a denial.
fn with_denial_hint(options: &ClientOptions, client: &mut MqttClient<'_>, why: Diagnostic) -> Diagnostic {
    if options.session.version.is_v5() || client.session().pending_publishes() == 0 || why.hint.is_some() {
        return why;
    }
    why.with_hint("the broker's ACL may deny this publish; use `-V 5` to see the reason")
}

async fn next_line(lines: &mut StdinLines, is_wanted: bool) -> Option<Result<Vec<u8>, String>> {
    if is_wanted { lines.recv().await } else { pending().await }
}

/// Warns that the connection was lost and that the client is reconnecting.
pub(crate) fn warn_connection_lost(options: &ClientOptions, why: &Diagnostic) {
    let message = format!("lost connection to {}: {why}; reconnecting", options.server.place());
    print_warning(options, Diagnostic { message, hint: why.hint.clone() });
}

/// Fails the run if the broker rejects or disconnects the client; ignores all other events.
///
/// # Errors
/// Returns an error if the broker rejected or closed the connection.
pub(crate) fn fail_on_disconnect(options: &ClientOptions, event: SessionEvent) -> Result<(), ClientError> {
    match event {
        SessionEvent::Refused { code, why } => Err(refused(options, code, why.as_deref())),
        SessionEvent::Ended { reason, why } => Err(ClientError::Ended {
            place: options.server.place(),
            reason: describe_reason(reason.name(), why.as_deref()),
        }),
        _ => Ok(()),
    }
}
