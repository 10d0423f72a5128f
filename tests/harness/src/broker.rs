//! A broker that runs in its own process for the duration of a test.
//!
//! Each broker has its own directory, which also holds its output. Dropping the broker kills the process by PID and
//! removes the directory. If the test fails, the tail of the broker's stderr is printed and the directory is kept.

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
    program,
    ready::{self, NotifySocket},
    twin,
};

/// Maximum number of start attempts when other processes grab the port first.
const STARTS_MAX: u32 = 5;

/// Maximum amount of the broker's stderr, in bytes, to print when a test fails.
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

/// Which broker to start.
#[derive(Clone, Copy, Debug, Default)]
enum Kind {
    #[default]
    Primer,
    Mosquitto,
}

/// A running broker process.
#[derive(Debug)]
pub struct Broker {
    launch: Launch,
    child: Child,
    port: u16,
    dir: ScratchDir,
    /// A second cluster node, if the environment requests one.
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

    /// Sets an environment variable. The test's own `PRIMER_*` variables are not inherited.
    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Uses a different `primer` build from the one under test.
    #[must_use]
    pub fn program(mut self, path: &Path) -> Self {
        self.program = Some(path.to_owned());
        self
    }

    /// Lets the broker use its default HTTP address. Otherwise, the OS picks a port.
    #[must_use]
    pub fn default_http(mut self) -> Self {
        self.has_default_http = true;
        self
    }

    /// Sets a fixed port, for a broker that must restart on the same address.
    #[must_use]
    pub fn port(mut self, port: u16) -> Self {
        self.port = Some(port);
        self
    }

    /// Starts the broker and waits until all of its listeners are open.
    ///
    /// # Panics
    /// Panics with the broker's stderr if the broker exits early or is not ready within [`TIMEOUT`].
    #[must_use]
    #[track_caller]
    pub fn start(self) -> Broker {
        match self.try_start() {
            Ok(broker) => broker,
            Err(story) => panic!("{story}"),
        }
    }

    /// Starts a broker that is expected to fail at startup. Returns its exit status and stderr.
    ///
    /// # Panics
    /// Panics if the broker starts successfully, or if the process cannot be spawned.
    #[must_use]
    #[track_caller]
    pub fn refusal(self) -> String {
        self.try_start().expect_err("the broker should have refused to start")
    }

    /// Returns the socket on which the broker will report that it is ready. Returns `None` for mosquitto, and if the
    /// test receives the notifications itself.
    fn notify_socket(&self, dir: &Path) -> Option<NotifySocket> {
        let is_set_by_test = self.env.iter().any(|(name, _)| name == ready::VARIABLE);
        (matches!(self.kind, Kind::Primer) && !is_set_by_test).then(|| NotifySocket::bind(dir))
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
            let notify = self.notify_socket(&dir);
            let child = spawn(&self, port, &dir, notify.as_ref());
            let mut broker = Broker { launch: self.clone(), child, port, dir, twin: None };
            match broker.wait_until_ready(notify.as_ref()) {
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
    /// Starts a broker with the default configuration.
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

    /// Starts a new process with the same options, directory and port, after the previous one has exited.
    ///
    /// # Panics
    /// Panics in the same cases as [`Launch::start`].
    #[track_caller]
    pub fn start_again(&mut self) {
        let notify = self.launch.notify_socket(&self.dir);
        self.child = spawn(&self.launch, self.port, &self.dir, notify.as_ref());
        if let Err(story) = self.wait_until_ready(notify.as_ref()) {
            panic!("the broker failed to restart: {story}");
        }
    }

    /// Like [`Broker::start_again`], but returns before the broker accepts connections. For tests that stop a broker
    /// during startup.
    ///
    /// # Panics
    /// Panics if the process cannot be started.
    #[track_caller]
    pub fn respawn_without_waiting(&mut self) {
        self.child = spawn(&self.launch, self.port, &self.dir, None);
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

    /// Kills the process with SIGKILL and waits for it to exit. Calling this again does nothing.
    ///
    /// # Panics
    /// Panics if waiting for the process fails.
    pub fn kill9(&mut self) {
        // An error means that the process has already exited.
        let _ = self.child.kill();
        self.child.wait().expect("failed to wait for the killed broker");
    }

    /// Sends SIGTERM and returns immediately. Does nothing if the process has exited.
    ///
    /// # Panics
    /// Panics if the signal cannot be sent.
    #[track_caller]
    pub fn terminate(&mut self) {
        self.signal(Signal::TERM);
    }

    /// Suspends the process with SIGSTOP. Its connections stay open, but it stops responding.
    ///
    /// # Panics
    /// Panics if the signal cannot be sent.
    #[track_caller]
    pub fn pause(&mut self) {
        self.signal(Signal::STOP);
        // The signal takes a moment to apply, during which the process could still respond. A thread in the middle of a
        // sync finishes it first.
        let pid = Pid::from_child(&self.child);
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let is_running = || matches!(waitid(WaitId::Pid(pid), options), Ok(None));
        let deadline = Instant::now() + TIMEOUT;
        while is_running() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Resumes a paused process.
    ///
    /// # Panics
    /// Panics if the signal cannot be sent.
    #[track_caller]
    pub fn resume(&mut self) {
        self.signal(Signal::CONT);
    }

    /// Makes all of the process's file writes fail, as on a worn-out card, or restores them. Its log output is lost
    /// too.
    ///
    /// # Panics
    /// Panics if the process has exited, and on systems other than Linux.
    #[track_caller]
    pub fn fail_writes(&self, fails: bool) {
        #[cfg(target_os = "linux")]
        {
            use rustix::process::{Resource, Rlimit, prlimit};
            let limit = Rlimit { current: fails.then_some(0), maximum: None };
            prlimit(Some(Pid::from_child(&self.child)), Resource::Fsize, limit)
                .expect("failed to set the broker's file size limit");
        }
        #[cfg(not(target_os = "linux"))]
        panic!("fail_writes({fails}) requires Linux");
    }

    /// Returns the process's resident memory in bytes.
    ///
    /// # Panics
    /// Panics if the process has exited, and on systems other than Linux.
    #[must_use]
    pub fn resident_bytes(&self) -> u64 {
        let status = read_lossy(Path::new(&format!("/proc/{}/status", self.pid())));
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("the broker must be running");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") * 1024
    }

    /// Returns the CPU time that the process's threads have used, in steps of 10 ms.
    ///
    /// # Panics
    /// Panics if the process has exited, and on systems other than Linux.
    #[must_use]
    pub fn cpu_time(&self) -> Duration {
        let stat = read_lossy(Path::new(&format!("/proc/{}/stat", self.pid())));
        let (_, fields) = stat.rsplit_once(')').expect("the broker must be running");
        let user_and_system = fields.split_whitespace().skip(11).take(2);
        Duration::from_millis(10 * user_and_system.map(|ticks| ticks.parse::<u64>().expect("a number")).sum::<u64>())
    }

    /// Sends SIGHUP, which makes the broker reload its configuration. Does nothing if the process has exited.
    ///
    /// # Panics
    /// Panics if the signal cannot be sent.
    #[track_caller]
    pub fn sighup(&mut self) {
        self.signal(Signal::HUP);
    }

    /// Waits for the process to exit. Returns `None` if it is still running after the timeout.
    ///
    /// # Panics
    /// Panics if waiting for the process fails.
    pub fn wait(&mut self, timeout: Duration) -> Option<ExitStatus> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(status) = self.child.try_wait().expect("failed to get the process status") {
                return Some(status);
            }
            if Instant::now() >= deadline {
                return None;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Waits for a line containing `text` on stderr or stdout, and returns it.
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
            assert!(Instant::now() < deadline, "the broker did not print {text:?} within {TIMEOUT:?}:\n{output}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Sends SIGHUP to make the broker reload its files, and waits for `text` to appear in new stderr output.
    ///
    /// # Panics
    /// Panics if the text does not appear within [`TIMEOUT`].
    #[track_caller]
    pub fn sighup_and_wait_for(&mut self, text: &str) {
        let before = self.stderr().len();
        self.signal(Signal::HUP);
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let output = self.stderr();
            if output.get(before..).is_some_and(|output| output.contains(text)) {
                return;
            }
            assert!(Instant::now() < deadline, "the broker did not print {text:?} within {TIMEOUT:?}:\n{output}");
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

    /// The broker's process ID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The broker's directory, where tests may put files. It is removed with the broker unless the test fails.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Everything this broker has written to stderr, across restarts.
    #[must_use]
    pub fn stderr(&self) -> String {
        read_lossy(&self.dir.join("stderr"))
    }

    /// Everything this broker has written to stdout, across restarts.
    #[must_use]
    pub fn stdout(&self) -> String {
        read_lossy(&self.dir.join("stdout"))
    }

    fn signal(&mut self, signal: Signal) {
        // The OS may have reused the PID of an exited process.
        if self.child.try_wait().expect("failed to get the process status").is_some() {
            return;
        }
        program::signal(&self.child, signal);
    }

    fn is_listening(&self) -> bool {
        // Prefer the OS socket table, because a probe connection would count as the broker's first client.
        is_listening(self.child.id(), self.port)
            .unwrap_or_else(|| TcpStream::connect_timeout(&self.addr(), Duration::from_secs(1)).is_ok())
    }

    /// Waits for the broker's notification, or for its port to open if there is no notification socket.
    fn wait_until_ready(&mut self, notify: Option<&NotifySocket>) -> Result<(), String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let is_ready = notify.map_or_else(|| self.is_listening(), NotifySocket::take_ready);
            // Check this after the port, since another process may hold the port, in which case this broker exits.
            if let Some(status) = self.child.try_wait().expect("failed to get the process status") {
                return Err(format!("the broker exited during startup with {status}:\n{}", self.stderr()));
            }
            if is_ready {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let port = self.port;
                return Err(format!("the broker on port {port} is not ready after {TIMEOUT:?}:\n{}", self.stderr()));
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
fn spawn(launch: &Launch, port: u16, dir: &Path, notify: Option<&NotifySocket>) -> Child {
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
    if let Some(notify) = notify {
        command.env(ready::VARIABLE, notify.path());
    }
    command
        .args(["-p", &port.to_string()])
        .args(&launch.args)
        .envs(launch.env.iter().map(|(name, value)| (name, value)))
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(open("stdout"))
        .stderr(open("stderr"));
    command.spawn().unwrap_or_else(|error| panic!("failed to start {command:?}: {error}"))
}

fn read_lossy(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}
