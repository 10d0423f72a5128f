//! The `primer` binary. Its commands are implemented in `primer-cli`.

#[cfg(all(feature = "jemalloc", target_os = "linux"))]
mod allocator;

fn main() -> std::process::ExitCode {
    primer_cli::run()
}
