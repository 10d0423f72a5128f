//! Documentation checks: links point to existing files and headings, and the book lists every page.

use anyhow::Result;

use super::Finding;
use crate::{book, workspace::Workspace};

const CONTENTS: &str = "docs/SUMMARY.md";
const DESIGN: &str = "docs/design/";

pub(super) fn check(workspace: &Workspace) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    let contents = workspace.read(CONTENTS)?;
    for file in workspace.files_ending(".md") {
        let text = workspace.read(file)?;
        findings.extend(dead_links(file, &text, |target| exists(workspace, file, target)));
        if book::contains(file) && !contents.contains(&format!("({})", file.trim_start_matches("docs/"))) {
            findings.push(Finding::new(
                CONTENTS,
                0,
                format!("does not list {file}, so the page is missing from the book"),
            ));
        }
    }
    for file in workspace.files_ending(".rs").chain(workspace.files_ending(".toml")) {
        let text = workspace.read(file)?;
        // Code refers to a page by its path from the root, like a link in the README.
        findings.extend(dead_references(file, &text, |target| exists(workspace, "README.md", target)));
    }
    Ok(findings)
}

/// Returns true if the target of a link on a page exists.
fn exists(workspace: &Workspace, page: &str, target: &str) -> bool {
    let path = book::resolve(page, target);
    match target.split_once('#') {
        Some((_, anchor)) => workspace.read(&path).is_ok_and(|text| anchors(&text).any(|known| known == anchor)),
        None => workspace.root().join(path).exists(),
    }
}

/// Returns the anchors that GitHub and mdBook generate for a page's headings.
fn anchors(text: &str) -> impl Iterator<Item = String> {
    let headings = prose_lines(text).filter_map(|(_, line)| line.strip_prefix('#'));
    headings.map(|heading| {
        let mut anchor = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        anchor.retain(|char| char.is_alphanumeric() || char == '-' || char == '_');
        anchor
    })
}

/// Returns the lines outside of code blocks, with their indices.
fn prose_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    text.lines().enumerate().filter(move |(_, line)| {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        }
        !is_code
    })
}

/// Finds links to missing targets.
fn dead_links(file: &str, text: &str, exists: impl Fn(&str) -> bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (index, line) in prose_lines(text) {
        for target in link_targets(line).iter().filter(|target| !exists(target)) {
            findings.push(Finding::new(file, index + 1, format!("broken link: {target}")));
        }
    }
    findings
}

/// Returns the targets of the links in a line, relative to the line's file. Handles `[text](file "title")` and
/// `[text](file#part)`.
fn link_targets(line: &str) -> Vec<String> {
    // When split on backticks, every other part is code.
    let prose: String = line.split('`').step_by(2).collect::<Vec<_>>().join("code");
    prose
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next())
        .filter_map(|target| target.split(' ').next())
        .filter(|target| !target.is_empty() && !target.contains("://") && !target.starts_with("mailto:"))
        .map(|target| target.trim_matches(['<', '>']).to_owned())
        .collect()
}

/// Finds references in code to missing design pages, or to missing headings in them.
fn dead_references(file: &str, text: &str, exists: impl Fn(&str) -> bool) -> Vec<Finding> {
    let ends_target = |char: char| !char.is_alphanumeric() && !"/.#-_".contains(char);
    let mut findings = Vec::new();
    for (index, line) in text.lines().enumerate() {
        for (start, _) in line.match_indices(DESIGN) {
            let rest = &line[start..];
            let end = rest.find(ends_target).unwrap_or(rest.len());
            let target = rest[..end].trim_end_matches('.');
            if !exists(target) {
                findings.push(Finding::new(file, index + 1, format!("broken reference: {target}")));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_in_code_are_not_checked() {
        let text =
            "[a](here.md) and [b](gone.md#part)\n```\n[c](code.md)\n```\n`[d](code.md)` [e](https://x/y) [f](#g)\n";
        let found = dead_links("docs/x.md", text, |target| target == "here.md" || target == "#g");
        assert_eq!(found, [Finding::new("docs/x.md", 1, "broken link: gone.md#part")]);
    }

    #[test]
    fn anchors_come_from_headings_not_code_comments() {
        assert!(anchors("## TLS, and `copy_sync`\n```sh\n# comment\n```\n").eq(["tls-and-copy_sync"]));
    }

    #[test]
    fn link_target_excludes_title_and_angle_brackets() {
        assert_eq!(link_targets("[a](b.md \"title\") ![c](<d.png>)"), ["b.md", "d.png"]);
    }

    #[test]
    fn reference_to_missing_heading_is_reported() {
        let text = format!("//! See {DESIGN}a.md#here.\n//! Reasons ({DESIGN}a.md#gone).\n");
        let found = dead_references("x.rs", &text, |target| target.ends_with("/a.md#here"));
        assert_eq!(found, [Finding::new("x.rs", 2, format!("broken reference: {DESIGN}a.md#gone"))]);
    }
}
