//! Tests the command line, with users of other benchmark tools in mind.

use primer_harness::{Broker, Launch};

use crate::bench::fixture::bench;

#[test]
fn help_lists_subcommands_and_options() {
    let help = bench("--help", &[]);
    assert_eq!(help.code, Some(0));
    for kind in
        ["conn", "pub", "sub", "p2p", "fan-in", "shared", "fan-out", "retained", "backlog", "wildcard", "compare"]
    {
        assert!(help.stdout.contains(&format!("\n  {kind} ")), "{kind}: {}", help.stdout);
        let help = bench(kind, &["--help"]);
        assert_eq!(help.code, Some(0), "{help:?}");
        assert!(help.stdout.contains("Usage: primer-bench"), "{help:?}");
    }
    let help = bench("p2p --help", &[]);
    for option in ["-h, --host", "-p, --port", "-c, --count", "-i, --interval", "-I, --interval-of-msg", "-t, --topic"]
    {
        assert!(help.stdout.contains(option), "{option}: {}", help.stdout);
    }
}

#[test]
fn flags_match_other_benchmark_tools() {
    let broker = Launch::new().args(&["--user", "ann:secret"]).start();
    let port = broker.port().to_string();
    let words = "pub -h 127.0.0.1 -c 2 -i 1 -I 10 -t bench/%i -s 64 -q 1 -u ann -P secret -V 5 -k 30 -d 0.1 --json";
    let report = bench(words, &["--quiet", "-p", &port]).clean();
    assert_eq!((report["qos"].as_u64(), report["rate"].as_f64()), (Some(1), Some(200.0)), "{report}");
    let words = "pub -c 1 -u ann -P wrong -d 0.1 -V 311 --quiet -p";
    bench(words, &[&port]).failed(1, &["bad user name or password"]);
}

#[test]
fn progress_goes_to_stderr_and_result_to_stdout() {
    let broker = Broker::start();
    let output = bench("p2p -c 1 -d 1.3 --warm-up 0 --rate 100 -p", &[&broker.port().to_string()]);
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(output.stderr.contains("sent/s") && !output.stdout.contains("sent/s"), "{output:?}");
    assert!(output.stdout.starts_with("p2p: 1 publishers, 1 subscribers, QoS 0"), "{output:?}");
    assert!(output.stdout.contains("faults        0 lost"), "{output:?}");
}

#[test]
fn invalid_values_are_reported_with_valid_range() {
    for (words, code, expected) in [
        ("p2p -q 3", 2, &["--qos", "0..=2"][..]),
        ("p2p -V 4.2", 2, &["--protocol-version", "31, 311 or 5"]),
        ("p2p -d soon", 2, &["--duration", "seconds"]),
        ("p2p -I -5", 2, &["-5"]),
        ("p2p -I=-5", 2, &["--interval-of-msg", "milliseconds"]),
        ("p2p --rate 5 -I 5", 2, &["--rate", "--interval-of-msg"]),
        ("p2p --rate 5 --window 5", 2, &["--rate", "--window"]),
        ("p2p --rate 0", 1, &["message rate must be greater than 0", "got 0"]),
        ("p2p --rate nan", 1, &["message rate must be greater than 0", "got NaN"]),
        ("p2p --window 0", 1, &["`--window` must be between 1 and 16384, got 0"]),
        ("p2p -s 5", 1, &["payload size must be at least 28 bytes, got 5"]),
        ("p2p -c 0", 1, &["`p2p` requires at least one publisher"]),
        ("p2p --publishers 3", 1, &["`p2p` must have as many publishers as subscribers"]),
        ("p2p -d 0", 1, &["`--duration` must be greater than 0"]),
        ("p2p -t a/#", 1, &["wildcard"]),
        ("backlog -q 0", 1, &["QoS must be 1 or 2"]),
        ("p2p -h a..b", 1, &["failed to resolve host \"a..b\""]),
        ("conn -i soon", 2, &["--interval", "milliseconds"]),
        ("compare --row p2p", 2, &["--row", "p2p-q0"]),
        ("compare --broker emqx", 2, &["--broker", "NAME=COMMAND"]),
        ("compare --broker emqx=start", 2, &["--broker", "{port}"]),
        ("compare -d 0", 1, &["`--duration` must be greater than 0"]),
        ("compare --threads 0", 1, &["between 1 and 64"]),
        ("tsunami", 2, &["tsunami"]),
    ] {
        bench(words, &[]).failed(code, expected);
    }
}
