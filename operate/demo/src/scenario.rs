//! A single demo run: startup, outages and the final tally.

use std::{
    fs,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{
    clients::{DemoConsumer, run_device},
    ledger::{DemoLedger, DemoRoute},
    plant::Plant,
    rule_health::{RuleHealth, RuleSnapshot},
    screen::DemoScreen,
    site::{CLOUD, DemoBroker, DemoSite, FIRST, LOG, SECOND, START_TIMEOUT},
};

const TICK: Duration = Duration::from_millis(250);
/// Duration of an outage; long enough to trigger its alarm.
const OUTAGE: Duration = Duration::from_secs(20);
/// The final tally stops waiting after this long without a delivery.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between health checks of an edited rule.
const RULE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const KEYS: &str = "1, 2: kill/restart a node   u: kill/restart the uplink   d: dashboard link   q: quit";

pub(crate) struct DemoScenario {
    devices: JoinSet<()>,
    _consumers: JoinSet<()>,
    site: DemoSite,
    screen: DemoScreen,
    ledger: Arc<Mutex<DemoLedger>>,
    /// Contents of the rule file when it was last read.
    rule: String,
    /// The most recent rule edit, kept until it is reported as failing.
    edit: Option<RuleEdit>,
    duration: Option<Duration>,
    is_manual: bool,
    /// Process for which the last dashboard link was created.
    dashboard_pid: Option<u32>,
}

struct RuleEdit {
    /// Counters right after the rule was loaded.
    baseline: RuleSnapshot,
    checked_at: Instant,
    is_reported_active: bool,
}

impl DemoScenario {
    pub(crate) async fn start(plant: Plant, duration: Option<Duration>, is_manual: bool) -> anyhow::Result<Self> {
        let mut screen = DemoScreen::open()?;
        screen.say("Starting a two-node cluster, bridged to a cloud broker...")?;
        screen.say(&plant.summary())?;
        let site = DemoSite::start(&plant).await?;
        let ledger = Arc::default();
        let consumers = start_consumers(&site, plant.queue, &ledger).await?;
        let mut devices = JoinSet::new();
        let mut ports = vec![site.brokers[FIRST].port, site.brokers[SECOND].port];
        for device in plant.devices {
            devices.spawn(run_device(device, ports.clone(), Arc::clone(&ledger)));
            ports.rotate_left(1);
        }
        let rule = plant.rule.to_owned();
        let mut show = Self {
            devices,
            _consumers: consumers,
            site,
            screen,
            ledger,
            rule,
            edit: None,
            duration,
            is_manual,
            dashboard_pid: None,
        };
        show.print_introduction().await?;
        Ok(show)
    }

    pub(crate) async fn run(mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        // Even a short run includes one outage of each kind. The first node stays up because it serves the dashboard.
        let outage = self.duration.map_or(OUTAGE, |duration| (duration / 5).clamp(Duration::from_secs(1), OUTAGE));
        let mut victims = [SECOND, CLOUD];
        let mut next_outage = started + outage;
        let breaks_by_itself = !self.is_manual && (self.duration.is_some() || !self.screen.has_keys());
        while self.duration.is_none_or(|duration| started.elapsed() < duration) {
            if breaks_by_itself && Instant::now() >= next_outage {
                self.kill(victims[0])?;
                victims.rotate_left(1);
                next_outage = Instant::now() + 2 * outage;
            }
            self.supervise_brokers((!self.is_manual).then_some(outage))?;
            self.follow_dashboard().await?;
            self.reload_edited_rule().await?;
            self.check_rule().await?;
            let mut lines = self.ledger.lock().table();
            if self.screen.has_keys() {
                lines.extend([String::new(), KEYS.to_owned()]);
            }
            self.screen.show(&lines)?;
            tokio::select! {
                () = sleep(TICK) => {}
                Some(key) = self.screen.keys.recv() => match key.to_ascii_lowercase() {
                    b'1' => self.toggle(FIRST)?,
                    b'2' => self.toggle(SECOND)?,
                    b'u' => self.toggle(CLOUD)?,
                    b'd' => self.print_link().await?,
                    b'q' => break,
                    _ => {}
                },
            }
        }
        self.count().await
    }

    async fn print_introduction(&mut self) -> anyhow::Result<()> {
        let mut lines = vec![String::new()];
        for broker in &self.site.brokers {
            let pid = broker.pid().unwrap_or_default();
            lines.push(format!(
                "{:10} port {}, pid {pid}, files in {}",
                broker.name,
                broker.port,
                broker.directory.display()
            ));
        }
        let program = std::env::args().next().unwrap_or_default();
        let port = self.site.brokers[FIRST].port;
        lines.extend([
            String::new(),
            format!("Watch      mosquitto_sub -h 127.0.0.1 -p {port} -v -t '#'"),
            format!(r#"Publish    mosquitto_pub -h 127.0.0.1 -p {port} -q 1 -t plant/9/temp -m '{{"celsius":99}}'"#),
            format!("           (`{program} sub` and `pub` accept the same options)"),
            format!("Status     {program} status -p {port}"),
            format!("Edit       {}", self.site.rule_file.display()),
        ]);
        self.screen.say(&lines.join("\n"))?;
        self.print_link().await
    }

    /// Prints a link to a running node after the node that served the dashboard was killed. Sign-in sessions exist only
    /// in that node's memory, so the old one is not valid anywhere, even after a restart.
    async fn follow_dashboard(&mut self) -> anyhow::Result<()> {
        let is_running =
            self.site.brokers.iter().filter_map(DemoBroker::pid).any(|pid| Some(pid) == self.dashboard_pid);
        let node = self.site.live_node();
        if is_running || self.site.brokers[node].pid().is_none() {
            return Ok(());
        }
        // The node may still be starting, in which case the next tick tries again.
        let Ok(link) = self.site.run(node, "dashboard").await else { return Ok(()) };
        let DemoBroker { name, .. } = self.site.brokers[node];
        self.dashboard_pid = self.site.brokers[node].pid();
        let note = format!("The node that served the dashboard has stopped. Open this link to continue on {name}:");
        Ok(self.screen.say(&format!("{note}\nDashboard  {link}"))?)
    }

    async fn print_link(&mut self) -> anyhow::Result<()> {
        self.dashboard_pid = self.site.brokers[self.site.live_node()].pid();
        let link = self.site.run(self.site.live_node(), "dashboard").await.unwrap_or_else(|error| error.to_string());
        Ok(self.screen.say(&format!("Dashboard  {link}"))?)
    }

    fn toggle(&mut self, index: usize) -> anyhow::Result<()> {
        if self.site.brokers[index].pid().is_some() { self.kill(index) } else { self.restart(index) }
    }

    fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        self.site.kill(index);
        let effect = if index == CLOUD {
            "the bridge buffers messages until it is back"
        } else {
            "the other node will take over within seconds"
        };
        Ok(self.screen.say(&format!("kill -9 {}: {effect}", self.site.brokers[index].name))?)
    }

    fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        self.site.spawn(index)?;
        let broker = &self.site.brokers[index];
        Ok(self.screen.say(&format!("restarted {}, pid {}", broker.name, broker.pid().unwrap_or_default()))?)
    }

    /// Reports brokers that exited unexpectedly, and restarts those that have been down for `outage`.
    fn supervise_brokers(&mut self, outage: Option<Duration>) -> anyhow::Result<()> {
        for index in 0..self.site.brokers.len() {
            let has_died = self.site.has_died(index);
            let broker = &self.site.brokers[index];
            if has_died {
                self.screen.say(&format!(
                    "{} exited unexpectedly; see {}",
                    broker.name,
                    broker.log_file().display()
                ))?;
            }
            if broker.down_since.zip(outage).is_some_and(|(since, outage)| since.elapsed() >= outage) {
                self.restart(index)?;
            }
        }
        Ok(())
    }

    /// Reloads the rule if it was edited, and reports whether it compiles.
    async fn reload_edited_rule(&mut self) -> anyhow::Result<()> {
        let rule = fs::read_to_string(&self.site.rule_file).unwrap_or_default();
        if rule == self.rule {
            return Ok(());
        }
        self.rule = rule;
        let reloaded = self.site.run(self.site.live_node(), "rule reload").await;
        // An error that names the file is a script error, in which case the nodes keep their current rule.
        let is_rejected = reloaded.as_ref().is_err_and(|error| error.to_string().contains(".rhai:"));
        self.ledger.lock().has_own_rule |= !is_rejected;
        let status = match reloaded {
            Ok(_) if self.rule.trim().is_empty() => {
                self.edit = None;
                "Your rule was removed".to_owned()
            }
            Ok(_) => {
                if self.site.live_node() != SECOND {
                    // Reload the second node too, so that its calls to the old rule are not counted. That node may be
                    // down.
                    let _ = self.site.run(SECOND, "rule reload").await;
                }
                let baseline = RuleSnapshot::take(&self.site).await;
                self.edit = Some(RuleEdit { baseline, checked_at: Instant::now(), is_reported_active: false });
                "Loaded your rule; waiting for matching messages...".to_owned()
            }
            Err(error) => format!("Your rule was not loaded:\n{error}"),
        };
        Ok(self.screen.say(&status)?)
    }

    /// Reports, at most once each, that the edited rule is handling messages and that it is failing.
    async fn check_rule(&mut self) -> anyhow::Result<()> {
        let Some(edit) = self.edit.as_mut().filter(|edit| edit.checked_at.elapsed() >= RULE_CHECK_INTERVAL) else {
            return Ok(());
        };
        let health = RuleSnapshot::take(&self.site).await.health_since(&edit.baseline);
        edit.checked_at = Instant::now();
        match health {
            RuleHealth::Failing { rule, error } => {
                self.edit = None;
                self.screen.say(&format!("Your rule {rule:?} is failing: {error}"))?;
            }
            RuleHealth::Working if !edit.is_reported_active => {
                edit.is_reported_active = true;
                self.screen.say("Your rule is active")?;
            }
            RuleHealth::Working | RuleHealth::Unknown => {}
        }
        Ok(())
    }

    /// Stops the devices, brings all brokers back up, and waits for as long as messages keep arriving.
    async fn count(mut self) -> anyhow::Result<()> {
        self.screen.say("Stopping the devices and waiting for the remaining messages...")?;
        self.ledger.lock().is_closing = true;
        // A device that cannot reach a broker is aborted mid-publish.
        let _ = timeout(Duration::from_secs(3), std::mem::take(&mut self.devices).join_all()).await;
        let mut missing = usize::MAX;
        let mut arrived_at = Instant::now();
        while missing > 0 && arrived_at.elapsed() < SETTLE_TIMEOUT {
            self.supervise_brokers(Some(Duration::from_secs(1)))?;
            sleep(TICK).await;
            let ledger = self.ledger.lock();
            self.screen.show(&ledger.table())?;
            if ledger.missing() < missing {
                missing = ledger.missing();
                arrived_at = Instant::now();
            }
        }
        let mut ledger = self.ledger.lock();
        ledger.is_closed = true;
        self.screen.say(&format!("\n{}\n", ledger.table().join("\n")))?;
        ensure!(
            ledger.missing() == 0,
            "{} acknowledged messages were still undelivered after {SETTLE_TIMEOUT:?}",
            ledger.missing()
        );
        ensure!(!ledger.is_empty(), "the brokers did not acknowledge any messages");
        let verdict = if ledger.has_own_rule {
            "No messages were lost in the log or the bridge. The output of your rule was not checked."
        } else {
            "No messages were lost."
        };
        Ok(self.screen.say(verdict)?)
    }
}

/// Starts the consumer for each route and waits until all have subscribed.
async fn start_consumers(site: &DemoSite, queue: &str, ledger: &Arc<Mutex<DemoLedger>>) -> anyhow::Result<JoinSet<()>> {
    let [first, second, cloud] = [FIRST, SECOND, CLOUD].map(|index| site.brokers[index].port);
    let mut tasks = JoinSet::new();

    for (name, route, filter, ports) in [
        ("worker", DemoRoute::Worker, format!("$ack/+/$queue/{queue}"), vec![second, first]),
        ("historian", DemoRoute::Historian, format!("$share/historian/$log/{LOG}"), vec![first, second]),
        ("cloud-app", DemoRoute::Cloud, "#".to_owned(), vec![cloud]),
    ] {
        let (sender, subscribed) = oneshot::channel();
        tasks.spawn(DemoConsumer { name, route, filter, ports }.run(Arc::clone(ledger), sender));
        timeout(START_TIMEOUT, subscribed)
            .await
            .with_context(|| format!("client {name:?} timed out while subscribing"))??;
    }
    Ok(tasks)
}
