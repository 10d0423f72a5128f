//! Builds connection and session options from a client's arguments.

use primer_diagnostic::{Context, Diagnostic};
use primer_dial::{Server, url::Url};
use primer_mqtt::{
    Version, client,
    codec::{
        packet::QoS,
        properties::{PropertiesBuf, Property},
    },
};

use crate::{
    BrokerLogin, Tool,
    arguments::{CommonArgs, OutputArgs},
    format::OutputFormat,
    limits::INFLIGHT_MAX,
    property::PacketProperties,
};

/// Validated client options.
#[derive(Debug)]
pub(crate) struct ClientOptions {
    pub(crate) server: Server,
    pub(crate) session: client::SessionOptions,
    /// The topic to publish to, or the filters to subscribe to.
    pub(crate) topics: Vec<String>,
    pub(crate) qos: QoS,
    pub(crate) publish_properties: PropertiesBuf,
    pub(crate) subscribe_properties: PropertiesBuf,
    pub(crate) output: OutputArgs,
    pub(crate) quiet: bool,
}

impl ClientOptions {
    /// Returns the options, or an error if any are missing or conflict.
    pub(crate) fn new(tool: &Tool, mut broker: BrokerLogin, is_json: bool) -> Result<Self, Diagnostic> {
        let common = tool.common();
        let (mut topics, mut output) = topics_and_output(tool);
        output.format = output.format.or_else(|| is_json.then(OutputFormat::json));
        if let Some(url) = &common.url {
            topics.extend(url.path.clone());
            apply_url(url, &mut broker)?;
        }
        let only_unsubscribes = matches!(tool, Tool::Subscribe(arguments) if !arguments.unsubscribe.is_empty());
        if topics.is_empty() && !only_unsubscribes {
            return Err(
                Diagnostic::new("no topic specified").with_hint("pass a topic as the first argument or with `-t`")
            );
        }

        let mut properties = PacketProperties::read(&common.property)?;
        let mut session = session(tool, &broker, &properties)?;
        if let (Tool::Request(request), true) = (tool, session.version.is_v5()) {
            properties.publish.push(&Property::ResponseTopic(&request.response_topic));
            if properties.publish.as_properties().correlation_data().is_none() {
                properties.publish.push(&Property::CorrelationData(random_hex()?.as_bytes()));
            }
        }
        if session.client_id.is_none() && session.version == Version::V31 {
            // MQTT 3.1 does not allow an empty client ID.
            session.client_id = Some(format!("primer-{}", random_hex()?));
        }
        // A broker can only report a rejected publish in an MQTT 5.0 acknowledgment, and QoS 0 has none.
        let wants_ack = matches!(tool, Tool::Publish(_)) && session.version.is_v5();
        Ok(Self {
            server: server(common, broker.server)?,
            session,
            topics,
            qos: common.qos.unwrap_or(if wants_ack { QoS::AtLeastOnce } else { QoS::AtMostOnce }),
            publish_properties: properties.publish,
            subscribe_properties: properties.subscribe,
            output,
            quiet: common.quiet,
        })
    }
}

fn topics_and_output(tool: &Tool) -> (Vec<String>, OutputArgs) {
    let (message, output) = match tool {
        Tool::Publish(publish) => (&publish.message, OutputArgs::default()),
        Tool::Request(request) => (&request.message, request.output.clone()),
        Tool::Subscribe(one) => return ([&one.filters[..], &one.topic].concat(), one.output.clone()),
    };
    (message.topic_word.iter().chain(&message.topic).cloned().collect(), output)
}

fn apply_url(url: &Url, BrokerLogin { server, username, password }: &mut BrokerLogin) -> Result<(), Diagnostic> {
    let (is_tls, is_websocket) = match &*url.scheme {
        "mqtt" => (false, false),
        "mqtts" => (true, false),
        "ws" => (false, true),
        "wss" => (true, true),
        other => return Err(format!("`-L` URL scheme must be mqtt, mqtts, ws or wss, got {other:?}").into()),
    };
    server.host = Some(url.host.clone());
    server.unix = None;
    server.port = Some(url.port.unwrap_or(if is_tls { 8883 } else { 1883 }));
    server.websocket = is_websocket;
    server.tls.os_certs |= is_tls;
    *username = url.username.clone().or(username.take());
    *password = url.password.clone().or(password.take());
    Ok(())
}

fn server(common: &CommonArgs, mut server: Server) -> Result<Server, Diagnostic> {
    server.websocket |= common.ws || common.ws_path.is_some();
    server.websocket_path.clone_from(&common.ws_path);
    server.proxy.clone_from(&common.proxy);
    server.tls.alpn.clone_from(&common.tls_alpn);
    server.tls.version = common.tls_version.as_ref().map(|version| if version == "tlsv1.2" { 12 } else { 13 });
    if server.proxy.as_ref().is_some_and(|proxy| !["http", "socks5h"].contains(&&*proxy.scheme)) {
        return Err("`--proxy` must start with http:// or socks5h://".into());
    }
    if server.tls.cert.is_some() && !server.is_tls() {
        return Err(Diagnostic::new("`--cert` requires TLS")
            .with_hint("enable TLS with `--cafile`, `--capath` or `--tls-use-os-certs`"));
    }
    Ok(server)
}

fn session(
    tool: &Tool,
    broker: &BrokerLogin,
    properties: &PacketProperties,
) -> Result<client::SessionOptions, Diagnostic> {
    let common = tool.common();
    let needs_v5 = !common.property.is_empty() || common.session_expiry_interval.is_some();
    let default_version = if needs_v5 || !matches!(tool, Tool::Subscribe(_)) { Version::V5 } else { Version::V311 };
    let version = common.protocol_version.unwrap_or(default_version);
    if needs_v5 && !version.is_v5() {
        return Err(Diagnostic::new("`-D` and `-x` require MQTT 5.0").with_hint("omit `-V`, or use `-V 5`"));
    }
    if broker.password.is_some() && broker.username.is_none() && !version.is_v5() {
        return Err(Diagnostic::new("a password requires a user name in MQTT 3.x")
            .with_hint("specify a user name with `-u NAME`, or use `-V 5`"));
    }

    let mut connect_properties = properties.connect.clone();
    let given_s = common.session_expiry_interval.map(|time| time.as_secs().try_into().unwrap_or(u32::MAX));
    let expiry_s = given_s.or(common.disable_clean_session.then_some(u32::MAX));
    if let Some(seconds) = expiry_s.filter(|_| version.is_v5()) {
        connect_properties.push(&Property::SessionExpiry(seconds));
    }
    let will = common.will_topic.clone().map(|topic| client::ClientWill {
        topic,
        payload: common.will_payload.clone().unwrap_or_default().into_bytes(),
        qos: common.will_qos,
        retain: common.will_retain,
        properties: properties.will.clone(),
    });
    Ok(client::SessionOptions {
        version,
        client_id: common.id.clone(),
        clean_start: !common.disable_clean_session,
        keep_alive: common.keepalive,
        username: broker.username.clone(),
        password: broker.password.clone().map(String::into_bytes),
        will,
        inflight_max: INFLIGHT_MAX,
        connect_properties,
        is_traced: common.debug,
        ..client::SessionOptions::default()
    })
}

/// Returns 16 random hexadecimal digits.
fn random_hex() -> Result<String, Diagnostic> {
    let number = getrandom::u64().context("failed to get random bytes from the operating system")?;
    Ok(format!("{number:016x}"))
}
