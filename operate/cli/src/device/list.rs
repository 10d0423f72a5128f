//! `primer device ls`.

use std::time::Duration;

use clap::Args;
use primer_diagnostic::Diagnostic;
use primer_registry::{commands::ListDevices, status::DevicePage};

use super::show;
use crate::{
    control::{self, ControlConnection, TargetArgs},
    report, units,
};

/// Maximum number of devices in one answer of the broker.
const PAGE_MAX: usize = 1_000;

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ListDevicesArgs {
    /// Only list devices whose ID matches this pattern, with * as a wildcard.
    pattern: Option<String>,
    /// Only list online devices.
    #[arg(long)]
    online: bool,
    /// Only list offline devices.
    #[arg(long, conflicts_with = "online")]
    offline: bool,
    /// Only list registered devices.
    #[arg(long)]
    registered: bool,
    /// Only list devices that are pending approval.
    #[arg(long)]
    pending: bool,
    /// Only list members of this group.
    #[arg(long)]
    group: Option<String>,
    /// Only list devices that have this tag, optionally with this value.
    #[arg(long, value_name = "NAME[=VALUE]")]
    tag: Option<String>,
    /// Only list devices seen within this period, such as 1h.
    #[arg(long, value_name = "TIME", value_parser = units::time)]
    since: Option<Duration>,
    /// Only list devices not seen within this period.
    #[arg(long, value_name = "TIME", value_parser = units::time)]
    silent: Option<Duration>,
    /// Maximum number of devices to list.
    #[arg(long, value_name = "N", default_value = "1000", value_parser = clap::value_parser!(u32).range(1..))]
    max: u32,
    /// List all devices, without a limit.
    #[arg(long, conflicts_with = "max")]
    all: bool,
    #[command(flatten)]
    target: TargetArgs,
}

impl ListDevicesArgs {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let mut request = ListDevices {
            r#match: self.pattern.clone(),
            online: (self.online || self.offline).then_some(self.online),
            registered: self.registered.then_some(true),
            pending: Some(self.pending),
            group: self.group.clone(),
            tag: self.tag.clone(),
            seen_within_s: self.since.map(|time| time.as_secs()),
            silent_for_s: self.silent.map(|time| time.as_secs()),
            after: None,
            max: None,
        };
        let mut control = ControlConnection::open(&self.target)?;
        let mut all = DevicePage::default();
        let wanted = if self.all { usize::MAX } else { self.max as usize };
        loop {
            request.after = all.next.take();
            request.max = Some(PAGE_MAX.min(wanted - all.devices.len()));
            let page = control.call(&request)?;
            all.devices.extend(page.devices);
            all.next = page.next;
            if all.next.is_none() || all.devices.len() >= wanted {
                break;
            }
        }
        control.end()?;
        let text = if self.target.json { serde_json::to_string(&all)? + "\n" } else { show::list(&all.devices) };
        control::write(text.as_bytes())?;
        if all.next.is_some() {
            report::note(
                Diagnostic::new(format!("showing the first {wanted} devices"))
                    .with_hint("use `--all` to list all devices"),
            );
        }
        Ok(())
    }
}
