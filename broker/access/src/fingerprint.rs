//! Fingerprints that cluster nodes use to compare their password and ACL files.

use base64::{Engine, prelude::BASE64_STANDARD};
use sha2::{Digest, Sha256};

/// Returns a digest of a file's lines, ignoring comments, blank lines and surrounding whitespace.
#[must_use]
pub fn fingerprint(file: &[u8]) -> String {
    let lines = file.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let mut digest = Sha256::new();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with(b"#")) {
        digest.update(line);
        digest.update(b"\n");
    }
    BASE64_STANDARD.encode(digest.finalize())
}
