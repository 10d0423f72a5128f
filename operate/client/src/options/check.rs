//! Checks of the complete options: the combination of options is valid, and the packets can be sent.

use std::process;

use primer_mqtt::{
    Version,
    client::{Outgoing, connect_packet, publish_packet},
    codec::{
        self, Decoded, FiltersBuf, Role, Rules,
        packet::{Outcome, Packet, PacketId, QoS, RetainHandling, Subscribe, SubscribeOptions, Unsubscribe},
        properties::Property,
    },
};

use super::{OptionError, Options, Source, Will};
use crate::{Tool, limits};

/// Completes the options. Missing and conflicting options are errors.
pub(super) fn complete(options: &mut Options) -> Result<(), OptionError> {
    go_together(options).map_err(|what| OptionError::Combination(what.to_owned()))?;
    will(options).map_err(|what| OptionError::Combination(what.to_owned()))?;
    expiry(options).map_err(|what| OptionError::Combination(what.to_owned()))?;
    identify(options)?;
    if options.no_retained {
        options.retain_handling = RetainHandling::Never;
    }
    if options.tool == Tool::Request && options.version.is_v5() {
        respond(options)?;
    }
    can_be_sent(options)
}

fn go_together(options: &Options) -> Result<(), &'static str> {
    let tls = &options.server.tls;
    let needs = match options.tool {
        Tool::Subscribe if options.topics.is_empty() && options.unsubscribe.is_empty() => {
            Some("a topic to subscribe to (-t) is missing")
        }
        Tool::Publish if options.topics.is_empty() || options.source.is_none() => {
            Some("a topic (-t) and what is to be published (-m, -f, -l, -n or -s) are needed")
        }
        Tool::Request if options.topics.is_empty() || options.source.is_none() || options.response_topic.is_none() => {
            Some("a topic (-t), what is to be published (-m, -f, -n or -s) and a response topic (-e) are needed")
        }
        _ => None,
    };
    let wrong = [
        (options.no_retained && options.retained_only, "-R and --retained-only together print nothing"),
        (
            options.password.is_some() && options.username.is_none() && !options.version.is_v5(),
            "a password needs a user name: -u NAME, or -V 5",
        ),
        (
            options.server.websocket_path.is_some() && !options.server.websocket,
            "--ws-path is for WebSocket: say --ws, or ws:// or wss:// in -L",
        ),
        (tls.cert.is_some() != tls.key.is_some(), "--cert and --key go together: one of them is missing"),
        (
            tls.cert.is_some() && !options.server.is_tls() && !tls.is_off,
            "--cert is for TLS: say whom to trust (--cafile, --capath or --tls-use-os-certs)",
        ),
        (
            options.server.unix.is_some() && options.server.proxy.is_some(),
            "--unix and --proxy are two ways to the broker: choose one",
        ),
        (
            options.source == Some(Source::Lines) && options.repeat > 1,
            "--repeat is for one message (-m, -f, -n or -s), not for lines (-l)",
        ),
    ];
    match needs.or_else(|| wrong.iter().find(|(is_wrong, _)| *is_wrong).map(|(_, what)| *what)) {
        Some(what) => Err(what),
        None => Ok(()),
    }
}

fn will(options: &mut Options) -> Result<(), &'static str> {
    match options.will_topic.take() {
        Some(topic) => {
            let payload = options.will_payload.take().unwrap_or_default();
            options.will = Some(Will { topic, payload, qos: options.will_qos, retain: options.will_retain });
        }
        None if options.will_payload.is_some() => return Err("--will-payload without --will-topic"),
        None if options.will_retain => return Err("--will-retain without --will-topic"),
        None => {}
    }
    Ok(())
}

/// Sets the session expiry. A session without an end needs a client identifier, or no later connection finds it.
fn expiry(options: &mut Options) -> Result<(), &'static str> {
    let is_named = options.client_id.as_ref().is_some_and(|id| !id.is_empty());
    if !options.version.is_v5() {
        return if options.clean || is_named { Ok(()) } else { Err("-c needs a client identifier (-i)") };
    }
    let has_its_own = options.connect_properties.as_properties().session_expiry().is_some();
    let seconds = options.session_expiry.or((!options.clean && !has_its_own).then_some(u32::MAX)).unwrap_or(0);
    if seconds == u32::MAX && !is_named {
        return Err("a session without an end (-c, -x) needs a client identifier (-i)");
    }
    if seconds > 0 && !has_its_own {
        options.connect_properties.push(&Property::SessionExpiry(seconds));
    }
    Ok(())
}

/// Sets the client identifier. MQTT 3.1 allows no empty identifier.
fn identify(options: &mut Options) -> Result<(), OptionError> {
    if let Some(prefix) = options.id_prefix.take() {
        options.client_id = Some(format!("{prefix}{}", process::id()));
    } else if options.client_id.is_none() && options.version == Version::V31 {
        options.client_id = Some(format!("primer-{}", random_hex()?));
    }
    Ok(())
}

/// Adds the response topic and the correlation data to the request.
fn respond(options: &mut Options) -> Result<(), OptionError> {
    let given = options.publish_properties.as_properties();
    let has_topic = given.response_topic().is_some();
    let has_correlation = given.correlation_data().is_some();
    if let Some(topic) = options.response_topic.as_deref().filter(|_| !has_topic) {
        options.publish_properties.push(&Property::ResponseTopic(topic));
    }
    if !has_correlation {
        options.publish_properties.push(&Property::CorrelationData(random_hex()?.as_bytes()));
    }
    Ok(())
}

/// Returns 16 random hexadecimal digits.
fn random_hex() -> Result<String, OptionError> {
    let number = getrandom::u64().map_err(|error| {
        OptionError::Combination(format!("the system gives no random number for an identifier: {error}"))
    })?;
    Ok(format!("{number:016x}"))
}

/// Encodes each packet and decodes it with a broker's rules. A packet for which a broker would close the connection is
/// reported before connecting.
fn can_be_sent(options: &Options) -> Result<(), OptionError> {
    let id = PacketId::MIN;
    let properties = options.disconnect_properties.as_properties();
    let session = options.session();
    let topic = options.topics.first().cloned().unwrap_or_default();
    let message = Outgoing {
        topic,
        payload: Vec::new(),
        qos: QoS::AtMostOnce,
        retain: options.retain,
        properties: options.publish_properties.clone(),
    };
    let mut packets = vec![
        ("CONNECT", connect_packet(&session)),
        ("DISCONNECT", Packet::Disconnect(Outcome { reason: primer_mqtt::ReasonCode::SUCCESS, properties })),
    ];
    let mut filters = FiltersBuf::subscribe();
    let mut gone = FiltersBuf::unsubscribe();
    for topic in &options.topics {
        filters.push(topic, options.subscription());
    }
    for filter in &options.unsubscribe {
        gone.push(filter, SubscribeOptions::from_qos(options.qos));
    }
    if options.tool != Tool::Subscribe {
        packets.push(("PUBLISH", Packet::Publish(publish_packet(&message, None, options.version))));
    } else if !options.topics.is_empty() {
        let properties = options.subscribe_properties.as_properties();
        let filters = filters.as_filters();
        packets.push((
            "SUBSCRIBE",
            Packet::Subscribe(Subscribe {
                packet_id: id,
                subscription_id: properties.subscription_ids().next(),
                properties,
                filters,
            }),
        ));
    }
    if !options.unsubscribe.is_empty() {
        let properties = options.unsubscribe_properties.as_properties();
        let filters = gone.as_filters();
        packets.push(("UNSUBSCRIBE", Packet::Unsubscribe(Unsubscribe { packet_id: id, properties, filters })));
    }
    for (name, packet) in packets {
        let mut bytes = Vec::new();
        let fault = |why: String| OptionError::Combination(format!("{name} cannot be sent so: {why}"));
        codec::encode(&packet, options.version, &mut bytes).map_err(|error| fault(error.to_string()))?;
        let version = (name != "CONNECT").then_some(options.version);
        let rules = Rules { role: Role::Server, version, max_packet_size: primer_mqtt::limits::PACKET_BYTES_MAX };
        match codec::decode(&bytes, &rules) {
            Ok(Decoded::Packet { .. }) => {}
            Ok(Decoded::Incomplete { .. }) => return Err(fault("it is too long".to_owned())),
            Err(violation) => return Err(fault(violation.detail.to_owned())),
        }
    }
    if let Some(Source::Bytes(bytes)) = &options.source
        && bytes.len() > limits::PAYLOAD_BYTES_MAX
    {
        return Err(OptionError::Combination("the payload is longer than 268,435,455 bytes".to_owned()));
    }
    Ok(())
}
