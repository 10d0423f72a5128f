//! Converts the `connection` sections of a mosquitto.conf into bridge definitions.

use std::{path::Path, str::FromStr, time::Duration};

use primer_bridge::{BridgeDefinition, ByteSize, Lazy, Mapping, MqttVersion, TimeSpan};
use primer_diagnostic::Diagnostic;
use primer_mqtt::Version;
use serde::Deserialize;
use serde_json::json;

use super::{
    options,
    reader::OptionLine,
    report::{
        Advice, ImportReport,
        ReportSection::{self, Different, Needless, Other},
    },
};

/// Maximum length of a bridge name, leaving space for a numeric suffix.
const NAME_CHARS_MAX: usize = 60;

/// Default of `notification_topic`.
const STATE_TOPIC: &str = "$SYS/broker/connection/%c/state";

const NO_LOGIN: &str = "bridges do not log in to the local broker";

/// Options that enable TLS in mosquitto, in addition to `bridge_tls_use_os_certs`.
const TLS_SWITCHES: [&str; 4] = ["bridge_cafile", "bridge_capath", "bridge_psk", "bridge_identity"];

/// Options that have an effect only with TLS.
const TLS_OPTIONS: [&str; 7] = [
    "bridge_certfile",
    "bridge_keyfile",
    "bridge_alpn",
    "bridge_insecure",
    "bridge_tls_version",
    "bridge_ciphers",
    "bridge_require_ocsp",
];

/// Options with no equivalent key, and the note to report for each.
const NOTED: [(&str, ReportSection, &str); 8] = [
    ("local_clientid", Needless, NO_LOGIN),
    ("local_username", Needless, NO_LOGIN),
    ("local_password", Needless, NO_LOGIN),
    ("local_cleansession", Other, "the outbox always keeps unsent messages; `ttl` limits their age"),
    ("bridge_ciphers_tls1.3", Other, "all TLS 1.3 cipher suites are always enabled"),
    ("try_private", Needless, "bridge support on the remote is detected automatically"),
    ("bridge_attempt_unsubscribe", Needless, "bridges automatically unsubscribe from removed topics"),
    ("bridge_reload_type", Needless, "a reload applies changes immediately without losing messages"),
];

/// One bridge's lines and the definition being built from them.
struct BridgeSection<'c> {
    header: &'c OptionLine,
    lines: &'c [&'c OptionLine],
    name: String,
    definition: BridgeDefinition,
    report: &'c mut ImportReport,
}

/// Identifies the session in which mosquitto queues messages for one of its bridges.
#[derive(Debug, Clone)]
pub struct BridgeSession {
    /// Name of the bridge in the converted configuration.
    pub bridge: String,
    connection: String,
    /// `None` if the client identifier is the default, `local.HOSTNAME.CONNECTION`.
    client_id: Option<String>,
}

impl BridgeSession {
    /// Returns true if `client_id` identifies this session. The host name may have changed, so a default identifier is
    /// matched as a pattern, and the session must then also subscribe like a bridge.
    #[must_use]
    pub fn matches(&self, client_id: &str, subscribes_like_bridge: bool) -> bool {
        // Before 2.1, mosquitto uses only the first word of the name.
        let names = [&*self.connection, self.connection.split(' ').next().unwrap_or_default()];
        let has_name =
            |rest: &str| names.iter().any(|name| rest.strip_suffix(name).is_some_and(|host| host.ends_with('.')));
        let is_default = || subscribes_like_bridge && client_id.strip_prefix("local.").is_some_and(has_name);
        self.client_id.as_ref().map_or_else(is_default, |own| own == client_id)
    }
}

/// Returns the bridges' sessions in order of precedence: if several match a client identifier, use the first.
pub(super) fn sessions(lines: &[OptionLine]) -> Vec<BridgeSession> {
    let lines = Vec::from_iter(lines.iter().filter(|line| options::is_bridge_option(&line.word)));
    let sections = lines.chunk_by(|_, next| next.word != "connection").filter(|lines| lines[0].word == "connection");
    let mut all = Vec::<BridgeSession>::new();
    for section in sections {
        let last = |words: &[&str]| section.iter().rfind(|line| words.contains(&&*line.word)).map(|line| &line.value);
        let by_remote = || last(&["remote_clientid", "clientid"]).map(|id| format!("local.{id}"));
        let connection = section[0].value.clone();
        let bridge = unique_bridge_name(&connection, &Vec::from_iter(all.iter().map(|session| &*session.bridge)));
        all.push(BridgeSession {
            bridge,
            connection,
            client_id: last(&["local_clientid"]).cloned().or_else(by_remote),
        });
    }
    all.sort_by_key(|session| (session.client_id.is_none(), std::cmp::Reverse(session.connection.len())));
    all
}

/// Returns the bridges with their names.
pub(super) fn convert(global: &[OptionLine], report: &mut ImportReport) -> Vec<(String, BridgeDefinition)> {
    let lines: Vec<&OptionLine> = global.iter().filter(|line| options::is_bridge_option(&line.word)).collect();
    let mut all: Vec<(String, BridgeDefinition)> = Vec::new();
    for section in lines.chunk_by(|_, next| next.word != "connection") {
        let [header, lines @ ..] = section else { continue };
        if header.word != "connection" {
            report.fault(&header.origin, header.key(), "bridge option must follow a `connection` line");
            continue;
        }
        let name = unique_bridge_name(&header.value, &Vec::from_iter(all.iter().map(|(name, _)| name.as_str())));
        if name != header.value {
            let message =
                format!("bridge renamed to {name:?}; its client ID also changes unless `remote_clientid` is set");
            header.note(Other, report, message);
        }
        all.push(BridgeSection { header, lines, name, definition: BridgeDefinition::default(), report }.convert());
    }
    all
}

/// Returns a valid, unused bridge name.
fn unique_bridge_name(wanted: &str, taken: &[&str]) -> String {
    let valid = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '_' | '.') { c } else { '-' };
    let base: String = wanted.chars().map(valid).take(NAME_CHARS_MAX).collect();
    let numbered = (2..taken.len() + 2).map(|number| format!("{base}-{number}"));
    let is_free = |name: &String| !taken.contains(&name.as_str());
    std::iter::once(base.clone()).chain(numbered).find(is_free).unwrap_or_default()
}

impl<'c> BridgeSection<'c> {
    fn convert(mut self) -> (String, BridgeDefinition) {
        let faults = self.report.faults.len();
        let has_tls = self.get(&TLS_SWITCHES).is_some() || self.switch("bridge_tls_use_os_certs") == Some(true);
        let mut topics = Vec::new();
        for line in self.lines {
            let done = match line.word.as_str() {
                "topic" => self.topic(line).map(|()| topics.push(*line)),
                word if !has_tls && TLS_OPTIONS.contains(&word) => {
                    line.note(Needless, self.report, "ignored because TLS requires `bridge_cafile` or `bridge_capath`");
                    Ok(())
                }
                _ => self
                    .convert_session_option(line, has_tls)
                    .and_then(|()| self.convert_tls_option(line))
                    .map_err(Diagnostic::new),
            };
            done.unwrap_or_else(|why| self.report.fault(&line.origin, line.key(), why));
        }
        self.start_type();
        self.notifications();
        // Unlike Primer, mosquitto does not try MQTT 5.0 by default, and the remote may treat the versions differently.
        self.definition.version.get_or_insert(MqttVersion(Version::V311));
        if let Some(line) = topics.iter().find(|line| mappings(&line.value).is_ok_and(|(out, _)| is_qos0_mapping(out)))
        {
            let message = Advice(
                "at QoS 0, only retained messages are queued while the bridge is disconnected",
                "set `qos = 1` to queue all messages",
            );
            line.note(Other, self.report, message);
        }
        if self.switch("cleansession") == Some(true) {
            self.definition.session_expiry = TimeSpan(Duration::ZERO);
        }
        if let Some(error) = self.definition.check(&self.name).err().filter(|_| self.report.faults.len() == faults) {
            self.report.fault(&self.header.origin, self.header.key(), Diagnostic::from(error).context(&self.name));
        }
        (self.name, self.definition)
    }

    /// Returns the last line that sets any of the given options.
    fn get(&self, words: &[&str]) -> Option<&'c OptionLine> {
        self.lines.iter().rev().find(|line| words.contains(&line.word.as_str())).copied()
    }

    /// Returns the value of a boolean option. `convert_session_option` reports an invalid value.
    fn switch(&self, word: &str) -> Option<bool> {
        boolean(&self.get(&[word])?.value).ok()
    }

    /// Converts a connection, login or session option.
    fn convert_session_option(&mut self, line: &OptionLine, has_tls: bool) -> Result<(), String> {
        let has_user_timeout = self.get(&["bridge_tcp_user_timeout"]).is_some_and(|line| line.value != "0");
        let definition = &mut self.definition;
        let value = line.value.as_str();
        match line.word.as_str() {
            "address" | "addresses" => {
                definition.address.0 = tokens(value).map(|address| url(address, has_tls)).collect();
            }
            "remote_clientid" | "clientid" => definition.client_id = Some(value.to_owned()),
            "remote_username" | "username" => definition.username = Some(value.to_owned()),
            "remote_password" | "password" => {
                definition.password = Some(value.to_owned());
                let message = Advice(
                    "the password is stored in plain text in primer.toml",
                    "restrict read access to the file, or use `password_file`",
                );
                line.note(Other, self.report, message);
            }
            "cleansession" | "notifications" | "notifications_local_only" => drop(boolean(value)?),
            "bridge_session_expiry_interval" => {
                let time = number::<u32>(value)?;
                definition.session_expiry = if time == u32::MAX { TimeSpan(Duration::MAX) } else { seconds(time) };
            }
            "keepalive_interval" => definition.keep_alive = seconds(number::<u16>(value)?.max(5).into()),
            "restart_timeout" => {
                let time = |text| number::<u32>(text).map(|time| seconds(time.max(1)));
                definition.retry = tokens(value).map(time).collect::<Result<_, _>>()?;
            }
            "round_robin" => definition.prefer_first = !boolean(value)?,
            "bridge_protocol_version" => {
                definition.version = Option::deserialize(json!(value)).map_err(|error| error.to_string())?;
            }
            "bridge_outgoing_retain" => definition.retain = boolean(value)?,
            "bridge_receive_maximum" => definition.receive_maximum = Some(number(value)?),
            "bridge_max_packet_size" => {
                definition.max_packet_size = Some(ByteSize(number(value)?)).filter(|size| size.0 > 0);
            }
            "bridge_max_topic_alias" => definition.topic_alias_maximum = number(value)?,
            "bridge_bind_address" => {
                definition.bind = Some(value.parse().map_err(|_| format!("must be an IP address, got {value:?}"))?);
            }
            "bridge_tcp_keepalive" => {
                let all = tokens(value).map(number::<u32>).collect::<Result<Vec<_>, _>>()?;
                let [idle, interval, count] = all[..] else {
                    return Err("must have the form IDLE INTERVAL COUNT".to_owned());
                };
                if !has_user_timeout {
                    definition.tcp_user_timeout =
                        Some(seconds(idle.saturating_add(interval.saturating_mul(count)).max(1)));
                }
            }
            "bridge_tcp_user_timeout" if has_user_timeout => {
                definition.tcp_user_timeout = Some(seconds(number::<u32>(value)?.div_ceil(1000).max(1)));
            }
            word => {
                NOTED.iter().filter(|entry| entry.0 == word).for_each(|entry| line.note(entry.1, self.report, entry.2));
            }
        }
        Ok(())
    }

    /// Converts a TLS option.
    fn convert_tls_option(&mut self, line: &OptionLine) -> Result<(), String> {
        let definition = &mut self.definition;
        let value = line.value.as_str();
        let mut path = || {
            if Path::new(value).is_relative() {
                line.note(Other, self.report, "relative paths are resolved against the directory of primer.toml");
            }
            Some(value.into())
        };
        match line.word.as_str() {
            "bridge_cafile" => definition.cafile = path(),
            "bridge_capath" => definition.capath = path(),
            "bridge_certfile" => definition.certfile = path(),
            "bridge_keyfile" => definition.keyfile = path(),
            "bridge_alpn" => definition.alpn = Some(value.to_owned()),
            "bridge_insecure" => definition.insecure = boolean(value)?,
            "bridge_tls_use_os_certs" => definition.tls_use_os_certs = boolean(value)?,
            "bridge_tls_version" => match value {
                "tlsv1.2" | "tlsv1.3" => definition.tls_version = Some(value.trim_start_matches("tlsv").to_owned()),
                "tlsv1" | "tlsv1.1" => line.note(Other, self.report, "TLS 1.2 is the oldest supported version"),
                _ => return Err(format!("must be tlsv1.2 or tlsv1.3, got {value:?}")),
            },
            "bridge_ciphers" => {
                let (known, others): (Vec<_>, Vec<_>) =
                    value.split([':', ',', ' ']).partition(|cipher| is_cipher(cipher));
                definition.ciphers = (!known.is_empty()).then(|| known.join(":"));
                if !others.is_empty() {
                    let message = Diagnostic::new(format!("skipped unsupported ciphers: {}", others.join(":")));
                    line.note(Other, self.report, message.with_hint("for TLS 1.2, use ECDHE with AES-GCM or ChaCha20"));
                }
            }
            "bridge_identity" | "bridge_psk" => {
                definition.enabled = false;
                let message = Advice("bridge disabled: TLS-PSK is not supported", "use certificates instead");
                line.note(Different, self.report, message);
            }
            "bridge_require_ocsp" if boolean(value)? => {
                definition.enabled = false;
                let message = Advice(
                    "bridge disabled: OCSP is not supported",
                    "remove `enabled = false` to connect without OCSP checks",
                );
                line.note(Different, self.report, message);
            }
            _ => {}
        }
        Ok(())
    }

    fn topic(&mut self, line: &OptionLine) -> Result<(), Diagnostic> {
        let (out, inward) = mappings(&line.value)?;
        let mut alone = BridgeDefinition { out: Vec::from_iter(out), ..BridgeDefinition::default() };
        alone.address.0 = vec!["mqtt://remote".to_owned()];
        alone.inward = Vec::from_iter(inward);
        alone.check("alone").map_err(|error| Diagnostic { message: error.why, hint: error.hint })?;
        self.definition.out.extend(alone.out);
        self.definition.inward.extend(alone.inward);
        Ok(())
    }

    fn start_type(&mut self) {
        let start = self.get(&["start_type"]);
        let mut lazy = Lazy::default();
        let is_lazy = start.is_some_and(|line| line.value == "lazy");
        for line in self.lines.iter().filter(|line| matches!(&*line.word, "threshold" | "idle_timeout")) {
            match number::<u32>(&line.value) {
                Err(why) => self.report.fault(&line.origin, line.key(), why),
                Ok(_) if !is_lazy => line.note(Needless, self.report, "ignored without `start_type lazy`"),
                Ok(count) if line.word == "threshold" => lazy.messages = count.max(1) as usize,
                Ok(time) => lazy.idle = seconds(time.max(1)),
            }
        }
        let Some(line) = start else { return };
        match line.value.as_str() {
            "automatic" => {}
            "once" => line.note(Other, self.report, "bridges always reconnect after a failure"),
            "lazy" => {
                self.definition.lazy = Some(lazy);
                line.note(Other, self.report, "the bridge also connects once a message is 5 minutes old (`lazy.age`)");
            }
            other => {
                self.report.fault(&line.origin, line.key(), format!("must be automatic, lazy or once, got {other:?}"));
            }
        }
    }

    /// Converts the options for bridge state notifications, which mosquitto publishes on both sides by default.
    fn notifications(&mut self) {
        if self.switch("notifications") == Some(false) {
            return;
        }
        let topic = self.get(&["notification_topic"]).map_or(STATE_TOPIC, |line| &line.value);
        self.definition.notify = Some(topic.to_owned());
        self.definition.notify_remote = self.switch("notifications_local_only") != Some(true);
    }
}

/// Parses `PATTERN [[[out | in | both] QOS] LOCAL_PREFIX REMOTE_PREFIX]` into the `out` and `in` mappings.
fn mappings(value: &str) -> Result<(Option<Mapping>, Option<Mapping>), String> {
    let in_quotes = value.strip_prefix('"').and_then(|rest| rest.split_once('"'));
    let (pattern, rest) = in_quotes.or(value.split_once(char::is_whitespace)).unwrap_or((value, ""));
    let mut rest = tokens(rest).map(|token| if token == "\"\"" { "" } else { token });
    let direction = rest.next().unwrap_or("out").to_ascii_lowercase();
    let qos = rest.next().unwrap_or("0");
    let local = rest.next().unwrap_or_default();
    let remote = rest.next().unwrap_or_default();
    if pattern.is_empty() && (local.is_empty() || remote.is_empty()) {
        return Err("an empty pattern requires both a local and a remote prefix".to_owned());
    } else if !matches!(&*direction, "out" | "in" | "both") {
        return Err(format!("direction must be out, in or both, got {direction:?}"));
    }
    let qos = number::<u8>(qos)?;
    let mapping = |from: &str, to: &str| {
        let topic = format!("{from}{pattern}");
        let to = (from != to).then(|| format!("{to}{pattern}"));
        Mapping::deserialize(json!({"topic": topic, "to": to, "qos": qos})).ok()
    };
    Ok((mapping(local, remote).filter(|_| direction != "in"), mapping(remote, local).filter(|_| direction != "out")))
}

fn is_qos0_mapping(mapping: Option<Mapping>) -> bool {
    mapping.is_some_and(|mapping| mapping.qos == Some(0))
}

/// Splits a value into words, stopping at a comment.
fn tokens(value: &str) -> impl Iterator<Item = &str> {
    value.split_whitespace().take_while(|token| !token.starts_with('#'))
}

/// Converts `HOST[:PORT]` to a URL. In mosquitto, the port defaults to 1883 even with TLS, and an IPv6 address always
/// includes a port.
fn url(address: &str, has_tls: bool) -> String {
    let scheme = if has_tls { "mqtts" } else { "mqtt" };
    match address.rsplit_once(':').filter(|_| !address.ends_with(']')).unwrap_or((address, "1883")) {
        (host, port) if host.contains(':') && !host.starts_with('[') => format!("{scheme}://[{host}]:{port}"),
        (host, port) => format!("{scheme}://{host}:{port}"),
    }
}

/// Returns true if `name` is the OpenSSL name of a TLS 1.2 cipher suite that Primer supports.
fn is_cipher(name: &str) -> bool {
    let cipher = name.strip_prefix("ECDHE-ECDSA-").or(name.strip_prefix("ECDHE-RSA-"));
    matches!(cipher, Some("AES128-GCM-SHA256" | "AES256-GCM-SHA384" | "CHACHA20-POLY1305"))
}

fn boolean(value: &str) -> Result<bool, String> {
    match tokens(value).next().unwrap_or_default().to_ascii_lowercase().as_str() {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(format!("must be true or false, got {value:?}")),
    }
}

fn number<N: FromStr>(value: &str) -> Result<N, String> {
    let first = tokens(value).next().unwrap_or_default();
    first.parse().map_err(|_| format!("invalid or out-of-range integer {value:?}"))
}

fn seconds(seconds: u32) -> TimeSpan {
    TimeSpan(Duration::from_secs(seconds.into()))
}

#[cfg(test)]
#[path = "bridge_tests.rs"]
mod tests;
