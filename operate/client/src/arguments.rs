//! Options of the three clients. Their letters are those of mosquitto_pub, mosquitto_sub and mosquitto_rr.

use std::{ffi::OsString, path::PathBuf, time::Duration};

use clap::{ArgAction, Args, value_parser};
use primer_core::{quantity::time, topic};
use primer_dial::url::{self, Url};
use primer_mqtt::{Version, codec::packet::QoS};

use crate::format::Format;

/// One of the three clients, with its options.
#[derive(Debug)]
pub enum Tool {
    /// `primer pub`.
    Publish(Publish),
    /// `primer sub`.
    Subscribe(Subscribe),
    /// `primer rr`.
    Request(Request),
}

impl Tool {
    /// Returns true if `-L` names the broker.
    #[must_use]
    pub const fn has_url(&self) -> bool {
        self.common().url.is_some()
    }

    pub(crate) const fn common(&self) -> &Common {
        match self {
            Self::Publish(Publish { common, .. })
            | Self::Subscribe(Subscribe { common, .. })
            | Self::Request(Request { common, .. }) => common,
        }
    }
}

/// Options of `primer pub`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  primer pub room/lamp on -q 1 -r
  vmstat -n 5 | primer pub -t host/vmstat -l
  primer pub -L mqtts://me:secret@broker.example/room/lamp -m off")]
pub struct Publish {
    #[command(flatten)]
    pub(crate) message: Message,
    /// Publish each line of standard input as a message.
    #[arg(short, long, group = "source", conflicts_with = "repeat")]
    pub(crate) lines: bool,
    /// Let the broker keep the message for later subscribers.
    #[arg(short, long)]
    pub(crate) retain: bool,
    /// Publish the message this many times, each when the last is done.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    pub(crate) repeat: u32,
    /// Pause between two repetitions.
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = time)]
    pub(crate) repeat_delay: Duration,
    #[command(flatten)]
    common: Common,
}

/// Options of `primer sub`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  primer sub -v '#'
  primer sub -t a/b -t 'c/+' -q 1 -c -i reader-1
  primer sub -t room/temperature -C 1 -W 3
  primer sub -t 'a/#' --retained-only --remove-retained")]
pub struct Subscribe {
    /// Topic filters.
    #[arg(value_name = "FILTER", value_parser = filter)]
    pub(crate) filters: Vec<String>,
    /// Topic filter; may be repeated.
    #[arg(short, long, value_name = "FILTER", value_parser = filter)]
    pub(crate) topic: Vec<String>,
    /// Unsubscribe from a filter; may be repeated.
    #[arg(short = 'U', long, value_name = "FILTER", value_parser = filter)]
    pub(crate) unsubscribe: Vec<String>,
    /// Do not print the topics that match; may be repeated.
    #[arg(short = 'T', long, value_name = "FILTER", value_parser = filter)]
    pub(crate) filter_out: Vec<String>,
    /// Print the retained messages, and end at the first other one.
    #[arg(long, conflicts_with = "no_retained")]
    pub(crate) retained_only: bool,
    /// Remove each retained message that is printed.
    #[arg(long)]
    pub(crate) remove_retained: bool,
    /// End after this many messages.
    #[arg(short = 'n', visible_short_alias = 'C', long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub(crate) count: Option<u32>,
    /// End when the broker has answered the subscription.
    #[arg(short = 'E', long)]
    pub(crate) exit_after_sub: bool,
    #[command(flatten)]
    pub(crate) output: Output,
    #[command(flatten)]
    common: Common,
}

/// Options of `primer rr`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  primer rr -t lamp/get -e lamp/answer -m state -W 5")]
pub struct Request {
    #[command(flatten)]
    pub(crate) message: Message,
    /// Topic on which the response is awaited.
    #[arg(short = 'e', long, value_name = "TOPIC", value_parser = topic_name)]
    pub(crate) response_topic: String,
    #[command(flatten)]
    pub(crate) output: Output,
    #[command(flatten)]
    common: Common,
}

/// Topic and payload of a message.
#[derive(Debug, Args)]
#[command(group(clap::ArgGroup::new("source").required(true)))]
pub(crate) struct Message {
    /// Topic.
    #[arg(value_name = "TOPIC", value_parser = topic_name, conflicts_with = "topic")]
    pub(crate) topic_word: Option<String>,
    /// Payload.
    #[arg(group = "source", allow_negative_numbers = true)]
    pub(crate) payload: Option<OsString>,
    /// Topic, as an option.
    #[arg(short, long, value_parser = topic_name)]
    pub(crate) topic: Option<String>,
    /// Payload, as an option.
    #[arg(short, long, value_name = "PAYLOAD", group = "source", allow_hyphen_values = true)]
    pub(crate) message: Option<OsString>,
    /// Publish the content of a file.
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
pub(crate) struct Output {
    /// Neither ask for retained messages nor print them.
    #[arg(short = 'R', long)]
    pub(crate) no_retained: bool,
    /// End after this time, with the exit code 27.
    #[arg(short = 'W', long, value_name = "TIME", value_parser = time)]
    pub(crate) timeout: Option<Duration>,
    /// Print the topic before each payload.
    #[arg(short, long)]
    pub(crate) verbose: bool,
    /// Print no line end after each message.
    #[arg(short = 'N', long)]
    pub(crate) no_eol: bool,
    /// Print each message in a format: %t topic, %p payload, %x payload in hexadecimal, %l its length, %q QoS, %r retain
    /// flag, %I and %U time, %j JSON. --json also has the properties.
    #[arg(short = 'F', long, value_parser = Format::parse, conflicts_with = "verbose")]
    pub(crate) format: Option<Format>,
}

/// Options of all three clients.
#[derive(Debug, Args)]
#[command(next_help_heading = "Session")]
pub(crate) struct Common {
    /// Quality of service, 0 to 2.
    #[arg(short, long, default_value = "0", value_parser = qos)]
    pub(crate) qos: QoS,
    /// Client identifier [default: the broker makes one up].
    #[arg(short, long)]
    pub(crate) id: Option<String>,
    /// Version of MQTT: 31, 311 or 5 [default: 5 for `rr` and with -D or -x, otherwise 311].
    #[arg(short = 'V', long, value_name = "VERSION", value_parser = version)]
    pub(crate) protocol_version: Option<Version>,
    /// Keep alive in seconds; 0 for none.
    #[arg(short, long, value_name = "SECONDS", default_value_t = 60)]
    pub(crate) keepalive: u16,
    /// Keep the session after the end, and resume it.
    #[arg(short = 'c', long, requires = "id")]
    pub(crate) disable_clean_session: bool,
    /// Time for which the broker keeps the session [default: for ever with -c, otherwise 0].
    #[arg(short = 'x', long, value_name = "TIME", value_parser = time)]
    pub(crate) session_expiry_interval: Option<Duration>,
    /// Property of MQTT 5.0, such as `-D publish content-type text/plain` or `-D publish user-property unit C`.
    #[arg(short = 'D', long, num_args = 3..=4, action = ArgAction::Append, value_names = ["PACKET", "NAME", "VALUE"])]
    pub(crate) property: Vec<OsString>,
    /// Topic of the will.
    #[arg(long, value_name = "TOPIC", value_parser = topic_name)]
    pub(crate) will_topic: Option<String>,
    /// Payload of the will.
    #[arg(long, value_name = "PAYLOAD", requires = "will_topic", allow_hyphen_values = true)]
    pub(crate) will_payload: Option<String>,
    /// Quality of service of the will.
    #[arg(long, value_name = "QOS", default_value = "0", value_parser = qos)]
    pub(crate) will_qos: QoS,
    /// Retain the will.
    #[arg(long, requires = "will_topic")]
    pub(crate) will_retain: bool,
    /// Print each packet.
    #[arg(short, long)]
    pub(crate) debug: bool,
    /// Print no warnings.
    #[arg(long)]
    pub(crate) quiet: bool,
    /// Broker, login and topic as mqtt://[USER[:PASSWORD]@]HOST[:PORT]/TOPIC, also with mqtts, ws or wss.
    #[arg(short = 'L', long, value_parser = url::parse, help_heading = "Broker")]
    pub(crate) url: Option<Url>,
    /// Speak MQTT inside WebSocket.
    #[arg(long, help_heading = "Broker")]
    pub(crate) ws: bool,
    /// Path of the WebSocket [default: /mqtt].
    #[arg(long, value_name = "PATH", help_heading = "Broker")]
    pub(crate) ws_path: Option<String>,
    /// Connect through a proxy: http://HOST:PORT or socks5h://HOST:PORT, also with USER:PASSWORD@.
    #[arg(long, value_name = "URL", value_parser = url::parse, help_heading = "Broker")]
    pub(crate) proxy: Option<Url>,
    /// Protocol to name in the handshake of TLS (ALPN).
    #[arg(long, value_name = "NAME", help_heading = "Broker")]
    pub(crate) tls_alpn: Option<String>,
    /// The only version of TLS to speak.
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
        _ => Err("write 0, 1 or 2"),
    }
}

fn version(text: &str) -> Result<Version, &'static str> {
    match text.trim_start_matches("mqttv") {
        "31" => Ok(Version::V31),
        "311" => Ok(Version::V311),
        "5" => Ok(Version::V5),
        _ => Err("write 31, 311 or 5"),
    }
}
