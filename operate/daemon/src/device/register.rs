//! `primer device add` and `update`.

use std::{io, path::PathBuf};

use anyhow::{Context, bail};
use clap::Args;
use primer_fleet::status::DeviceSecret;
use serde_json::{Map, Value, json};

use super::{CONTROL, Named};
use crate::control::{self, Control, Target, read};

/// Number of devices in one command. The secrets of each command are printed before the next one.
const BATCH: usize = 1_000;

#[derive(Debug, Args)]
struct Labels {
    /// Group of the ACL file; may be repeated. Replaces the present groups, and "" removes them.
    #[arg(long = "group", value_name = "NAME")]
    groups: Vec<String>,
    /// Note about the device; may be repeated. NAME= removes the tag.
    #[arg(long = "tag", value_name = "NAME=VALUE")]
    tags: Vec<String>,
    /// User name of the device, if it is not the identifier.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Give the device no secret: it proves its user name by a certificate, a password or a token.
    #[arg(long)]
    no_secret: bool,
}

impl Labels {
    fn fields(&self) -> anyhow::Result<Value> {
        let mut tags = Map::new();
        for tag in &self.tags {
            let (name, value) = tag.split_once('=').with_context(|| format!("the tag {tag:?} is not NAME=VALUE"))?;
            tags.insert(name.to_owned(), json!(Some(value).filter(|value| !value.is_empty())));
        }
        let groups: Vec<&String> = self.groups.iter().filter(|group| !group.is_empty()).collect();
        let groups = (!self.groups.is_empty()).then_some(groups);
        Ok(json!({"groups": groups, "tags": tags, "user": self.user, "secret": self.no_secret.then_some(false)}))
    }
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Add {
    /// Client identifiers of the devices.
    #[arg(value_name = "ID", required_unless_present = "file")]
    ids: Vec<String>,
    /// File with one identifier per line; - for standard input.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    labels: Labels,
    #[command(flatten)]
    target: Target,
}

impl Add {
    pub(super) fn run(mut self) -> anyhow::Result<()> {
        if let Some(path) = &self.file {
            let text =
                if path.as_os_str() == "-" { io::read_to_string(io::stdin()) } else { std::fs::read_to_string(path) };
            let text = text.with_context(|| format!("cannot read {}", path.display()))?;
            self.ids.extend(text.lines().map(str::trim).filter(|id| !id.is_empty()).map(str::to_owned));
        }
        let mut fields = self.labels.fields()?;
        let mut control = Control::connect(&self.target, &CONTROL)?;
        let mut added: Vec<DeviceSecret> = Vec::new();
        let result = self.ids.chunks(BATCH).try_for_each(|ids| {
            fields["ids"] = json!(ids);
            let new: Vec<DeviceSecret> = read(&control.ask("addDevices", &fields)?["devices"])?;
            if !self.target.json {
                control::write(new.iter().map(line).collect::<String>().as_bytes())?;
            }
            added.extend(new);
            anyhow::Ok(())
        });
        // The secrets of the earlier batches must not be lost with an error.
        if self.target.json && (result.is_ok() || !added.is_empty()) {
            control::write(format!("{}\n", json!({"devices": added})).as_bytes())?;
        }
        match result {
            Err(error) if !added.is_empty() => bail!("only the first {} devices were added: {error:#}", added.len()),
            result => result.and_then(|()| control.end()),
        }
    }
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Update {
    #[command(flatten)]
    labels: Labels,
    /// Replace the secret, and print the new one.
    #[arg(long, conflicts_with = "no_secret")]
    new_secret: bool,
    #[command(flatten)]
    device: Named,
}

impl Update {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let mut fields = self.labels.fields()?;
        let Named { id, target } = &self.device;
        fields["id"] = json!(id);
        if self.new_secret {
            fields["secret"] = json!(true);
        }
        control::tell(target, &CONTROL, "updateDevice", &fields, |data| match read::<DeviceSecret>(data) {
            Ok(changed) if changed.secret.is_some() => line(&changed),
            _ => format!("the device {id:?} is changed\n"),
        })
    }
}

/// Returns the identifier and the secret, with a tab between them.
fn line(DeviceSecret { id, secret }: &DeviceSecret) -> String {
    secret.as_ref().map_or_else(|| format!("{id}\n"), |secret| format!("{id}\t{secret}\n"))
}
