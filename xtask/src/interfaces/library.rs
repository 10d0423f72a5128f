//! Finds the library's items and signatures in the listing that `cargo xtask api` keeps equal to the code.

use super::{Names, split_list, words};

const KEYWORDS: [&str; 8] = ["pub", "async", "const", "fn", "struct", "enum", "trait", "type"];

pub(super) fn add(names: &mut Names, listing: &str) {
    for item in listing.split("\n\n// ").skip(1) {
        let Some((path, lines)) = item.split_once('\n') else { continue };
        // The enum variant whose fields are being listed, followed by a dot.
        let mut variant = String::new();
        for line in lines.lines() {
            let code = line.trim().trim_end_matches([',', ';']);
            if let Some(traits) = code.strip_prefix("impl ") {
                split_list(traits).for_each(|name| names.add(path, name, "impl"));
            } else if code == "}" {
                variant.clear();
            } else if !code.starts_with(['/', '#'])
                && let Some(name) = words(code).find(|word| !KEYWORDS.contains(word))
            {
                names.add(path, &format!("{variant}{name}"), &signature(code));
                if line.starts_with(' ') && code.ends_with('{') {
                    variant = format!("{name}.");
                }
            }
        }
    }
}

/// Removes what callers don't depend on: parameter names, private fields and the values of constants.
fn signature(code: &str) -> String {
    let code = code.trim_start_matches("pub ");
    if code.starts_with("const ") && !code.starts_with("const fn ") {
        return code.split_once(" = ").map_or(code, |(declaration, _)| declaration).to_owned();
    }
    let code = code.split_once(" {").map_or(code, |(declaration, _)| declaration);
    // Making a function `const` is a compatible change.
    let code = code.trim_start_matches("const ");
    let Some((head, parameters)) = code.split_once('(') else { return code.to_owned() };
    let unnamed = parameters.split(", ").map(|parameter| match parameter.split_once(": ") {
        Some((name, kind)) if name.chars().all(|char| char.is_lowercase() || char.is_numeric() || char == '_') => kind,
        _ => parameter,
    });
    format!("{head}({}", Vec::from_iter(unnamed).join(", "))
}
