//! `cargo xtask records`: compares the storage and wire records with their listing.
//!
//! Golden files contain examples of the formats. The listing contains every field of every record that prost encodes,
//! so that a tag or type never changes by accident. `buf breaking` does the same for projects with `.proto` files.

use std::fs;

use anyhow::{Context, Result};

use crate::{tidy, workspace::Workspace};

const LISTING: &str = "docs/records.txt";

const HEAD: &str = "\
Records in the encoding of Protocol Buffers, as stored and as sent between nodes.
`cargo xtask records --record` writes this file. After a release, a tag keeps its type and its meaning.
";

/// Fails if the records differ from the listing.
pub(crate) fn check(workspace: &Workspace) -> Result<()> {
    workspace.compare(LISTING, &list(workspace)?).context(
        "a record has changed; if it is still compatible with the data and frames of earlier releases, \
         run `cargo xtask records --record`",
    )
}

/// Writes the listing.
pub(crate) fn record(workspace: &Workspace) -> Result<()> {
    fs::write(workspace.root().join(LISTING), list(workspace)?).context(LISTING)
}

fn list(workspace: &Workspace) -> Result<String> {
    let mut listing = String::from(HEAD);
    for file in workspace.files_ending(".rs").filter(|file| tidy::is_shipped(file) && !file.starts_with("xtask/")) {
        let lines = fields_in(&workspace.read(file)?);
        if !lines.is_empty() {
            listing.push_str(&format!("\n{file}\n  {}\n", lines.join("\n  ")));
        }
    }
    Ok(listing)
}

/// Returns one line per field with a prost attribute, and one per enumeration value. Relies on rustfmt putting each
/// attribute and field on its own line.
fn fields_in(source: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut type_name = "";
    let mut is_enumeration = false;
    let mut attribute = None;
    for line in source.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
        let code = without_visibility(line).trim_end_matches(',');
        if let Some(arguments) = code.strip_prefix("#[prost(") {
            attribute = Some(arguments.trim_end_matches(")]"));
        } else if code.starts_with("#[") {
            is_enumeration |= code.starts_with("#[derive(") && code.contains("Enumeration");
        } else if let Some(name) = code.strip_prefix("struct ").or_else(|| code.strip_prefix("enum ")) {
            type_name = name.trim_end_matches(" {");
        } else if code == "}" {
            is_enumeration = false;
        } else if let Some(attribute) = attribute.take() {
            fields.push(format!("{type_name}.{code}  [{attribute}]"));
        } else if is_enumeration {
            fields.push(format!("{type_name}.{code}"));
        }
    }
    fields
}

fn without_visibility(line: &str) -> &str {
    match line.split_once(' ') {
        Some((first, rest)) if first == "pub" || first.starts_with("pub(") => rest,
        _ => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_includes_field_tags_and_enum_values() {
        let source = r#"
            #[derive(Debug, prost::Enumeration)]
            pub enum Kind {
                /// Done.
                Ack = 1,
            }
            struct Plain {
                number: u64,
            }
            #[derive(Message)]
            pub(crate) struct Verdict {
                #[prost(uint64, tag = "3")]
                #[serde(default)]
                pub(super) lease: u64,
            }"#;
        assert_eq!(fields_in(source), ["Kind.Ack = 1", r#"Verdict.lease: u64  [uint64, tag = "3"]"#]);
    }
}
