//! Kinds of keys: parse the value given in a file, a variable or an option, and describe the allowed values.

use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
    time::Duration,
};

use ipnet::IpNet;
use primer_broker::{cluster, options::Quota};
use primer_core::quantity::{count_text, size, size_text, time, time_text};
use primer_login::ServiceUrl;
use toml::de::{DeArray, DeInteger, DeValue};

use crate::value::{Address, Value, quoted};

/// File type that must exist at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    /// A readable file.
    File,
    /// A folder.
    Folder,
    /// Neither: the broker creates the file or folder.
    Nothing,
}

/// Values that a key allows.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// `true` or `false`.
    Boolean,
    /// A whole number in this range.
    Integer(u64, u64),
    /// A number of bytes in this range.
    Size(u64, u64),
    /// A time in this range; minimum, maximum and step in milliseconds.
    Time(u64, u64, u64),
    /// One of these words; `-` is accepted in place of `_`.
    Choice(&'static [&'static str]),
    /// Any text that is not empty.
    Text,
    /// A name that can be a level of a topic.
    Level,
    /// The path of an HTTP request, beginning with `/`; `*` for any path.
    Location,
    /// The path of a file or folder.
    Path(Wanted),
    /// One listen address, or a list of them.
    Addresses,
    /// Addresses and networks.
    Networks,
    /// Origins of web pages.
    Origins,
    /// Topic filters.
    Filters,
    /// User names.
    Names,
    /// Names or addresses of machines, each with or without a port.
    Hosts,
    /// An `http` or `https` URL; secret if the URL has a query.
    Url,
    /// Claims of a token as `CLAIM=VALUE`.
    Claims,
    /// Limits of users, groups and networks, as `user NAME=N`.
    Quotas,
    /// Any text that is not empty; secret.
    Password,
    /// The secret of a cluster.
    Secret,
    /// The secret of a cluster and addresses of its nodes, as `SECRET@HOST,HOST`; secret.
    Join,
    /// Users as `NAME:PASSWORD`; secret.
    Users,
    /// Tables with `certfile` and `keyfile`.
    Certificates,
    /// File permissions.
    Mode,
}

/// Raw value given for a key.
#[derive(Debug, Clone, Copy)]
pub enum Given<'a> {
    /// Text of a variable or of the command line. The key determines the type.
    Word(&'a str),
    /// Typed value of a TOML file.
    Toml(&'a DeValue<'a>),
}

impl Kind {
    /// Parses a raw value. Relative paths are resolved against `folder`.
    ///
    /// # Errors
    /// The key does not allow the value. The message names the value and the allowed values.
    pub fn read(&self, given: Given<'_>, folder: &Path) -> Result<Value, String> {
        let list = match given {
            // A variable may give a list as TOML. Lists of tables must be given as TOML.
            Given::Word(text) if self.is_list() && is_array(text) => {
                let array = DeValue::parse(text).map_err(|error| format!("`{text}`: {}", error.message()))?;
                return self.read(Given::Toml(array.get_ref()), folder);
            }
            // A password may contain any character except a line break.
            Given::Word(text) if matches!(self, Self::Users) => text.lines().map(str::to_owned).collect(),
            Given::Word(text) => split(text),
            Given::Toml(_) => Vec::new(),
        };
        let read = match self {
            Self::Boolean => boolean(given).map(Value::Boolean),
            Self::Integer(min, max) => return self.number(given, integer(given), *min, *max, Value::Integer),
            Self::Size(min, max) => return self.number(given, bytes(given), *min, *max, Value::Size),
            Self::Time(min, max, step) => {
                let ms = milliseconds(given).filter(|ms| ms % i128::from(*step) == 0);
                return self.number(given, ms, *min, *max, |ms| Value::Time(Duration::from_millis(ms)));
            }
            Self::Choice(words) => text(given).and_then(|text| choice(text, words)).map(Value::Choice),
            Self::Text => text(given).map(|text| Value::Text(text.to_owned())),
            Self::Level => {
                text(given).filter(|text| !text.contains(['/', '+', '#'])).map(|text| Value::Text(text.into()))
            }
            Self::Location => {
                text(given).filter(|text| text.starts_with('/') || *text == "*").map(|text| Value::Text(text.into()))
            }
            Self::Path(_) => text(given).map(|text| Value::Path(folder.join(text))),
            Self::Addresses => addresses(given, &list).map(Value::Addresses),
            Self::Networks => every(given, &list, network).map(Value::Networks),
            Self::Origins => every(given, &list, origin).map(Value::Texts),
            Self::Filters => every(given, &list, filter).map(Value::Texts),
            Self::Names => every(given, &list, |name| Some(name.to_owned())).map(Value::Texts),
            Self::Hosts => every(given, &list, host).map(Value::Texts),
            Self::Url => match text(given).map(|text| (text, text.parse::<ServiceUrl>())) {
                Some((_, Err(why))) => return Err(why.to_owned()), // the URL may contain a password
                Some((text, _)) if text.contains('?') => Some(secret(text)), // the query may contain a key
                url => url.map(|(text, _)| Value::Text(text.to_owned())),
            },
            Self::Claims => every(given, &list, claim).map(Value::Texts),
            Self::Quotas => every(given, &list, |one| one.parse::<Quota>().ok().map(|_| one.into())).map(Value::Texts),
            Self::Password => text(given).map(secret),
            Self::Secret => cluster_secret(text(given), |text| cluster::Secret::new(text).ok())?.map(secret),
            Self::Join => {
                let secret_of = |text: &str| Some(text.parse::<cluster::Invitation>().ok()?.secret);
                cluster_secret(text(given), secret_of)?.map(secret)
            }
            Self::Users => every(given, &list, user).map(Value::Users),
            Self::Certificates => certificates(given, folder).map(Value::Certificates),
            Self::Mode => mode(given).map(Value::Mode),
        };
        read.ok_or_else(|| format!("{} is not {}", self.shown(given), self.allowed()))
    }

    /// Returns the allowed values, worded as the end of a sentence.
    #[must_use]
    pub fn allowed(&self) -> String {
        match self {
            Self::Boolean => "true or false".to_owned(),
            Self::Integer(min, u64::MAX) => format!("a whole number from {min} up"),
            Self::Integer(min, max) => format!("a whole number from {} to {}", count_text(*min), count_text(*max)),
            Self::Size(0, u64::MAX) => "a size: 65536, \"64K\", \"16M\" or \"1G\"".to_owned(),
            Self::Size(min, u64::MAX) => {
                format!("a size from {} up: 65536, \"64K\", \"16M\" or \"1G\"", size_text(*min))
            }
            Self::Size(min, max) => {
                format!("a size from {} to {} bytes: 65536, \"64K\" or \"16M\"", count_text(*min), count_text(*max))
            }
            Self::Time(min, max, step) => {
                let [min, max] = [min, max].map(|ms| time_text(Duration::from_millis(*ms)));
                let whole = if *step == 1000 { " in whole seconds" } else { "" };
                let smallest = if *step < 1000 { "\"500ms\", " } else { "" };
                format!("a time from {min} to {max}{whole}: 10 (seconds), {smallest}\"30s\", \"5m\", \"2h\" or \"1d\"")
            }
            Self::Choice(words) => {
                let words: Vec<String> = words.iter().map(|word| quoted(word)).collect();
                match words.split_last() {
                    Some((last, rest)) if !rest.is_empty() => format!("{} or {last}", rest.join(", ")),
                    _ => words.concat(),
                }
            }
            Self::Text | Self::Password => "a text that is not empty".to_owned(),
            Self::Level => "a name without / + #".to_owned(),
            Self::Location => "a path that begins with /, or \"*\" for any".to_owned(),
            Self::Path(Wanted::File) => "the path of a file".to_owned(),
            Self::Path(Wanted::Folder) => "the path of a folder".to_owned(),
            Self::Path(Wanted::Nothing) => "a path".to_owned(),
            Self::Addresses => "an address with its port, or a list of them: \"127.0.0.1:1883\", \"[::1]:1883\", \
                 \"localhost:1883\", or \":1883\" for all addresses"
                .to_owned(),
            Self::Networks => "a list of addresses and networks: [\"192.0.2.1\", \"10.0.0.0/8\"]".to_owned(),
            Self::Origins => "a list of origins: [\"https://example.org\"]".to_owned(),
            Self::Filters => "a list of topic filters: [\"telemetry/#\"]".to_owned(),
            Self::Names => "a list of user names: [\"alice\"]".to_owned(),
            Self::Hosts => {
                "a list of machines, each with or without a port: [\"10.0.0.5\", \"gate-2:7883\"]".to_owned()
            }
            Self::Url => "a URL: \"https://example.org/path\"".to_owned(),
            Self::Claims => "a list of claims with their values: [\"CLAIM=VALUE\"]".to_owned(),
            Self::Quotas => r#"a list of limits: ["user NAME=5", "group *=100", "address 10.0.0.0/8=50"]"#.to_owned(),
            Self::Secret => format!("a text of at least {} characters", cluster::SECRET_CHARS_MIN),
            Self::Join => format!(
                "SECRET@HOST or SECRET@HOST,HOST, where the secret has at least {} characters; `primer cluster create` \
                 prints one",
                cluster::SECRET_CHARS_MIN
            ),
            Self::Users => "a list of users, each with a name and a password: [\"NAME:PASSWORD\"]".to_owned(),
            Self::Certificates => "a list of certificates: [{ certfile = \"FILE\", keyfile = \"FILE\" }]".to_owned(),
            Self::Mode => "rights as for chmod: \"0660\"".to_owned(),
        }
    }

    /// Returns true if a variable may give a TOML list. Users are given by line: a user name may begin with a bracket.
    const fn is_list(&self) -> bool {
        matches!(
            self,
            Self::Addresses
                | Self::Networks
                | Self::Origins
                | Self::Filters
                | Self::Names
                | Self::Hosts
                | Self::Claims
                | Self::Quotas
                | Self::Certificates
        )
    }

    fn number(
        &self,
        given: Given<'_>,
        number: Option<i128>,
        min: u64,
        max: u64,
        value: impl FnOnce(u64) -> Value,
    ) -> Result<Value, String> {
        let shown = self.shown(given);
        let allowed = self.allowed();
        match number {
            None => Err(format!("{shown} is not {allowed}")),
            Some(number) if number < i128::from(min) => Err(format!("{shown} is too little: it is {allowed}")),
            Some(number) if number > i128::from(max) => Err(format!("{shown} is too much: it is {allowed}")),
            Some(number) => Ok(value(u64::try_from(number).unwrap_or(max))),
        }
    }

    fn shown(&self, given: Given<'_>) -> String {
        match (self, given) {
            (Self::Users | Self::Secret | Self::Password | Self::Join | Self::Url, _) => "what is given".to_owned(),
            (_, Given::Word(text)) => format!("`{text}`"),
            (_, Given::Toml(value)) => match value {
                DeValue::String(text) => quoted(text),
                DeValue::Integer(number) => number.to_string(),
                DeValue::Float(number) => number.to_string(),
                DeValue::Boolean(is) => is.to_string(),
                DeValue::Datetime(_) => "a date".to_owned(),
                DeValue::Array(array) if array.iter().all(|item| item.get_ref().is_str()) => {
                    let items: Vec<String> = array.iter().map(|item| self.shown(Given::Toml(item.get_ref()))).collect();
                    format!("[{}]", items.join(", "))
                }
                DeValue::Array(_) => "a list".to_owned(),
                DeValue::Table(_) => "a table".to_owned(),
            },
        }
    }
}

/// Returns a text if `secret_of` finds the secret of a cluster in it. Fails for a secret from the documentation.
fn cluster_secret(
    text: Option<&str>,
    secret_of: impl Fn(&str) -> Option<cluster::Secret>,
) -> Result<Option<&str>, String> {
    let Some(secret) = text.and_then(secret_of) else { return Ok(None) };
    secret.check_unpublished().map(|()| text).map_err(|error| error.to_string())
}

/// Returns true if the text is a TOML array and not an IPv6 address in brackets.
fn is_array(text: &str) -> bool {
    text.strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with(['"', '\'', '{', ']']))
}

fn split(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// Returns the text if it is not empty and has no control characters.
fn text<'a>(given: Given<'a>) -> Option<&'a str> {
    let text = match given {
        Given::Word(text) => text,
        Given::Toml(value) => value.as_str()?,
    };
    (!text.is_empty() && !text.contains(char::is_control)).then_some(text)
}

fn boolean(given: Given<'_>) -> Option<bool> {
    match given {
        Given::Toml(value) => value.as_bool(),
        Given::Word(word) => match word.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => Some(true),
            "false" | "no" | "off" | "0" => Some(false),
            _ => None,
        },
    }
}

fn of_toml(number: &DeInteger<'_>) -> Option<i128> {
    i128::from_str_radix(number.as_str(), number.radix()).ok()
}

fn integer(given: Given<'_>) -> Option<i128> {
    match given {
        Given::Toml(value) => value.as_integer().and_then(of_toml),
        Given::Word(word) => word.parse().ok(),
    }
}

fn bytes(given: Given<'_>) -> Option<i128> {
    match given {
        Given::Toml(DeValue::Integer(number)) => of_toml(number),
        _ => text(given).and_then(|text| size(text).ok()).map(i128::from),
    }
}

fn milliseconds(given: Given<'_>) -> Option<i128> {
    let read = |text: &str| time(text).ok().and_then(|time| i128::try_from(time.as_millis()).ok());
    match given {
        Given::Toml(DeValue::Integer(number)) => of_toml(number).and_then(|seconds| seconds.checked_mul(1000)),
        Given::Toml(DeValue::Float(number)) => read(number.as_str()),
        _ => text(given).and_then(read),
    }
}

fn choice(text: &str, words: &'static [&'static str]) -> Option<&'static str> {
    let text = text.replace('-', "_");
    words.iter().copied().find(|word| **word == *text)
}

/// Parses all texts of a list; returns `None` if any text is invalid.
fn every<T>(given: Given<'_>, list: &[String], read: impl Fn(&str) -> Option<T>) -> Option<Vec<T>> {
    match given {
        Given::Word(_) => list.iter().map(|item| read(item)).collect(),
        Given::Toml(value) => value.as_array()?.iter().map(|item| item.get_ref().as_str().and_then(&read)).collect(),
    }
}

fn addresses(given: Given<'_>, list: &[String]) -> Option<Vec<Address>> {
    let read = match given {
        Given::Toml(DeValue::Integer(port)) => vec![address(port.as_str()).filter(|_| port.radix() == 10)?],
        Given::Toml(DeValue::String(text)) => vec![address(text)?],
        _ => every(given, list, address)?,
    };
    (!read.is_empty()).then_some(read)
}

/// Parses `127.0.0.1:1883`, `[::1]:1883`, `localhost:1883`, `:1883` or `1883`.
fn address(text: &str) -> Option<Address> {
    if let Ok(port) = text.strip_prefix(':').unwrap_or(text).parse() {
        return Some(Address::Everywhere(port));
    }
    if let Some(port) = text.strip_prefix("localhost:") {
        return port.parse().ok().map(Address::Local);
    }
    text.parse::<SocketAddr>().ok().map(Address::Socket)
}

fn network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

fn origin(text: &str) -> Option<String> {
    let (scheme, host) = text.split_once("://")?;
    let is_one = !scheme.is_empty() && !host.is_empty() && !host.contains(['/', ' ']);
    is_one.then(|| text.to_owned())
}

fn filter(text: &str) -> Option<String> {
    primer_core::topic::check_filter(text).is_ok().then(|| text.to_owned())
}

fn host(text: &str) -> Option<String> {
    cluster::is_host(text).then(|| text.to_owned())
}

fn claim(text: &str) -> Option<String> {
    let (name, value) = text.split_once('=')?;
    (!name.trim().is_empty() && !value.trim().is_empty()).then(|| text.to_owned())
}

fn secret(text: &str) -> Value {
    Value::Secret(text.to_owned())
}

fn user(text: &str) -> Option<(String, String)> {
    let (name, password) = text.split_once(':').filter(|(name, password)| !name.is_empty() && !password.is_empty())?;
    Some((name.to_owned(), password.to_owned()))
}

fn certificates(given: Given<'_>, folder: &Path) -> Option<Vec<(std::path::PathBuf, std::path::PathBuf)>> {
    let Given::Toml(value) = given else { return None };
    let array: &DeArray<'_> = value.as_array()?;
    let pair = |item: &DeValue<'_>| {
        let table = item.as_table().filter(|table| table.len() == 2)?;
        let path = |key: &str| table.get(key).and_then(|value| text(Given::Toml(value.get_ref())));
        Some((folder.join(path("certfile")?), folder.join(path("keyfile")?)))
    };
    array.iter().map(|item| pair(item.get_ref())).collect()
}

fn mode(given: Given<'_>) -> Option<u32> {
    let mode = match given {
        Given::Toml(DeValue::Integer(number)) if number.radix() == 8 => {
            of_toml(number).and_then(|mode| u32::try_from(mode).ok())
        }
        _ => text(given).filter(|text| text.len() >= 3).and_then(|text| u32::from_str_radix(text, 8).ok()),
    };
    mode.filter(|mode| *mode <= 0o777)
}

#[cfg(test)]
#[path = "kind_tests.rs"]
mod tests;
