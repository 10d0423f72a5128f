//! Checks the files used by configured bridges, for `primer config check`. A broker can start without them, because a
//! bridge reads its files each time it connects.

use std::fs;

use primer_bridge::BridgeDefinition;
use primer_config::{Problem, Settings};
use primer_diagnostic::Diagnostic;
use primer_dial::{ClientTlsOptions, Server};

/// The `primer pub` options that appear in TLS errors, and the corresponding bridge keys.
const KEYS: [(&str, &str); 5] = [
    ("--cafile", "cafile"),
    ("--capath", "capath"),
    ("--ciphers", "ciphers"),
    ("--cert", "certfile"),
    ("--key", "keyfile"),
];

/// Returns one line per error. Disabled bridges are skipped.
pub(crate) fn faults(settings: &Settings) -> Vec<String> {
    let mut faults = Vec::new();
    for (name, definition) in settings.bridges.iter().filter(|(_, definition)| definition.enabled) {
        let password = definition.password_file.as_ref().and_then(|file| {
            let is_file = fs::metadata(file).map(|there| there.is_file());
            let read = is_file.and_then(|is| {
                if is { fs::File::open(file) } else { Err(std::io::Error::other("not a regular file")) }
            });
            Some(("password_file", Diagnostic::new(format!("failed to read {}: {}", file.display(), read.err()?))))
        });
        for (key, message) in password.into_iter().chain(find_tls_error(definition)) {
            let origin = settings.effective.bridge_origin(name, key);
            let key = format!("bridges.{name}.{key}");
            faults.push(Problem::new(origin, key, message).to_string());
        }
    }
    faults
}

/// Loads the certificates, private key and ciphers. Returns the first error and the setting that it belongs to.
fn find_tls_error(definition: &BridgeDefinition) -> Option<(&'static str, Diagnostic)> {
    let BridgeDefinition { cafile, capath, certfile, keyfile, ciphers, .. } = definition.clone();
    let is_off = cafile.is_none() && capath.is_none() && certfile.is_none() && ciphers.is_none();
    let os_certs = definition.tls_use_os_certs || cafile.is_none() && capath.is_none();
    let tls = ClientTlsOptions {
        is_off,
        cafile,
        capath,
        os_certs,
        cert: certfile,
        key: keyfile,
        ciphers,
        ..ClientTlsOptions::default()
    };
    let Diagnostic { message, hint } = primer_dial::tls::config(&Server { tls, ..Server::default() }).err()?.into();
    let named = KEYS.iter().filter_map(|(option, key)| Some((message.find(option)?, *key))).min();
    let in_keys = |text: String| KEYS.iter().fold(text, |text, (option, key)| text.replace(option, key));
    let description = Diagnostic { message: in_keys(message), hint: hint.map(in_keys) };
    Some((named.map_or("address", |(_, key)| key), description))
}
