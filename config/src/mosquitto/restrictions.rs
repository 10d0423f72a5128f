//! Options that restrict clients and have no equivalent. A listener with such an option is converted but disabled.

use super::{
    listener::ListenerSection,
    report::{Advice, ImportReport},
};
use crate::schema::ListenerTransport;

const KEYS: Advice =
    Advice("listener disabled: TLS-PSK is not supported", "set `certfile` and `keyfile` to use certificates");
const NO_KEY: Advice = Advice("listener disabled: TLS requires a private key", "set `keyfile`");
const NO_CERTIFICATE: Advice = Advice("listener disabled: TLS requires a certificate", "set `certfile`");
const NO_AUTHORITIES: Advice = Advice(
    "listener disabled: CA directories are not supported, so client certificates cannot be verified",
    "combine the CA certificates into one file and set `cafile`",
);
const NO_TLS: Advice = Advice(
    "listener disabled: client certificates cannot be verified without TLS",
    "set `certfile`, `keyfile` and `cafile`",
);
const KEY_FORM: Advice = Advice("listener disabled: only PEM keys are supported", "set `keyfile` to a PEM file");
const MOUNT_POINT: Advice = Advice(
    "listener disabled: mount points are not supported, so clients would see all topics",
    "use an ACL to restrict topics",
);
const INTERFACE: Advice = Advice(
    "listener disabled: binding to an interface by name is not supported",
    "set `bind` to the interface's IP address",
);
const IPV6: Advice =
    Advice("listener disabled: it would also accept IPv4 connections", "set `bind` to specific IPv6 addresses");
const PROXY: Advice = Advice(
    "listener disabled: Primer does not check whether clients use TLS to the proxy",
    "remove `enabled = false` if the proxy accepts only TLS",
);
const VERSIONS: Advice =
    Advice("listener disabled: MQTT versions cannot be restricted", "remove `enabled = false` to accept all versions");

/// Options that require TLS.
const CLIENT_CERTIFICATE_OPTIONS: [&str; 3] =
    ["require_certificate", "use_identity_as_username", "use_subject_as_username"];

impl ListenerSection {
    /// Returns true if the listener uses TLS with pre-shared keys.
    pub(super) fn uses_psk(&self) -> bool {
        self.get("certfile").is_none() && ["psk_hint", "psk_file"].iter().any(|word| self.get(word).is_some())
    }

    /// Returns the options that cannot be dropped safely, and adds a note for each. Any such option disables the
    /// listener.
    pub(super) fn unsupported_restrictions(
        &self,
        transport: ListenerTransport,
        report: &mut ImportReport,
    ) -> Vec<&'static str> {
        let is = |word: &str, value: &str| self.get(word).is_some_and(|line| line.value == value);
        let is_on = |word: &str| self.is_on(word);
        let has_address = self.header.as_ref().is_some_and(|line| line.value.contains(char::is_whitespace))
            || self.get("bind_address").is_some();
        let is_halved = (self.get("certfile").is_none() || self.get("keyfile").is_none()) && !self.uses_psk();
        let needs_authorities =
            self.get("cafile").is_none() && CLIENT_CERTIFICATE_OPTIONS.iter().any(|word| is_on(word));
        let is_only_ipv6 = self.wildcard_port("::", "ipv6").is_some() || !has_address && is("socket_domain", "ipv6");
        let lacks_version =
            |line: &super::reader::OptionLine| !['3', '4', '5'].iter().all(|level| line.value.contains(*level));
        let is_clear = !transport.is_encrypted();
        let certificate_options = CLIENT_CERTIFICATE_OPTIONS.map(|word| (word, is_clear && is_on(word), NO_TLS));
        let others = [
            ("psk_hint", self.uses_psk(), KEYS),
            ("psk_file", self.uses_psk(), KEYS),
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
        if let Some(line) = self.get("socket_domain").or(self.header.as_ref()).filter(|_| is_only_ipv6) {
            report.different(&line.origin, line.key(), IPV6);
            found.push("socket_domain");
        }
        for (word, is_lost, message) in others.into_iter().chain(certificate_options) {
            if let Some(line) = self.get(word).filter(|_| is_lost) {
                report.different(&line.origin, line.key(), message);
                found.push(word);
            }
        }
        found
    }
}
