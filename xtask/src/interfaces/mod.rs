//! `cargo xtask interfaces`: checks that the names documented at commit 440788a9 still exist.
//!
//! A frozen listing holds those names, and the submodules find today's. A name may disappear only if the changelog has
//! an upgrade step for it. The check covers names and signatures; the tests cover behavior.

mod commands;
mod library;
mod pages;
mod pytest;
mod rest;

use std::{collections::BTreeSet, process::Command};

use anyhow::{Context, Result, bail, ensure};

use crate::{rust_source::RustSource, tidy, workspace::Workspace};

const FROZEN: &str = "xtask/frozen-interfaces.txt";
/// The output of `git hash-object` for the listing, which must never change.
const FROZEN_HASH: &str = "6ab54b795c11267821cb224ff7b3f6808daa3ca0";
const UPGRADE_HEADING: &str = "Upgrading from commit 440788a9";

/// Something that a program can refer to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    /// A command, configuration table, REST operation, type or other top-level name.
    owner: String,
    /// An option, key, field or method of the owner, with dots between nested fields. Empty for the owner itself.
    member: String,
    /// What else must stay the same, such as a signature.
    detail: String,
}

#[derive(Debug, Default)]
struct Names(BTreeSet<Name>);

impl Names {
    /// Parses a listing. Each owner is followed by its members, as lines of the form `<tab>member<tab>detail`.
    fn parse(listing: &str) -> Self {
        let mut names = Self::default();
        let mut owner = "";
        for line in listing.lines().filter(|line| !line.starts_with('#')) {
            if let Some(entry) = line.strip_prefix('\t') {
                let (member, detail) = entry.split_once('\t').unwrap_or((entry, ""));
                names.add(owner, member, detail);
            } else {
                owner = line;
                names.add_owner(owner);
            }
        }
        names
    }

    fn add_owner(&mut self, owner: &str) {
        self.0.insert(Name { owner: owner.to_owned(), member: String::new(), detail: String::new() });
    }

    fn add(&mut self, owner: &str, member: &str, detail: &str) {
        self.add_owner(owner);
        self.0.insert(Name { owner: owner.to_owned(), member: member.to_owned(), detail: detail.to_owned() });
    }
}

/// A Rust file that is part of the product.
struct Source {
    path: String,
    /// The trimmed lines, without tests and comment lines.
    code: String,
}

impl Source {
    fn new(path: &str, text: &str) -> Self {
        let source = RustSource::new(text);
        let lines = text.lines().zip(source.lines()).filter(|(_, (_, line))| !line.is_test);
        let code: Vec<&str> = lines.map(|(text, _)| text.trim()).filter(|text| !text.starts_with("//")).collect();
        Self { path: path.to_owned(), code: code.join("\n") }
    }
}

/// Fails if a frozen name no longer exists and the changelog has no upgrade step for it.
pub(crate) fn check(workspace: &Workspace) -> Result<()> {
    let mut git = Command::new("git");
    let hash =
        git.args(["hash-object", FROZEN]).current_dir(workspace.root()).output().context("failed to start git")?;
    ensure!(hash.stdout.trim_ascii() == FROZEN_HASH.as_bytes(), "{FROZEN} must not be modified; restore it");
    compare(&Names::parse(&workspace.read(FROZEN)?), &current(workspace)?, &workspace.read("CHANGELOG.md")?)
}

fn current(workspace: &Workspace) -> Result<Names> {
    let mut names = Names::default();
    pages::add_commands(&mut names, &workspace.read("docs/reference/commands.md")?);
    pages::add_settings(&mut names, &workspace.read("docs/reference/settings.md")?);
    pages::add_metrics(&mut names, &workspace.read("docs/reference/metrics.md")?);
    pages::add_rule_functions(&mut names, &workspace.read("docs/reference/rules.md")?);
    library::add(&mut names, &workspace.read("primer/node/public-api.txt")?);
    rest::add(&mut names, &serde_json::from_str(&workspace.read(rest::DOCUMENT)?).context(rest::DOCUMENT)?);

    let mut sources = Vec::new();
    for file in workspace.files() {
        if file.ends_with(".md") && ["docs/guides/", "docs/reference/"].iter().any(|dir| file.starts_with(dir)) {
            pages::add_topics(&mut names, &workspace.read(file)?);
        } else if file.ends_with(".py") && file.starts_with("packaging/python/src/") {
            pytest::add(&mut names, &workspace.read(file)?);
        } else if file.ends_with(".rs") && tidy::is_shipped(file) && !file.starts_with("xtask/") {
            sources.push(Source::new(file, &workspace.read(file)?));
        }
    }
    commands::add(&mut names, &sources);
    sources.iter().for_each(|source| add_literals(&mut names, &source.code));
    Ok(names)
}

/// Adds the environment variables and MQTT user properties that appear as string literals.
fn add_literals(names: &mut Names, code: &str) {
    let literals = code.split('"').filter(|text| text.starts_with("PRIMER_") || text.starts_with("primer-"));
    literals.for_each(|literal| names.add_owner(literal));
}

fn compare(frozen: &Names, current: &Names, changelog: &str) -> Result<()> {
    let missing: Vec<&Name> = frozen.0.difference(&current.0).collect();
    let steps = upgrade_steps(changelog);
    let is_named = |name: &&&Name| {
        steps
            .iter()
            .any(|step| step.contains(&&*name.owner) && (name.member.is_empty() || step.contains(&&*name.member)))
    };
    let announced: Vec<&&Name> = missing.iter().filter(is_named).collect();
    let broken: Vec<String> = missing
        .iter()
        .filter(|name| !announced.iter().any(|parent| covers(parent, name)))
        .map(|name| format!("  {} {} {}", name.owner, name.member, name.detail).trim_end().to_owned())
        .collect();
    if broken.is_empty() {
        return Ok(());
    }
    bail!(
        "these documented names were removed or changed:\n{}\n\
         hint: restore them, or add upgrade steps under \"{UPGRADE_HEADING}\" in CHANGELOG.md \
         (see docs/reference/stability.md)",
        broken.join("\n")
    )
}

/// Returns true if `name` is `parent` or is nested in it.
fn covers(parent: &Name, name: &Name) -> bool {
    let is_nested =
        name.member.strip_prefix(&parent.member).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
    parent.owner == name.owner && (parent.member.is_empty() || is_nested)
}

/// Returns the code spans in the first cell of each row of the upgrade table, unless the second cell is empty.
fn upgrade_steps(changelog: &str) -> Vec<Vec<&str>> {
    let section = changelog.lines().skip_while(|line| line.trim_start_matches(['#', ' ']) != UPGRADE_HEADING).skip(1);
    let rows =
        section.take_while(|line| !line.starts_with('#')).filter_map(|line| line.strip_prefix('|')?.split_once('|'));
    rows.filter(|(_, step)| !step.trim_matches([' ', '|']).is_empty())
        .map(|(old, _)| code_spans(old).collect())
        .collect()
}

fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Returns the identifiers and keywords in a piece of code.
fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|char: char| !char.is_alphanumeric() && char != '_').filter(|word| !word.is_empty())
}

/// Splits a list at the commas that are outside of brackets.
fn split_list(list: &str) -> impl Iterator<Item = &str> {
    let mut depth = 0_usize;
    let is_separator = move |char| {
        match char {
            '(' | '[' | '<' => depth += 1,
            ')' | ']' | '>' => depth = depth.saturating_sub(1),
            _ => {}
        }
        char == ',' && depth == 0
    };
    list.split(is_separator).map(str::trim).filter(|item| !item.is_empty())
}

#[cfg(test)]
mod tests;
