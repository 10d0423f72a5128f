//! Converts a mosquitto.conf listener.
//!
//! The converted settings go to a [`ConfigWriter`]. Anything that cannot be converted exactly gets a note in the
//! [`ImportReport`]: [`Different`] if clients can notice it, [`Needless`] if Primer doesn't need the option, and
//! [`Other`] otherwise. Throughout, `word` is a mosquitto option name, and `key` is a Primer setting name.

use std::net::IpAddr;

use super::{
    access::ListenerSecurity,
    convert::{boolean, path},
    options,
    reader::OptionLine,
    report::{
        Advice, ImportReport,
        ReportSection::{Different, Needless, Other},
    },
    writer::ConfigWriter,
};
use crate::{ValueOrigin, problem::hinted, schema::ListenerTransport, values::quoted};

/// Options that make the default (`port`) listener explicit even if neither `port` nor `bind_address` is set.
const SECURITY_OPTIONS: &[&str] = &[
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
pub(super) struct ListenerSection {
    /// The `listener` line, or `None` for the default (`port`) listener.
    pub(super) header: Option<OptionLine>,
    pub(super) lines: Vec<OptionLine>,
    /// True if [`merge_address_families`] has merged this IPv6 listener into its IPv4 twin, so it is not converted.
    pub(super) is_merged: bool,
}

enum BindTarget {
    /// A TCP address as `HOST:PORT`. An empty host means all addresses.
    Socket(String),
    /// The path of a Unix socket.
    Path(String),
}

/// Merges pairs of listeners that differ only in that one binds all IPv4 addresses and the other all IPv6 addresses. In
/// Primer, a listener on all IPv6 addresses also accepts IPv4.
pub(super) fn merge_address_families(listeners: &mut [ListenerSection]) {
    let options = |listener: &ListenerSection| -> Vec<(String, String)> {
        let lines = listener.lines.iter().filter(|line| line.word != "socket_domain");
        lines.map(|line| (line.word.clone(), line.value.clone())).collect()
    };
    for ipv6_index in 0..listeners.len() {
        let Some(port) = listeners[ipv6_index].wildcard_port("::", "ipv6").map(str::to_owned) else { continue };
        let is_twin = |candidate: &ListenerSection| {
            candidate.wildcard_port("0.0.0.0", "ipv4") == Some(&port)
                && options(candidate) == options(&listeners[ipv6_index])
        };
        let Some(ipv4_index) = listeners.iter().position(is_twin) else { continue };
        listeners[ipv6_index].is_merged = true;
        // Reduce the IPv4 listener to `listener PORT`, which binds all addresses of both families.
        listeners[ipv4_index].lines.retain(|line| line.word != "socket_domain");
        listeners[ipv4_index].header.iter_mut().for_each(|line| line.value.clone_from(&port));
    }
}

impl ListenerSection {
    /// Returns the last line that sets an option.
    pub(super) fn get(&self, word: &str) -> Option<&OptionLine> {
        self.lines.iter().rev().find(|line| line.word == word)
    }

    /// Returns true if the file configures the listener explicitly.
    pub(super) fn is_explicit(&self) -> bool {
        self.header.is_some()
            || ["port", "bind_address"].iter().chain(SECURITY_OPTIONS).any(|word| self.get(word).is_some())
    }

    /// Returns true if usernames are taken from client certificates.
    pub(super) fn uses_certificate_username(&self) -> bool {
        self.is_on("use_identity_as_username") || self.is_on("use_subject_as_username")
    }

    pub(super) fn is_on(&self, word: &str) -> bool {
        self.get(word).is_some_and(|line| !matches!(&*line.value, "false" | "0"))
    }

    /// Returns the location of the line that starts the listener.
    pub(super) fn origin(&self) -> ValueOrigin {
        self.header.as_ref().or(self.get("port")).map(|line| line.origin.clone()).unwrap_or_default()
    }

    /// Returns the port if the listener binds all addresses of one family, through either the given address or the
    /// given `socket_domain`.
    pub(super) fn wildcard_port(&self, address: &str, domain: &str) -> Option<&str> {
        let mut words = self.header.as_ref()?.value.split_whitespace();
        let port = words.next()?;
        let has_domain = self.get("socket_domain").is_some_and(|line| line.value == domain);
        words.next().map_or(has_domain, |host| host == address).then_some(port)
    }

    /// Writes the equivalent Primer listener. Skips it, and reports why, if its address or protocol is not supported.
    pub(super) fn write(&self, security: &ListenerSecurity, writer: &mut ConfigWriter, report: &mut ImportReport) {
        let Some(target) = self.bind_target(report) else { return };
        let protocol = self.get("protocol");
        // A listener that was meant to use TLS must never be converted to plaintext.
        let is_encrypted = ["certfile", "keyfile"].iter().any(|word| self.get(word).is_some()) || self.uses_psk();
        let transport = match (&target, protocol.map(|line| line.value.as_str()), is_encrypted) {
            (BindTarget::Path(_), None | Some("mqtt"), _) => ListenerTransport::Unix,
            (BindTarget::Socket(_), None | Some("mqtt"), false) => ListenerTransport::Tcp,
            (BindTarget::Socket(_), None | Some("mqtt"), true) => ListenerTransport::Ssl,
            (BindTarget::Socket(_), Some("websockets"), false) => ListenerTransport::Ws,
            (BindTarget::Socket(_), Some("websockets"), true) => ListenerTransport::Wss,
            (_, Some(other), _) => {
                let message = format!("listener skipped: protocol {other:?} is not supported");
                let origin = protocol.map(|line| line.origin.clone()).unwrap_or_default();
                return report.different(&origin, "protocol", message);
            }
        };
        let (bind, base_name) = match target {
            BindTarget::Socket(address) => {
                let port = address.rsplit(':').next().unwrap_or_default().to_owned();
                (quoted(&address), port)
            }
            BindTarget::Path(path) => (quoted(&path), "socket".to_owned()),
        };
        let name = writer.listener(transport, if self.header.is_some() { &base_name } else { "default" });
        let origin = self.origin();
        let unsupported_options = self.unsupported_restrictions(transport, report);
        // If a restriction or the access settings can't be converted, write the listener but disable it. Otherwise it
        // could accept clients that mosquitto rejected.
        if security.is_off || !unsupported_options.is_empty() {
            writer.set_listener_key(transport, &name, "enabled", "false", &origin, report);
        }
        writer.set_listener_key(transport, &name, "bind", &bind, &origin, report);
        if let Some(line) = protocol.filter(|_| matches!(transport, ListenerTransport::Ws | ListenerTransport::Wss)) {
            // Mosquitto accepts any path, and its clients request `/`, `/mqtt` and `/ws`.
            writer.set_listener_key(transport, &name, "path", &quoted("*"), &line.origin, report);
        }
        for line in self.lines.iter().filter(|line| !unsupported_options.contains(&line.word.as_str())) {
            self.convert_line(line, transport, &name, writer, report);
        }
        if transport.is_encrypted() && self.uses_certificate_username() {
            // In this case mosquitto rejects clients without a certificate, regardless of require_certificate.
            writer.set_listener_key(transport, &name, "require_certificate", "true", &origin, report);
        }
        for (key, value) in &security.own_keys {
            writer.set_listener_key(transport, &name, key, value, &origin, report);
        }
    }

    /// Converts one option of the listener `name`, or reports why it has no equivalent.
    fn convert_line(
        &self,
        line: &OptionLine,
        transport: ListenerTransport,
        name: &str,
        writer: &mut ConfigWriter,
        report: &mut ImportReport,
    ) {
        let (key, value) = match line.word.as_str() {
            "certfile" | "keyfile" | "cafile" | "crlfile" => {
                if !transport.is_encrypted() {
                    return line.note(Other, report, "ignored because the listener does not use TLS");
                }
                (line.word.as_str(), path(line, report))
            }
            "use_subject_as_username" if self.is_on("use_identity_as_username") => return, // as in mosquitto
            "capath" if !self.is_on("require_certificate") => {
                return line.note(Needless, report, "client certificates are not required");
            }
            "require_certificate" | "use_identity_as_username" | "use_subject_as_username" => {
                if !transport.is_encrypted() {
                    return line.note(Other, report, "ignored because the listener does not use TLS");
                }
                (line.word.as_str(), boolean(line, report))
            }
            "use_username_as_clientid" => ("use_username_as_clientid", boolean(line, report)),
            "tls_version" => match line.value.as_str() {
                _ if !transport.is_encrypted() => {
                    return line.note(Other, report, "ignored because the listener does not use TLS");
                }
                "tlsv1.3" => ("tls_version", Some(quoted("1.3"))),
                "tlsv1.2" => ("tls_version", Some(quoted("1.2"))),
                _ => return line.note(Different, report, "TLS 1.2 is the oldest supported version"),
            },
            "websockets_origin" if matches!(transport, ListenerTransport::Ws | ListenerTransport::Wss) => {
                ("origins", Some(format!("[{}]", quoted(&line.value))))
            }
            "websockets_origin" => return line.note(Needless, report, "the listener does not use WebSocket"),
            "max_connections" if line.value == "-1" => return, // unlimited
            "max_connections" => ("max_connections", Some(line.value.clone())),
            "enable_proxy_protocol" => {
                line.note(
                    Other,
                    report,
                    Advice(
                        "all addresses are trusted as proxies, so any client can spoof its address",
                        "restrict `proxies` to the addresses of your proxies",
                    ),
                );
                ("proxies", Some("[\"0.0.0.0/0\", \"::/0\"]".to_owned()))
            }
            // These options either determine the listen address or are global, and have already been converted.
            "port"
            | "bind_address"
            | "protocol"
            | "socket_domain"
            | "allow_anonymous"
            | "password_file"
            | "acl_file"
            | "listener_allow_anonymous"
            | "max_qos"
            | "max_topic_alias" => return,
            "tls_keyform" if line.value == "pem" => return,
            word => {
                if let Some((group, why)) = options::reason(word) {
                    line.note(group, report, why);
                }
                return;
            }
        };
        if let Some(value) = value {
            writer.set_listener_key(transport, name, key, &value, &line.origin, report);
        }
    }

    /// Returns the listen address from `listener PORT [ADDRESS]`, `listener 0 PATH`, or `port` and `bind_address`.
    fn bind_target(&self, report: &mut ImportReport) -> Option<BindTarget> {
        let (port, host, line) = match &self.header {
            Some(line) => {
                let (port, host) = line.value.split_once(char::is_whitespace).unwrap_or((&line.value, ""));
                (port.to_owned(), host.split_whitespace().next().unwrap_or_default().to_owned(), Some(line))
            }
            None => {
                let value = |word: &str| self.get(word).map(|line| line.value.clone()).unwrap_or_default();
                let port = value("port");
                let port = if port.is_empty() { "1883".to_owned() } else { port };
                let host = value("bind_address");
                // With neither `port` nor `bind_address`, mosquitto only listens on localhost.
                let is_local = host.is_empty() && self.get("port").is_none();
                let host = if is_local { "localhost".to_owned() } else { host };
                (port, host, self.get("port").or(self.get("bind_address")))
            }
        };
        let origin = line.map(|line| line.origin.clone()).unwrap_or_default();
        let word = line.map_or("listener", OptionLine::key);
        let Ok(number) = port.parse::<u16>() else {
            report.fault(&origin, word, format!("must be a port number from 0 to 65535, got {port:?}"));
            return None;
        };
        let domain = self.get("socket_domain").map(|line| line.value.as_str());
        match host.as_str() {
            _ if number == 0 && !host.is_empty() => return Some(BindTarget::Path(host)),
            "" if domain == Some("ipv4") => return Some(BindTarget::Socket(format!("0.0.0.0:{number}"))),
            "" => return Some(BindTarget::Socket(format!(":{number}"))),
            "localhost" => return Some(BindTarget::Socket(format!("localhost:{number}"))),
            _ => {}
        }
        match host.parse::<IpAddr>() {
            Ok(IpAddr::V6(host)) => Some(BindTarget::Socket(format!("[{host}]:{number}"))),
            Ok(host) => Some(BindTarget::Socket(format!("{host}:{number}"))),
            Err(_) => {
                let message = hinted(
                    format!("listener skipped: {host:?} is not an IP address"),
                    "replace the hostname with its IP address",
                );
                report.different(&origin, word, message);
                None
            }
        }
    }
}
