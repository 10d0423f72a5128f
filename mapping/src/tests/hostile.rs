//! Tests for scripts that exceed the limits. Each must fail its message with the right reason, in bounded time.

use std::{
    cell::RefCell,
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use rustix::time::{ClockId, clock_gettime};

use super::{call, failure, load, message, run};
use crate::{CallFailure, FailureReason, Host, Limits, MessageContent, Msg, RuleStage, RuleVerdict, Ruleset};

/// Limits under which memory runs out before time does, even in unoptimized builds on busy machines.
const PATIENT: Limits = Limits { timeout: Duration::from_secs(60), memory_bytes: 4 << 20, ..Limits::QUEUED };

/// Returns this thread's CPU time. The time limit uses the same clock, and other tests don't advance it.
fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("CPU time is never negative")
}

/// Runs a script under the [`PATIENT`] limits and returns its failure.
fn slow_failure(body: &str) -> CallFailure {
    slow_script_failure(&format!("rule(\"r\", \"#\", #{{ may_loop: true }}, |msg| {{ {body} }});"))
}

fn slow_script_failure(script: &str) -> CallFailure {
    slow_result(script, &message("a", "x")).expect_err("fails")
}

fn slow_result(script: &str, message: &Msg) -> Result<RuleVerdict, CallFailure> {
    let host = Host::new().limits(RuleStage::Queued, PATIENT);
    let rules = Ruleset::load(&host, &[("a", script)]).unwrap_or_else(|errors| panic!("{errors}"));
    call(&rules.rules()[0], message).result
}

#[test]
#[ignore = "slow"]
fn each_limit_fails_call_with_matching_reason() {
    for (script, reason) in [
        ("let s = \"x\"; loop { s += s; }", FailureReason::Size),
        ("let a = [1]; a.pad(100000000, 1);", FailureReason::Size),
        ("let b = blob(100000000, 1);", FailureReason::Size),
        ("let a = [1]; loop { a = [a, a]; }", FailureReason::Size),
        // Rhai does not measure a map or an array after an assignment to one of its elements.
        (
            "let m = #{}; let s = \"x\"; s = s.pad(500000, 'x'); let n = 0; loop { n += 1; m[n.to_string()] = s + n; }",
            FailureReason::Size,
        ),
        (
            "let m = [(),(),(),(),()]; for n in 0..5 { let s = \"x\"; s = s.pad(900000, 'x'); m[n] = s; } \
             let all = #{}; let n = 0; loop { n += 1; try { all[n.to_string()] = m; } catch { } }",
            FailureReason::Size,
        ),
        ("loop { publish(\"t\", \"x\"); }", FailureReason::Size),
        ("for n in 0..10000 { try { publish(\"t\", \"x\"); } catch { } }", FailureReason::Size),
        ("throw \"enough\";", FailureReason::Error),
        ("msg = 5; ok", FailureReason::Result),
    ] {
        let failure = slow_failure(script);
        assert_eq!(failure.reason, reason, "{script}: {failure}");
    }
}

#[test]
fn infinite_loop_times_out() {
    for script in ["loop { }", "let n = 0; while true { n += 1; }", "loop { try { throw 1; } catch { } }"] {
        let failure = failure(script);
        assert_eq!(failure.reason, FailureReason::Time, "{script}: {failure}");
        assert!(failure.message.contains("rules.timeout"), "{script}: {failure}");
    }
}

#[test]
fn slowly_growing_values_hit_limit() {
    for script in [
        "let a = []; loop { a.push(1); }",
        "let s = \"\"; loop { s += \"x\"; }",
        "let a = []; loop { a += [a]; }",
        "let m = #{}; let n = 0; loop { n += 1; m[n.to_string()] = 1; }",
    ] {
        let before = thread_cpu_time();
        let failure = failure(script);
        assert!(failure.reason.is_limit(), "{script}: {failure}");
        let used = thread_cpu_time() - before;
        assert!(used < Duration::from_secs(20), "{script} used {used:?}");
    }
}

/// Dropping and comparing nested values is recursive. A script must not overflow the stack.
#[test]
fn deep_nesting_does_not_overflow_stack() {
    let small_stack = std::thread::Builder::new().stack_size(2 << 20);
    let ran = small_stack.spawn(|| {
        let failure = slow_failure("let a = [1]; loop { a = [[[[[[[[a]]]]]]]]; }");
        assert_eq!(failure.reason, FailureReason::Size, "{failure}");
        let failure = slow_failure("let a = #{}; loop { let b = #{}; b.x = a; a = b; }");
        assert_eq!(failure.reason, FailureReason::Size, "{failure}");
    });
    ran.expect("starts").join().expect("ends");
}

/// Every function's variables are measured, however briefly it runs, and so are captured values.
#[test]
fn nesting_limit_applies_across_function_calls() {
    let small_stack = std::thread::Builder::new().stack_size(2 << 20);
    let ran = small_stack.spawn(|| {
        for script in [
            "fn f(x) { [[[[[[[[[[[[[[[[[[[[x]]]]]]]]]]]]]]]]]]]] }
             rule(\"r\", \"a\", |msg| { let a = 1; loop { a = f(a); } });",
            "fn f(x) { #{a: #{a: #{a: #{a: x}}}} } rule(\"r\", \"a\", |msg| { let a = 1; loop { a = f(a); } });",
            "rule(\"r\", \"a\", |msg| { let f = |x| [[[[x]]]]; let a = 1; loop { a = f.call(a); } });",
            "fn g(a, b) { 1 } rule(\"r\", \"a\", |msg| { let f = Fn(\"g\"); loop { f = Fn(\"g\").curry(f); } });",
            "rule(\"r\", \"a\", |msg| { let a = []; a.pad(60000, 1); a.reduce(|s, v| [s]); ok });",
        ] {
            let failure = slow_script_failure(script);
            assert_eq!(failure.reason, FailureReason::Size, "{script}: {failure}");
        }
    });
    ran.expect("starts").join().expect("ends");
}

/// A function that captures itself doubles its size each time.
#[test]
#[ignore = "slow"]
fn curried_values_count_toward_memory_limit() {
    let failure = slow_failure("let f = |a| 1; loop { f = f.curry(f); }");
    assert_eq!(failure.reason, FailureReason::Size, "{failure}");
}

/// A large string that is passed to a function repeatedly is only counted once.
#[test]
fn repeated_reads_are_not_double_counted() {
    let rules = load(
        "fn f(x) { let n = 0; for i in 0..70 { n += i; } n } \
         rule(\"r\", \"a\", |msg| { let s = repeat(\"x\", 1000000); for i in 0..50 { f(s); } ok });",
    );
    assert_eq!(call(&rules.rules()[0], &message("a", "")).result, Ok(RuleVerdict::Ok));
}

/// A closure stored in a variable that it captures would keep itself alive forever.
#[test]
fn self_referencing_closures_do_not_leak() {
    static ALIVE: AtomicUsize = AtomicUsize::new(0);
    #[derive(Debug)]
    struct Counted;
    impl Clone for Counted {
        fn clone(&self) -> Self {
            ALIVE.fetch_add(1, Ordering::Relaxed);
            Self
        }
    }
    impl Drop for Counted {
        fn drop(&mut self) {
            ALIVE.fetch_sub(1, Ordering::Relaxed);
        }
    }
    let host = Host::new().register(|engine| {
        engine.register_fn("counted", || {
            ALIVE.fetch_add(1, Ordering::Relaxed);
            Counted
        });
    });
    for script in [
        "rule(\"r\", \"a\", |msg| { let data = counted(); let f = (); f = || { f; data }; ok });",
        "rule(\"r\", \"a\", |msg| { let data = counted(); let f = (); f = || { f; data }; throw 1; });",
        "fn g() { let data = counted(); let f = (); f = || { f; data }; 1 } rule(\"r\", \"a\", |msg| { g(); ok });",
        "rule(\"r\", \"a\", |msg| { let data = counted(); if true { let f = [1]; f[0] = || { f; data }; } ok });",
        "rule(\"r\", \"a\", |msg| { let data = counted(); let f = (); let g = || { f; data }; f = [#{g: g}]; ok });",
    ] {
        let rules = Ruleset::load(&host, &[("a", script)]).unwrap_or_else(|errors| panic!("{errors}"));
        for _ in 0..3 {
            // The call may fail. It only needs to return.
            let _ = call(&rules.rules()[0], &message("a", ""));
        }
        assert_eq!(ALIVE.load(Ordering::Relaxed), 0, "{script}");
    }
}

/// Captured variables count until the call ends, even if they grow after the capture.
#[test]
#[ignore = "slow"]
fn captured_variables_count_toward_limits() {
    let many = "for i in 0..10000 { let y = i; let f = [1].filter(|v| v > y); } ok";
    let many = format!("rule(\"r\", \"a\", |msg| {{ {many} }});");
    assert_eq!(slow_result(&many, &message("a", "")), Ok(RuleVerdict::Ok));
    for script in [
        "for i in 0..100000 { let y = i; let f = || y; }",
        "let s = repeat(\"x\", 1000000); for i in 0..10000 { let y = 0; let f = || y; y = s + i; }",
    ] {
        let failure = slow_failure(script);
        assert_eq!(failure.reason, FailureReason::Size, "{script}: {failure}");
        assert!(failure.message.contains("closures capture"), "{script}: {failure}");
    }
}

/// Failure messages end up in the log and in dead letters.
#[test]
fn failure_message_is_truncated() {
    let long = "let s = repeat(\"é\", 500000); ";
    for script in
        ["throw s;", "publish(s, 1);", "lookup(s, s);", "state.get(s);", "duration(s);", "regex_find(s, \"(\");"]
    {
        let failure = failure(&format!("{long}{script}"));
        assert!(failure.message.len() <= 1_024 && !failure.message.is_empty(), "{script}: {}", failure.message.len());
    }
}

/// File-level variables are still available in the next call.
#[test]
fn captured_top_level_variables_survive_across_calls() {
    let rules = load(
        r#"let names = #{ a: "alpha" }; let list = ["x", "y"];
           rule("r", "a", |msg| {
               let mine = "m";
               let f = |n| names[n] + list[1] + mine;
               msg.text = f.call("a") + [1].map(|v| list[0])[0];
               ok
           });"#,
    );
    for _ in 0..3 {
        assert_eq!(super::text(&call(&rules.rules()[0], &message("a", "")).message), "alphaymx");
    }
}

/// Functions whose result is much larger than their input check the size first.
#[test]
fn native_functions_check_result_size_first() {
    for (script, part) in [
        ("let s = repeat(\"x\", 1000000); let t = s; s = s.replace(\"x\", t);", "bytes exceeds the limit"),
        ("let s = repeat(\"x\", 1000000); let t = s; s = s.replace(\"\", t);", "bytes exceeds the limit"),
        ("let s = repeat(\"x\", 1000000); let t = s; s = s.replace('x', t);", "bytes exceeds the limit"),
        (
            "let t = repeat(\"x\", 60000); regex_replace(t, \"x+\", repeat(\"$0\", 20000));",
            "replacement must be at most 2048 bytes, got 40000",
        ),
        ("let m = json(msg.text); let u = unflatten(m, \".\"); print(u.len());", "entries exceeds the limit of 32768"),
    ] {
        let keys: Vec<String> = (0..8_000).map(|n| format!("\"{n}{}\":1", ".a".repeat(50))).collect();
        let host = Host::new().limits(RuleStage::Queued, PATIENT);
        let script = format!("rule(\"r\", \"a\", |msg| {{ {script} ok }});");
        let rules = Ruleset::load(&host, &[("a", script)]).unwrap_or_else(|errors| panic!("{errors}"));
        let failure = call(&rules.rules()[0], &message("a", &format!("{{{}}}", keys.join(",")))).result;
        let failure = failure.expect_err("fails");
        assert!(failure.message.contains(part), "{failure}");
    }
}

/// A single byte of a payload can become an array or a map.
#[test]
fn payload_with_many_tiny_elements_hits_memory_limit() {
    let cbor = [&[0x9a, 0, 0x10, 0, 0][..], &[0x80; 0x10_0000]].concat();
    let cbor_message =
        Msg::new(MessageContent { topic: "a".into(), payload: cbor.as_slice().into(), ..MessageContent::default() });
    for (message, body) in [
        (message("a", &format!("[{}[]]", "[],".repeat(300_000))), "msg.json"),
        (message("a", &format!("[{}0]", "{\"\":1},".repeat(40_000))), "msg.json"),
        (cbor_message, "msg.cbor"),
    ] {
        let script = format!("rule(\"r\", \"a\", |msg| {{ let x = {body}; }});");
        let failure = slow_result(&script, &message).expect_err("fails");
        assert!(failure.message.contains("memory limit"), "{failure}");
    }
    let script = "rule(\"r\", \"a\", |msg| { if msg.json.len() != 6001 { throw 1; } ok });";
    let allowed = message("a", &format!("[{}0]", "{\"a\":1},".repeat(6_000)));
    assert_eq!(slow_result(script, &allowed), Ok(RuleVerdict::Ok));
}

/// Runs `body` in an endless loop until the call times out. Returns how many iterations ended after the time limit.
fn late_iterations(setup: &str, body: &str) -> usize {
    thread_local!(static ENDED_AT: RefCell<Vec<Duration>> = const { RefCell::new(Vec::new()) });
    let host = Host::new().register(|engine| {
        engine.register_fn("end_iteration", || ENDED_AT.with_borrow_mut(|times| times.push(thread_cpu_time())));
        engine.register_fn("dawdle", || {
            let begun = Instant::now();
            while begun.elapsed() < Duration::from_millis(1) {}
        });
    });
    let script = format!("rule(\"r\", \"#\", |msg| {{ {setup} loop {{ {body} end_iteration(); }} }});");
    let rules = Ruleset::load(&host, &[("a", script.as_str())]).unwrap_or_else(|errors| panic!("{errors}"));
    let failure = call(&rules.rules()[0], &message("a", "")).result.expect_err("fails");
    assert_eq!(failure.reason, FailureReason::Time, "{body}: {failure}");
    let times = ENDED_AT.take();
    times.iter().filter(|time| **time > times[0] + Limits::QUEUED.timeout).count()
}

/// Only a few slow native functions run between two deadline checks.
#[test]
fn slow_native_functions_time_out() {
    for (setup, body) in [
        ("let s = repeat(\"x\", 1000000);", "sha256(s);"),
        ("let s = repeat(\"x\", 1000000);", "let t = s.to_upper();"),
        ("let s = repeat(\"x \", 30000);", "regex_is_match(s, \"(?:[a-z]{1,40}[ab]{1,20}){1,20}zz\");"),
        ("let s = \"[\" + repeat(\"1,\", 30000) + \"1]\";", "json(s);"),
        ("let a = []; a.pad(60000, \"abc\");", "a.sort(); a.reverse(); let b = a == a;"),
    ] {
        let late = late_iterations(setup, body);
        assert!(late <= 4, "{body} ran {late} more times");
    }
}

/// The callers' variables count toward the limit too.
#[test]
fn caller_variables_count_toward_memory_limit() {
    let script = r#"
        fn f(n) { let m = []; for i in 0..16 { m.push(blob(60000, i)); } let s = f(n + 1); m.len() + s }
        rule("r", "a", |msg| { f(0); ok });"#;
    let host = Host::new().limits(
        RuleStage::Queued,
        Limits { timeout: Duration::from_secs(60), memory_bytes: 16 << 20, ..Limits::QUEUED },
    );
    let rules = Ruleset::load(&host, &[("a", script)]).unwrap_or_else(|errors| panic!("{errors}"));
    let failure = call(&rules.rules()[0], &message("a", "x")).result.expect_err("fails");
    assert!(matches!(failure.reason, FailureReason::Size | FailureReason::Depth), "{failure}");
}

#[test]
fn infinite_recursion_hits_depth_limit() {
    let rules = load("fn f(n) { f(n + 1) } rule(\"r\", \"#\", |msg| { f(0); ok });");
    let failure = call(&rules.rules()[0], &message("a", "")).result.expect_err("fails");
    assert_eq!(failure.reason, FailureReason::Depth, "{failure}");
}

#[test]
fn variable_limit_spans_call_stack() {
    let lets: String = (0..60).map(|n| format!("let v{n} = \"x\".pad(1000000, 'x');")).collect();
    let script = format!(
        "fn f(n) {{ {} f(n + 1) }} rule(\"r\", \"#\", |msg| {{ f(0); ok }});",
        lets.replace("\"x\".pad(1000000, 'x')", "1")
    );
    let rules = load(&script);
    let failure = call(&rules.rules()[0], &message("a", "")).result.expect_err("fails");
    assert_eq!(failure.reason, FailureReason::Size, "{failure}");
}

#[test]
fn native_allocations_count_toward_memory_limit() {
    let big = message("a", &"x".repeat(1 << 19));
    let called = super::run_on("let n = 0; loop { n += msg.payload.len(); }", &big);
    let failure = called.result.expect_err("fails");
    assert_eq!(failure.reason, FailureReason::Size, "{failure}");
}

#[test]
fn slow_host_function_loop_times_out() {
    // The deadline is checked every 256 operations, and an iteration takes at least two.
    let late = late_iterations("", "dawdle();");
    assert!(late <= 128, "the function ran {late} more times");
}

#[test]
fn host_function_panic_fails_only_that_message() {
    let host = Host::new().register(|engine| {
        engine.register_fn("explode", |n: i64| if n > 1 { panic!("boom {n}") } else { n });
    });
    let script = "rule(\"r\", \"a\", |msg| { publish(\"t\", \"x\"); explode(msg.size); ok });";
    let rules = Ruleset::load(&host, &[("a", script)]).expect("is valid");
    let called = call(&rules.rules()[0], &message("a", "xyz"));
    let failure = called.result.expect_err("fails");
    assert_eq!(failure.reason, FailureReason::Panic);
    assert!(failure.message.contains("boom 3"), "{failure}");
    assert!(called.outputs.is_empty());
    assert_eq!(call(&rules.rules()[0], &message("a", "x")).result, Ok(RuleVerdict::Ok));
}

#[test]
fn message_at_hop_limit_fails() {
    let mut at_limit = message("a", "x");
    let origin = std::sync::Arc::make_mut(&mut at_limit.content_mut().origin);
    origin.hops = 16;
    let failure = super::run_on("ok", &at_limit).result.expect_err("fails");
    assert_eq!(failure.reason, FailureReason::Hops);
}

#[test]
fn top_level_variables_do_not_change_between_calls() {
    let script = r#"
        let count = 0;
        let bump = || { count += 1; count };
        let list = [1];
        rule("a", "a", |msg| { msg.text = `${bump.call()}`; ok });
        rule("b", "b", |msg| { count += 1; ok });
        rule("c", "c", |msg| { list.push(2); ok });
        rule("d", "d", |msg| { msg.text = `${list.len()} ${count}`; ok });
    "#;
    let rules = load(script);
    for _ in 0..2 {
        assert_eq!(super::text(&call(&rules.rules()[0], &message("a", "")).message), "1");
        for changes in &rules.rules()[1..3] {
            let failure = call(changes, &message("b", "")).result.expect_err("modifying a constant must fail");
            assert_eq!(failure.reason, FailureReason::Error, "{failure}");
        }
        assert_eq!(super::text(&call(&rules.rules()[3], &message("d", "")).message), "1 0");
    }
}

#[test]
fn import_eval_and_sleep_are_disabled() {
    for script in ["import \"x\" as y;", "eval(\"1\");"] {
        let error = super::load_errors(script).0.remove(0);
        assert!(error.message.contains("cannot"), "{error}");
    }
    let failure = failure("sleep(10); ok");
    assert!(failure.message.contains("`sleep` is not available"), "{failure}");
    assert_eq!(run("print(msg.topic); debug(1); ok").trace.expect("tracing is enabled").prints.len(), 2);
}

/// Found by adversarial testing: callbacks from Rhai's functions have a separate operation count, and some functions
/// ignore the call being aborted.
#[test]
#[ignore = "slow"]
fn callback_heavy_functions_hit_limits() {
    let callbacks = "fn f3(x) { 1 } \
         fn f2(x) { let a = []; a.pad(300, 1); a.for_each(|i| f3(this)); 1 } \
         fn f1(x) { let a = []; a.pad(300, 1); a.map(Fn(\"f2\")); 1 }";
    for body in [
        "let a = []; a.pad(300, 1); a.map(Fn(\"f1\")); ok",
        "let a = [1]; a.pad(60000, 2); a[5] = 7; a.sort(|x, y| { loop { } }); ok",
        "let a = [1]; a.pad(60000, 2); a.dedup(|x, y| { loop { } }); ok",
        "let a = []; a.pad(60000, 1); a.filter(|v| { for i in 0..50 { let x = i; } true }); ok",
        "let t = \"A\".pad_end(65000, \"A\"); regex_find_all(t, \".*[^A-Z]|[A-Z]\"); ok",
        "let t = \"A\".pad_end(65000, \"A\"); regex_split(t, \"a.*b|A\"); regex_replace(t, \".*b|A\", \"x\"); loop { }",
        "let m = #{ a: [] }; m.a.pad(60000, 1.5); loop { print(m.a); debug(m); }",
        "let a = []; a.pad(60000, 1); a.contains(a); ok",
        "let a = []; a.pad(60000, 1); a in a; ok",
        "let a = []; a.pad(60000, 1); a.index_of(a); ok",
        "let a = []; a.pad(60000, 1); a.index_of(a, -50000); ok",
    ] {
        let script = format!("{callbacks} rule(\"r\", \"#\", #{{ may_loop: true }}, |msg| {{ {body} }});");
        let before = thread_cpu_time();
        let called = call(&load(&script).rules()[0], &message("a", "x"));
        let failure = called.result.expect_err(body);
        assert!(failure.reason.is_limit(), "{body}: {failure}");
        let used = thread_cpu_time() - before;
        assert!(used < Duration::from_secs(60), "{body} used {used:?}");
    }
}

/// Found by adversarial testing: one line allocated 3.6 GB before the first measurement.
#[test]
fn map_results_count_toward_limit_incrementally() {
    for body in [
        "let a = []; a.pad(60000, 1); let r = a.map(|v| blob(60000, 1)); ok",
        "let a = []; a.pad(60000, 1); let r = a.map(|v| Fn(\"ok\").curry(blob(60000, 1))); ok",
        "let a = []; a.pad(60000, 1); let s = \"x\"; s = s.pad(500000, 'x'); let r = a.map(|v| s + v); ok",
    ] {
        let failure = slow_failure(body);
        assert_eq!(failure.reason, FailureReason::Size, "{body}: {failure}");
    }
}

#[test]
fn array_search_and_equality_work() {
    for (body, expected) in [
        ("[1, 2.5, \"x\", [1, 2], #{ a: 1 }].map(|v| [1, 2.5, \"x\", [1, 2], #{ a: 1 }].index_of(v))", "[0,1,2,3,4]"),
        (
            "[[1, 2, 1].contains(2), [1, 2].contains(3), [1].contains(\"a\"), [].contains(1)]",
            "[true,false,false,false]",
        ),
        (
            "[[1, 2, 1].index_of(1, 1), [1, 2, 1].index_of(1, -1), [1, 2].index_of(1, -9), [1].index_of(1, 5)]",
            "[2,2,0,-1]",
        ),
        (
            "[[1, [2]] == [1, [2]], [1, 2] == [1], [1] != [2], [1, \"a\"] == [1, 2], 2 in [1, 2]]",
            "[true,false,true,false,true]",
        ),
    ] {
        let called = run(&format!("publish(\"t\", {body}); ok"));
        assert_eq!(super::text(&called.outputs[0].message), expected, "{body}");
    }
}

#[test]
fn sort_is_stable_and_propagates_errors() {
    let called = run("let a = [[2, 1], [1, 2], [2, 3], [1, 4]]; a.sort(|x, y| x[0] - y[0]); publish(\"t\", a); ok");
    assert_eq!(super::text(&called.outputs[0].message), "[[1,2],[1,4],[2,1],[2,3]]");
    let failure = failure("let a = [2, 1]; a.sort(|x, y| { throw \"no\" }); ok");
    assert!(failure.message.contains("no"), "{failure}");
    let called = run("let a = [1, 1, 2, 2, 1]; a.dedup(|x, y| x == y); publish(\"t\", a); ok");
    assert_eq!(super::text(&called.outputs[0].message), "[1,2,1]");
}
