//! Tests that every function and operator gives the same result however a number is written.

use std::{any::TypeId, collections::BTreeSet};

use proptest::{prelude::*, test_runner::Config};
use rhai::{Array, Blob, Dynamic, FLOAT, INT, ImmutableString, Map};

use crate::{testing::TestBench, values::to_cbor};

const OPERATORS: &str = "+ - * / % ** == != < <= > >= & | ^ << >>";

/// Other language constructs that take numbers. `A` and `B` are placeholders for two numbers.
const CONSTRUCTS: [&str; 14] = [
    "let x = A; -x",
    "let x = A; x += B; x",
    "let x = A; x /= B; x",
    "`${A}`",
    "\"at \" + A",
    "A in [1, 2.5, B]",
    "A in 0..10",
    "[A] == [B]",
    "#{ a: A } == #{ a: B }",
    "let all = [A, 3, B, 2.5]; all.sort(); all",
    "let sum = 0; for n in A..B { sum += n; } sum",
    "switch A { 0..5 => \"low\", 5..20 => \"high\", _ => \"other\" }",
    "\"7.5\" < A",
    "state.remove(\"k\"); state.changed(\"k\", A); state.changed(\"k\", B)",
];

/// Functions that inspect a value's type or write its bytes, print, sleep, or have no result to compare.
const EXEMPT: [&str; 11] =
    ["type_of", "print", "debug", "sleep", "random", "exit", "tag", "set_tag", "range", "write_be", "write_le"];

/// Returns expressions for `tenths` / 10, in the various ways that devices and script authors write it.
fn spellings(tenths: i32) -> Vec<String> {
    let value = FLOAT::from(tenths) / 10.0;
    let printed = [format!("{value}"), format!("{value:.3}"), format!("{value:.16e}"), format!("{tenths}E-1")];
    let mut all = Vec::from_iter(printed.iter().map(|text| format!("json(\"{text}\")")));
    all.push(format!("cbor(from_hex(\"fb{:016x}\"))", value.to_bits()));
    all.push(format!("({value:?})"));
    all
}

/// Returns an argument for a parameter of this type.
fn argument(parameter: TypeId, index: usize) -> Option<&'static str> {
    let number = ["A", "B"][index % 2];
    let known = [
        (TypeId::of::<INT>(), number),
        (TypeId::of::<FLOAT>(), number),
        (TypeId::of::<Dynamic>(), number),
        (TypeId::of::<ImmutableString>(), "\"some text\""),
        (TypeId::of::<Array>(), "[3, 1.5, 2, 7]"),
        (TypeId::of::<Blob>(), "blob(9, 65)"),
        (TypeId::of::<Map>(), "#{ a: 1 }"),
        (TypeId::of::<char>(), "'t'"),
    ];
    known.into_iter().find_map(|(id, text)| (id == parameter).then_some(text))
}

/// Returns a script for each function that takes a number, each operator and each construct.
fn scripts(bench: &TestBench) -> BTreeSet<String> {
    let call = |info: rhai::FuncInfo<'_>| {
        let name = info.metadata.name.as_str();
        let is_function = name.starts_with(char::is_alphabetic) && !name.contains('$') && !EXEMPT.contains(&name);
        let types = info.metadata.param_types.iter().enumerate();
        let arguments = types.map(|(index, type_id)| argument(*type_id, index)).collect::<Option<Vec<_>>>()?;
        let (first, rest) = arguments.split_first()?;
        let has_number = arguments.iter().any(|arg| ["A", "B"].contains(arg));
        let rest = String::from_iter(rest.iter().map(|arg| format!(", {arg}")));
        // The function may modify its first argument.
        (is_function && has_number).then(|| format!("let x = {first}; let y = {name}(x{rest}); [x, y]"))
    };
    let mut all = BTreeSet::from_iter(bench.engine.collect_fn_metadata(None, call, true));
    all.extend(OPERATORS.split(' ').map(|operator| format!("A {operator} B")));
    all.extend(CONSTRUCTS.map(str::to_owned));
    all
}

/// Returns a script's result as a string, or `None` if it fails.
fn outcome(bench: &TestBench, script: &str, numbers: [&str; 2]) -> Option<String> {
    let script =
        format!("let a = {}; let b = {}; {}", numbers[0], numbers[1], script.replace('A', "a").replace('B', "b"));
    match bench.eval(&script) {
        Ok(value) => Some(to_cbor(&value).map_or_else(|_| value.to_string(), |cbor| format!("{cbor:x?}"))),
        Err(error) => {
            // Some functions interpret a string as the name of a callback.
            let is_missing = error.to_lowercase().contains("function not found") && !error.contains("some text");
            assert!(!is_missing, "{script}: {error}");
            None
        }
    }
}

fn tenths() -> impl Strategy<Value = i32> {
    prop_oneof![(-2..12).prop_map(|whole| whole * 10), -20..250]
}

proptest! {
    #![proptest_config(Config { cases: 12, max_shrink_iters: 0, ..Config::default() })]

    #[test]
    fn number_behavior_is_independent_of_notation(one in tenths(), other in tenths(), shift in 0..6_usize) {
        let bench = TestBench::new();
        let scripts = scripts(&bench);
        prop_assert!(scripts.len() > 150, "{}", scripts.len());
        let [ones, others] = [one, other].map(spellings);
        let mut differences = Vec::new();
        for script in &scripts {
            let expected = outcome(&bench, script, [&ones[0], &others[0]]);
            for (spelling, other) in ones.iter().zip(others.iter().cycle().skip(shift)) {
                let found = outcome(&bench, script, [spelling, other]);
                if found != expected {
                    differences.push(format!("{script} with {spelling} and {other}: {found:?}, not {expected:?}"));
                }
            }
        }
        prop_assert!(differences.is_empty(), "{}", differences.join("\n"));
    }
}
