//! `primer rr`: subscribes to the response topic, publishes the request, prints the response.

use primer_mqtt::ReasonCode;
use primer_mqtt::client::{ClientMessage, SessionEvent};
use tokio::time::Instant;

use crate::{
    arguments::RequestArgs,
    client::{ClientEvent, MqttClient, until},
    failure::{ClientError, check_suback},
    limits::DISCONNECT_TIMEOUT,
    options::ClientOptions,
    printer,
    publish::{PublishRejections, fail_on_disconnect},
    source,
};

/// Runs `primer rr`.
///
/// # Errors
/// Returns an error if the request could not be sent or no response arrived.
pub(crate) async fn run(options: &ClientOptions, arguments: &RequestArgs) -> Result<(), ClientError> {
    let response_topic = &arguments.response_topic;
    let payload = source::load(&arguments.message)?;
    let topic = options.topics.first().map_or("", String::as_str);
    let mut client = MqttClient::open(options).await?;
    let end = options.output.timeout.map(|timeout| Instant::now() + timeout);
    let (result, reason) = loop {
        tokio::select! {
            event = client.next() => match event? {
                ClientEvent::Lost(why) => return Err(ClientError::Lost { place: options.server.place(), why }),
                ClientEvent::Event(SessionEvent::Connected) => {
                    client.subscribe(std::slice::from_ref(response_topic))?;
                }
                ClientEvent::Event(SessionEvent::Subscribed { codes, why, .. }) => {
                    check_suback(options, std::slice::from_ref(response_topic), &codes, why.as_deref())?;
                    client.publish(topic, payload.clone(), false)?;
                }
                ClientEvent::Event(SessionEvent::Message(message)) => {
                    let is_match = is_response(options, &message);
                    if is_match {
                        printer::print(&options.output, &message)?;
                    }
                    client.session().acknowledge(&message);
                    if is_match {
                        break (Ok(()), ReasonCode::SUCCESS);
                    }
                }
                ClientEvent::Event(event @ SessionEvent::Published { .. }) => {
                    let mut refusals = PublishRejections::default();
                    refusals.note(&event);
                    refusals.into_result()?;
                }
                ClientEvent::Event(event) => fail_on_disconnect(options, event)?,
            },
            () = until(end) => break (Err(ClientError::TimedOut), ReasonCode::DISCONNECT_WITH_WILL),
        }
    };
    client.goodbye(reason, Some(DISCONNECT_TIMEOUT)).await?;
    result
}

/// Returns true if the message is a response to this request: its correlation data either matches or is absent, since
/// not all responders echo it.
fn is_response(options: &ClientOptions, message: &ClientMessage) -> bool {
    if message.retain && options.output.no_retained {
        return false;
    }
    let ours = options.publish_properties.as_properties();
    match message.properties.as_properties().correlation_data() {
        Some(theirs) if options.session.version.is_v5() => ours.correlation_data() == Some(theirs),
        _ => true,
    }
}
