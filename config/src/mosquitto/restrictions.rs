//! Options that restrict clients and have no counterpart. A listener with such an option is converted, but disabled.

use super::{listener::Listener, report::Report};
use crate::schema::Transport;

const KEYS: &str = "TLS by pre-shared keys is not there: this listener would be in the clear, so it is off; give it \
                    certificates (certfile, keyfile)";
const NO_KEY: &str = "there is no keyfile: the listener would be unencrypted, so it is off";
const NO_CERTIFICATE: &str = "there is no certfile: the listener would be unencrypted, so it is off";
const NO_AUTHORITIES: &str = "a folder of authorities is not read, and clients could not be told by their \
                              certificates: the listener is off; put the authorities into one file, and name that \
                              with `cafile`";
const NO_TLS: &str = "without a certificate and its key the listener has no TLS, and cannot verify client \
                      certificates: it is off; set certfile, keyfile and cafile";
const KEY_FORM: &str = "a key that is no PEM file is not read: the listener is off; give it one with `keyfile`";
const MOUNT_POINT: &str = "topics cannot be moved below another, and clients would see all: the listener is off; an \
                           ACL can say what they may";
const INTERFACE: &str = "interfaces cannot be selected by name, and the listener would be open on all: it is off; set \
                         `bind` to the address";
const IPV6: &str = "the listener would also accept IPv4: it is off; set `bind` to its IPv6 addresses";
const PROXY: &str = "Primer does not check whether clients use TLS to the proxy: the listener is off; remove `enabled` \
                     if the proxy accepts only TLS";
const VERSIONS: &str = "Primer accepts all versions of MQTT: the listener is off; remove `enabled` to accept that";

/// Options that require TLS.
const OF_CLIENTS: [&str; 3] = ["require_certificate", "use_identity_as_username", "use_subject_as_username"];

impl Listener {
    /// Returns true if the listener uses TLS with pre-shared keys.
    pub(super) fn wants_keys(&self) -> bool {
        self.get("certfile").is_none() && ["psk_hint", "psk_file"].iter().any(|word| self.get(word).is_some())
    }

    /// Returns the options that the listener must not lose, and adds notes. Any such option disables the listener.
    pub(super) fn unsafe_lines(&self, transport: Transport, report: &mut Report) -> Vec<&'static str> {
        let is = |word: &str, value: &str| self.get(word).is_some_and(|line| line.value == value);
        let is_on = |word: &str| self.is_on(word);
        let has_address = self.begun.as_ref().is_some_and(|line| line.value.contains(char::is_whitespace))
            || self.get("bind_address").is_some();
        let is_halved = (self.get("certfile").is_none() || self.get("keyfile").is_none()) && !self.wants_keys();
        let needs_authorities = self.get("cafile").is_none() && OF_CLIENTS.iter().any(|word| is_on(word));
        let is_only_ipv6 = self.port_for_all("::", "ipv6").is_some() || !has_address && is("socket_domain", "ipv6");
        let lacks_version =
            |line: &super::reader::Line| !['3', '4', '5'].iter().all(|level| line.value.contains(*level));
        let is_clear = !transport.is_encrypted();
        let of_clients = OF_CLIENTS.map(|word| (word, is_clear && is_on(word), NO_TLS));
        let others = [
            ("psk_hint", self.wants_keys(), KEYS),
            ("psk_file", self.wants_keys(), KEYS),
            ("certfile", is_halved, NO_KEY),
            ("keyfile", is_halved, NO_CERTIFICATE),
            ("capath", needs_authorities, NO_AUTHORITIES),
            ("tls_keyform", !is_clear && !is("tls_keyform", "pem"), KEY_FORM),
            ("mount_point", true, MOUNT_POINT),
            ("bind_interface", !has_address, INTERFACE),
            ("proxy_protocol_v2_require_tls", is_on("proxy_protocol_v2_require_tls"), PROXY),
            ("accept_protocol_versions", self.get("accept_protocol_versions").is_some_and(lacks_version), VERSIONS),
        ];
        let mut found = Vec::new();
        if let Some(line) = self.get("socket_domain").or(self.begun.as_ref()).filter(|_| is_only_ipv6) {
            report.different(&line.origin, line.key(), IPV6);
            found.push("socket_domain");
        }
        for (word, is_lost, says) in others.into_iter().chain(of_clients) {
            if let Some(line) = self.get(word).filter(|_| is_lost) {
                report.different(&line.origin, line.key(), says);
                found.push(word);
            }
        }
        found
    }
}
