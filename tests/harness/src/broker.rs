//! Broker that runs in its own process for the duration of a test.
//!
//! Every broker has a folder, which also holds its output. Dropping the value kills the process by its id and removes
//! the folder. If the test fails, the end of the broker's stderr is printed and the folder is kept.

use std::{
    fs::{self, File},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

use primer_scratch::ScratchDir;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};

use crate::{
    TIMEOUT, peers,
    port::{free_port, is_listening},
    program, twin,
};

/// Maximum number of start attempts if other processes take the port first.
const STARTS_MAX: u32 = 5;

/// Maximum number of bytes of the broker's stderr that are printed when a test fails.
const STDERR_SHOWN_BYTES_MAX: usize = 8 * 1024;

/// Options for starting a broker. The harness picks the port unless `port` sets a fixed one.
#[derive(Clone, Debug, Default)]
pub struct Launch {
    kind: Kind,
    program: Option<PathBuf>,
    args: Vec<String>,
    env: Vec<(String, String)>,
    port: Option<u16>,
    has_default_http: bool,
}

/// Broker program to start.
#[derive(Clone, Copy, Debug, Default)]
enum Kind {
    #[default]
    Primer,
    Mosquitto,
}

/// Running broker process.
#[derive(Debug)]
pub struct Broker {
    launch: Launch,
    child: Child,
    port: u16,
    dir: ScratchDir,
    /// Second node of the cluster, if the environment asks for one.
    twin: Option<Box<Self>>,
}

impl Launch {
    /// Returns the options for `primer serve --bind 127.0.0.1 -p PORT`.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the options for `mosquitto -p PORT`, to check the harness against another broker and to compare results.
    #[must_use]
    pub fn mosquitto() -> Self {
        Self { kind: Kind::Mosquitto, ..Self::default() }
    }

    /// Adds arguments after `serve --bind 127.0.0.1 -p PORT`.
    #[must_use]
    pub fn args(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(|&arg| arg.to_owned()));
        self
    }

    /// Sets an environment variable. `PRIMER_*` variables of the test's own environment are not passed on.
    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Starts another build of `primer` than the one under test.
    #[must_use]
    pub fn program(mut self, path: &Path) -> Self {
        self.program = Some(path.to_owned());
        self
    }

    /// Leaves the address of the HTTP server to the broker. Otherwise the system picks a port.
    #[must_use]
    pub fn default_http(mut self) -> Self {
        self.has_default_http = true;
        self
    }

    /// Sets a fixed port, for a broker that has to come back at the same address.
    #[must_use]
    pub fn port(mut self, port: u16) -> Self {
        self.port = Some(port);
        self
    }

    /// Starts the broker and waits until it accepts connections.
    ///
    /// # Panics
    /// Panics with the broker's stderr if the broker exits early or does not accept connections within [`TIMEOUT`].
    #[must_use]
    #[track_caller]
    pub fn start(self) -> Broker {
        match self.try_start() {
            Ok(broker) => broker,
            Err(story) => panic!("{story}"),
        }
    }

    /// Starts a broker that has to refuse its start. Returns its exit status and its stderr.
    ///
    /// # Panics
    /// Panics if the broker still runs after [`TIMEOUT`], or if the process cannot be started.
    #[must_use]
    #[track_caller]
    pub fn refusal(self) -> String {
        let mut broker = match self.try_start() {
            Ok(broker) => broker,
            Err(story) => return story,
        };
        // A broker opens one listener after the other, so an open port does not show that the start has succeeded.
        let status = broker.wait(TIMEOUT).expect("the broker has started, and should have refused that");
        format!("the broker ended at once with {status}:\n{}", broker.stderr())
    }

    #[track_caller]
    fn try_start(self) -> Result<Broker, String> {
        let is_alone = matches!(self.kind, Kind::Mosquitto) || self.args.iter().any(|arg| arg == "--join");
        if is_alone || !twin::has_twins() {
            return self.try_start_one();
        }
        let [first, second] = twin::arguments().map(|arguments| {
            let mut launch = self.clone();
            launch.args.extend(arguments);
            launch
        });
        let mut broker = first.try_start_one()?;
        if let Ok(twin) = (Self { port: None, ..second }).try_start_one() {
            twin::note(broker.port, twin.port);
            broker.twin = Some(Box::new(twin));
        }
        Ok(broker)
    }

    #[track_caller]
    fn try_start_one(self) -> Result<Broker, String> {
        let mut story = String::new();
        for _ in 0..STARTS_MAX {
            let dir = ScratchDir::new("broker"); // a failed attempt has removed its folder
            let port = self.port.unwrap_or_else(free_port);
            let child = spawn(&self, port, &dir);
            let mut broker = Broker { launch: self.clone(), child, port, dir, twin: None };
            match broker.wait_until_it_accepts() {
                Ok(()) => return Ok(broker),
                Err(fault) => story = fault,
            }
            if self.port.is_some() || !story.to_lowercase().contains("in use") {
                break;
            }
        }
        Err(story)
    }
}

impl Broker {
    /// Starts a broker without configuration.
    ///
    /// # Panics
    /// Panics in the same cases as [`Launch::start`].
    #[must_use]
    #[track_caller]
    pub fn start() -> Self {
        Launch::new().start()
    }

    /// Starts a broker with additional arguments.
    ///
    /// # Panics
    /// Panics in the same cases as [`Launch::start`].
    #[must_use]
    #[track_caller]
    pub fn with_args(args: &[&str]) -> Self {
        Launch::new().args(args).start()
    }

    /// Kills the process with SIGKILL and starts a new process with the same options on the same port.
    ///
    /// # Panics
    /// Panics in the same cases as [`Launch::start`].
    #[track_caller]
    pub fn restart(&mut self) {
        self.kill9();
        self.start_again();
    }

    /// Starts a new process with the same options, folder and port after the previous process has exited.
    ///
    /// # Panics
    /// Panics in the same cases as [`Launch::start`].
    #[track_caller]
    pub fn start_again(&mut self) {
        self.begin_again();
        if let Err(story) = self.wait_until_it_accepts() {
            panic!("the broker did not come back: {story}");
        }
    }

    /// Does the same as [`Broker::start_again`] but returns before the broker accepts connections, for tests that stop
    /// a broker during its start.
    ///
    /// # Panics
    /// Panics if the process cannot be started.
    #[track_caller]
    pub fn begin_again(&mut self) {
        self.child = spawn(&self.launch, self.port, &self.dir);
    }

    /// Replaces the arguments after `serve --bind 127.0.0.1 -p PORT` for later starts.
    pub fn set_args(&mut self, args: &[&str]) {
        self.launch.args = args.iter().map(|&arg| arg.to_owned()).collect();
    }

    /// Replaces the [build](Launch::program) for later starts; `None` for the one under test.
    pub fn set_program(&mut self, path: Option<&Path>) {
        self.launch.program = path.map(Path::to_owned);
    }

    /// Adds arguments for later starts.
    pub fn add_args(&mut self, args: &[&str]) {
        self.launch = std::mem::take(&mut self.launch).args(args);
    }

    /// Kills the process with SIGKILL and waits until the process is gone. A second call does nothing.
    ///
    /// # Panics
    /// Panics if waiting for the process fails.
    pub fn kill9(&mut self) {
        // An error means that the process has already exited.
        let _ = self.child.kill();
        self.child.wait().expect("a killed process ends");
    }

    /// Sends SIGTERM to stop the process and returns at once. Does nothing if the process has exited.
    ///
    /// # Panics
    /// Panics if the signal cannot be sent.
    #[track_caller]
    pub fn terminate(&mut self) {
        self.signal(Signal::TERM);
    }

    /// Stops the process with SIGSTOP. Its connections stay open, and nothing answers.
    ///
    /// # Panics
    /// Panics if the signal cannot be sent.
    #[track_caller]
    pub fn pause(&mut self) {
        self.signal(Signal::STOP);
        // The signal takes a moment, in which the process would still answer. A thread first ends its sync.
        let pid = Pid::from_child(&self.child);
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let is_running = || matches!(waitid(WaitId::Pid(pid), options), Ok(None));
        let deadline = Instant::now() + TIMEOUT;
        while is_running() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Lets a paused process continue.
    ///
    /// # Panics
    /// Panics if the signal cannot be sent.
    #[track_caller]
    pub fn resume(&mut self) {
        self.signal(Signal::CONT);
    }

    /// Makes all writes of the process to files fail, as on a worn card, or lets them work again. Its log is lost too.
    ///
    /// # Panics
    /// Panics if the process has exited, and on systems other than Linux.
    #[track_caller]
    pub fn fail_writes(&self, fails: bool) {
        #[cfg(target_os = "linux")]
        {
            use rustix::process::{Resource, Rlimit, prlimit};
            let limit = Rlimit { current: fails.then_some(0), maximum: None };
            prlimit(Some(Pid::from_child(&self.child)), Resource::Fsize, limit).expect("a limit for the broker");
        }
        #[cfg(not(target_os = "linux"))]
        panic!("fail_writes({fails}) requires Linux");
    }

    /// Returns the resident memory of the process, in bytes.
    ///
    /// # Panics
    /// Panics if the process has exited, and on systems other than Linux.
    #[must_use]
    pub fn resident_bytes(&self) -> u64 {
        let status = read_lossy(Path::new(&format!("/proc/{}/status", self.pid())));
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("the broker runs");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") * 1024
    }

    /// Sends SIGHUP, which makes the broker reload its configuration. Does nothing if the process has exited.
    ///
    /// # Panics
    /// Panics if the signal cannot be sent.
    #[track_caller]
    pub fn hang_up(&mut self) {
        self.signal(Signal::HUP);
    }

    /// Waits until the process exits. Returns `None` if the process still runs after the timeout.
    ///
    /// # Panics
    /// Panics if waiting for the process fails.
    pub fn wait(&mut self, timeout: Duration) -> Option<ExitStatus> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(status) = self.child.try_wait().expect("the state of the process") {
                return Some(status);
            }
            if Instant::now() >= deadline {
                return None;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Waits until a line on stderr or stdout contains the text, and returns the line.
    ///
    /// # Panics
    /// Panics if no such line appears within [`TIMEOUT`].
    #[must_use]
    #[track_caller]
    pub fn wait_for_line(&self, text: &str) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let output = self.stderr() + &self.stdout();
            if let Some(line) = output.lines().find(|line| line.contains(text)) {
                return line.to_owned();
            }
            assert!(Instant::now() < deadline, "the broker did not say {text:?} within {TIMEOUT:?}:\n{output}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Sends SIGHUP, which makes the broker reload its files, and waits until new output on stderr contains the text.
    ///
    /// # Panics
    /// Panics if the text does not appear within [`TIMEOUT`].
    #[track_caller]
    pub fn hang_up_and_wait(&mut self, text: &str) {
        let before = self.stderr().len();
        self.signal(Signal::HUP);
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let output = self.stderr();
            if output.get(before..).is_some_and(|output| output.contains(text)) {
                return;
            }
            assert!(Instant::now() < deadline, "the broker did not say {text:?} within {TIMEOUT:?}:\n{output}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Port on which the broker listens.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Address on which the broker listens.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port))
    }

    /// Process id of the broker.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Folder of the broker, in which a test may put files. Removed with the broker unless the test fails.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Output on stderr of all starts of this broker.
    #[must_use]
    pub fn stderr(&self) -> String {
        read_lossy(&self.dir.join("stderr"))
    }

    /// Output on stdout of all starts of this broker.
    #[must_use]
    pub fn stdout(&self) -> String {
        read_lossy(&self.dir.join("stdout"))
    }

    fn signal(&mut self, signal: Signal) {
        // The system may have reused the id of a process that has exited.
        if self.child.try_wait().expect("the state of the process").is_some() {
            return;
        }
        program::signal(&self.child, signal);
    }

    fn wait_until_it_accepts(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            // The system's socket table is checked first. A test connection would count as the broker's first client.
            let accepts = is_listening(self.child.id(), self.port)
                .unwrap_or_else(|| TcpStream::connect_timeout(&self.addr(), Duration::from_secs(1)).is_ok());
            // Checked after the port: another process may hold the port, in which case this broker exits.
            if let Some(status) = self.child.try_wait().expect("the state of the process") {
                return Err(format!("the broker ended at once with {status}:\n{}", self.stderr()));
            }
            if accepts {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let port = self.port;
                return Err(format!("the broker does not accept on {port} within {TIMEOUT:?}:\n{}", self.stderr()));
            }
            std::thread::sleep(Duration::from_millis(25));
        }
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let stderr = self.stderr();
            let mut start = stderr.len().saturating_sub(STDERR_SHOWN_BYTES_MAX);
            while !stderr.is_char_boundary(start) {
                start += 1;
            }
            eprintln!("--- stderr of the broker on port {}, kept in {} ---", self.port, self.dir.display());
            eprintln!("{}", &stderr[start..]);
        }
    }
}

#[track_caller]
fn spawn(launch: &Launch, port: u16, dir: &Path) -> Child {
    let open = |name: &str| {
        let path = dir.join(name);
        let file = File::options().create(true).append(true).open(&path);
        file.unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    };
    let mut command = match launch.kind {
        Kind::Primer => {
            let mut command = Command::new(launch.program.as_deref().unwrap_or_else(|| program::primer()));
            command.args(["serve", "--bind", "127.0.0.1"]);
            command
        }
        Kind::Mosquitto => peers::command("mosquitto"),
    };
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("PRIMER_") {
            command.env_remove(name);
        }
    }
    if !launch.has_default_http {
        command.env("PRIMER_HTTP__BIND", "127.0.0.1:0");
    }
    command
        .args(["-p", &port.to_string()])
        .args(&launch.args)
        .envs(launch.env.iter().map(|(name, value)| (name, value)))
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(open("stdout"))
        .stderr(open("stderr"));
    command.spawn().unwrap_or_else(|error| panic!("{command:?} does not start: {error}"))
}

fn read_lossy(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}
