//! One run of the demo: the start, the outages, and the last count.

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
    clients::{Consumer, run_device},
    ledger::{Ledger, Route},
    plant::Plant,
    screen::Screen,
    site::{CLOUD, FIRST, LOG, SECOND, START_TIMEOUT, Site},
};

const TICK: Duration = Duration::from_millis(250);
/// Length of an outage: enough for its alarm to appear.
const OUTAGE: Duration = Duration::from_secs(20);
/// Time without an arrival after which the last count gives up.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const KEYS: &str = "Kill or start: 1, 2 a node, u the uplink.  d: dashboard link.  q: quit";

pub(crate) struct Show {
    devices: JoinSet<()>,
    _consumers: JoinSet<()>,
    site: Site,
    screen: Screen,
    ledger: Arc<Mutex<Ledger>>,
    /// Text of the rule's file at the last look.
    rule: String,
    duration: Option<Duration>,
    is_manual: bool,
}

impl Show {
    pub(crate) async fn start(plant: Plant, duration: Option<Duration>, is_manual: bool) -> anyhow::Result<Self> {
        let mut screen = Screen::open()?;
        screen.say("Starting two nodes in a cluster, and a cloud broker behind their bridge ...")?;
        screen.say(&plant.summary())?;
        let site = Site::start(&plant).await?;
        let ledger = Arc::default();
        let consumers = start_consumers(&site, plant.queue, &ledger).await?;
        let mut devices = JoinSet::new();
        let mut ports = vec![site.brokers[FIRST].port, site.brokers[SECOND].port];
        for device in plant.devices {
            devices.spawn(run_device(device, ports.clone(), Arc::clone(&ledger)));
            ports.rotate_left(1);
        }
        let rule = plant.rule.to_owned();
        let mut show = Self { devices, _consumers: consumers, site, screen, ledger, rule, duration, is_manual };
        show.introduce().await?;
        Ok(show)
    }

    pub(crate) async fn run(mut self) -> anyhow::Result<()> {
        let begun = Instant::now();
        // Even a short run has an outage of each kind. The first node stays, because it serves the dashboard.
        let outage = self.duration.map_or(OUTAGE, |duration| (duration / 5).clamp(Duration::from_secs(1), OUTAGE));
        let mut victims = [SECOND, CLOUD];
        let mut next_outage = begun + outage;
        let breaks_by_itself = !self.is_manual && (self.duration.is_some() || !self.screen.has_keys());
        while self.duration.is_none_or(|duration| begun.elapsed() < duration) {
            if breaks_by_itself && Instant::now() >= next_outage {
                self.kill(victims[0])?;
                victims.rotate_left(1);
                next_outage = Instant::now() + 2 * outage;
            }
            self.tend_brokers((!self.is_manual).then_some(outage))?;
            self.notice_edit().await?;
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

    async fn introduce(&mut self) -> anyhow::Result<()> {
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
            format!("           (`{program} sub` and `pub` take the same options)"),
            format!("Status     {program} status -p {port}"),
            format!("Edit       {}", self.site.rule_file.display()),
        ]);
        self.screen.say(&lines.join("\n"))?;
        self.print_link().await
    }

    async fn print_link(&mut self) -> anyhow::Result<()> {
        let link = self.site.run(self.site.live_node(), "dashboard").await.unwrap_or_else(|error| error.to_string());
        Ok(self.screen.say(&format!("Dashboard  {link}"))?)
    }

    fn toggle(&mut self, index: usize) -> anyhow::Result<()> {
        if self.site.brokers[index].pid().is_some() { self.kill(index) } else { self.restart(index) }
    }

    fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        self.site.kill(index);
        let effect =
            if index == CLOUD { "the bridge keeps its messages" } else { "the other node takes over in seconds" };
        Ok(self.screen.say(&format!("kill -9 {}: {effect}", self.site.brokers[index].name))?)
    }

    fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        self.site.spawn(index)?;
        let broker = &self.site.brokers[index];
        Ok(self.screen.say(&format!("{} starts again, pid {}", broker.name, broker.pid().unwrap_or_default()))?)
    }

    /// Reports the brokers that somebody else has ended, and restarts those that have been down for `outage`.
    fn tend_brokers(&mut self, outage: Option<Duration>) -> anyhow::Result<()> {
        for index in 0..self.site.brokers.len() {
            let has_died = self.site.has_died(index);
            let broker = &self.site.brokers[index];
            if has_died {
                self.screen.say(&format!("{} has ended: see {}", broker.name, broker.log_file().display()))?;
            }
            if broker.down_since.zip(outage).is_some_and(|(since, outage)| since.elapsed() >= outage) {
                self.restart(index)?;
            }
        }
        Ok(())
    }

    /// Tells the visitor whether an edit of the rule is sound.
    async fn notice_edit(&mut self) -> anyhow::Result<()> {
        let rule = fs::read_to_string(&self.site.rule_file).unwrap_or_default();
        if rule == self.rule {
            return Ok(());
        }
        self.rule = rule;
        let reloaded = self.site.run(self.site.live_node(), "rule reload").await;
        // An error that names the file is one in the script, and the nodes keep their rule.
        let is_rejected = reloaded.as_ref().is_err_and(|error| error.to_string().contains(".rhai:"));
        self.ledger.lock().has_own_rule |= !is_rejected;
        let news = match reloaded {
            Ok(_) if self.rule.trim().is_empty() => "There is no rule any more".to_owned(),
            Ok(_) => "Your rule is active".to_owned(),
            Err(error) => format!("Your rule is not active:\n{error}"),
        };
        Ok(self.screen.say(&news)?)
    }

    /// Stops the devices, and waits with all brokers running for as long as messages arrive.
    async fn count(mut self) -> anyhow::Result<()> {
        self.screen.say("The devices stop, and the last messages arrive ...")?;
        self.ledger.lock().is_closing = true;
        // A device without a broker is stopped in the middle of its message.
        let _ = timeout(Duration::from_secs(3), std::mem::take(&mut self.devices).join_all()).await;
        let mut missing = usize::MAX;
        let mut arrived_at = Instant::now();
        while missing > 0 && arrived_at.elapsed() < SETTLE_TIMEOUT {
            self.tend_brokers(Some(Duration::from_secs(1)))?;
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
            "{} deliveries of acknowledged messages are missing, after {SETTLE_TIMEOUT:?} of waiting",
            ledger.missing()
        );
        ensure!(!ledger.is_empty(), "the brokers have acknowledged no message");
        let verdict = if ledger.has_own_rule {
            "The log and the bridge lost nothing. The ledger cannot check your own rule."
        } else {
            "Nothing was lost."
        };
        Ok(self.screen.say(verdict)?)
    }
}

/// Starts the clients at the ends of the routes, and waits until they have subscribed.
async fn start_consumers(site: &Site, queue: &str, ledger: &Arc<Mutex<Ledger>>) -> anyhow::Result<JoinSet<()>> {
    let [first, second, cloud] = [FIRST, SECOND, CLOUD].map(|index| site.brokers[index].port);
    let mut tasks = JoinSet::new();

    for (name, route, filter, ports) in [
        ("worker", Route::Worker, format!("$ack/+/$queue/{queue}"), vec![second, first]),
        ("historian", Route::Historian, format!("$share/historian/$log/{LOG}"), vec![first, second]),
        ("cloud-app", Route::Cloud, "#".to_owned(), vec![cloud]),
    ] {
        let (sender, subscribed) = oneshot::channel();
        tasks.spawn(Consumer { name, route, filter, ports }.run(Arc::clone(ledger), sender));
        timeout(START_TIMEOUT, subscribed)
            .await
            .with_context(|| format!("the client {name} could not subscribe"))??;
    }
    Ok(tasks)
}
