//! Checks that imports within a crate go in one direction. Modules that import each other can't be read, tested or
//! moved independently.
//!
//! A large crate lists its modules under a `# Layers` heading in its `lib.rs`, and each module may import only those
//! before it. In other crates, an import cycle may contain at most four modules. A module is a file or a whole
//! directory directly under `src`. Its imports are the `use` trees and paths that begin with `crate`, `self` or
//! `super`. Tests are excluded.
//!
//! Any module can order its own submodules with the same heading, in its `mod.rs` or equivalent. These may not use the
//! parent's types or re-exports, which would hide a dependency. To allow a reference to a later layer, define a type
//! alias in the parent and document the reason there.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use crate::rust_source::RustSource;

/// Maximum number of modules in an import cycle, for a crate without layers.
const CYCLE_MODULES_MAX: usize = 4;

const HINT: &str = "pass the dependency as an argument, or move the shared code to an earlier module";

type Path = Vec<String>;

/// The code of each file in a crate, by module path.
type Files = BTreeMap<Path, String>;

/// The files and layers of all crates, by crate directory.
#[derive(Debug, Default)]
pub(super) struct Imports {
    crates: BTreeMap<String, Files>,
    /// The layers of each module that lists some. The crate root has the empty path.
    layers: BTreeMap<String, BTreeMap<Path, Vec<String>>>,
}

impl Imports {
    /// Adds a file if it is in a crate's `src`. `source` is `text` with its comments and strings stripped.
    pub(super) fn read(&mut self, file: &str, text: &str, source: &RustSource) {
        let Some((name, inside)) = file.split_once("/src/") else { return };
        let mut path: Path = inside.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
        if path.last().is_some_and(|last| last == "mod") {
            path.pop();
        }
        if path == ["lib"] || path == ["main"] {
            path.clear();
        }
        if let Some(layers) = layers_in(text) {
            self.layers.entry(name.to_owned()).or_default().insert(path.clone(), layers);
        }
        if path.is_empty() {
            return;
        }
        let shipped = source.lines().filter(|(_, line)| !line.is_test);
        let code: Vec<&str> = shipped.map(|(_, line)| &*line.code).collect();
        self.crates.entry(name.to_owned()).or_default().insert(path, code.join("\n"));
    }

    pub(super) fn check(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (name, files) in &self.crates {
            let lists = self.layers.get(name);
            let mut faults: BTreeSet<String> = lists
                .into_iter()
                .flatten()
                .flat_map(|(parent, layers)| layer_violations(files, parent, layers))
                .collect();
            if !lists.is_some_and(|lists| lists.contains_key(&Path::new())) {
                faults.extend(cycle_violation(files));
            }
            findings.extend(faults.into_iter().map(|message| Finding::new(&format!("{name}/src"), 0, message)));
        }
        findings
    }
}

/// Returns the modules in the numbered list under the `# Layers` heading. Each item names them before its colon.
/// The list may be in a plain comment, which keeps it out of the documentation for a crate's users.
fn layers_in(text: &str) -> Option<Vec<String>> {
    let section_in = |marker: &'static str| Some((marker, text.split_once(&format!("{marker} # Layers\n"))?.1));
    let (marker, section) = section_in("//!").or_else(|| section_in("//"))?;
    let lines = section.lines().map_while(|line| line.strip_prefix(marker)).map(str::trim);
    let items = lines.filter(|line| line.starts_with(|char: char| char.is_ascii_digit()));
    let heads = items.filter_map(|item| item.split(':').next());
    let quoted = heads.flat_map(|head| head.split('`').skip(1).step_by(2));
    Some(quoted.map(str::to_owned).collect())
}

/// Checks the imports between the submodules of `parent` against its `layers`.
fn layer_violations(files: &Files, parent: &Path, layers: &[String]) -> BTreeSet<String> {
    let list = if parent.is_empty() { "lib.rs".to_owned() } else { parent.join("/") };
    let level = |module: &str| layers.iter().position(|layer| layer == module);
    let gone = layers.iter().filter(|layer| !files.keys().any(|path| child_of(parent, path) == Some(layer.as_str())));
    let mut faults: BTreeSet<String> = gone.map(|layer| format!("layer {layer} in {list} is not a module")).collect();
    let is_alias = |name: &str| files.get(parent).is_some_and(|code| code.contains(&format!("type {name} =")));
    for (path, code) in files {
        let Some(module) = child_of(parent, path) else { continue };
        let Some(own) = level(module) else {
            faults.insert(format!("module {module} is missing from the layers in {list}"));
            continue;
        };
        let file = path.join("/");
        for named in paths_in(code) {
            let full_path = absolute(path, &named);
            let Some(child) = child_of(parent, &full_path) else { continue };
            if child.starts_with(char::is_uppercase) && !is_alias(child) {
                faults.insert(format!(
                    "{file} uses {}; import it from its module so the layer is visible",
                    named.join("::")
                ));
            }
            if let Some(target) = resolve(files, path, &named).filter(|_| level(child) > Some(own)) {
                faults.insert(format!("{file} imports {}, which is in a later layer; {HINT}", target.join("/")));
            }
        }
    }
    faults
}

/// Returns the name that follows `parent` in a path, or `None` if the path is not inside `parent`.
fn child_of<'p>(parent: &[String], path: &'p [String]) -> Option<&'p str> {
    path.strip_prefix(parent)?.first().map(String::as_str)
}

fn cycle_violation(files: &Files) -> Option<String> {
    let cycle = largest_cycle(files);
    let message = format!("{} import each other in a cycle (limit {CYCLE_MODULES_MAX}); {HINT}", cycle.join(", "));
    (cycle.len() > CYCLE_MODULES_MAX).then_some(message)
}

/// Returns the modules in the largest import cycle, sorted by name.
fn largest_cycle(files: &Files) -> Vec<&str> {
    let mut imports: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (path, code) in files {
        let module = path[0].as_str();
        let named = paths_in(code);
        let imported = named.iter().filter_map(|named| resolve(files, path, named)).map(|target| target[0].as_str());
        imports.entry(module).or_default().extend(imported.filter(|other| *other != module));
    }
    let reached: BTreeMap<&str, BTreeSet<&str>> =
        imports.keys().map(|module| (*module, reachable(&imports, module))).collect();
    let cycle = |module: &&str| -> Vec<&str> {
        reached[*module].iter().copied().filter(|other| reached[other].contains(module)).collect()
    };
    imports.keys().map(cycle).max_by_key(Vec::len).unwrap_or_default()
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

/// Returns the paths that begin with `crate`, `self` or `super`.
fn paths_in(code: &str) -> Vec<Path> {
    let mut paths = Vec::new();
    for root in ["crate", "self", "super"] {
        for (start, _) in code.match_indices(&format!("{root}::")) {
            let before = code[..start].chars().next_back();
            if !before.is_some_and(|char| char.is_alphanumeric() || char == '_' || char == ':') {
                read_tree(&code[start..], &mut Vec::new(), &mut paths);
            }
        }
    }
    paths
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

/// Returns the module that a path points into, which is the path's longest prefix that is a module.
fn resolve<'m>(modules: &'m Files, from: &Path, path: &[String]) -> Option<&'m Path> {
    let full_path = absolute(from, path);
    (0..=full_path.len()).rev().find_map(|len| modules.get_key_value(&full_path[..len])).map(|(known, _)| known)
}

/// Rewrites a path in the module `from` so that it starts at the crate root.
fn absolute(from: &Path, path: &[String]) -> Path {
    let mut full_path = from.clone();
    for name in path {
        match name.as_str() {
            "crate" => full_path.clear(),
            "super" => drop(full_path.pop()),
            "self" => {}
            _ => full_path.push(name.clone()),
        }
    }
    full_path
}

#[cfg(test)]
mod tests {
    use super::*;

    fn imports(files: &[(&str, &str)]) -> Imports {
        let mut imports = Imports::default();
        files.iter().for_each(|(file, text)| imports.read(file, text, &RustSource::new(text)));
        imports
    }

    fn cycle(files: &[(&str, &str)]) -> usize {
        largest_cycle(&imports(files).crates["x"]).len()
    }

    fn faults(files: &[(&str, &str)]) -> String {
        imports(files).check().iter().map(Finding::to_string).collect()
    }

    #[test]
    fn cycle_is_detected_through_use_trees_and_paths() {
        let a = ("x/src/a.rs", "use crate::{\n    b::{self, Thing as Other},\n    d,\n};\n");
        let b = ("x/src/b/mod.rs", "fn f() { crate::c::g(); }\n");
        assert_eq!(cycle(&[a, b, ("x/src/c.rs", "use super::a::Name;\n"), ("x/src/d.rs", "")]), 3);
        assert_eq!(cycle(&[a, b, ("x/src/c.rs", "// crate::a::Name\n"), ("x/src/d.rs", "")]), 0);
        assert_eq!(cycle(&[a, b, ("x/src/c.rs", "#[cfg(test)]\nmod tests {\n    use crate::a;\n}\n")]), 0);
    }

    #[test]
    fn directory_counts_as_one_module() {
        let inner = ("x/src/a/inner.rs", "use super::Thing;\nuse crate::b::Name;\n");
        let outer = ("x/src/a/mod.rs", "use self::inner::Part;\n");
        assert_eq!(cycle(&[inner, outer, ("x/src/b.rs", "")]), 0);
        assert_eq!(cycle(&[inner, outer, ("x/src/b.rs", "use crate::a::Thing;\n")]), 2);
    }

    #[test]
    fn cycle_of_five_modules_is_rejected() {
        let tail = [
            ("x/src/b.rs", "use crate::c::X;"),
            ("x/src/c.rs", "use crate::d::X;"),
            ("x/src/d.rs", "use crate::e::X;"),
        ];
        let with_head = |a, e| faults(&[&tail[..], &[("x/src/a.rs", a), ("x/src/e.rs", e)]].concat());
        assert!(with_head("use crate::b::X;", "use crate::a::X;").contains("a, b, c, d, e import each other"));
        assert_eq!(with_head("use crate::b::X;", "use crate::b::X;"), "");
    }

    #[test]
    fn module_may_import_only_earlier_layers() {
        let lib =
            ("x/src/lib.rs", "//! # Layers\n//!\n//! 1. `a`, `b`: unlike `c`.\n//! 2. `c`: the rest.\n\nmod a;\n");
        let c = ("x/src/c/mod.rs", "use crate::b::X;");
        let with_b = |code| faults(&[lib, ("x/src/a.rs", ""), ("x/src/b.rs", code), c]);
        assert_eq!(with_b("use crate::a::X;"), "");
        assert!(with_b("use super::c::X;").contains("b imports c, which is in a later layer"));
        assert!(with_b("use crate::{X, a};").contains("b uses crate::X"));
        let renamed = faults(&[lib, ("x/src/d.rs", ""), ("x/src/b.rs", ""), c]);
        assert!(renamed.contains("layer a in lib.rs is not a module") && renamed.contains("module d is missing"));
    }

    #[test]
    fn layers_are_read_from_plain_comment() {
        let text = "//! For users.\n\n// # Layers\n//\n// 1. `a`, `b`: first.\n// 2. `c`: last.\n\n// 3. `d`: other.\n";
        assert_eq!(layers_in(text).unwrap_or_default(), ["a", "b", "c"]);
    }

    #[test]
    fn submodule_may_import_only_earlier_layers_of_its_parent() {
        let parent = ("x/src/p/mod.rs", "//! # Layers\n//!\n//! 1. `a`, `b`: first.\n//! 2. `c`: last.\n");
        let c = ("x/src/p/c.rs", "use super::b::X;");
        let outside = ("x/src/q.rs", "use crate::p::{X, c};");
        let with_b = |file, code| faults(&[parent, ("x/src/p/a.rs", ""), (file, code), c, outside]);
        assert_eq!(with_b("x/src/p/b.rs", "use super::a::X; use crate::q::X;"), "");
        assert!(with_b("x/src/p/b.rs", "use super::c::X;").contains("p/b imports p/c, which is in a later layer"));
        assert!(with_b("x/src/p/b/inner.rs", "use crate::p::c;").contains("p/b/inner imports p/c"));
        let renamed = with_b("x/src/p/d.rs", "");
        assert!(renamed.contains("layer b in p is not a module") && renamed.contains("module d is missing"));
    }

    #[test]
    fn submodule_may_use_type_alias_but_not_reexport_of_its_parent() {
        let parent = ("x/src/p.rs", "//! # Layers\n//!\n//! 1. `a`, `b`: all.\n\nuse self::b::X;\ntype Back = X;\n");
        let with_a = |code| faults(&[parent, ("x/src/p/a.rs", code), ("x/src/p/b.rs", "")]);
        assert_eq!(with_a("use super::Back;"), "");
        assert!(with_a("use super::X;").contains("p/a uses super::X"));
        assert!(with_a("use crate::p::X;").contains("p/a uses crate::p::X"));
    }
}
