//! Selects a certificate based on the server name (SNI) that a client requests.

use std::sync::Arc;

use hashbrown::HashMap;
use parking_lot::RwLock;
use rustls::{
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};

/// A listener's certificates, by server name.
#[derive(Debug)]
pub(super) struct ServerNames {
    /// Certificate for clients that request an unknown name, or none.
    default: Arc<CertifiedKey>,
    /// Replacement for `default`, with the same key.
    renewed: RwLock<Option<Arc<CertifiedKey>>>,
    exact: HashMap<String, Arc<CertifiedKey>>,
    /// Certificates for wildcard names, by the part after `*.`.
    wildcard: HashMap<String, Arc<CertifiedKey>>,
}

impl ServerNames {
    pub(super) fn new(default: Arc<CertifiedKey>) -> Self {
        Self { default, renewed: RwLock::default(), exact: HashMap::new(), wildcard: HashMap::new() }
    }

    /// Adds a certificate for a server name (`example.org`, `*.example.org`). If two certificates have the same name,
    /// the first one is used.
    pub(super) fn add(&mut self, name: &str, key: &Arc<CertifiedKey>) {
        let name = name.to_ascii_lowercase();
        match name.strip_prefix("*.") {
            Some(parent) => self.wildcard.entry(parent.to_owned()).or_insert_with(|| Arc::clone(key)),
            None => self.exact.entry(name).or_insert_with(|| Arc::clone(key)),
        };
    }

    /// Returns the default certificate as it was read from its file, in DER format.
    pub(super) fn default_certificate(&self) -> Option<&[u8]> {
        self.default.cert.first().map(|certificate| &**certificate)
    }

    /// Serves `certificate` in place of the default certificate, or the default certificate again if it is `None`.
    pub(super) fn set_renewed(&self, certificate: Option<Vec<u8>>) {
        *self.renewed.write() = certificate.map(|certificate| {
            let chain = std::iter::once(certificate.into()).chain(self.default.cert.iter().skip(1).cloned());
            Arc::new(CertifiedKey::new(chain.collect(), Arc::clone(&self.default.key)))
        });
    }

    /// Returns the certificate for a server name. A wildcard matches exactly one label.
    pub(super) fn find(&self, name: Option<&str>) -> &Arc<CertifiedKey> {
        let Some(name) = name.map(str::to_ascii_lowercase) else { return &self.default };
        let by_parent = || name.split_once('.').and_then(|(_, parent)| self.wildcard.get(parent));
        self.exact.get(&name).or_else(by_parent).unwrap_or(&self.default)
    }
}

impl ResolvesServerCert for ServerNames {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let found = self.find(hello.server_name());
        let renewed = Arc::ptr_eq(found, &self.default).then(|| self.renewed.read().clone()).flatten();
        Some(renewed.unwrap_or_else(|| Arc::clone(found)))
    }
}
