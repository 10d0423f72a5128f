//! Check of file sizes. A long file is a prompt for review: it is split by subject, or listed with its reason.
//!
//! The size is the number of lines with code, without tests. Clippy does the same for functions
//! (`too-many-lines-threshold` in `clippy.toml`), whose exception is an `expect` with a reason.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use serde::Deserialize;

use super::Finding;

/// File with the exceptions from the sizes of files and rings.
pub(super) const RATCHET: &str = "xtask/ratchet.toml";

/// Size above which a file needs a reason.
const LINES_MAX: usize = 450;

/// Long files, each with the reason why it is not split.
#[derive(Deserialize)]
pub(super) struct Sizes {
    #[serde(default)]
    files: BTreeMap<String, String>,
}

impl Sizes {
    /// Parses the text of the ratchet file.
    pub(super) fn new(ratchet: &str) -> Result<Self> {
        toml::from_str(ratchet).context(RATCHET)
    }

    /// Checks that a file has a reason if it is long, and none otherwise.
    pub(super) fn check(&mut self, file: &str, lines: usize) -> Option<Finding> {
        let has_reason = self.files.remove(file).is_some_and(|reason| !reason.trim().is_empty());
        let says = match (lines > LINES_MAX, has_reason) {
            (true, false) => format!(
                "has {lines} lines of code: split it by subject, or list it in {RATCHET} with the reason why it is \
                 one subject. Do not pack its lines"
            ),
            (false, true) => format!("has only {lines} lines of code: remove it from {RATCHET}"),
            _ => return None,
        };
        Some(Finding::new(file, 0, says))
    }

    /// Finds listed files that do not exist.
    pub(super) fn check_leftovers(&self) -> Vec<Finding> {
        let leftover = |file: &String| Finding::new(RATCHET, 0, format!("lists {file}, which is not there: remove it"));
        self.files.keys().map(leftover).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTED: &str = "[files]\n\"a.rs\" = \"one table\"";

    fn says(ratchet: &str, lines: usize) -> Option<String> {
        Sizes::new(ratchet).expect("a ratchet").check("a.rs", lines).map(|finding| finding.says)
    }

    #[test]
    fn a_long_file_is_split_or_has_a_reason() {
        assert_eq!(says("", LINES_MAX), None);
        assert_eq!(says(LISTED, 2 * LINES_MAX), None);
        assert!(says("", LINES_MAX + 1).is_some_and(|says| says.contains("split it")));
        assert!(says("[files]\n\"a.rs\" = \"\"", LINES_MAX + 1).is_some());
    }

    #[test]
    fn a_reason_goes_when_its_file_is_short_or_gone() {
        assert!(says(LISTED, LINES_MAX).is_some_and(|says| says.contains("remove it")));
        assert_eq!(Sizes::new(LISTED).expect("a ratchet").check_leftovers().len(), 1);
    }
}
