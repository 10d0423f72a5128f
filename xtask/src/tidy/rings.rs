//! Check for rings of modules that import each other. Such modules cannot be read, tested or moved on their own.
//!
//! The check counts the modules in the largest ring of each crate, and the count may only fall
//! (`xtask/ratchet.toml`). A module is a file or a whole folder directly under `src`. Its imports are the `use` trees
//! and paths that begin with `crate`, `self` or `super`. Tests are excluded.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use serde::Deserialize;

use super::Finding;
use crate::rust_source::RustSource;

/// File with the sizes of the rings that exist.
pub(super) const RATCHET: &str = "xtask/ratchet.toml";

/// Largest ring that needs no entry in the ratchet file.
const FREE: usize = 4;

#[derive(Deserialize)]
struct Ratchet {
    #[serde(default)]
    rings: BTreeMap<String, usize>,
}

type Path = Vec<String>;

/// Files of all crates, by crate and module path.
#[derive(Debug, Default)]
pub(super) struct Rings {
    crates: BTreeMap<String, BTreeMap<Path, String>>,
}

impl Rings {
    /// Adds a file if the file is a module in a crate's `src`.
    pub(super) fn read(&mut self, file: &str, source: &RustSource) {
        let Some((name, inside)) = file.split_once("/src/") else { return };
        let mut path: Path = inside.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
        if path.last().is_some_and(|last| last == "mod") {
            path.pop();
        }
        if path == ["lib"] || path == ["main"] {
            return;
        }
        let shipped = source.lines().filter(|(_, line)| !line.is_test);
        let code: Vec<&str> = shipped.map(|(_, line)| &*line.code).collect();
        self.crates.entry(name.to_owned()).or_default().insert(path, code.join("\n"));
    }

    /// Compares the largest ring of each crate with its limit in the ratchet file.
    pub(super) fn check(&self, ratchet: &str) -> Result<Vec<Finding>> {
        let Ratchet { mut rings } = toml::from_str(ratchet).context(RATCHET)?;
        let mut findings = Vec::new();
        for (name, modules) in &self.crates {
            let ring = largest_ring(modules);
            let limit = rings.remove(name);
            let len = ring.len();
            let says = match limit {
                None if len <= FREE => continue,
                Some(limit) if limit == len => continue,
                Some(limit) if len < limit => {
                    format!("the largest ring of imports has shrunk: tighten \"{name}\" = {limit} to {len}")
                }
                _ => format!(
                    "{len} modules import each other in a ring ({}), {} at most: have one take what it needs as an \
                     argument, or move what several need to a module of its own",
                    ring.join(", "),
                    limit.unwrap_or(FREE)
                ),
            };
            findings.push(Finding::new(&format!("{name}/src"), 0, says));
        }
        let gone =
            rings.into_keys().map(|name| Finding::new(RATCHET, 0, format!("lists {name}, which has no modules")));
        findings.extend(gone);
        Ok(findings)
    }
}

/// Returns the modules of the largest ring, in the order of their names.
fn largest_ring(files: &BTreeMap<Path, String>) -> Vec<&str> {
    let mut imports: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (path, code) in files {
        let module = path[0].as_str();
        let imported = imports_of(files, path, code).into_iter().map(|target| target[0].as_str());
        imports.entry(module).or_default().extend(imported.filter(|other| *other != module));
    }
    let reached: BTreeMap<&str, BTreeSet<&str>> =
        imports.keys().map(|module| (*module, reachable(&imports, module))).collect();
    let ring = |module: &&str| -> Vec<&str> {
        reached[*module].iter().copied().filter(|other| reached[other].contains(module)).collect()
    };
    imports.keys().map(ring).max_by_key(Vec::len).unwrap_or_default()
}

/// Returns all modules that a module imports directly or indirectly.
fn reachable<'m>(imports: &BTreeMap<&'m str, BTreeSet<&'m str>>, from: &str) -> BTreeSet<&'m str> {
    let mut seen = BTreeSet::new();
    let mut next: Vec<&str> = imports[from].iter().copied().collect();
    while let Some(module) = next.pop() {
        if seen.insert(module) {
            next.extend(&imports[module]);
        }
    }
    seen
}

fn imports_of<'m>(modules: &'m BTreeMap<Path, String>, from: &Path, code: &str) -> BTreeSet<&'m Path> {
    let mut found = BTreeSet::new();
    for root in ["crate", "self", "super"] {
        for (start, _) in code.match_indices(&format!("{root}::")) {
            let before = code[..start].chars().next_back();
            if before.is_some_and(|char| char.is_alphanumeric() || char == '_' || char == ':') {
                continue;
            }
            let mut paths = Vec::new();
            read_tree(&code[start..], &mut Vec::new(), &mut paths);
            let targets = paths.iter().filter_map(|path| resolve(modules, from, path));
            found.extend(targets.filter(|target| *target != from));
        }
    }
    found
}

/// Parses one tree of paths, such as `a::{b, c::d}`, and returns the remaining text.
fn read_tree<'t>(mut text: &'t str, prefix: &mut Path, paths: &mut Vec<Path>) -> &'t str {
    let depth = prefix.len();
    loop {
        text = text.trim_start();
        if let Some(mut inner) = text.strip_prefix('{') {
            loop {
                inner = read_tree(inner, prefix, paths).trim_start();
                match inner.strip_prefix(',') {
                    Some(more) if !more.trim_start().starts_with('}') => inner = more,
                    more => {
                        inner = more.unwrap_or(inner).trim_start();
                        break;
                    }
                }
            }
            prefix.truncate(depth);
            return inner.strip_prefix('}').unwrap_or(inner);
        }
        let len = text.find(|char: char| !char.is_alphanumeric() && char != '_').unwrap_or(text.len());
        let (name, rest) = text.split_at(len);
        if !name.is_empty() {
            prefix.push(name.to_owned());
        }
        match rest.strip_prefix("::") {
            Some(more) if !name.is_empty() => text = more,
            _ => {
                paths.push(prefix.clone());
                prefix.truncate(depth);
                let rest = rest.trim_start();
                return rest.strip_prefix("as ").map_or(rest, |alias| {
                    alias.trim_start_matches(|char: char| char.is_alphanumeric() || char == '_')
                });
            }
        }
    }
}

/// Returns the module that a path points into: the longest prefix of the path that is a module.
fn resolve<'m>(modules: &'m BTreeMap<Path, String>, from: &Path, path: &[String]) -> Option<&'m Path> {
    let mut base = from.clone();
    let mut names = path.iter().peekable();
    while let Some(name) = names.next_if(|name| matches!(name.as_str(), "crate" | "self" | "super")) {
        match name.as_str() {
            "crate" => base.clear(),
            "super" => drop(base.pop()),
            _ => {}
        }
    }
    let mut found = None;
    for len in 0..=names.len() {
        let mut whole = base.clone();
        whole.extend(names.clone().take(len).cloned());
        found = modules.get_key_value(&whole).map(|(known, _)| known).or(found);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rings(files: &[(&str, &str)]) -> Rings {
        let mut rings = Rings::default();
        files.iter().for_each(|(file, text)| rings.read(file, &RustSource::new(text)));
        rings
    }

    fn ring(files: &[(&str, &str)]) -> usize {
        largest_ring(&rings(files).crates["x"]).len()
    }

    #[test]
    fn a_ring_is_found_through_trees_and_paths() {
        let a = ("x/src/a.rs", "use crate::{\n    b::{self, Thing as Other},\n    d,\n};\n");
        let b = ("x/src/b/mod.rs", "fn f() { crate::c::g(); }\n");
        assert_eq!(ring(&[a, b, ("x/src/c.rs", "use super::a::Name;\n"), ("x/src/d.rs", "")]), 3);
        assert_eq!(ring(&[a, b, ("x/src/c.rs", "// crate::a::Name\n"), ("x/src/d.rs", "")]), 0);
        assert_eq!(ring(&[a, b, ("x/src/c.rs", "#[cfg(test)]\nmod tests {\n    use crate::a;\n}\n")]), 0);
    }

    #[test]
    fn a_folder_counts_as_one_module() {
        let inner = ("x/src/a/inner.rs", "use super::Thing;\nuse crate::b::Name;\n");
        let outer = ("x/src/a/mod.rs", "use self::inner::Part;\n");
        assert_eq!(ring(&[inner, outer, ("x/src/b.rs", "")]), 0);
        assert_eq!(ring(&[inner, outer, ("x/src/b.rs", "use crate::a::Thing;\n")]), 2);
    }

    #[test]
    fn a_ring_only_shrinks() {
        let names = ["a", "b", "c", "d", "e"];
        let files: Vec<(String, String)> = (0..5)
            .map(|n| (format!("x/src/{}.rs", names[n]), format!("use crate::{}::X;\n", names[(n + 1) % 5])))
            .collect();
        let files: Vec<(&str, &str)> = files.iter().map(|(file, text)| (&**file, &**text)).collect();
        let says = |ratchet: &str| -> Vec<String> {
            let findings = rings(&files).check(ratchet).expect("a ratchet");
            findings.into_iter().map(|finding| finding.says).collect()
        };
        assert!(says("")[0].contains("5 modules import each other in a ring (a, b, c, d, e), 4 at most"));
        assert!(says("[rings]\nx = 5").is_empty());
        assert!(says("[rings]\nx = 9")[0].contains("tighten"));
        assert_eq!(says("[rings]\nx = 5\ngone = 7").len(), 1);
    }
}
