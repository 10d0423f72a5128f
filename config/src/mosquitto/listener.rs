//! Converts one listener of a mosquitto.conf.

use std::net::IpAddr;

use super::{
    convert::{boolean, path},
    reader::Line,
    report::{
        Report,
        ReportSection::{Needless, Other},
    },
    words,
    written::Written,
};
use crate::{schema::Transport, value::quoted};

/// Options that make the listener of `port` explicit even if neither `port` nor `bind_address` is set.
const OF_SAFETY: &[&str] = &[
    "certfile",
    "keyfile",
    "psk_hint",
    "psk_file",
    "mount_point",
    "bind_interface",
    "use_username_as_clientid",
    "proxy_protocol_v2_require_tls",
    "require_certificate",
    "use_identity_as_username",
    "use_subject_as_username",
];

/// A listener with its options.
#[derive(Debug, Default)]
pub(super) struct Listener {
    /// Line that begins the listener; `None` for the listener of `port`.
    pub(super) begun: Option<Line>,
    /// Options of the listener.
    pub(super) lines: Vec<Line>,
}

/// Listen address of a listener.
enum ListenAt {
    Socket(String),
    Path(String),
}

/// Context that decides what a listener's `allow_anonymous` means.
#[derive(Clone, Copy)]
struct Anonymous {
    /// True if the line applies to this listener alone.
    is_own: bool,
    /// True if a plugin judges the logins, which makes the value false.
    has_plugin: bool,
}

impl Listener {
    /// Returns the last line that sets an option.
    pub(super) fn get(&self, word: &str) -> Option<&Line> {
        self.lines.iter().rev().find(|line| line.word == word)
    }

    /// Returns true if the file configures the listener explicitly.
    pub(super) fn is_said(&self) -> bool {
        self.begun.is_some() || ["port", "bind_address"].iter().chain(OF_SAFETY).any(|word| self.get(word).is_some())
    }

    /// Writes the listener. With `is_own`, `allow_anonymous` applies per listener; a plugin makes the value false.
    pub(super) fn write(&self, is_own: bool, has_plugin: bool, written: &mut Written, report: &mut Report) {
        let Some(place) = self.place(report) else { return };
        let protocol = self.get("protocol");
        // A listener that was meant to have TLS must never become a listener without TLS.
        let is_encrypted = ["certfile", "keyfile"].iter().any(|word| self.get(word).is_some()) || self.wants_keys();
        let transport = match (&place, protocol.map(|line| line.value.as_str()), is_encrypted) {
            (ListenAt::Path(_), None | Some("mqtt"), _) => Transport::Unix,
            (ListenAt::Socket(_), None | Some("mqtt"), false) => Transport::Tcp,
            (ListenAt::Socket(_), None | Some("mqtt"), true) => Transport::Ssl,
            (ListenAt::Socket(_), Some("websockets"), false) => Transport::Ws,
            (ListenAt::Socket(_), Some("websockets"), true) => Transport::Wss,
            (_, Some(other), _) => {
                let says = format!("a listener that speaks {other} is not there; the listener is left out");
                let origin = protocol.map(|line| line.origin.clone()).unwrap_or_default();
                return report.lost(&origin, "protocol", says);
            }
        };
        let (bind, base) = match place {
            ListenAt::Socket(address) => {
                let port = address.rsplit(':').next().unwrap_or_default().to_owned();
                (quoted(&address), port)
            }
            ListenAt::Path(path) => (quoted(&path), "socket".to_owned()),
        };
        let name = written.listener(transport, if self.begun.is_some() { &base } else { "default" });
        let origin = self.begun.as_ref().or(self.get("port")).map(|line| line.origin.clone()).unwrap_or_default();
        let unsafe_lines = self.unsafe_lines(transport, written, report);
        if !unsafe_lines.is_empty() {
            written.of_listener(transport, &name, "enabled", "false", &origin, report);
        }
        written.of_listener(transport, &name, "bind", &bind, &origin, report);
        if let Some(line) = protocol.filter(|_| matches!(transport, Transport::Ws | Transport::Wss)) {
            // Mosquitto accepts any path, and its clients request `/`, `/mqtt` and `/ws`.
            written.of_listener(transport, &name, "path", &quoted("*"), &line.origin, report);
        }
        let anonymous = Anonymous { is_own, has_plugin };
        for line in self.lines.iter().filter(|line| !unsafe_lines.contains(&line.word.as_str())) {
            self.line(line, transport, &name, anonymous, written, report);
        }
    }

    fn line(
        &self,
        line: &Line,
        transport: Transport,
        name: &str,
        anonymous: Anonymous,
        written: &mut Written,
        report: &mut Report,
    ) {
        let (key, value) = match line.word.as_str() {
            "certfile" | "keyfile" | "cafile" | "crlfile" => {
                if !transport.is_encrypted() {
                    return line.note(Other, report, "the listener has no certificate and key, and so no TLS");
                }
                (line.word.as_str(), path(line, report))
            }
            "require_certificate" | "use_identity_as_username" | "use_subject_as_username" => {
                if !transport.is_encrypted() {
                    return line.note(Other, report, "the listener has no certificate and key, and so no TLS");
                }
                (line.word.as_str(), boolean(line, report))
            }
            "use_username_as_clientid" => ("use_username_as_clientid", boolean(line, report)),
            "tls_version" => match line.value.as_str() {
                _ if !transport.is_encrypted() => return line.note(Other, report, "the listener has no TLS"),
                "tlsv1.3" => ("tls_version", Some(quoted("1.3"))),
                "tlsv1.2" => ("tls_version", Some(quoted("1.2"))),
                _ => return line.note(Other, report, "TLS 1.2 is the oldest supported version"),
            },
            "websockets_origin" if matches!(transport, Transport::Ws | Transport::Wss) => {
                ("origins", Some(format!("[{}]", quoted(&line.value))))
            }
            "websockets_origin" => return line.note(Needless, report, "the listener does not use WebSocket"),
            "max_connections" if line.value == "-1" => return,
            "max_connections" => ("max_connections", Some(line.value.clone())),
            "enable_proxy_protocol" => {
                line.note(
                    Other,
                    report,
                    "name your proxies in `proxies`: until then, any client can forge its address",
                );
                ("proxies", Some("[\"0.0.0.0/0\", \"::/0\"]".to_owned()))
            }
            "allow_anonymous" | "listener_allow_anonymous" if anonymous.is_own || line.word != "allow_anonymous" => {
                let value = boolean(line, report);
                ("allow_anonymous", value.map(|value| if anonymous.has_plugin { "false".to_owned() } else { value }))
            }
            // These options determine the listen address, or apply to the whole broker and are already converted.
            "port" | "bind_address" | "protocol" | "socket_domain" | "allow_anonymous" | "password_file"
            | "acl_file" | "max_qos" | "max_topic_alias" => return,
            "tls_keyform" if line.value == "pem" => return,
            word => {
                if let Some((group, why)) = words::reason(word) {
                    line.note(group, report, why);
                }
                return;
            }
        };
        if let Some(value) = value {
            written.of_listener(transport, name, key, &value, &line.origin, report);
        }
    }

    /// Returns the listen address from `listener PORT [ADDRESS]`, `listener 0 PATH`, or `port` and `bind_address`.
    fn place(&self, report: &mut Report) -> Option<ListenAt> {
        let (port, host, line) = match &self.begun {
            Some(line) => {
                let (port, host) = line.value.split_once(char::is_whitespace).unwrap_or((&line.value, ""));
                (port.to_owned(), host.trim().to_owned(), Some(line))
            }
            None => {
                let value = |word: &str| self.get(word).map(|line| line.value.clone()).unwrap_or_default();
                let port = value("port");
                let port = if port.is_empty() { "1883".to_owned() } else { port };
                let host = value("bind_address");
                let is_local = host.is_empty() && self.get("port").is_none();
                let host = if is_local { "localhost".to_owned() } else { host };
                (port, host, self.get("port").or(self.get("bind_address")))
            }
        };
        let origin = line.map(|line| line.origin.clone()).unwrap_or_default();
        let word = line.map_or("listener", Line::key);
        let Ok(number) = port.parse::<u16>() else {
            report.fault(&origin, word, format!("`{port}` is no port: a number from 0 to 65535"));
            return None;
        };
        let domain = self.get("socket_domain").map(|line| line.value.as_str());
        match host.as_str() {
            _ if number == 0 && !host.is_empty() => return Some(ListenAt::Path(host)),
            "" if domain == Some("ipv4") => return Some(ListenAt::Socket(format!("0.0.0.0:{number}"))),
            "" => return Some(ListenAt::Socket(format!(":{number}"))),
            "localhost" => return Some(ListenAt::Socket(format!("localhost:{number}"))),
            _ => {}
        }
        match host.parse::<IpAddr>() {
            Ok(IpAddr::V6(host)) => Some(ListenAt::Socket(format!("[{host}]:{number}"))),
            Ok(host) => Some(ListenAt::Socket(format!("{host}:{number}"))),
            Err(_) => {
                let says = format!("`{host}` is no IP address; the listener is left out: give its address");
                report.lost(&origin, word, says);
                None
            }
        }
    }
}
