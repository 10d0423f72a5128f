//! Maps the files in a backup to a new directory, and updates the paths in the configuration to match.
//!
//! A restore never writes configuration outside of its directory. Files are edited in place instead of being
//! regenerated, so that they keep their comments, and stay identical if no path has changed.

use std::{
    ops::Range,
    path::{Component, Path, PathBuf},
};

use anyhow::Context;
use primer_dump::{Configuration, SavedFile};
use toml::{
    Spanned, Value,
    de::{DeTable, DeValue},
};

use crate::{
    config,
    config_files::{normalize, relative_to},
};

/// Subdirectory for files that were outside of the original configuration directory.
const EXTERNAL: &str = "external";

/// Final component of an `include` pattern.
const INCLUDE_PATTERN: &str = "*.toml";

/// A file or directory to create.
pub(super) struct NewFile {
    pub(super) path: PathBuf,
    /// `None` for a directory.
    pub(super) content: Option<Vec<u8>>,
}

/// Returns the files to create in `directory`, which must be normalized. The main file becomes `primer.toml`.
pub(super) fn relocate(saved: &Configuration, main: &Path, directory: &Path) -> anyhow::Result<Vec<NewFile>> {
    let layout = SiteLayout { files: &saved.files, main, directory };
    let mut files = Vec::new();
    for file in &saved.files {
        let Some(path) = layout.target(&file.path) else { continue };
        let is_toml = file.path == main || file.path.extension().is_some_and(|extension| extension == "toml");
        let content = match file.content() {
            Some(bytes) if is_toml => {
                let updated = layout.update_paths(std::str::from_utf8(bytes)?, &file.path, &path);
                Some(updated.with_context(|| format!("failed to parse {}", file.path.display()))?.into_bytes())
            }
            content => content.map(<[u8]>::to_vec),
        };
        files.push(NewFile { path, content });
    }
    Ok(files)
}

struct SiteLayout<'a> {
    files: &'a [SavedFile],
    main: &'a Path,
    directory: &'a Path,
}

impl SiteLayout<'_> {
    /// Returns the new path of a saved file, or `None` if the configuration keeps using the original path.
    fn target(&self, path: &Path) -> Option<PathBuf> {
        if path == self.main {
            return Some(self.directory.join(config::FILE));
        }
        let (mut target, rest) = match path.strip_prefix(self.main.parent()?) {
            Ok(rest) => (self.directory.to_owned(), rest),
            // Other software may keep such a file up to date, as with the system's CA bundle.
            Err(_) if self.exists_here(path) => return None,
            Err(_) => (self.directory.join(EXTERNAL), path),
        };
        // The backup may have been tampered with, so don't let its paths escape the directory.
        target.extend(rest.components().filter(|component| matches!(component, Component::Normal(_))));
        Some(target)
    }

    /// Returns true if the file exists on this machine, along with every other saved file from the directory it was
    /// saved with.
    fn exists_here(&self, path: &Path) -> bool {
        let paths = || self.files.iter().map(|file| &*file.path);
        let root = paths().filter(|saved| path.starts_with(saved)).min().unwrap_or(path);
        paths().filter(|saved| saved.starts_with(root)).all(Path::exists)
    }

    /// Rewrites references to saved files in a TOML file that is moving from `from` to `to`.
    fn update_paths(&self, text: &str, from: &Path, to: &Path) -> anyhow::Result<String> {
        let table = parse(text)?;
        let mut strings = Vec::new();
        table.values().for_each(|value| collect_strings(value, &mut strings));
        // Editing from the end keeps the remaining spans valid.
        strings.sort_by_key(|(span, _)| std::cmp::Reverse(span.start));
        let mut updated = text.to_owned();
        for (span, string) in strings {
            let relocate = |path: &str| {
                self.updated_path(Path::new(path), from.parent(), to.parent()).map(|path| path.display().to_string())
            };
            let relocated = relocate(string).unwrap_or_else(|| {
                let references = string.split("${file:").skip(1).filter_map(|rest| Some(rest.split_once('}')?.0));
                references.filter_map(|old| Some((old, relocate(old)?))).fold(string.to_owned(), |text, (old, new)| {
                    text.replace(&format!("${{file:{old}}}"), &format!("${{file:{new}}}"))
                })
            });
            if relocated != string {
                updated.replace_range(span, &Value::from(relocated).to_string());
            }
        }
        Ok(updated)
    }

    fn updated_path(&self, written: &Path, from: Option<&Path>, to: Option<&Path>) -> Option<PathBuf> {
        if written.ends_with(INCLUDE_PATTERN) {
            return Some(self.updated_path(written.parent()?, from, to)?.join(INCLUDE_PATTERN));
        }
        let original = normalize(&from?.join(written)).ok()?;
        self.files.iter().find(|file| file.path == original)?;
        let target = self.target(&original).unwrap_or(original);
        let is_unchanged = normalize(&to?.join(written)).ok()? == target;
        (!is_unchanged).then_some(relative_to(&target, to?))
    }
}

/// Returns the string at `keys` in a TOML document.
pub(super) fn get_string(text: &str, keys: &[&str]) -> Option<String> {
    Some(find(&parse(text).ok()?, keys)?.1.get_ref().as_str()?.to_owned())
}

/// Sets `table.key` in a TOML document, and leaves the rest of the text unchanged.
pub(super) fn set(text: &mut String, table: &[&str], key: &str, value: &Value) -> anyhow::Result<()> {
    let keys = [table, &[key]].concat();
    let end = text.len();
    let document = parse(text)?;
    let name = table.join(".");
    let edits = match (find(&document, &keys), find(&document, table)) {
        (Some((_, old)), _) => vec![(old.span(), value.to_string())],
        (None, None) => vec![(end..end, format!("\n[{name}]\n{key} = {value}\n"))],
        // The table may be defined by a header, by dotted keys or inline. Only the matching edit is valid TOML.
        (None, Some((header, existing))) => {
            let line_end = text.get(header.end..).and_then(|rest| rest.find('\n')).map_or(end, |at| header.end + at);
            let after_brace = existing.span().start + 1;
            vec![
                (line_end..line_end, format!("\n{key} = {value}")),
                (0..0, format!("{name}.{key} = {value}\n")),
                (after_brace..after_brace, format!(" {key} = {value},")),
            ]
        }
    };
    let apply =
        |(span, new): (Range<usize>, String)| Some([text.get(..span.start)?, &new, text.get(span.end..)?].concat());
    let has_key = |edited: &String| parse(edited).is_ok_and(|document| find(&document, &keys).is_some());
    let edited = edits.into_iter().filter_map(apply).find(has_key);
    *text = edited.with_context(|| format!("failed to set `{name}.{key}` in the configuration"))?;
    Ok(())
}

fn parse(text: &str) -> anyhow::Result<DeTable<'_>> {
    // The full error would quote the line, which may contain a password.
    DeTable::parse(text).map(Spanned::into_inner).map_err(|error| anyhow::anyhow!("{}", error.message()))
}

/// Returns the span of the last key, and its value.
fn find<'t, 'i>(table: &'t DeTable<'i>, keys: &[&str]) -> Option<(Range<usize>, &'t Spanned<DeValue<'i>>)> {
    let (first, rest) = keys.split_first()?;
    let (key, value) = table.iter().find(|(key, _)| key.get_ref() == first)?;
    if rest.is_empty() { Some((key.span(), value)) } else { find(value.get_ref().as_table()?, rest) }
}

fn collect_strings<'t>(value: &'t Spanned<DeValue<'_>>, strings: &mut Vec<(Range<usize>, &'t str)>) {
    match value.get_ref() {
        DeValue::String(string) => strings.push((value.span(), string)),
        DeValue::Array(items) => items.iter().for_each(|item| collect_strings(item, strings)),
        DeValue::Table(table) => table.values().for_each(|item| collect_strings(item, strings)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_handles_every_table_style() {
        for before in [
            "",
            "[node]",
            "[node] # comment\nlinger = 1\n[log]\nlevel = 'info'\n",
            "[node]\nname = 'old' # comment\n",
            "node.linger = 1\n[log]\n",
            "node = { linger = 1 }\n",
        ] {
            let mut text = before.to_owned();
            set(&mut text, &["node"], "name", &"new".into()).unwrap();
            assert_eq!(get_string(&text, &["node", "name"]).as_deref(), Some("new"), "{text}");
            assert_eq!(text.contains("# comment"), before.contains("# comment"), "{text}");
        }
    }

    #[test]
    fn relocate_updates_only_paths_that_move() {
        let main = "include = '/old/conf.d/*.toml' # kept\na = 'a.pem'\nb = ['/old/a.pem', '../missing/b.pem']\nc = '/'\nd = 'x ${file:/missing/b.pem}'";
        let saved = [
            ("/old/site.conf", Some(main)),
            ("/old/conf.d", None),
            ("/old/a.pem", Some("a")),
            ("/missing/b.pem", Some("b")),
            ("/old/../../escape", Some("c")),
        ];
        let files = saved.map(|(path, text)| SavedFile::new(path.into(), text.map(Vec::from))).to_vec();
        let saved = Configuration { files, ..Configuration::default() };
        let files = relocate(&saved, Path::new("/old/site.conf"), Path::new("/new")).unwrap();
        let paths: Vec<_> = files.iter().map(|file| file.path.to_str().unwrap()).collect();
        assert_eq!(
            paths,
            ["/new/primer.toml", "/new/conf.d", "/new/a.pem", "/new/external/missing/b.pem", "/new/escape"]
        );
        assert_eq!(
            std::str::from_utf8(files[0].content.as_ref().unwrap()).unwrap(),
            "include = \"conf.d/*.toml\" # kept\na = 'a.pem'\nb = [\"a.pem\", \"external/missing/b.pem\"]\nc = '/'\n\
             d = \"x ${file:external/missing/b.pem}\""
        );
    }
}
