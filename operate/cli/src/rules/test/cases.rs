//! Dry-run cases, which are the calls that the command displays.

use primer_mapping::{commands::RuleCall, dry_run::CallObserver};

use super::case;
use crate::{control::write, rules::call};

/// Collects cases, and either prints them immediately or buffers them until the end.
#[derive(Debug)]
pub(super) struct Cases {
    most: u64,
    is_at_once: bool,
    is_json: bool,
    count: u64,
    kept: Vec<String>,
}

impl Cases {
    pub(super) fn new(most: u64, is_at_once: bool, is_json: bool) -> Self {
        Self { most, is_at_once, is_json, count: 0, kept: Vec::new() }
    }

    /// Runs one step of the dry run and records its calls, up to the case limit.
    pub(super) fn of(&mut self, run: impl FnOnce(CallObserver<'_>)) -> anyhow::Result<()> {
        let left = self.most.saturating_sub(self.count);
        let mut cases = Vec::new();
        run(&mut |rule, message, called| {
            if (cases.len() as u64) < left {
                cases.push(case::of(rule.id(), message, called, called.took));
            }
        });
        cases.iter().try_for_each(|case| self.add(case))
    }

    pub(super) fn wants_more(&self) -> bool {
        self.count < self.most
    }

    fn add(&mut self, case: &RuleCall) -> anyhow::Result<()> {
        self.count += 1;
        let text = if self.is_json { case::json(case).to_string() } else { call::shown(self.count, case) };
        if !self.is_at_once {
            self.kept.push(text);
            return Ok(());
        }
        match (self.is_json, self.count) {
            (true, 1) => write(format!("{{\"cases\":[{text}").as_bytes()),
            (true, _) => write(format!(",{text}").as_bytes()),
            (false, _) => write(format!("{text}\n").as_bytes()),
        }
    }

    /// Formats the buffered cases as human-readable text.
    pub(super) fn to_text(&self) -> String {
        self.kept.join("\n")
    }

    /// Returns the part of the JSON `cases` field that has not been written yet.
    pub(super) fn remaining_json(&self) -> String {
        if self.is_at_once && self.count > 0 {
            "]".to_owned()
        } else {
            format!("{{\"cases\":[{}]", self.kept.join(","))
        }
    }
}
