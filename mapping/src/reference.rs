//! Generates the script reference from the registered functions, so that it is always complete.

use std::{collections::BTreeSet, fmt::Write};

use rhai::{Engine, Module, Shared};
use serde_json::Value;

use crate::{
    builtins::SECTIONS,
    commands::ScriptFunction,
    declaration,
    engine::{CONSTANTS, with_types},
    host::{EngineRegistration, Host},
    limits::Limits,
    lookup,
    message::RuleStage,
    options::OPTIONS,
};

/// Function signatures and their descriptions.
type Functions = Vec<(String, String)>;

/// Introduction to the reference.
const INTRODUCTION: &str = "\
# Rules: reference

This page is generated from the source code (`UPDATE=1 cargo test reference`).

A rule has an ID, a source and a function:

```rust
rule(\"overheat\", \"sensors/+/temp\", |msg| {
    if msg.json.celsius > 80.0 { enqueue(\"alarms\", msg); }
    ok
});
```

Rules are written in [Rhai](https://rhai.rs/book/). Its standard library is available, with these differences:

- `eval`, `import` and `sleep` are disabled.
- Top-level variables are read-only inside rules. Use `state` to keep data between messages.
- Named functions (`fn`) cannot access outer variables. They can read top-level constants as `global::NAME`.
- String functions such as `trim` and `replace` return a new string, and ignoring the result is an error. Only `pop`
  modifies a string in place.
- Functions that rearrange an array or map in place, such as `sort`, also return it. Functions that add elements, such
  as `push`, return nothing, and using their result is an error.

A duration is a number of milliseconds or a string such as `\"500ms\"`, `\"5s\"`, `\"2m\"`, `\"1h\"` or `\"3d\"`.
";

/// Introduction to the section on lookup tables.
const LOOKUPS: &str = "\
Each `.csv` or `.json` file in the rules directory is a lookup table, and is reloaded when it changes. A CSV file needs
a header row, and its first column is the key. A JSON file contains either an object that maps keys to values, or an
array of objects that each have a `key`, `id` or `name` field.";

/// Returns the script reference in Markdown, including the functions registered by the host application.
#[must_use]
pub fn reference(host: &Host) -> String {
    let mut page = String::from(INTRODUCTION);
    write_reference_section(&mut page, "Rules", "", &module_functions(&declaration::module()));
    write_options_table(&mut page);
    page.push_str("\n## Predefined names\n\n");
    for (name, text) in CONSTANTS {
        put(&mut page, format_args!("- `{name}`: {text}\n"));
    }
    for (title, text, functions) in sections(host) {
        write_reference_section(&mut page, title, text, &functions);
    }
    write_limits_table(&mut page, host);
    page
}

/// Returns the functions that a rule can call in addition to Rhai's own.
pub(crate) fn functions(host: &Host) -> Vec<ScriptFunction> {
    let mut all = Vec::new();
    for (title, _, functions) in sections(host) {
        let described = |(signature, description)| ScriptFunction { section: title.to_owned(), signature, description };
        all.extend(functions.into_iter().map(described));
    }
    all
}

/// Returns each section's title, introduction and functions.
fn sections(host: &Host) -> Vec<(&'static str, &'static str, Functions)> {
    let mut all =
        Vec::from_iter(SECTIONS.iter().map(|section| (section.title, section.text, module_functions(&section.module))));
    all.push(("Lookup tables", LOOKUPS, module_functions(&Shared::new(lookup::module(host.tables())))));
    all.push(("Application functions", "", host_functions(host.registrations())));
    all.retain(|(.., functions)| !functions.is_empty());
    all
}

fn put(page: &mut String, text: std::fmt::Arguments<'_>) {
    // Writing to a String cannot fail.
    let _ = page.write_fmt(text);
}

fn write_options_table(page: &mut String) {
    page.push_str("\n### Options\n\n| Option | Values | Description |\n|---|---|---|\n");
    for (name, values, text) in OPTIONS {
        put(page, format_args!("| `{name}` | {values} | {text} |\n"));
    }
}

fn write_reference_section(page: &mut String, title: &str, text: &str, functions: &[(String, String)]) {
    put(page, format_args!("\n## {title}\n\n"));
    if !text.is_empty() {
        put(page, format_args!("{text}\n\n"));
    }
    for (signature, text) in functions {
        put(page, format_args!("- `{signature}`: {text}\n"));
    }
}

fn write_limits_table(page: &mut String, host: &Host) {
    page.push_str(
        "\n## Limits\n\nA call that exceeds a limit fails for that message only. Its outputs and state changes \
         are discarded, and `on_error` decides what happens to the message. If an `ingress` rule exceeds its time, \
         size, depth or state limit, the message is rejected even with `on_error: \"pass\"`, so that it cannot \
         bypass the rule.\n\n\
         | Limit | Reason | `queued` | `ingress` |\n|---|---|---|---|\n",
    );
    let group = host.limits_of(RuleStage::Queued);
    let ingress = host.limits_of(RuleStage::Ingress);
    let mut row = |name: &str, reason: &str, of: &dyn Fn(&Limits) -> String| {
        put(page, format_args!("| {name} | `{reason}` | {} | {} |\n", of(group), of(ingress)));
    };
    row("CPU time (`rules.timeout`, `rules.ingress_timeout`)", "time", &|limits| {
        format!("{} ms", limits.timeout.as_millis())
    });
    row("Bytes in variables, and separately in payloads and outputs (`rules.memory_limit`)", "size", &|limits| {
        limits.memory_bytes.to_string()
    });
    row("String bytes in one value (scales with the memory limit)", "size", &|limits| {
        limits.string_bytes().to_string()
    });
    row("Array or blob length (scales with the memory limit)", "size", &|limits| limits.array_len().to_string());
    row("Map entries (scales with the memory limit)", "size", &|limits| limits.map_len().to_string());
    row("Nested function calls", "depth", &|limits| limits.call_depth.to_string());
    row("Nested expressions", "at load", &|limits| limits.expression_depth.to_string());
    row("Variables across the call stack", "size", &|limits| limits.variables.to_string());
    row("Rules that one message can pass through", "hops", &|limits| limits.hops.to_string());
    row("State entries", "state", &|limits| limits.state_keys.to_string());
    row("State size in bytes", "state", &|limits| limits.state_bytes.to_string());
}

fn module_functions(module: &Shared<Module>) -> Functions {
    let mut engine = with_types(Engine::new_raw());
    engine.register_global_module(module.clone());
    engine_functions(&engine)
}

fn host_functions(registrations: &[EngineRegistration]) -> Functions {
    let mut engine = with_types(Engine::new_raw());
    for registration in registrations {
        registration(&mut engine);
    }
    engine_functions(&engine)
}

/// Returns the signature and description of every function in an engine, which must not have any built-in functions.
fn engine_functions(engine: &Engine) -> Functions {
    let json = engine.gen_fn_metadata_to_json(false).unwrap_or_default();
    let metadata: Value = serde_json::from_str(&json).unwrap_or_default();
    let mut all = Vec::new();
    collect("", &metadata, &mut all);
    all.sort();
    all
}

fn collect(path: &str, module: &Value, all: &mut Vec<(String, String)>) {
    let functions: Vec<&Value> = module["functions"].as_array().into_iter().flatten().collect();
    let setters: BTreeSet<&str> =
        functions.iter().filter_map(|function| function["name"].as_str()?.strip_prefix("set$")).collect();
    let is_documented = |function: &Value| function["docComments"][0].is_string();
    for function in &functions {
        let name = function["name"].as_str().unwrap_or_default();
        // A documented overload stands in for the undocumented ones.
        if !is_documented(function) && functions.iter().any(|other| other["name"] == name && is_documented(other)) {
            continue;
        }
        let is_plain = name.starts_with("get$") || rhai::is_valid_identifier(name);
        if is_plain && !matches!(name, "to_string" | "to_debug") {
            let is_settable = name.strip_prefix("get$").is_some_and(|name| setters.contains(name));
            all.push((signature(path, name, function), documentation(function, is_settable)));
        }
    }
    for (name, module) in module["modules"].as_object().into_iter().flatten() {
        collect(&format!("{path}{name}::"), module, all);
    }
}

/// Returns a function's signature. Functions on a message or the state are written as methods.
fn signature(path: &str, name: &str, function: &Value) -> String {
    let parameters = function["params"].as_array().into_iter().flatten();
    let name_of = |parameter: &Value| parameter["name"].as_str().unwrap_or("_").to_owned();
    let names: Vec<String> = parameters.map(name_of).collect();
    match (name.strip_prefix("get$"), names.split_first()) {
        (Some(property), object) => format!("{}.{property}", object.map_or("value", |(object, _)| object)),
        (None, Some((object, rest))) if matches!(object.as_str(), "msg" | "_state") => {
            format!("{}.{name}({})", object.trim_start_matches('_'), rest.join(", "))
        }
        _ => format!("{path}{name}({})", names.join(", ")),
    }
}

fn documentation(function: &Value, is_settable: bool) -> String {
    let lines = function["docComments"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let text: Vec<&str> = lines.flat_map(str::lines).map(|line| line.trim_start_matches('/').trim()).collect();
    let mut text = text.join(" ");
    if text.is_empty() {
        text.push_str(if is_settable { "Writable." } else { "(no description)" });
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checked_in_reference_is_up_to_date() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/rules.md");
        let generated = reference(&Host::new());
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(path, &generated).expect("failed to write the reference");
        }
        let there = std::fs::read_to_string(path).expect("is there");
        assert!(there == generated, "docs/reference/rules.md is out of date: run this test with UPDATE=1");
    }

    #[test]
    fn every_function_has_description() {
        assert!(!reference(&Host::new()).contains("(no description)"));
    }

    #[test]
    fn reference_includes_host_functions() {
        let host = Host::new().register(|engine| {
            engine.register_fn("modbus_f32", |_: rhai::Blob, at: i64| at);
        });
        assert!(reference(&host).contains("- `modbus_f32("));
    }
}
