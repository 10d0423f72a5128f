//! Check that a doc comment begins by naming its subject (docs/CONTRIBUTING.md, Language).

use super::Finding;
use crate::rust_source::RustSource;

/// First words that do not name the thing.
const OPENINGS: [&str; 6] = ["What", "How", "Where", "It", "Whether", "Who"];

pub(super) fn check(file: &str, source: &RustSource) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut is_in_comment = false;
    for (number, line) in source.lines().filter(|(_, line)| !line.is_test) {
        let text = line.text.trim_start();
        let comment = text.strip_prefix("///").or_else(|| text.strip_prefix("//!"));
        let first_word = comment.and_then(|comment| comment.split_whitespace().next());
        if !is_in_comment && let Some(word) = first_word.filter(|word| OPENINGS.contains(word)) {
            findings.push(Finding::new(file, number, format!("the doc comment opens with {word:?}: name the thing")));
        }
        is_in_comment = comment.is_some();
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_word_of_a_shipped_comment_counts() {
        let text = "//! Head.\n\n/// What it is.\nfn a() {}\n/// Name.\n/// It is.\nfn b() {}\n\
                    #[cfg(test)]\nmod tests {\n    /// It.\n    fn c() {}\n}\n";
        let lines: Vec<usize> = check("a.rs", &RustSource::new(text)).iter().map(|finding| finding.line).collect();
        assert_eq!(lines, [3]);
    }
}
