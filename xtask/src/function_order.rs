//! Order of the functions in a shipped program (docs/decisions/0031).
//!
//! Linux maps a program in blocks of 64 KiB, and the few functions that a broker usually runs are scattered over most
//! of these blocks. A trial run under qemu-user names those functions, so that the linker can put them side by side.

use std::{
    collections::HashSet,
    fs,
    net::{Ipv4Addr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};

use crate::{
    build::{self, Processor},
    workspace::Workspace,
};

/// Seconds for which an emulated broker may start.
const START_S_MAX: usize = 120;

/// Time in which a broker runs each of its frequent timers.
const IDLE_TIME: Duration = Duration::from_secs(11);

/// `cargo xtask dist`: builds the program of a processor's package, by default of this machine's. Prints
/// and returns its path.
pub(crate) fn build_dist(workspace: &Workspace, processor: Option<&str>) -> Result<PathBuf> {
    let processor = processor.map_or_else(Processor::of_this_machine, Processor::named)?;
    let flags = ordering_flags(workspace, processor, "dist")?;
    let program = processor.build(workspace, "dist", &flags)?;
    println!("{}", program.display());
    Ok(program)
}

/// Builds the program for a trial run. Returns the flags of rustc that link it in the recorded order.
pub(crate) fn ordering_flags(workspace: &Workspace, processor: &Processor, profile: &str) -> Result<Vec<String>> {
    // Before the long build, so that a missing emulator is reported at once.
    build::run(processor.emulator().arg("--version").stdout(Stdio::null())).context("install qemu-user")?;
    let with_symbols = processor.build(workspace, profile, &["-Cstrip=debuginfo".to_owned()])?;
    let order = record(processor, &with_symbols)?;
    // GNU ld cannot order functions by name. With its version 2.40, a large static program for armv7 also crashes.
    Ok(vec![
        "-Clink-arg=-fuse-ld=lld".to_owned(),
        format!("-Clink-arg=-B{}", lld_directory()?.display()),
        format!("-Clink-arg=-Wl,--symbol-ordering-file={}", order.display()),
        "-Clink-arg=-Wl,--no-warn-symbol-ordering".to_owned(),
    ])
}

/// Returns the directory of the linker LLD that rustup installs with the compiler.
fn lld_directory() -> Result<PathBuf> {
    let output = Command::new("rustc").args(["--print", "target-libdir"]).output().context("rustc does not start")?;
    let libraries = String::from_utf8(output.stdout).context("the path of the compiler is not UTF-8")?;
    Ok(Path::new(libraries.trim_end()).join("../bin/gcc-ld"))
}

/// Runs a program that has symbols, in memory and with a data directory. Returns the path of a file with the names of
/// the functions, in the order of their first calls.
fn record(processor: &Processor, program: &Path) -> Result<PathBuf> {
    let folder = program.with_file_name("trial");
    if folder.exists() {
        fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    fs::create_dir(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let mut log = trace(processor, program, &folder, &[])?;
    log += &trace(processor, program, &folder, &["--data", "data"])?;
    let names = functions_in(&log);
    ensure!(!names.is_empty(), "qemu-user has named no function of {}", program.display());
    let file = folder.join("functions.txt");
    fs::write(&file, names.join("\n")).with_context(|| format!("cannot write {}", file.display()))?;
    Ok(file)
}

/// Runs `primer serve` with `options`, and returns qemu's log of the code that it has translated.
fn trace(processor: &Processor, program: &Path, folder: &Path, options: &[&str]) -> Result<String> {
    let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
    let log = folder.join("qemu.log");
    let mut qemu = processor.emulator();
    qemu.args(["-d", "in_asm", "-D"]).arg(&log);
    qemu.arg(program).args(["serve", "--port", &port.to_string()]).args(options);
    let mut broker =
        qemu.current_dir(folder).stdout(Stdio::null()).spawn().context("qemu does not start: install qemu-user")?;
    let used = exercise(processor, program, port);
    broker.kill()?;
    broker.wait()?;
    used.context("the trial run of the broker has failed")?;
    fs::read_to_string(&log).with_context(|| format!("cannot read {}", log.display()))
}

/// Leaves a broker idle for a while, and then passes a message through it.
#[expect(clippy::disallowed_methods, reason = "this program has no runtime that a sleep would stop")]
fn exercise(processor: &Processor, program: &Path, port: u16) -> Result<()> {
    let has_started = (0..START_S_MAX).any(|_| {
        std::thread::sleep(Duration::from_secs(1));
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok()
    });
    ensure!(has_started, "the broker has not started within {START_S_MAX} s");
    std::thread::sleep(IDLE_TIME);
    for command in ["pub -r -m hello", "sub -c -i trial -C 1 -W 60"] {
        let mut client = processor.emulator();
        client.arg(program).args(command.split(' '));
        client.args(["-h", "127.0.0.1", "-p", &port.to_string(), "-q", "1", "-t", "trial"]);
        build::run(client.stdout(Stdio::null()))?;
    }
    Ok(())
}

/// Returns each function of a log once. Each block of code begins with the line `IN: function`.
fn functions_in(log: &str) -> Vec<&str> {
    let mut seen = HashSet::new();
    let names = log.lines().filter_map(|line| line.strip_prefix("IN: "));
    names.filter(|name| !name.is_empty() && seen.insert(*name)).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn functions_are_named_once_in_the_order_of_their_first_calls() {
        let log = "IN: \n0x40: nop\n\nIN: main\n0x50: call\n\nIN: accept\n0x90: ret\n\nIN: main\n0x55: ret\n";
        assert_eq!(super::functions_in(log), ["main", "accept"]);
    }
}
