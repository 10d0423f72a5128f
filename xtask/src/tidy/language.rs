//! Check for plain English in doc comments (docs/CONTRIBUTING.md): subject first, and few pronouns.
//!
//! The check measures two figures over all doc comments of shipped files: the share of comments that open with a
//! question word or "It", and the share of pronouns among the words. Both figures may only fall.

use anyhow::{Context, Result};
use serde::Deserialize;

use super::{Finding, sizes::RATCHET};
use crate::rust_source::RustSource;

/// First words that do not name the thing.
const OPENINGS: [&str; 6] = ["What", "How", "Where", "It", "Whether", "Who"];

/// Words that stand for a noun, in lower case.
const PRONOUNS: [&str; 24] = [
    "it", "its", "itself", "they", "them", "their", "he", "his", "him", "who", "whom", "whose", "whoever", "what",
    "whatever", "that", "those", "these", "this", "which", "one", "ones", "nobody", "somebody",
];

/// Difference between a figure and its limit, in hundredths of a percent, above which the limit must be tightened.
const SLACK: u64 = 50;

#[derive(Deserialize)]
struct Ratchet {
    language: Limits,
}

/// Highest allowed figures, in hundredths of a percent.
#[derive(Deserialize)]
struct Limits {
    openings: u64,
    pronouns: u64,
}

/// Counts over the doc comments of all files.
#[derive(Debug, Default)]
pub(super) struct Language {
    comments: u64,
    openings: u64,
    words: u64,
    pronouns: u64,
}

impl Language {
    /// Counts the doc comments of a file.
    pub(super) fn read(&mut self, source: &RustSource) {
        let mut comment = String::new();
        let mut is_code = false;
        for (_, line) in source.lines().filter(|(_, line)| !line.is_test) {
            let text = line.text.trim_start();
            match text.strip_prefix("///").or_else(|| text.strip_prefix("//!")) {
                Some(text) if text.trim_start().starts_with("```") => is_code = !is_code,
                Some(text) if !is_code => {
                    comment.push(' ');
                    comment.push_str(text);
                }
                Some(_) => {}
                None => self.take(&std::mem::take(&mut comment)),
            }
        }
        self.take(&comment);
    }

    fn take(&mut self, comment: &str) {
        // A name in backticks counts as one word.
        let plain = comment.split('`').enumerate().map(|(index, part)| if index % 2 == 0 { part } else { "X" });
        let plain = plain.collect::<String>();
        let is_word = |char: char| char.is_ascii_alphabetic() || char == '\'';
        let words: Vec<&str> = plain.split(|char| !is_word(char)).filter(|word| !word.is_empty()).collect();
        let Some(first) = words.first() else { return };
        self.comments += 1;
        self.openings += u64::from(OPENINGS.contains(first));
        self.words += words.len() as u64;
        let is_pronoun = |word: &&&str| PRONOUNS.contains(&word.to_lowercase().as_str());
        self.pronouns += words.iter().filter(is_pronoun).count() as u64;
    }

    /// Compares the figures with their limits in the ratchet file.
    pub(super) fn check(&self, ratchet: &str) -> Result<Vec<Finding>> {
        let Ratchet { language: limits } = toml::from_str(ratchet).context(RATCHET)?;
        let openings = ("doc comments that open with What, How, Where, It, Whether or Who", "openings");
        let pronouns = ("pronouns in doc comments", "pronouns");
        let checked =
            [(openings, self.openings_share(), limits.openings), (pronouns, self.pronouns_share(), limits.pronouns)];
        let findings = checked.into_iter().filter_map(|((what, key), share, limit)| {
            let share_shown = percent(share);
            let limit_shown = percent(limit);
            let says = if share > limit {
                format!("{what}: {share_shown}, {limit_shown} at most: name the thing (docs/CONTRIBUTING.md, Language)")
            } else if share + SLACK < limit {
                format!("{what} have fallen to {share_shown}: tighten {key} = {limit} to {share}")
            } else {
                return None;
            };
            Some(Finding::new(RATCHET, 0, says))
        });
        Ok(findings.collect())
    }

    fn openings_share(&self) -> u64 {
        share(self.openings, self.comments)
    }

    fn pronouns_share(&self) -> u64 {
        share(self.pronouns, self.words)
    }

    /// Returns a summary line for the log.
    pub(super) fn summary(&self) -> String {
        let openings = percent(self.openings_share());
        let pronouns = percent(self.pronouns_share());
        format!(
            "{} doc comments: {openings} open without a name, {pronouns} of their words are pronouns",
            self.comments
        )
    }
}

/// Returns a share in hundredths of a percent.
const fn share(part: u64, all: u64) -> u64 {
    match (part * 10_000).checked_div(all) {
        Some(share) => share,
        None => 0,
    }
}

fn percent(share: u64) -> String {
    format!("{}.{:02} %", share / 100, share % 100)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(text: &str) -> Language {
        let mut language = Language::default();
        language.read(&RustSource::new(text));
        language
    }

    #[test]
    fn comments_are_counted_by_their_first_word() {
        let text =
            "//! Head.\n\n/// What it is.\n/// And more.\nfn a() {}\n\n/// Returns `what` is there.\nfn b() {}\n";
        let language = counted(text);
        assert_eq!((language.comments, language.openings, language.words, language.pronouns), (3, 1, 10, 2));
    }

    #[test]
    fn code_and_tests_are_left_out() {
        let text = "/// Text.\n/// ```\n/// let it = what;\n/// ```\nfn a() {}\n\
                    #[cfg(test)]\nmod tests {\n    /// It.\n    fn b() {}\n}\n";
        let language = counted(text);
        assert_eq!((language.comments, language.openings, language.pronouns), (1, 0, 0));
    }

    #[test]
    fn the_figures_only_fall() {
        let language = counted("/// It is.\nfn a() {}\n/// Name.\nfn b() {}\n");
        let says = |openings: u64, pronouns: u64| {
            let ratchet = format!("[language]\nopenings = {openings}\npronouns = {pronouns}\n");
            language.check(&ratchet).expect("a ratchet").len()
        };
        assert_eq!((says(5000, 3333), says(4999, 3333), says(5000, 3332)), (0, 1, 1));
        assert_eq!(says(9000, 3333), 1, "a limit that is too high is tightened");
    }
}
