//! `cargo xtask api`: compares the `primer` crate's APIs with their listings, so that they never change by accident.
//!
//! The public API is what the documentation shows. The unstable API is everything that `#[doc(hidden)]` removes from
//! it: the modules `frontend`, `offline` and `simulation`, and the hidden members of public types.
//!
//! The signatures are scraped from rustdoc's HTML, because the format of its JSON output is unstable. `cargo doc` would
//! recompile all dependencies, so rustdoc instead runs on a crate that re-exports the library built for the tests.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::{build, workspace::Workspace};

const PUBLIC_LISTING: &str = "primer/node/public-api.txt";
const UNSTABLE_LISTING: &str = "primer/node/unstable-api.txt";

/// The hidden modules in the crate's root. Rustdoc only shows them if they are re-exported by name.
const HIDDEN_MODULES: [&str; 3] = ["frontend", "offline", "simulation"];

/// Traits that the compiler or a derive macro implements, and that no program names. They change with the tools.
const UNLISTED_TRAITS: [&str; 7] =
    ["ComposeSchema", "Freeze", "RefUnwindSafe", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin", "UnwindSafe"];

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

/// Fails if either API differs from its listing.
pub(crate) fn check(workspace: &Workspace) -> Result<()> {
    let Listings { public, unstable } = list(workspace)?;
    workspace
        .compare(PUBLIC_LISTING, &public)
        .context("the public API has changed; if that is intended, run `cargo xtask api --record`")?;
    workspace
        .compare(UNSTABLE_LISTING, &unstable)
        .context("the unstable API has changed; if that is intended, run `cargo xtask api --record`")
}

/// Writes both listings.
pub(crate) fn record(workspace: &Workspace) -> Result<()> {
    let Listings { public, unstable } = list(workspace)?;
    fs::write(workspace.root().join(PUBLIC_LISTING), public).context(PUBLIC_LISTING)?;
    fs::write(workspace.root().join(UNSTABLE_LISTING), unstable).context(UNSTABLE_LISTING)
}

struct Listings {
    public: String,
    unstable: String,
}

/// Fails if a public method lacks a section of its documentation.
fn list(workspace: &Workspace) -> Result<Listings> {
    let artifacts = build_library(workspace)?;
    let folder = workspace.target_directory()?.join("api");
    let public = read_items(&document(&artifacts, &folder.join("public"), Hidden::Omit)?)?;
    let all = read_items(&document(&artifacts, &folder.join("all"), Hidden::Include)?)?;
    for module in HIDDEN_MODULES {
        ensure!(all.keys().any(|path| path.starts_with(module)), "rustdoc omitted primer::{module}");
    }

    let gaps: Vec<String> =
        public.iter().flat_map(|(path, item)| item.gaps.iter().map(move |gap| format!("{path}: {gap}"))).collect();
    ensure!(gaps.is_empty(), "the documentation is incomplete:\n{}", gaps.join("\n"));
    Ok(Listings { public: render("Public", &public), unstable: render("Unstable", &subtract(all, &public)) })
}

/// Items by their path in the crate.
type Items = BTreeMap<String, Item>;

/// Removes everything that is in `public` from `all`. Of a public type, only the hidden members remain.
fn subtract(mut all: Items, public: &Items) -> Items {
    all.retain(|path, item| {
        if let Some(public) = public.get(path) {
            item.lines.retain(|line| !public.lines.contains(line));
        }
        !item.lines.is_empty()
    });
    all
}

fn render(title: &str, items: &Items) -> String {
    let mut items: Vec<_> = items.iter().collect();
    items.sort_by_key(|(path, _)| path.rsplit_once("::").map(|(module, _)| module));
    let mut listing = format!("// {title} API of the crate `primer`. `cargo xtask api --record` writes this file.\n");
    for (path, item) in items {
        listing.push_str(&format!("\n// primer::{path}\n{}\n", item.lines.join("\n")));
    }
    listing
}

fn read_items(pages: &Path) -> Result<Items> {
    let index = fs::read_to_string(pages.join("all.html"))?;
    let (_, links) = index.split_once("class=\"all-items\"").context("rustdoc did not generate an item list")?;
    let mut items = Items::new();
    for (file, path) in between(links, "<li><a href=\"", "</a>").filter_map(|link| link.split_once("\">")) {
        let page = fs::read_to_string(pages.join(file)).with_context(|| file.to_owned())?;
        let item = Item::read(&page).with_context(|| format!("rustdoc's page {file} has no declaration"))?;
        ensure!(items.insert(path.to_owned(), item).is_none(), "two items are named primer::{path}");
    }
    Ok(items)
}

/// What rustdoc does with items that are marked `#[doc(hidden)]`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Hidden {
    Omit,
    Include,
}

/// Runs rustdoc in `folder`, and returns the folder of the pages.
fn document(artifacts: &[Artifact], folder: &Path, hidden: Hidden) -> Result<PathBuf> {
    let mut own = artifacts.iter().filter(|artifact| artifact.target.name == "primer");
    let library = own.find_map(Artifact::metadata).context("cargo did not build the library")?;
    let mut source = String::from("#[doc(inline)]\npub use library::*;\n");
    let mut rustdoc = Command::new("rustdoc");
    rustdoc.args(["--edition=2024", "--crate-name=api", "--out-dir=doc", "lib.rs"]).current_dir(folder);
    rustdoc.arg(format!("--extern=library={}", library.display()));
    // Cargo builds each crate in its own directory.
    for directory in artifacts.iter().filter_map(|artifact| artifact.filenames.first()?.parent()) {
        rustdoc.arg(format!("-Ldependency={}", directory.display()));
    }
    if hidden == Hidden::Include {
        source.push_str(&format!("#[doc(inline)]\npub use library::{{{}}};\n", HIDDEN_MODULES.join(", ")));
        // No stable option shows hidden items. The variable unlocks this one, and only affects this run of rustdoc.
        rustdoc.env("RUSTC_BOOTSTRAP", "1").args(["-Zunstable-options", "--document-hidden-items"]);
    }
    fs::create_dir_all(folder)?;
    fs::write(folder.join("lib.rs"), source)?;
    build::run(&mut rustdoc)?;
    Ok(folder.join("doc/api"))
}

/// Builds the library as `cargo test` does, which is with all features, and returns all built crates.
fn build_library(workspace: &Workspace) -> Result<Vec<Artifact>> {
    let mut cargo = workspace.cargo(&["test", "--workspace", "--test=node", "--no-run", "--message-format=json"]);
    let output = cargo.stderr(Stdio::inherit()).output().context("failed to start cargo")?;
    ensure!(output.status.success(), "failed to build the crate; run `cargo test`");
    let lines = String::from_utf8(output.stdout).context("cargo output is not valid UTF-8")?;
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
    let name = skip_generics(front.strip_prefix("impl")?).trim_start();
    let (_, own) = declaration.split_once("pub struct ").or(declaration.split_once("pub enum "))?;
    let is_of_other = name.starts_with("From<") && first_word(target) != first_word(own);
    let is_unlisted = UNLISTED_TRAITS.contains(&name.trim_start_matches('!'));
    (!is_of_other && !is_unlisted).then(|| name.to_owned())
}

/// Returns the text that follows a leading list of generic parameters, if there is one.
fn skip_generics(text: &str) -> &str {
    let mut depth = 0;
    let is_after_list = |char| {
        let is_outside = depth == 0 && char != '<';
        depth += i32::from(char == '<') - i32::from(char == '>');
        is_outside
    };
    &text[text.find(is_after_list).unwrap_or(0)..]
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

/// Returns the text of HTML, without the labels of its buttons and without `#[doc(hidden)]`.
fn text(html: &str) -> String {
    let html = html.replace("    #[doc(hidden)]", "#[doc(hidden)]"); // indented on a field
    let html = html.replace("<div class=\"code-attribute\">#[doc(hidden)]</div>", "");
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
    fn trait_name_excludes_generic_parameters() {
        let name = parse_trait_name("impl<'a, S: Into<u8>> Debug for Routes<'a, S>", "pub struct Routes<'a, S>");
        assert_eq!(name.as_deref(), Some("Debug"));
    }

    #[test]
    fn unstable_listing_contains_only_hidden_items_and_members() {
        let items = |pages: &[(&str, &str)]| -> Items {
            pages.iter().map(|(path, page)| ((*path).to_owned(), Item::read(page).unwrap())).collect()
        };
        let hidden = r#"<h4 class="code-header"><div class="code-attribute">#[doc(hidden)]</div>pub fn key()</h4>"#;
        let with_hidden = PAGE.replace("Errors</h5>", &format!("Errors</h5>{hidden}"));
        let function = r#"<pre class="rust item-decl"><code>pub fn call()</code></pre>"#;
        let public = items(&[("Log", PAGE), ("Queue", PAGE)]);
        let all = items(&[("Log", PAGE), ("Queue", &with_hidden), ("frontend::call", function)]);

        let listing = render("Unstable", &subtract(all, &public));
        let (_header, listed) = listing.split_once("\n\n").unwrap();
        assert_eq!(listed, "// primer::Queue\n    pub fn key()\n\n// primer::frontend::call\npub fn call()\n");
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
