//! The demo's broker processes: a two-node cluster and the remote broker that it bridges to.

use std::{
    fs::{self, File},
    net::Ipv4Addr,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use tokio::{net::TcpSocket, task::spawn_blocking, time::sleep};

use crate::{cleanup::Janitor, plant::Plant};

/// Indices of the brokers.
pub(crate) const FIRST: usize = 0;
pub(crate) const SECOND: usize = 1;
pub(crate) const CLOUD: usize = 2;

/// Name of the log that stores all device messages.
pub(crate) const LOG: &str = "history";

/// Timeout for each startup step, long enough for a busy machine.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The running brokers. Dropping this kills them and removes their files.
pub(crate) struct DemoSite {
    pub(crate) brokers: Vec<DemoBroker>,
    pub(crate) rule_file: PathBuf,
    program: PathBuf,
    /// Sockets that stop other processes from taking a broker's port while it is down.
    reserved: Vec<TcpSocket>,
    janitor: Janitor,
}

pub(crate) struct DemoBroker {
    pub(crate) name: &'static str,
    pub(crate) port: u16,
    /// Working directory, with `primer.toml`, `primer.log` and `data`.
    pub(crate) directory: PathBuf,
    process: Option<Child>,
    /// When the demo noticed that the process had exited.
    pub(crate) down_since: Option<Instant>,
}

impl DemoSite {
    /// Starts the brokers and configures them with the commands that an operator would run.
    pub(crate) async fn start(plant: &Plant) -> anyhow::Result<Self> {
        let program = std::env::current_exe().context("failed to locate the primer binary")?;
        let janitor = Janitor::start(&program)?;
        let rules = janitor.directory.join("rules");
        fs::create_dir(&rules)?;
        let rule_file = rules.join(plant.rule_file);
        fs::write(&rule_file, plant.rule)?;
        let mut site = Self { brokers: Vec::new(), rule_file, program, reserved: Vec::new(), janitor };
        for name in ["gate-1", "gate-2"] {
            let address = format!("127.0.0.1:{}", site.reserve_port()?);
            site.add(name, &format!(include_str!("gate.toml"), address = address))?;
        }
        site.add("cloud", "")?;
        let invitation = site.run_with_retries(FIRST, "cluster invite").await?;
        site.run_with_retries(SECOND, &format!("cluster join {invitation}")).await?;
        site.run_with_retries(FIRST, "cluster ready").await?;
        site.run_with_retries(CLOUD, "queue ls").await?;
        let each = |option| plant.filters.iter().flat_map(|filter| [option, *filter]).collect::<Vec<_>>().join(" ");
        let cloud = site.brokers[CLOUD].port;
        site.run_with_retries(FIRST, &format!("queue create {} --prefetch 10", plant.queue)).await?;
        site.run_with_retries(FIRST, &format!("log create {LOG} {}", each("--bind"))).await?;
        site.run_with_retries(
            FIRST,
            &format!("bridge create cloud mqtt://127.0.0.1:{cloud} --retry ['1s','2s','1s'] {}", each("--out")),
        )
        .await?;
        site.run_with_retries(SECOND, &format!("log show {LOG}")).await?;
        site.run_with_retries(SECOND, "cluster ready").await?;
        Ok(site)
    }

    /// Spawns a broker process.
    pub(crate) fn spawn(&mut self, index: usize) -> anyhow::Result<()> {
        let mut command = self.command();
        let broker = &mut self.brokers[index];
        let log = File::options().create(true).append(true).open(broker.log_file());
        let log = log.with_context(|| format!("failed to open {}", broker.log_file().display()))?;
        command.arg("serve").current_dir(&broker.directory).stdout(Stdio::null()).stderr(log);
        broker.process = Some(command.spawn().with_context(|| format!("failed to start {}", broker.name))?);
        broker.down_since = None;
        self.janitor.watch(self.brokers.iter().filter_map(DemoBroker::pid));
        Ok(())
    }

    /// Kills a broker, like `kill -9`.
    pub(crate) fn kill(&mut self, index: usize) {
        let broker = &mut self.brokers[index];
        let Some(mut process) = broker.process.take() else { return };
        // The process may have already exited.
        let _ = process.kill();
        let _ = process.wait();
        broker.down_since = Some(Instant::now());
        self.janitor.watch(self.brokers.iter().filter_map(DemoBroker::pid));
    }

    /// Returns true, once, if a broker exited without a call to [`kill`](Self::kill).
    pub(crate) fn has_died(&mut self, index: usize) -> bool {
        let has_died = self.brokers[index].process.as_mut().is_some_and(|child| !matches!(child.try_wait(), Ok(None)));
        if has_died {
            self.kill(index);
        }
        has_died
    }

    /// Returns the first node, or the second while the first is down.
    pub(crate) fn live_node(&self) -> usize {
        if self.brokers[FIRST].pid().is_some() { FIRST } else { SECOND }
    }

    /// Runs a `primer` command against a broker and returns its output.
    pub(crate) async fn run(&self, index: usize, words: &str) -> anyhow::Result<String> {
        let mut command = self.command();
        command.args(words.split(' ')).args(["-p", &self.brokers[index].port.to_string()]);
        let output = spawn_blocking(move || command.output()).await??;
        let to_text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
        ensure!(output.status.success(), "{}{}", to_text(&output.stdout), to_text(&output.stderr));
        Ok(to_text(&output.stdout))
    }

    /// Retries a command until it succeeds.
    async fn run_with_retries(&mut self, index: usize, words: &str) -> anyhow::Result<String> {
        let end = Instant::now() + START_TIMEOUT;
        loop {
            let outcome = self.run(index, words).await;
            if outcome.is_ok() || Instant::now() >= end {
                return outcome.with_context(|| format!("`primer {words}` failed"));
            }
            if self.has_died(index) {
                let broker = &self.brokers[index];
                bail!("{} failed to start:\n{}", broker.name, fs::read_to_string(broker.log_file())?);
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Starts a new broker, appending `more` to its configuration.
    fn add(&mut self, name: &'static str, more: &str) -> anyhow::Result<()> {
        let directory = self.janitor.directory.join(name);
        let port = self.reserve_port()?;
        let common = format!(include_str!("broker.toml"), name = name, port = port, http_port = self.reserve_port()?);
        fs::create_dir(&directory)?;
        fs::write(directory.join("primer.toml"), common + more)?;
        self.brokers.push(DemoBroker { name, port, directory, process: None, down_since: None });
        self.spawn(self.brokers.len() - 1)
    }

    /// Returns a free port. Its socket never listens, so a broker can bind the port as well.
    fn reserve_port(&mut self) -> std::io::Result<u16> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::UNSPECIFIED, 0).into())?;
        let port = socket.local_addr()?.port();
        self.reserved.push(socket);
        Ok(port)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        // The user's environment variables may point to a real broker or its data directory.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"PRIMER_")) {
            command.env_remove(name);
        }
        command.env("TMPDIR", &self.janitor.directory).stdin(Stdio::null()).process_group(0);
        command
    }
}

impl Drop for DemoSite {
    fn drop(&mut self) {
        (0..self.brokers.len()).for_each(|index| self.kill(index));
    }
}

impl DemoBroker {
    pub(crate) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    pub(crate) fn log_file(&self) -> PathBuf {
        self.directory.join("primer.log")
    }
}
