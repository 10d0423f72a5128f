//! The binary `primer`. Its commands are in `primer-cli`.

fn main() -> std::process::ExitCode {
    primer_cli::run()
}
