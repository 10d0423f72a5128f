//! Options for the three clients. The short flags match those of mosquitto_pub, mosquitto_sub and mosquitto_rr.

use std::{ffi::OsString, path::PathBuf, time::Duration};

use clap::{ArgAction, Args, value_parser};
use primer_core::{quantity::time, topic};
use primer_dial::url::{self, Url};
use primer_mqtt::{Version, codec::packet::QoS};

use crate::format::OutputFormat;

/// One of the three clients, with its options.
#[derive(Debug)]
pub enum Tool {
    /// `primer pub`.
    Publish(PubArgs),
    /// `primer sub`.
    Subscribe(SubArgs),
    /// `primer rr`.
    Request(RequestArgs),
}

impl Tool {
    /// Returns true if `-L` names the broker.
    #[must_use]
    pub const fn has_url(&self) -> bool {
        self.common().url.is_some()
    }

    pub(crate) const fn common(&self) -> &CommonArgs {
        match self {
            Self::Publish(PubArgs { common, .. })
            | Self::Subscribe(SubArgs { common, .. })
            | Self::Request(RequestArgs { common, .. }) => common,
        }
    }
}

/// Options of `primer pub`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  primer pub room/lamp on -q 1 -r
  vmstat -n 5 | primer pub -t host/vmstat -l
  primer pub -L mqtts://me:secret@broker.example/room/lamp -m off")]
pub struct PubArgs {
    #[command(flatten)]
    pub(crate) message: MessageArgs,
    /// Publish each line of standard input as a message.
    #[arg(short, long, group = "source", conflicts_with = "repeat")]
    pub(crate) lines: bool,
    /// Retain the message on the broker for future subscribers.
    #[arg(short, long)]
    pub(crate) retain: bool,
    /// Publish the message N times, waiting for each publish to complete.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    pub(crate) repeat: u32,
    /// Delay between repeated messages.
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = time)]
    pub(crate) repeat_delay: Duration,
    #[command(flatten)]
    common: CommonArgs,
}

/// Options of `primer sub`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  primer sub -v '#'
  primer sub -t a/b -t 'c/+' -q 1 -c -i reader-1
  primer sub -t room/temperature -C 1 -W 3
  primer sub -t 'a/#' --retained-only --remove-retained")]
pub struct SubArgs {
    /// Topic filters to subscribe to.
    #[arg(value_name = "FILTER", value_parser = filter)]
    pub(crate) filters: Vec<String>,
    /// Topic filter to subscribe to; may be repeated.
    #[arg(short, long, value_name = "FILTER", value_parser = filter)]
    pub(crate) topic: Vec<String>,
    /// Unsubscribe from a filter; may be repeated.
    #[arg(short = 'U', long, value_name = "FILTER", value_parser = filter)]
    pub(crate) unsubscribe: Vec<String>,
    /// Hide messages whose topic matches this filter; may be repeated.
    #[arg(short = 'T', long, value_name = "FILTER", value_parser = filter)]
    pub(crate) filter_out: Vec<String>,
    /// Print retained messages only, and exit on the first non-retained message.
    #[arg(long, conflicts_with = "no_retained")]
    pub(crate) retained_only: bool,
    /// Clear each retained message from the broker after printing it.
    #[arg(long)]
    pub(crate) remove_retained: bool,
    /// Exit after printing N messages.
    #[arg(short = 'n', visible_short_alias = 'C', long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub(crate) count: Option<u32>,
    /// Exit once the broker acknowledges the subscription.
    #[arg(short = 'E', long)]
    pub(crate) exit_after_sub: bool,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    #[command(flatten)]
    common: CommonArgs,
}

/// Options of `primer rr`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  primer rr -t lamp/get -e lamp/answer -m state -W 5")]
pub struct RequestArgs {
    #[command(flatten)]
    pub(crate) message: MessageArgs,
    /// Topic to receive the response on.
    #[arg(short = 'e', long, value_name = "TOPIC", value_parser = topic_name)]
    pub(crate) response_topic: String,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    #[command(flatten)]
    common: CommonArgs,
}

/// Topic and payload of a message.
#[derive(Debug, Args)]
#[command(group(clap::ArgGroup::new("source").required(true)))]
pub(crate) struct MessageArgs {
    /// Topic to publish to.
    #[arg(value_name = "TOPIC", value_parser = topic_name, conflicts_with = "topic")]
    pub(crate) topic_word: Option<String>,
    /// Message payload.
    #[arg(group = "source", allow_negative_numbers = true)]
    pub(crate) payload: Option<OsString>,
    /// Topic to publish to (alternative to the positional argument).
    #[arg(short, long, value_parser = topic_name)]
    pub(crate) topic: Option<String>,
    /// Message payload (alternative to the positional argument).
    #[arg(short, long, value_name = "PAYLOAD", group = "source", allow_hyphen_values = true)]
    pub(crate) message: Option<OsString>,
    /// Publish the contents of a file.
    #[arg(short, long, group = "source")]
    pub(crate) file: Option<PathBuf>,
    /// Publish all of standard input as one message.
    #[arg(short, long, group = "source")]
    pub(crate) stdin: bool,
    /// Publish an empty message.
    #[arg(short, long, group = "source")]
    null_message: bool,
}

/// Options for the messages that arrive.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct OutputArgs {
    /// Do not request or print retained messages.
    #[arg(short = 'R', long)]
    pub(crate) no_retained: bool,
    /// Exit with status 27 after this amount of time.
    #[arg(short = 'W', long, value_name = "TIME", value_parser = time)]
    pub(crate) timeout: Option<Duration>,
    /// Print the topic before each payload.
    #[arg(short, long)]
    pub(crate) verbose: bool,
    /// Do not print a newline after each message.
    #[arg(short = 'N', long)]
    pub(crate) no_eol: bool,
    /// Output format: %t topic, %p payload, %x payload in hex, %l payload length, %q QoS, %r retain flag, %I ISO 8601
    /// time, %U Unix time, %j JSON. Use `--json` to include message properties.
    #[arg(short = 'F', long, value_parser = OutputFormat::parse, conflicts_with = "verbose")]
    pub(crate) format: Option<OutputFormat>,
}

/// Options of all three clients.
#[derive(Debug, Args)]
#[command(next_help_heading = "Session")]
pub(crate) struct CommonArgs {
    /// Quality of service: 0, 1 or 2 [default: 1 for `pub` with MQTT 5.0, otherwise 0].
    #[arg(short, long, value_parser = qos)]
    pub(crate) qos: Option<QoS>,
    /// Client ID [default: assigned by the broker].
    #[arg(short, long)]
    pub(crate) id: Option<String>,
    /// MQTT version: 31, 311 or 5 [default: 5 for `pub` and `rr` or with `-D` or `-x`, otherwise 311].
    #[arg(short = 'V', long, value_name = "VERSION", value_parser = version)]
    pub(crate) protocol_version: Option<Version>,
    /// Keep-alive interval in seconds; 0 disables it.
    #[arg(short, long, value_name = "SECONDS", default_value_t = 60)]
    pub(crate) keepalive: u16,
    /// Use a persistent session: resume it on connect and keep it after disconnecting.
    #[arg(short = 'c', long, requires = "id")]
    pub(crate) disable_clean_session: bool,
    /// How long the broker keeps the session after a disconnect [default: forever with `-c`, otherwise 0].
    #[arg(short = 'x', long, value_name = "TIME", value_parser = time)]
    pub(crate) session_expiry_interval: Option<Duration>,
    /// Set an MQTT 5.0 property, such as `-D publish content-type text/plain` or `-D publish user-property unit C`.
    #[arg(short = 'D', long, num_args = 3..=4, action = ArgAction::Append, value_names = ["PACKET", "NAME", "VALUE"])]
    pub(crate) property: Vec<OsString>,
    /// Topic of the will message.
    #[arg(long, value_name = "TOPIC", value_parser = topic_name)]
    pub(crate) will_topic: Option<String>,
    /// Payload of the will message.
    #[arg(long, value_name = "PAYLOAD", requires = "will_topic", allow_hyphen_values = true)]
    pub(crate) will_payload: Option<String>,
    /// QoS of the will message.
    #[arg(long, value_name = "QOS", default_value = "0", value_parser = qos)]
    pub(crate) will_qos: QoS,
    /// Retain the will message.
    #[arg(long, requires = "will_topic")]
    pub(crate) will_retain: bool,
    /// Print each MQTT packet sent and received.
    #[arg(short, long)]
    pub(crate) debug: bool,
    /// Suppress warnings.
    #[arg(long)]
    pub(crate) quiet: bool,
    /// Broker, credentials and topic as a URL: mqtt://[USER[:PASSWORD]@]HOST[:PORT]/TOPIC (or mqtts, ws, wss).
    #[arg(short = 'L', long, value_parser = url::parse, help_heading = "Broker")]
    pub(crate) url: Option<Url>,
    /// Connect over WebSocket.
    #[arg(long, help_heading = "Broker")]
    pub(crate) ws: bool,
    /// WebSocket URL path [default: /mqtt].
    #[arg(long, value_name = "PATH", help_heading = "Broker")]
    pub(crate) ws_path: Option<String>,
    /// Connect through a proxy: http://HOST:PORT or socks5h://HOST:PORT, optionally with USER:PASSWORD@ before HOST.
    #[arg(long, value_name = "URL", value_parser = url::parse, help_heading = "Broker")]
    pub(crate) proxy: Option<Url>,
    /// ALPN protocol to request in the TLS handshake.
    #[arg(long, value_name = "NAME", help_heading = "Broker")]
    pub(crate) tls_alpn: Option<String>,
    /// Use only this TLS version.
    #[arg(long, value_name = "VERSION", value_parser = ["tlsv1.2", "tlsv1.3"], help_heading = "Broker")]
    pub(crate) tls_version: Option<String>,
}

fn topic_name(text: &str) -> Result<String, String> {
    topic::check_topic(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

fn filter(text: &str) -> Result<String, String> {
    topic::check_filter(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

fn qos(text: &str) -> Result<QoS, &'static str> {
    match text {
        "0" => Ok(QoS::AtMostOnce),
        "1" => Ok(QoS::AtLeastOnce),
        "2" => Ok(QoS::ExactlyOnce),
        _ => Err("must be 0, 1 or 2"),
    }
}

fn version(text: &str) -> Result<Version, &'static str> {
    match text.trim_start_matches("mqttv") {
        "31" => Ok(Version::V31),
        "311" => Ok(Version::V311),
        "5" => Ok(Version::V5),
        _ => Err("must be 31, 311 or 5"),
    }
}
