//! Tests help output, versions and shell completions.

use primer_harness::cli;

#[test]
fn each_client_has_help_with_examples() {
    for (tool, words) in [
        ("pub", &["-t, --topic <TOPIC>", "--will-retain", "vmstat"][..]),
        ("sub", &["-F, --format <FORMAT>", "--retained-only", "status 27"]),
        ("rr", &["-e, --response-topic <TOPIC>", "primer rr -t"]),
    ] {
        let help = cli::run(&[tool, "--help"], b"");
        for word in words {
            assert!(help.text().contains(word), "expected {word:?} in the help: {}", help.stdout);
        }
        assert_eq!(cli::run(&["help", tool], b"").text().lines().next(), help.stdout.lines().next());
        assert!(cli::run(&["--help"], b"").text().contains(&format!("  {tool} ")));
    }
}

#[test]
fn completions_cover_commands_and_client_options() {
    for (shell, words) in [
        ("bash", &["--retained-only", "--will-topic", "serve"][..]),
        ("zsh", &["--retained-only", "--will-topic", "serve"]),
        ("fish", &["retained-only", "will-topic", "serve"]),
    ] {
        let script = cli::run(&["completions", shell], b"");
        for word in words {
            assert!(script.text().contains(word), "{shell} completions are missing {word}");
        }
    }
    cli::run(&["completions", "cmd"], b"").failed(2, &["'cmd'", "bash"]);
}
