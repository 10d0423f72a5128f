//! `cargo xtask book-links`: the preprocessor that mdBook runs for `docs`.
//!
//! The pages link to source files, which works in the source tree. The book doesn't contain those files, so each such
//! link is replaced by its text followed by the file's path.

use std::io;

use anyhow::{Context, Result};
use serde_json::Value;

/// Reads the book from stdin and writes it to stdout with the links rewritten.
pub(crate) fn preprocess() -> Result<()> {
    let (_context, mut book): (Value, Value) = serde_json::from_reader(io::stdin().lock()).context("mdBook's input")?;
    let items = book["items"].as_array_mut().context("the book needs mdBook 0.5 or later")?;
    for chapter in items.iter_mut().filter_map(|item| item.get_mut("Chapter")) {
        let page = format!("docs/{}", chapter["path"].as_str().context("a chapter has no path")?);
        let content = chapter["content"].as_str().context("a chapter has no content")?;
        chapter["content"] = replace_source_links(&page, content).into();
    }
    Ok(serde_json::to_writer(io::stdout().lock(), &book)?)
}

/// Returns true if the file at this workspace path is part of the book.
pub(crate) fn contains(path: &str) -> bool {
    path.starts_with("docs/") && path != "docs/SUMMARY.md"
}

/// Resolves a page's relative link to a workspace path.
pub(crate) fn resolve(page: &str, target: &str) -> String {
    let file = target.split_once('#').map_or(target, |(file, _)| file);
    if file.is_empty() {
        return page.to_owned();
    }
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in file.split('/') {
        if part == ".." {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}

fn replace_source_links(page: &str, mut rest: &str) -> String {
    let mut result = String::new();
    while let Some((before, after)) = rest.split_once("](")
        && let Some((target, after)) = after.split_once(')')
    {
        let path = resolve(page, target);
        result += &match before.rsplit_once('[').filter(|_| !contains(&path)) {
            Some((prose, text)) if text.contains(&path) => format!("{prose}{text}"),
            Some((prose, text)) => format!("{prose}{text} (`{path}`)"),
            None => format!("{before}]({target})"),
        };
        rest = after;
    }
    result + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_links_that_leave_the_book_become_paths() {
        let kept = "[a](../format.md#x) [b](#y) [c](https://example.org/) ![d](../images/d.png)";
        assert_eq!(replace_source_links("docs/guides/a.md", kept), kept);
        let leaving = "See [the\nsample](../../config/primer.toml) and [`bridge`](../../bridge).";
        let replaced = "See the\nsample (`config/primer.toml`) and `bridge`.";
        assert_eq!(replace_source_links("docs/guides/a.md", leaving), replaced);
    }
}
