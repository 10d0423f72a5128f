//! Options of the three clients, from a file of options and then from the command line.
//!
//! The command line is parsed as mosquitto parses it: each option is a word of its own, its value is the next word even
//! if that begins with a dash, and the last of repeated options counts.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use primer_dial::Server;
use primer_mqtt::{
    Version, client,
    codec::{
        packet::{QoS, RetainHandling, SubscribeOptions},
        properties::PropertiesBuf,
    },
};

use crate::{Tool, format::Format, limits};

mod check;
mod file;
mod property;
mod table;
mod take;
#[cfg(test)]
mod tests;

pub(crate) use table::command;
use take::no_value;

/// Error in the words of a command line, or in a file of options.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum OptionError {
    /// The client has no such option.
    #[error("unknown option '{word}'{hint}")]
    Unknown { word: String, hint: String },
    /// The command line ends before the value of an option.
    #[error("{flag} given, but no {what} after it")]
    NoValue { flag: String, what: String },
    /// Invalid value.
    #[error("{flag} {value:?}: {why}")]
    Value { flag: String, value: OsString, why: String },
    /// Options that exclude each other, or an option that requires another.
    #[error("{0}")]
    Combination(String),
    /// An error in a file of options, with the line.
    #[error("{}, line {line}: {source}", path.display())]
    InFile { path: PathBuf, line: usize, source: Box<OptionError> },
    /// The file of options cannot be read.
    #[error("-o {}: {why}", path.display())]
    File { path: PathBuf, why: String },
}

/// Source of the payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    Bytes(Vec<u8>),
    File(PathBuf),
    Stdin,
    Lines,
}

/// The client's will.
#[derive(Debug)]
pub(crate) struct Will {
    pub(crate) topic: String,
    pub(crate) payload: Vec<u8>,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
}

/// All options of a client.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) tool: Tool,
    pub(crate) server: Server,
    pub(crate) version: Version,
    pub(crate) client_id: Option<String>,
    id_prefix: Option<String>,
    pub(crate) clean: bool,
    session_expiry: Option<u32>,
    pub(crate) keep_alive: u16,
    pub(crate) username: Option<String>,
    pub(crate) password: Option<Vec<u8>>,
    pub(crate) inflight_max: u16,
    will_topic: Option<String>,
    will_payload: Option<Vec<u8>>,
    will_qos: QoS,
    will_retain: bool,
    /// Built from the four will options above by the checks.
    pub(crate) will: Option<Will>,
    pub(crate) connect_properties: PropertiesBuf,
    pub(crate) publish_properties: PropertiesBuf,
    pub(crate) subscribe_properties: PropertiesBuf,
    pub(crate) unsubscribe_properties: PropertiesBuf,
    pub(crate) disconnect_properties: PropertiesBuf,
    pub(crate) will_properties: PropertiesBuf,
    /// Topic of a publish, or the filters of the subscriptions.
    pub(crate) topics: Vec<String>,
    pub(crate) response_topic: Option<String>,
    pub(crate) qos: QoS,
    pub(crate) source: Option<Source>,
    pub(crate) retain: bool,
    pub(crate) repeat: u32,
    pub(crate) repeat_delay: Duration,
    pub(crate) unsubscribe: Vec<String>,
    pub(crate) filter_out: Vec<String>,
    pub(crate) no_retained: bool,
    pub(crate) retained_only: bool,
    pub(crate) remove_retained: bool,
    pub(crate) retain_as_published: bool,
    pub(crate) retain_handling: RetainHandling,
    pub(crate) count: Option<u32>,
    pub(crate) exit_after_sub: bool,
    pub(crate) timeout: Option<Duration>,
    pub(crate) verbose: bool,
    pub(crate) eol: bool,
    pub(crate) format: Option<Format>,
    pub(crate) pretty: bool,
    /// Number of messages to print out of 10,000.
    pub(crate) random_filter: u32,
    pub(crate) message_rate: bool,
    pub(crate) watch: bool,
    pub(crate) debug: bool,
    pub(crate) quiet: bool,
}

/// Result of reading the command line.
#[derive(Debug)]
pub(crate) enum Asked {
    Run(Box<Options>),
    Help,
    Version,
}

/// Reads the file of options, if there is one, and then the command line; `words` exclude the name of the program.
///
/// # Errors
/// Returns the first error in the options.
pub(crate) fn read(tool: Tool, words: &[OsString], home: &Home) -> Result<Asked, OptionError> {
    let mut options = Options::new(tool);
    match words.iter().position(|word| word == "-o" || word == "--options-file") {
        Some(at) => {
            let path = words.get(at + 1).ok_or_else(|| no_value("-o", "PATH"))?;
            file::read(&mut options, Path::new(path))?;
        }
        None => {
            if let Some(path) = file::default_path(tool, home) {
                file::read(&mut options, &path)?;
            }
        }
    }
    match options.take(words)? {
        Taken::Help => return Ok(Asked::Help),
        Taken::Version => return Ok(Asked::Version),
        Taken::All => {}
    }
    check::complete(&mut options)?;
    Ok(Asked::Run(Box::new(options)))
}

pub(crate) use file::{Home, about as about_file};

/// Result of parsing a list of words.
enum Taken {
    All,
    Help,
    Version,
}

impl Options {
    /// Returns the options of the MQTT session.
    pub(crate) fn session(&self) -> client::Options {
        client::Options {
            version: self.version,
            client_id: self.client_id.clone(),
            clean_start: self.clean,
            keep_alive: self.keep_alive,
            username: self.username.clone(),
            password: self.password.clone(),
            will: self.will.as_ref().map(|will| client::Will {
                topic: will.topic.clone(),
                payload: will.payload.clone(),
                qos: will.qos,
                retain: will.retain,
                properties: self.will_properties.clone(),
            }),
            inflight_max: self.inflight_max,
            connect_properties: self.connect_properties.clone(),
            disconnect_properties: self.disconnect_properties.clone(),
            is_traced: self.debug,
        }
    }

    /// Returns the options of each subscription.
    pub(crate) fn subscription(&self) -> SubscribeOptions {
        SubscribeOptions {
            qos: self.qos,
            no_local: false,
            retain_as_published: self.retain_as_published,
            retain_handling: self.retain_handling,
        }
    }

    fn new(tool: Tool) -> Self {
        Self {
            tool,
            server: Server::default(),
            version: if tool == Tool::Request { Version::V5 } else { Version::V311 },
            client_id: None,
            id_prefix: None,
            clean: true,
            session_expiry: None,
            keep_alive: 60,
            username: None,
            password: None,
            inflight_max: limits::INFLIGHT_DEFAULT,
            will_topic: None,
            will_payload: None,
            will_qos: QoS::AtMostOnce,
            will_retain: false,
            will: None,
            connect_properties: PropertiesBuf::new(),
            publish_properties: PropertiesBuf::new(),
            subscribe_properties: PropertiesBuf::new(),
            unsubscribe_properties: PropertiesBuf::new(),
            disconnect_properties: PropertiesBuf::new(),
            will_properties: PropertiesBuf::new(),
            topics: Vec::new(),
            response_topic: None,
            qos: QoS::AtMostOnce,
            source: None,
            retain: false,
            repeat: 1,
            repeat_delay: Duration::ZERO,
            unsubscribe: Vec::new(),
            filter_out: Vec::new(),
            no_retained: false,
            retained_only: false,
            remove_retained: false,
            retain_as_published: false,
            retain_handling: RetainHandling::Always,
            count: None,
            exit_after_sub: false,
            timeout: None,
            verbose: false,
            eol: true,
            format: None,
            pretty: false,
            random_filter: 10_000,
            message_rate: false,
            watch: false,
            debug: false,
            quiet: false,
        }
    }
}
