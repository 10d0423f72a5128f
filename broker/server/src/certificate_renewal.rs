//! A hook that lets the host application renew server certificates while the broker is running.
//!
//! The broker has no CA of its own. It serves whatever the hook returns, and raises any problems it reports as alarms.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use primer::Node;
use primer_diagnostic::Diagnostic;

/// Checks server certificates, and issues replacements.
pub trait CertificateRenewer: Send + Sync {
    /// Checks a listener's certificate, in DER format, as it was read from `path`. Called at startup and every few
    /// seconds afterward, on a thread that may block.
    fn check(&self, node: &Node, path: &Path, certificate: &[u8]) -> RenewalResult;
}

/// Result of [`CertificateRenewer::check`].
#[derive(Debug, Default)]
pub struct RenewalResult {
    /// Certificate to serve instead of the one in the file, in DER format. It must have the same key and issuer.
    pub certificate: Option<Vec<u8>>,
    /// A problem that needs an operator's attention.
    pub problem: Option<Diagnostic>,
}

#[derive(Default)]
pub(crate) struct CertificateRenewal {
    pub(crate) renewer: OnceLock<Arc<dyn CertificateRenewer>>,
    /// Current problems, by listener name.
    pub(crate) problems: Mutex<BTreeMap<String, Diagnostic>>,
}
