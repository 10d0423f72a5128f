//! Finds the pytest plugin's fixtures, settings, classes and members in its source, which ruff has formatted.

use super::{Names, split_list, words};

pub(super) fn add(names: &mut Names, source: &str) {
    let mut class = None;
    let mut previous = "";
    let mut offset = 0;
    for line in source.split_inclusive('\n') {
        let rest = &source[offset..];
        offset += line.len();
        let second_word = words(line).nth(1).unwrap_or_default();
        if line.starts_with("class ") {
            class = Some(format!("pytest_primer.{second_word}"));
        } else if line.starts_with("def ") {
            class = None;
            if previous.starts_with("@pytest.fixture") {
                names.add("pytest_primer", second_word, "fixture");
            }
        } else if let Some(list) = rest.strip_prefix("__all__ = [").and_then(|list| list.split(']').next()) {
            words(list).for_each(|name| names.add("pytest_primer", name, "export"));
        } else if let Some(setting) = rest.strip_prefix("    parser.addini(").and_then(|call| words(call).next()) {
            names.add("pytest_primer", setting, "setting");
        } else if let Some(class) = &class {
            if line.starts_with("    def ") {
                let kind = if previous.trim() == "@property" { "attribute" } else { "method" };
                names.add(class, second_word, kind);
                add_parameters(names, class, second_word, rest);
            } else if let Some(field) = line.strip_prefix("        self.").or_else(|| line.strip_prefix("    "))
                && let Some((field, _)) = field.split_once(": ").or_else(|| field.split_once(" = "))
                && words(field).eq([field])
            {
                names.add(class, field, "attribute");
            }
        }
        previous = line;
    }
}

/// Adds the parameters of the method at the start of `source`.
fn add_parameters(names: &mut Names, class: &str, method: &str, source: &str) {
    let Some((list, _)) = source.split_once('(').and_then(|(_, rest)| rest.split_once(") ->")) else { return };
    let mut is_keyword_only = false;
    for (position, parameter) in split_list(list).enumerate().skip(1) {
        is_keyword_only |= parameter.starts_with('*');
        let Some(name) = words(parameter).next() else { continue };
        let member = format!("{method}.{name}");
        names.add(class, &member, "parameter");
        if !is_keyword_only {
            names.add(class, &member, &format!("position {position}"));
        }
    }
}
