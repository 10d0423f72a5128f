//! Starts a broker for a run and stops it afterward.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::{
    error::BenchError,
    limits::{START_MAX, STOP_MAX},
    stop::Stop,
};

/// A broker to compare.
#[derive(Debug, Clone)]
pub struct Contestant {
    /// Name of the broker.
    pub name: String,
    /// Shell command that starts the broker. `{port}` expands to the port to listen on, and `{dir}` to an empty
    /// directory that is removed after the run. The broker must stay in the foreground.
    pub command: String,
}

impl Contestant {
    /// Returns Primer as `primer serve`, with only the listen address changed.
    #[must_use]
    pub fn primer(program: &Path) -> Self {
        let command = format!("exec '{}' serve --bind 127.0.0.1 -p {{port}}", program.display());
        Self { name: "primer".to_owned(), command }
    }

    /// Returns mosquitto with its defaults, except for unlimited queues and the largest in-flight window, and with
    /// Nagle's algorithm disabled. With the default limits, mosquitto would drop messages or block, which would skew
    /// the comparison.
    #[must_use]
    pub fn mosquitto() -> Self {
        Self::mosquitto_with("", "")
    }

    fn mosquitto_with(prepare: &str, more: &str) -> Self {
        // With an unlimited window (0 or 65535), mosquitto 2.1 logs a warning for every QoS 1 message.
        let config = "listener {port} 127.0.0.1\\nallow_anonymous true\\nmax_queued_messages 0\\n\
                      max_inflight_messages 65534\\nset_tcp_nodelay true\\n";
        let command = format!(
            "PATH=\"$PATH:/usr/sbin:/usr/local/sbin\"; {prepare}printf '{config}{more}' > {{dir}}/mosquitto.conf; \
             exec mosquitto -c {{dir}}/mosquitto.conf"
        );
        Self { name: "mosquitto".to_owned(), command }
    }

    /// Returns Primer with a data directory.
    #[must_use]
    pub fn durable_primer(program: &Path) -> Self {
        let Self { name, command } = Self::primer(program);
        Self { name, command: format!("{command} --data {{dir}}/data") }
    }

    /// Returns mosquitto with its built-in persistence, saving all state after every change. Mosquitto drops root
    /// privileges, so the directory must be world-writable.
    #[must_use]
    pub fn durable_mosquitto() -> Self {
        let more = "persistence true\\npersistence_location {dir}/\\nautosave_on_changes true\\n\
                    autosave_interval 1\\n";
        Self::mosquitto_with("chmod 777 {dir}; ", more)
    }

    /// Returns Primer configured as the edge for [`BridgeComparison`](crate::bridge::BridgeComparison). The bridge uses
    /// its defaults, except that it retries every second. Only warnings are logged, because log output would count as
    /// bytes written.
    #[must_use]
    pub fn primer_as_edge(program: &Path) -> Self {
        let Self { name, command } = Self::primer(program);
        let config = "[log]\\nlevel = \"warn\"\\n\
                      [bridges.bench]\\naddress = \"mqtt://127.0.0.1:{remote}\"\\nretry = [1, 1, 30]\\n\
                      [[bridges.bench.out]]\\ntopic = \"bench/#\"\\n";
        let command = format!(
            "printf '{config}' > {{dir}}/primer.toml; \
             if {{durable}}; then set -- --data {{dir}}/data; fi; {command} --config {{dir}}/primer.toml \"$@\""
        );
        Self { name, command }
    }

    /// Returns mosquitto configured as the edge for [`BridgeComparison`](crate::bridge::BridgeComparison), with the
    /// same window as Primer's bridge. With persistence on, mosquitto saves its state every 30 minutes and on exit, so
    /// its PUBACKs never wait for the disk.
    #[must_use]
    pub fn mosquitto_as_edge() -> Self {
        let more = "max_inflight_messages 1000\\nqueue_qos0_messages true\\nconnection_messages false\\n\
                    persistence {durable}\\npersistence_location {dir}/\\n\
                    connection bench\\naddress 127.0.0.1:{remote}\\ntopic bench/# out 1\\n\
                    bridge_protocol_version mqttv50\\ncleansession false\\nrestart_timeout 1\\n\
                    notifications false\\ntry_private false\\nbridge_attempt_unsubscribe false\\n";
        Self::mosquitto_with("chmod 777 {dir}; ", more)
    }

    /// Returns Primer with the log and rule used by [`WearBenchmark`](crate::wear::WearBenchmark). The rule is the one
    /// from the README.
    #[must_use]
    pub fn primer_for_wear_test(program: &Path) -> Self {
        let Self { name, command } = Self::durable_primer(program);
        let body = r#"if msg.json.celsius > 80.0 { enqueue("alarms", msg); } ok"#;
        let rule = format!(r#"rule("overheat", "sensors/+/temp", |msg| {{ {body} }});"#);
        let command = format!(
            "mkdir {{dir}}/rules; printf '{rule}' > {{dir}}/rules/heat.rhai; \
             printf '[logs.wear]' > {{dir}}/primer.toml; {command} --rules {{dir}}/rules --config {{dir}}/primer.toml"
        );
        Self { name, command }
    }

    /// Starts the broker and waits until it accepts connections.
    pub(crate) fn start(&self, stop: &Stop) -> Result<Running, BenchError> {
        self.start_under_directory(&std::env::temp_dir(), stop)
    }

    /// Like [`start`](Self::start), but creates the broker's directory under `parent`.
    pub(crate) fn start_under_directory(&self, parent: &Path, stop: &Stop) -> Result<Running, BenchError> {
        let failed = |source| self.failed(source);
        let port = free_port().map_err(failed)?;
        let folder =
            std::path::absolute(parent).map_err(failed)?.join(format!("primer-bench-{}-{port}", std::process::id()));
        let _ = fs::remove_dir_all(&folder); // left by a killed process with the same identifier
        fs::create_dir(&folder).map_err(failed)?;
        self.start_in(folder, port, stop)
    }

    /// Restarts a [killed](Running::kill) or [stopped](Running::stop) broker in the same directory.
    pub(crate) fn start_again(&self, mut killed: Running, stop: &Stop) -> Result<Running, BenchError> {
        let _ = killed.child.wait(); // its locks are released
        let port = free_port().map_err(|source| self.failed(source))?;
        self.start_in(std::mem::take(&mut killed.folder), port, stop)
    }

    fn failed(&self, source: io::Error) -> BenchError {
        BenchError::Start { broker: self.name.clone(), command: self.command.clone(), source }
    }

    fn start_in(&self, folder: PathBuf, port: u16, stop: &Stop) -> Result<Running, BenchError> {
        let failed = |source| self.failed(source);
        let filled = self.command.replace("{port}", &port.to_string()).replace("{dir}", &folder.display().to_string());
        let log = fs::File::create(folder.join("broker.log")).map_err(failed)?;
        let child = Command::new("sh")
            .args(["-c", &filled])
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(failed)?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .map_err(failed)?;
        let mut running = Running { child, port, folder };
        let started = Instant::now();
        while started.elapsed() < START_MAX {
            if stop.is_asked() {
                return Err(BenchError::Interrupted { stage: "broker startup" });
            }
            if let Ok(Some(status)) = running.child.try_wait() {
                let said = fs::read(running.folder.join("broker.log")).unwrap_or_default();
                let said = String::from_utf8_lossy(&said[said.len().saturating_sub(SAID_BYTES_MAX)..]).into_owned();
                let why = format!("process exited ({status}): {}", said.trim());
                return Err(failed(io::Error::other(why)));
            }
            if accepts(port) {
                return Ok(running);
            }
            thread::park_timeout(Duration::from_millis(10));
        }
        Err(BenchError::Silent { broker: self.name.clone(), command: filled, port, after: START_MAX })
    }
}

/// Maximum amount of broker output, in bytes, to include in a startup error.
const SAID_BYTES_MAX: usize = 4096;

/// Returns a free port, different for each start, because closed connections from the previous broker may linger and
/// keep some brokers from binding its port. Ports are chosen below the ephemeral range, so no client can occupy one or
/// connect to itself.
pub(crate) fn free_port() -> io::Result<u16> {
    const FIRST: u32 = 20_000;
    const COUNT: u32 = 12_000;
    // Benchmarks started together have adjacent PIDs, and must not take each other's next port.
    const PORTS_PER_PROCESS: u32 = 61;
    static STARTED: AtomicU32 = AtomicU32::new(0);
    let own_ports = std::process::id().wrapping_mul(PORTS_PER_PROCESS);
    let start = own_ports.wrapping_add(STARTED.fetch_add(1, Ordering::Relaxed));
    let ports = (0..COUNT).filter_map(|n| u16::try_from(FIRST + start.wrapping_add(n) % COUNT).ok());
    let mut free = ports.filter(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok());
    free.next().ok_or_else(|| io::ErrorKind::AddrInUse.into())
}

fn accepts(port: u16) -> bool {
    let Ok(stream) = TcpStream::connect(SocketAddr::from((Ipv4Addr::LOCALHOST, port))) else { return false };
    // A connection to a port in the ephemeral range may have connected to itself.
    matches!((stream.local_addr(), stream.peer_addr()), (Ok(near), Ok(far)) if near != far)
}

/// A running broker, stopped when this value is dropped.
#[derive(Debug)]
pub(crate) struct Running {
    child: Child,
    port: u16,
    /// The broker's directory. Empty once a restarted broker has taken it over.
    folder: PathBuf,
}

impl Running {
    /// Asks the broker to stop, and kills it if that takes longer than `patience`.
    pub(crate) fn stop(&mut self, patience: Duration) {
        self.signal(Signal::TERM);
        let asked = Instant::now();
        while asked.elapsed() < patience && matches!(self.child.try_wait(), Ok(None)) {
            thread::park_timeout(Duration::from_millis(5));
        }
        self.signal(Signal::KILL);
        let _ = self.child.wait(); // it has ended, or was already waited for
    }

    pub(crate) const fn port(&self) -> u16 {
        self.port
    }

    /// Returns the PID of the process that the command exec'd into.
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Kills the broker and its child processes with SIGKILL.
    pub(crate) fn kill(&self) {
        self.signal(Signal::KILL);
    }

    fn signal(&self, signal: Signal) {
        let group = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        if let Some(Err(error)) = group.map(|group| kill_process_group(group, signal)) {
            debug_assert_eq!(error, rustix::io::Errno::SRCH, "failed to signal a broker that we started");
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop(STOP_MAX);
        if self.folder.as_os_str().is_empty() {
            return;
        }
        let _ = fs::remove_dir_all(&self.folder); // a leftover temporary folder does no harm
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: consecutive brokers got the same port, where the previous broker's connections still lingered, so
    /// FlashMQ failed to start.
    #[test]
    fn free_port_returns_distinct_ports() {
        let ports: std::collections::BTreeSet<u16> = (0..20).map(|_| free_port().unwrap()).collect();
        assert_eq!(ports.len(), 20);
    }
}
