//! `primer device create` and `update`.

use std::{collections::BTreeMap, io, path::PathBuf};

use anyhow::Context;
use clap::Args;
use primer_broker::commands::access::GetPermissions;
use primer_diagnostic::Diagnostic;
use primer_registry::{
    commands::{AddDevices, AddedDevices, UpdateDevice},
    status::DeviceSecret,
};

use super::DeviceIdArgs;
use crate::{
    control::{self, ControlConnection, TargetArgs},
    report,
};

/// Number of devices in one command. The secrets of each command are printed before the next one.
const BATCH: usize = 1_000;

#[derive(Debug, Args)]
struct Labels {
    /// ACL group. Can be repeated. Replaces the current groups; use "" to remove them all.
    #[arg(long = "group", value_name = "NAME")]
    groups: Vec<String>,
    /// Tag to set on the device. Can be repeated. Use NAME= to remove a tag.
    #[arg(long = "tag", value_name = "NAME=VALUE")]
    tags: Vec<String>,
    /// Username of the device, if different from its ID.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Do not issue a secret. The device authenticates with a certificate, password or token instead.
    #[arg(long)]
    no_secret: bool,
}

impl Labels {
    fn tags(&self) -> anyhow::Result<BTreeMap<String, Option<String>>> {
        let mut tags = BTreeMap::new();
        for tag in &self.tags {
            let (name, value) =
                tag.split_once('=').with_context(|| format!("tag must have the form NAME=VALUE, got {tag:?}"))?;
            tags.insert(name.to_owned(), (!value.is_empty()).then(|| value.to_owned()));
        }
        Ok(tags)
    }

    fn groups(&self) -> Option<Vec<String>> {
        (!self.groups.is_empty()).then(|| self.groups.iter().filter(|group| !group.is_empty()).cloned().collect())
    }
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct AddDevicesArgs {
    /// Device IDs (MQTT client IDs).
    #[arg(value_name = "ID", required_unless_present = "file")]
    ids: Vec<String>,
    /// Read IDs from a file, one per line, or from standard input with `-`.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    labels: Labels,
    #[command(flatten)]
    target: TargetArgs,
}

impl AddDevicesArgs {
    pub(super) fn run(mut self) -> anyhow::Result<()> {
        if let Some(path) = &self.file {
            let text =
                if path.as_os_str() == "-" { io::read_to_string(io::stdin()) } else { std::fs::read_to_string(path) };
            let text = text.with_context(|| format!("failed to read {}", path.display()))?;
            self.ids.extend(text.lines().map(str::trim).filter(|id| !id.is_empty()).map(str::to_owned));
        }
        let mut request = AddDevices {
            ids: Vec::new(),
            user: self.labels.user.clone(),
            groups: self.labels.groups(),
            tags: Some(self.labels.tags()?),
            secret: self.labels.no_secret.then_some(false),
        };
        let mut control = ControlConnection::open(&self.target)?;
        let mut added: Vec<DeviceSecret> = Vec::new();
        let result = self.ids.chunks(BATCH).try_for_each(|ids| {
            request.ids = ids.to_vec();
            let new = control.call(&request)?.devices;
            if !self.target.json {
                control::write(new.iter().map(line).collect::<String>().as_bytes())?;
            }
            added.extend(new);
            anyhow::Ok(())
        });
        let count = added.len();
        if let Some(first) = added.first().filter(|_| !self.target.json) {
            warn_if_no_permissions(&mut control, &first.id);
        }
        // An error must not cause the secrets from earlier batches to be lost.
        if result.is_ok() || count > 0 {
            control::print(&self.target, &AddedDevices { devices: added }, |_| String::new())?;
        }
        match result {
            Err(error) if count > 0 => Err(error.context(format!("only the first {count} devices were registered"))),
            result => result.and_then(|()| control.end()),
        }
    }
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct UpdateDeviceArgs {
    #[command(flatten)]
    labels: Labels,
    /// Generate a new secret and print it.
    #[arg(long, conflicts_with = "no_secret")]
    new_secret: bool,
    #[command(flatten)]
    device: DeviceIdArgs,
}

impl UpdateDeviceArgs {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let DeviceIdArgs { id, target } = &self.device;
        let request = UpdateDevice {
            id: id.clone(),
            user: self.labels.user.clone(),
            groups: self.labels.groups(),
            tags: Some(self.labels.tags()?),
            secret: (self.new_secret || self.labels.no_secret).then_some(self.new_secret),
        };
        control::show(target, &request, |changed| match changed.secret {
            Some(_) => line(changed),
            None => format!("updated device {id:?}\n"),
        })
    }
}

/// Returns the identifier and the secret, with a tab between them.
fn line(DeviceSecret { id, secret }: &DeviceSecret) -> String {
    secret.as_ref().map_or_else(|| format!("{id}\n"), |secret| format!("{id}\t{secret}\n"))
}

fn warn_if_no_permissions(control: &mut ControlConnection, id: &str) {
    // A caller who can manage devices but not users gets no warning.
    let permissions = control.call(&GetPermissions { user: Some(id.to_owned()), topic: None });
    if permissions.is_ok_and(|permissions| permissions.denies_all) {
        report::warning(
            Diagnostic::new(format!("device {id:?} has no permissions yet"))
                .with_hint("grant access with `primer acl create --user NAME readwrite TOPIC`, or use `--group`"),
        );
    }
}
