//! Reader of the retained messages of a broker, for example of a mosquitto that Primer replaces. An ordinary
//! subscriber is enough.
//!
//! A broker may silently drop messages for a slow subscriber (mosquitto: beyond 1,000). So the reader first collects
//! the topics, with subscriptions that are repeated until no new topic arrives. Then it requests each message by its
//! topic, a few at a time, which also returns the QoS of the publish.

use primer_mqtt::client::{Event, Message};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;

use primer_mqtt::{
    ReasonCode,
    codec::{EncodeError, packet::QoS, properties::PropertiesBuf},
};
use tokio::time::{Instant, timeout_at};

use crate::{
    Tool,
    client::{Client, Happening},
    failure::Failure,
    limits::{FAREWELL_PATIENCE, RETAINED_AT_A_TIME, RETAINED_PASSES_MAX, RETAINED_QUIET},
    options::{self, Asked, Home, Options},
    publish::stop_for,
};

/// Topic of mosquitto's count of retained messages, which includes those of `$SYS`.
const COUNT_TOPIC: &str = "$SYS/broker/retained messages/count";
const FIGURES: &str = "$SYS/#";

/// A retained message of a broker.
#[derive(Debug)]
pub struct RetainedMessage {
    /// Topic of the message.
    pub topic: String,
    /// Payload of the message.
    pub payload: Vec<u8>,
    /// QoS of the publish.
    pub qos: QoS,
    /// Properties of the message; none from a broker without MQTT 5.0.
    pub properties: PropertiesBuf,
}

/// Result of a copy.
#[derive(Debug, Default)]
pub struct Copied {
    /// Number of messages received.
    pub messages: u64,
    /// Topics without their message, each with the reason.
    pub missing: Vec<(String, String)>,
    /// Number of messages that the broker reports, if it does and all topics were requested. The count may
    /// be seconds old.
    pub counted: Option<u64>,
}

/// Error while reading retained messages.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RetainedError {
    /// The options are wrong.
    #[error("{0}")]
    Options(String),
    /// The broker was not reached, or ended the connection.
    #[error("{0}")]
    Broker(String),
    /// The caller cannot store a message.
    #[error("cannot keep what was read: {0}")]
    Kept(#[from] io::Error),
}

impl From<Failure> for RetainedError {
    fn from(failure: Failure) -> Self {
        Self::Broker(failure.to_string().trim_start_matches("Error: ").to_owned())
    }
}

impl From<EncodeError> for RetainedError {
    fn from(error: EncodeError) -> Self {
        Failure::from(error).into()
    }
}

/// Reads all retained messages of a broker. `words` are options of `primer sub` for the address, the login
/// and the topics.
///
/// # Errors
/// Returns an error if the broker cannot be reached, refuses the client or ends the connection, or if `keep` fails.
pub fn retained(
    words: &[OsString],
    keep: &mut dyn FnMut(RetainedMessage) -> io::Result<()>,
) -> Result<Copied, RetainedError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let copied = runtime.block_on(async {
        match copy(words, "5", keep).await {
            // mosquitto before 1.6 has no MQTT 5.0.
            Err(Stop::Version) => copy(words, "311", keep).await,
            copied => copied,
        }
    });
    runtime.shutdown_background();
    copied.map_err(|stop| match stop {
        Stop::Version => RetainedError::Broker("the broker speaks neither MQTT 5.0 nor 3.1.1".to_owned()),
        Stop::Failed(error) => error,
    })
}

/// Reason why a copy ended early.
enum Stop {
    /// The broker does not speak this version of MQTT.
    Version,
    Failed(RetainedError),
}

impl<E: Into<RetainedError>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

async fn copy(
    words: &[OsString],
    version: &str,
    keep: &mut dyn FnMut(RetainedMessage) -> io::Result<()>,
) -> Result<Copied, Stop> {
    let first = read(words, version, "0")?;
    let (mut topics, counted) = learn(&first).await?;
    let options = read(words, version, "2")?;
    let mut subscriber = Subscriber::connect(&options).await?;
    let mut copied = Copied { counted, ..Copied::default() };
    while !topics.is_empty() {
        let mut wanted = Vec::new();
        while wanted.len() < RETAINED_AT_A_TIME
            && let Some(topic) = topics.pop_first()
        {
            wanted.push(topic);
        }
        subscriber.fetch(&wanted, &mut copied, keep).await?;
    }
    subscriber.client.goodbye(ReasonCode::SUCCESS, Some(FAREWELL_PATIENCE)).await?;
    Ok(copied)
}

fn read(words: &[OsString], version: &str, qos: &str) -> Result<Box<Options>, RetainedError> {
    let own = ["-V", version, "-q", qos].map(OsString::from);
    let words: Vec<OsString> = words.iter().cloned().chain(own).collect();
    // Files of options are ignored: they are meant for mosquitto_sub.
    match options::read(Tool::Subscribe, &words, &Home { xdg_config_home: None, home: None }) {
        Ok(Asked::Run(options)) => Ok(options),
        Ok(_) => Err(RetainedError::Options("no broker was named".to_owned())),
        Err(error) => Err(RetainedError::Options(error.to_string())),
    }
}

fn lost(options: &Options, why: String) -> Stop {
    Failure::Lost { place: options.server.place(), why }.into()
}

/// Returns the topics with a retained message, and the number of messages that the broker reports.
async fn learn(options: &Options) -> Result<(BTreeSet<String>, Option<u64>), Stop> {
    let mut subscriber = Subscriber::connect(options).await?;
    let mut topics = BTreeSet::new();
    let mut figures = 0;
    let mut counted = None;
    let wants_all = options.topics.iter().any(|filter| filter == "#");
    for pass in 0..RETAINED_PASSES_MAX {
        let known = topics.len();
        let wants_figures = wants_all && pass == 0;
        let asked = options.topics.iter().cloned().chain(wants_figures.then(|| FIGURES.to_owned()));
        subscriber.client.subscribe(&asked.collect::<Vec<_>>())?;
        while let Some(told) = subscriber.next().await? {
            match told {
                Told::Message(message) if message.topic.starts_with("$SYS/") => {
                    figures += 1;
                    if message.topic == COUNT_TOPIC {
                        counted = String::from_utf8_lossy(&message.payload).trim().parse::<u64>().ok();
                    }
                }
                Told::Message(message) => drop(topics.insert(message.topic)),
                Told::Codes(codes) if codes.first().is_some_and(|code| *code >= 0x80) => {
                    let why = format!("the broker refused the subscription to {:?}", options.topics.concat());
                    return Err(Stop::Failed(RetainedError::Broker(why)));
                }
                Told::Codes(_) => {}
            }
        }
        if topics.len() == known {
            break;
        }
    }
    subscriber.client.goodbye(ReasonCode::SUCCESS, Some(FAREWELL_PATIENCE)).await?;
    Ok((topics, counted.map(|counted| counted.saturating_sub(figures))))
}

/// Packets that matter while retained messages are read.
enum Told {
    Message(Message),
    /// Reason codes of a SUBACK.
    Codes(Vec<u8>),
}

/// A client that receives retained messages.
struct Subscriber<'a> {
    options: &'a Options,
    client: Client<'a>,
    /// Number of UNSUBSCRIBE probes without an answer.
    unanswered: u32,
}

impl<'a> Subscriber<'a> {
    async fn connect(options: &'a Options) -> Result<Self, Stop> {
        let mut client = Client::open(options).await?;
        // mosquitto before 1.6 ends a connection of MQTT 5.0, either silently or with an answer that MQTT 5.0
        // cannot decode.
        let is_new = options.version.is_v5();
        loop {
            match client.next().await {
                Ok(Happening::Event(Event::Connected)) => return Ok(Self { options, client, unanswered: 0 }),
                Ok(Happening::Event(Event::Refused { code: 0x84 | 1, .. })) => return Err(Stop::Version),
                Ok(Happening::Lost(_)) | Err(Failure::Protocol { .. }) if is_new => return Err(Stop::Version),
                Ok(Happening::Event(event)) => stop_for(options, event)?,
                Ok(Happening::Lost(why)) => return Err(lost(options, why)),
                Err(failure) => return Err(failure.into()),
            }
        }
    }

    /// Requests the messages of a few topics.
    async fn fetch(
        &mut self,
        wanted: &[String],
        copied: &mut Copied,
        keep: &mut dyn FnMut(RetainedMessage) -> io::Result<()>,
    ) -> Result<(), Stop> {
        self.client.subscribe(wanted)?;
        let mut awaited: BTreeSet<&String> = wanted.iter().collect();
        while !awaited.is_empty() {
            match self.next().await? {
                Some(Told::Message(message)) if awaited.remove(&message.topic) => {
                    let Message { topic, payload, qos, properties, .. } = message;
                    keep(RetainedMessage { topic, payload, qos, properties })?;
                    copied.messages += 1;
                }
                Some(Told::Message(_)) => {}
                Some(Told::Codes(codes)) => {
                    for (topic, code) in wanted.iter().zip(codes).filter(|(_, code)| *code >= 0x80) {
                        awaited.remove(topic);
                        let why = format!("the broker refused the subscription (0x{code:02x})");
                        copied.missing.push((topic.clone(), why));
                    }
                }
                None => break,
            }
        }
        let gone = awaited.into_iter().map(|topic| (topic.clone(), "it was removed meanwhile".to_owned()));
        copied.missing.extend(gone);
        Ok(())
    }

    /// Returns the next retained message or SUBACK, or `None` once the broker has sent all. Live messages are skipped.
    async fn next(&mut self) -> Result<Option<Told>, Stop> {
        let mut end = Instant::now() + RETAINED_QUIET;
        let mut is_asked = false;
        loop {
            let happening = match timeout_at(end, self.client.next()).await {
                Ok(happening) => happening?,
                Err(_) if is_asked => return Err(lost(self.options, "it does not answer any more".to_owned())),
                Err(_) => {
                    // The answer to UNSUBSCRIBE arrives after everything that the broker sent before, however slow
                    // the connection.
                    self.client.unsubscribe("primer/import")?;
                    self.unanswered += 1;
                    is_asked = true;
                    end = Instant::now() + primer_dial::CONNECT_PATIENCE;
                    continue;
                }
            };
            match happening {
                Happening::Event(Event::Message(message)) => {
                    self.client.session().acknowledge(&message);
                    if message.retain {
                        return Ok(Some(Told::Message(message)));
                    }
                }
                Happening::Event(Event::Subscribed { codes, .. }) => return Ok(Some(Told::Codes(codes))),
                Happening::Event(Event::Unsubscribed) => {
                    self.unanswered = self.unanswered.saturating_sub(1);
                    if is_asked && self.unanswered == 0 {
                        return Ok(None);
                    }
                }
                Happening::Event(event) => stop_for(self.options, event)?,
                Happening::Lost(why) => return Err(lost(self.options, why)),
            }
        }
    }
}
