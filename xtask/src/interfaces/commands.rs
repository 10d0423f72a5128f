//! Finds the MQTT commands and the keys of a bridge, by reading `commands!` and the serde structs in the source.
//!
//! Relies on rustfmt putting each attribute and field of a struct on its own line.

use super::{Names, Source, split_list, words};

/// A struct that serde reads or writes.
struct Record<'a> {
    path: &'a str,
    name: &'a str,
    fields: Vec<Field<'a>>,
}

struct Field<'a> {
    /// The name in JSON, or `None` if the field is flattened.
    key: Option<&'a str>,
    kind: &'a str,
}

pub(super) fn add(names: &mut Names, sources: &[Source]) {
    let records: Vec<Record> =
        sources.iter().flat_map(|source| structs(source).into_iter().chain(requests(source))).collect();
    for source in sources {
        for block in macro_bodies(source, "commands! {\n") {
            let Some((handler, commands)) = block.trim_start_matches("handler ").split_once(';') else { continue };
            let topic = format!("$CONTROL/{}/v1", resolve(handler, source, sources));
            names.add_owner(&topic);
            for (command, request, response) in commands.split(';').map_while(declaration) {
                names.add(&topic, command, "");
                for (role, kind) in [("request", request), ("response", response)] {
                    for field in fields(&records, &source.path, kind, &[]) {
                        names.add(&topic, &format!("{command}.{field}"), role);
                    }
                }
            }
        }
    }
    fields(&records, "bridge/", "BridgeDefinition", &[]).iter().for_each(|key| names.add("[bridges.NAME]", key, ""));
}

/// Returns the text after each call of a macro.
fn macro_bodies<'a>(source: &'a Source, opening: &'a str) -> impl Iterator<Item = &'a str> {
    source.code.split(opening).skip(1)
}

/// Parses `Reads "name": Request => Response`.
fn declaration(text: &str) -> Option<(&str, &str, &str)> {
    let text = text.trim();
    let (command, types) =
        text.strip_prefix("Reads \"").or_else(|| text.strip_prefix("Changes \""))?.split_once("\":")?;
    let (request, response) = types.split_once("=>")?;
    Some((command, request, response))
}

/// Returns the value of a string literal, or of the nearest constant with that name.
fn resolve<'a>(expression: &'a str, user: &Source, sources: &'a [Source]) -> &'a str {
    let definition = format!("const {expression}: &str = \"");
    let values = sources.iter().filter_map(|source| Some((source, quoted_after(&source.code, &definition)?)));
    let nearest = values.max_by_key(|(source, _)| closeness(&source.path, &user.path));
    nearest.map_or(expression.trim_matches('"'), |(_, value)| value)
}

fn quoted_after<'a>(text: &'a str, opening: &str) -> Option<&'a str> {
    text.split_once(opening)?.1.split('"').next()
}

/// Returns the length of the common prefix of two paths. This approximates import resolution.
fn closeness(left: &str, right: &str) -> usize {
    left.bytes().zip(right.bytes()).take_while(|(left, right)| left == right).count()
}

/// Returns the dotted paths of all fields in a type that is named in the file `path`.
fn fields(records: &[Record], path: &str, kind: &str, enclosing: &[&str]) -> Vec<String> {
    // Wrappers such as `Option` and `Vec` are not records, so this finds what they contain.
    let named =
        |name| records.iter().filter(|record| record.name == name).max_by_key(|record| closeness(record.path, path));
    let Some(record) = words(kind).find_map(named).filter(|record| !enclosing.contains(&record.name)) else {
        return Vec::new();
    };
    let argument = kind.split_once(record.name).map_or("", |(_, argument)| argument);
    let enclosing = [enclosing, &[record.name]].concat();
    let mut paths = Vec::new();
    for field in &record.fields {
        let is_generic = words(field.kind).any(|word| word == "T");
        let (path, kind) = if is_generic { (path, argument) } else { (record.path, field.kind) };
        let nested = fields(records, path, kind, &enclosing);
        match field.key {
            Some(key) => paths.extend(nested.iter().map(|nested| format!("{key}.{nested}")).chain([key.to_owned()])),
            None => paths.extend(nested),
        }
    }
    paths
}

fn structs(source: &Source) -> Vec<Record<'_>> {
    let mut records = Vec::new();
    for item in source.code.split("#[derive(").skip(1) {
        let Some((head, body)) = item.split_once(" {\n") else { continue };
        let is_serde = words(head).any(|word| word == "Serialize" || word == "Deserialize");
        let Some(name) = words(head).skip_while(|word| *word != "struct").nth(1) else { continue };
        // This scanner doesn't apply `rename_all`, so adding it is reported as removing the fields.
        if is_serde && !head.contains(';') && !head.contains("rename_all") {
            records.push(Record { path: &source.path, name, fields: struct_fields(body) });
        }
    }
    records
}

fn struct_fields(body: &str) -> Vec<Field<'_>> {
    let mut fields = Vec::new();
    let mut options = Vec::new();
    for line in body.lines().take_while(|line| *line != "}") {
        if let Some(list) = line.strip_prefix("#[serde(") {
            options.extend(split_list(list.trim_end_matches(")]")));
        } else if let Some(mut field) = field(line).filter(|_| !line.starts_with('#')) {
            field.key = options.iter().find_map(|option| quoted_after(option, "rename = \"")).or(field.key);
            field.key = field.key.filter(|_| !options.contains(&"flatten"));
            fields.extend((!options.contains(&"skip")).then_some(field));
            options.clear();
        }
    }
    fields
}

/// Returns the structs that `requests!` declares.
fn requests(source: &Source) -> impl Iterator<Item = Record<'_>> {
    macro_bodies(source, "requests! {\n").flat_map(|block| {
        // The macro's own closing brace has no opening brace before it.
        block.split('}').map_while(|request| request.split_once('{')).map(|(name, list)| Record {
            path: &source.path,
            name: name.trim(),
            fields: split_list(list).filter_map(field).collect(),
        })
    })
}

/// Parses `pub name: Type`.
fn field(text: &str) -> Option<Field<'_>> {
    let (name, kind) = text.split_once(": ")?;
    Some(Field { key: Some(words(name).last()?), kind })
}
