//! Check for code that saves lines at the reader's cost: values packed into one tuple, and reasons packed into names.

use super::Finding;
use crate::rust_source::RustSource;

/// Most words in the name of an unused value. A longer name is a sentence.
const UNUSED_NAME_WORDS_MAX: usize = 2;

pub(super) fn check(file: &str, source: &RustSource) -> Vec<Finding> {
    let lines: Vec<_> = source.lines().collect();
    let mut findings = Vec::new();
    for (index, (number, line)) in lines.iter().enumerate() {
        let code = line.code.trim_start();
        if code.starts_with("let (") || code.starts_with('(') {
            let rest = lines[index..].iter().flat_map(|(_, line)| line.code.chars());
            if is_packed(&outline(rest)) {
                findings.push(Finding::new(file, *number, "values are packed into a tuple: give each a statement"));
            }
        }
        if has_reason_as_name(code) {
            findings.push(Finding::new(file, *number, "the name is a sentence: give the reason in a comment"));
        }
    }
    findings
}

/// Returns the first statement without white space, and without the content of its brackets.
fn outline(code: impl Iterator<Item = char>) -> String {
    let mut outline = String::new();
    let mut depth = 0_usize;
    for char in code.filter(|char| !char.is_whitespace()) {
        if matches!(char, ')' | ']' | '}') {
            let Some(outer) = depth.checked_sub(1) else { break };
            depth = outer;
        }
        if depth == 0 && char == ';' {
            break;
        }
        if depth == 0 {
            outline.push(char);
        }
        depth += usize::from(matches!(char, '(' | '[' | '{'));
    }
    outline
}

/// Returns true if a statement has a tuple on each side.
fn is_packed(outline: &str) -> bool {
    matches!(outline.trim_start_matches("let"), "()=()" | "():()=()")
}

fn has_reason_as_name(code: &str) -> bool {
    let name = code.strip_prefix("let _").and_then(|rest| rest.split([' ', ':']).next());
    name.is_some_and(|name| name.split('_').count() > UNUSED_NAME_WORDS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_found(code: &str) -> bool {
        !check("a.rs", &RustSource::new(code)).is_empty()
    }

    #[test]
    fn a_tuple_on_each_side_is_packing() {
        assert!(is_found("let (a, mut b) = (f(1), [2]);"));
        assert!(is_found("let (a, b): (u8, u8) =\n    (1, 2);"));
        assert!(is_found("(self.a, self.b) = (1, 2);"));
    }

    #[test]
    fn taking_a_value_apart_is_not_packing() {
        assert!(!is_found("let (a, b) = f(1, 2);"));
        assert!(!is_found("let (Some(a), Some(b)) = (x, y) else { return };"));
        assert!(!is_found("let (a, b) = (x + y).split();"));
        assert!(!is_found("(a, b) => (b, a),"));
    }

    #[test]
    fn a_guard_may_have_a_name_and_a_reason_may_not_be_one() {
        assert!(!is_found("let _order_guard = order.lock();"));
        assert!(is_found("let _nobody_is_there = tell();"));
    }
}
