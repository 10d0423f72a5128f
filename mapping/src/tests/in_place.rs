//! Functions that modify their argument in place in plain Rhai.

use std::collections::BTreeSet;

use super::{failure, load_errors, message, run_on, text};

/// Returns an expression's value as JSON, for a message with this payload.
fn evaluate(expression: &str, payload: &str) -> String {
    let called = run_on(&format!("publish(\"out\", to_json({expression}));"), &message("a", payload));
    called.result.unwrap_or_else(|failure| panic!("{expression}: {failure}"));
    text(&called.outputs[0].message)
}

/// Regression: `msg.text.trim() == "ON"` was silently false.
#[test]
fn string_functions_return_new_string() {
    for (expression, expected) in [
        (r#"msg.text.trim() == "a b""#, "true"),
        (r#"[msg.payload == " a b ", "a" != msg.payload]"#, "[true,true]"),
        (r#""rooms/" + msg.text.replace(" ", "_")"#, r#""rooms/_a_b_""#),
        (r#"msg.text.trim().replace(' ', '/').to_upper()"#, r#""A/B""#),
        (r#"[msg.text.replace(' ', ""), msg.text.replace("a", 'x')]"#, r#"["ab"," x b "]"#),
        (r#"[msg.text.remove(" "), msg.text.remove('a')]"#, r#"["ab","  b "]"#),
        (r#"[trim(msg.text), msg.text]"#, r#"["a b"," a b "]"#),
        (
            r#"{ let s = "äbc"; [s.truncate(1), s.crop(1), s.crop(1, 1), s.crop(0..2), s.crop(0..=0), s] }"#,
            r#"["ä","bc","b","äb","ä","äbc"]"#,
        ),
        (
            r#"{ let s = "ab"; [s.pad(4, '.'), s.pad(5, "xy"), s.set(-1, 'c'), s.clear(), s] }"#,
            r#"["ab..","abxyx","ac","","ab"]"#,
        ),
        (r#"["a".make_upper(), "A".make_lower(), `${'a'.make_upper()}`]"#, r#"["A","a","A"]"#),
        (r#"[" x ", "y "].map(|part| part.trim())"#, r#"["x","y"]"#),
    ] {
        assert_eq!(evaluate(expression, " a b "), expected, "{expression}");
    }
}

#[test]
fn rearranging_functions_return_their_container() {
    for (expression, expected) in [
        ("msg.json.sort()", "[1,1,2,3]"),
        ("msg.json.sort(|a, b| b - a)[0]", "3"),
        ("msg.json.reverse()", "[2,1,1,3]"),
        ("msg.json.sort().dedup().len()", "3"),
        ("[msg.json.truncate(3), msg.json.chop(1)]", "[[3,1,1],[1]]"),
        ("{ let a = msg.json; a.sort(); a }", "[1,1,2,3]"),
        ("#{ a: 1 }.mixin(#{ a: 2, b: 3 })", r#"{"a":2,"b":3}"#),
        ("#{ a: 1 }.fill_with(#{ a: 2, b: 3 })", r#"{"a":1,"b":3}"#),
    ] {
        assert_eq!(evaluate(expression, "[3,1,1,2]"), expected, "{expression}");
    }
}

/// A script from the Rhai book must not silently stop trimming.
#[test]
fn unused_string_result_is_error() {
    for body in [
        "let s = msg.text; s.trim(); ok",
        "msg.text.replace(\"a\", \"b\"); ok",
        "for s in [] { s.trim() } ok",
        "msg.topic.replace(\"a\", \"b\");",
    ] {
        let errors = load_errors(&format!("rule(\"r\", \"a\", |msg| {{ {body} }});")).to_string();
        assert!(errors.contains("unused result of"), "{body}: {errors}");
    }
    // Arrays have `truncate` too, so the receiver's type is only known at call time.
    assert!(failure("let s = msg.text; s.truncate(2); ok").message.contains("`s = s.truncate(...)`"));
    assert!(load_errors("let s = \"abc\"; s.truncate(2);").to_string().contains("unused result of"));
    assert_eq!(evaluate("{ let a = [1, 2, 3]; a.truncate(2); a.remove(0); a }", ""), "[2]");
    assert_eq!(evaluate("if true { msg.text.trim() } else { msg.text.truncate(1) }", " a"), "\"a\"");
}

/// Fails when a new version of Rhai adds a function that modifies a string and returns nothing.
#[test]
fn all_in_place_string_functions_are_replaced() {
    let signatures = |engine: &rhai::Engine| {
        engine.collect_fn_metadata(None, |info| Some(info.metadata.clone()), true).into_iter().filter(|function| {
            rhai::is_valid_identifier(&function.name)
                && function.params_info.first().is_some_and(|first| first.contains("&mut") && first.contains("String"))
                && matches!(function.return_type.as_str(), "" | "()" | "RhaiResultOf<()>")
        })
    };
    let ours = crate::Host::new().engines().group.collect_fn_metadata(None, |info| Some(info.metadata.clone()), false);
    let replaced = BTreeSet::from_iter(ours.iter().map(|function| (&function.name, &function.param_types)));
    let in_place = Vec::from_iter(signatures(&rhai::Engine::new()));
    assert!(in_place.len() > 15, "{}", in_place.len());
    for function in &in_place {
        assert!(replaced.contains(&(&function.name, &function.param_types)), "{}", function.name);
    }
}

/// Rhai writes a property back after a method call on it. That must not re-encode the payload.
#[test]
fn reading_through_methods_keeps_payload_bytes() {
    let payload = r#"{ "z": [2.50, 1e2], "name": " x ", "a": {} }"#;
    for expression in ["json.keys()", "json.z.len()", "json.name.trim()", "json.z.map(|v| v)", "json.z.contains(1)"] {
        let called = run_on(&format!("let v = msg.{expression}; publish(\"out\", msg);"), &message("a", payload));
        assert_eq!(text(&called.outputs[0].message), payload, "{expression}");
    }
}

#[test]
fn assignment_replaces_ambiguous_json() {
    for payload in [r#"{"site":"b","site":"a","t":null}"#, r#"{"site":"a","t":nan}"#] {
        let called = run_on("msg.json.site = \"a\"; publish(\"out\", msg);", &message("a", payload));
        assert_eq!(text(&called.outputs[0].message), r#"{"site":"a","t":null}"#);
    }
}

#[test]
fn using_result_of_push_is_error() {
    for body in ["a = a.push(2);", "let n = a.push(2).len();", "publish(\"t\", a.retain(|x| x > 1));"] {
        let errors = load_errors(&format!("rule(\"r\", \"a\", |msg| {{ let a = [1]; {body} ok }});")).to_string();
        assert!(errors.contains("does not return it"), "{body}: {errors}");
    }
    let valid =
        "{ let m = #{ a: [1] }; m.a.push(2); if true { m[\"a\"].push(3) } [4].for_each(|| m.a.push(this)); m.a }";
    assert_eq!(evaluate(valid, ""), "[1,2,3,4]");
}
