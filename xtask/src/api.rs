//! `cargo xtask api`: compares the `primer` crate's public API with its listing, so that it never changes by accident.
//!
//! The signatures are scraped from rustdoc's HTML, because its JSON output requires an unstable compiler. `cargo doc`
//! would recompile all dependencies, so rustdoc instead runs on a crate that re-exports the library built for the
//! tests.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::{build, workspace::Workspace};

const LISTING: &str = "primer/node/public-api.txt";

/// Traits that the compiler implements, and that no program names. Their list changes with the compiler.
const UNLISTED_TRAITS: [&str; 6] =
    ["Freeze", "RefUnwindSafe", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin", "UnwindSafe"];

/// Line in the output of `cargo --message-format=json`.
#[derive(Deserialize)]
struct Artifact {
    target: Target,
    filenames: Vec<PathBuf>,
}

impl Artifact {
    /// Returns the file that describes a library's interface, or `None` for a binary.
    fn metadata(&self) -> Option<&Path> {
        self.filenames.iter().map(PathBuf::as_path).find(|file| file.extension().is_some_and(|end| end == "rmeta"))
    }
}

#[derive(Deserialize)]
struct Target {
    name: String,
}

/// Fails if the API differs from the listing.
pub(crate) fn check(workspace: &Workspace) -> Result<()> {
    workspace
        .compare(LISTING, &list(workspace)?)
        .context("the public API has changed; if that is meant, run `cargo xtask api --record`")
}

/// Writes the listing.
pub(crate) fn record(workspace: &Workspace) -> Result<()> {
    fs::write(workspace.root().join(LISTING), list(workspace)?).context(LISTING)
}

/// Returns the listing. Fails if a function lacks a section of its documentation.
fn list(workspace: &Workspace) -> Result<String> {
    let pages = document(workspace)?;
    let index = fs::read_to_string(pages.join("all.html"))?;
    let (_, items) = index.split_once("class=\"all-items\"").context("rustdoc has written no list of items")?;
    let mut links: Vec<(&str, &str)> =
        between(items, "<li><a href=\"", "</a>").filter_map(|link| link.split_once("\">")).collect();
    links.sort_by_key(|(_, path)| (path.rsplit_once("::").map(|(module, _)| module), *path));

    let mut listing =
        String::from("// Public API of the crate `primer`. `cargo xtask api --record` writes this file.\n");
    let mut gaps = Vec::new();
    for (file, path) in links {
        let page = fs::read_to_string(pages.join(file)).with_context(|| file.to_owned())?;
        let item = Item::read(&page).with_context(|| format!("rustdoc's page {file} has no declaration"))?;
        listing.push_str(&format!("\n// primer::{path}\n{}\n", item.lines.join("\n")));
        gaps.extend(item.gaps.iter().map(|gap| format!("{path}: {gap}")));
    }
    ensure!(gaps.is_empty(), "the documentation has gaps:\n{}", gaps.join("\n"));
    Ok(listing)
}

/// Runs rustdoc, and returns the folder of the pages.
fn document(workspace: &Workspace) -> Result<PathBuf> {
    let artifacts = build_library(workspace)?;
    let mut own = artifacts.iter().filter(|artifact| artifact.target.name == "primer");
    let library = own.find_map(Artifact::metadata).context("cargo did not build the library")?;
    let folder = workspace.target_directory()?.join("api");
    fs::create_dir_all(&folder)?;
    fs::write(folder.join("lib.rs"), "#[doc(inline)]\npub use library::*;\n")?;
    let mut rustdoc = Command::new("rustdoc");
    rustdoc.args(["--edition=2024", "--crate-name=api", "--out-dir=doc", "lib.rs"]).current_dir(&folder);
    rustdoc.arg(format!("--extern=library={}", library.display()));
    // Cargo builds each crate in its own directory.
    for directory in artifacts.iter().filter_map(|artifact| artifact.filenames.first()?.parent()) {
        rustdoc.arg(format!("-Ldependency={}", directory.display()));
    }
    build::run(&mut rustdoc)?;
    Ok(folder.join("doc/api"))
}

/// Builds the library as `cargo test` does, which is with all features, and returns all built crates.
fn build_library(workspace: &Workspace) -> Result<Vec<Artifact>> {
    let mut cargo = workspace.cargo(&["test", "--workspace", "--test=node", "--no-run", "--message-format=json"]);
    let output = cargo.stderr(Stdio::inherit()).output().context("cargo does not start")?;
    ensure!(output.status.success(), "the crate does not build: run `cargo test`");
    let lines = String::from_utf8(output.stdout).context("cargo writes text")?;
    Ok(lines.lines().filter_map(|line| serde_json::from_str(line).ok()).collect())
}

/// Type, trait, function or constant, as its page shows it.
struct Item {
    /// The declaration, the methods, and the traits.
    lines: Vec<String>,
    /// Sections that the documentation lacks.
    gaps: Vec<String>,
}

impl Item {
    fn read(page: &str) -> Option<Self> {
        let declaration = between(page, "<pre class=\"rust item-decl\">", "</pre>").next()?;
        let mut lines = vec![text(declaration)];
        let mut gaps = Vec::new();

        let mut methods = Vec::new();
        for method in section(page, "implementations").split("<h4 class=\"code-header\">").skip(1) {
            let (signature, docs) = method.split_once("</h4>")?;
            let signature = one_line(&text(signature));
            if signature.contains("Result<") && !docs.contains("id=\"errors") {
                gaps.push(format!("`# Errors` of {signature}"));
            }
            if signature.contains("async fn") && !docs.contains("id=\"cancel-safety") {
                gaps.push(format!("`# Cancel safety` of {signature}"));
            }
            methods.push(format!("    {signature}"));
        }
        methods.sort_by_key(|method| method.split(['(', '<', ':']).next()?.rsplit(' ').next().map(str::to_owned));
        lines.extend(methods);

        let sections = ["trait-implementations", "synthetic-implementations"].map(|id| section(page, id));
        let headers = sections.iter().flat_map(|section| between(section, "<h3 class=\"code-header\">", "</h3>"));
        let mut traits: Vec<String> = headers.filter_map(|header| parse_trait_name(&text(header), &lines[0])).collect();
        traits.sort();
        if !traits.is_empty() {
            lines.push(format!("    impl {}", traits.join(", ")));
        }
        Some(Self { lines, gaps })
    }
}

/// Returns the trait of a header `impl Trait for Type`, if it is listed. A page also has the conversions of its type
/// into others, which belong to those.
fn parse_trait_name(header: &str, declaration: &str) -> Option<String> {
    let header = one_line(header);
    let (front, target) = header.split_once(" for ")?;
    let (_, name) = front.split_once(' ')?;
    let (_, own) = declaration.split_once("pub struct ").or(declaration.split_once("pub enum "))?;
    let is_of_other = name.starts_with("From<") && first_word(target) != first_word(own);
    let is_unlisted = UNLISTED_TRAITS.contains(&name.trim_start_matches('!'));
    (!is_of_other && !is_unlisted).then(|| name.to_owned())
}

fn first_word(text: &str) -> &str {
    text.split(|char: char| !char.is_alphanumeric()).next().unwrap_or_default()
}

/// Returns the part of a page from the heading with this identifier to the next heading of a section.
fn section<'p>(page: &'p str, id: &str) -> &'p str {
    let rest = page.split_once(&format!("<h2 id=\"{id}\"")).map_or("", |(_, rest)| rest);
    rest.split("<h2 id=").next().unwrap_or_default()
}

fn between<'t>(text: &'t str, start: &'t str, end: &'t str) -> impl Iterator<Item = &'t str> {
    text.split(start).skip(1).filter_map(move |rest| Some(rest.split_once(end)?.0))
}

/// Returns the text of HTML, without the labels of its buttons.
fn text(html: &str) -> String {
    let html = html.replace("</div>pub", "\npub").replace("<div class=\"where\">", " ");
    let mut text = String::new();
    let mut is_label = false;
    for part in html.split('<') {
        let (tag, content) = part.split_once('>').unwrap_or(("", part));
        is_label = tag.starts_with("summary") || (is_label && tag != "/summary");
        if !is_label {
            text.push_str(content);
        }
    }
    text.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&#39;", "'").replace("&amp;", "&")
}

/// Joins the lines into which rustdoc breaks a long signature, and removes its sign for notable traits.
fn one_line(signature: &str) -> String {
    let words: Vec<&str> = signature.split_whitespace().collect();
    words.join(" ").replace("( ", "(").replace(", )", ")").replace(" ⓘ", "")
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = r#"<pre class="rust item-decl"><code>pub struct Queue;</code></pre>
        <h2 id="implementations">Implementations</h2>
        <h4 class="code-header">pub async fn <a href="x">push</a>(
            &amp;self,
        ) -&gt; Result&lt;(), E&gt;</h4><h5 id="errors">Errors</h5>
        <h4 class="code-header">pub fn close(self) -&gt; Result&lt;(), E&gt;</h4>
        <h2 id="trait-implementations">Traits</h2>
        <h3 class="code-header">impl&lt;'a&gt; From&lt;&amp;'a str&gt; for Queue</h3>
        <h3 class="code-header">impl From&lt;Queue&gt; for QueueName</h3>
        <h2 id="synthetic-implementations">Auto traits</h2>
        <h3 class="code-header">impl !Freeze for Queue</h3><h3 class="code-header">impl !Sync for Queue</h3>
        <h2 id="blanket-implementations">Blanket</h2><h3 class="code-header">impl&lt;T&gt; Any for Queue</h3>"#;

    #[test]
    fn page_yields_declaration_methods_and_own_traits() {
        let expected = [
            "pub struct Queue;",
            "    pub fn close(self) -> Result<(), E>",
            "    pub async fn push(&self) -> Result<(), E>",
            "    impl !Sync, From<&'a str>",
        ];
        assert_eq!(Item::read(PAGE).unwrap().lines, expected);
    }

    #[test]
    fn missing_doc_sections_are_reported() {
        let expected = [
            "`# Cancel safety` of pub async fn push(&self) -> Result<(), E>",
            "`# Errors` of pub fn close(self) -> Result<(), E>",
        ];
        assert_eq!(Item::read(PAGE).unwrap().gaps, expected);
    }
}
