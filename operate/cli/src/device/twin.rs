//! `primer device twin`.

use anyhow::bail;
use clap::Args;
use primer_registry::{
    commands::{DeleteTwin, GetTwin, UpdateTwin},
    status::TwinAnswer,
};
use serde_json::{Map, Value, json};

use super::DeviceIdArgs;
use crate::control::{self, text};

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Twin {
    /// Name of the shadow [default: the classic shadow].
    #[arg(long)]
    name: Option<String>,
    /// Merge this JSON object into the desired state. A null value removes its key.
    #[arg(long, value_name = "JSON", value_parser = parse)]
    desired: Option<Value>,
    /// Merge this JSON object into the reported state.
    #[arg(long, value_name = "JSON", value_parser = parse)]
    reported: Option<Value>,
    /// Only update the twin if its current version is N.
    #[arg(long, value_name = "N")]
    if_version: Option<u64>,
    /// Delete the twin.
    #[arg(long, conflicts_with_all = ["desired", "reported", "if_version"])]
    delete: bool,
    #[command(flatten)]
    device: DeviceIdArgs,
}

fn parse(text: &str) -> serde_json::Result<Value> {
    serde_json::from_str(text)
}

impl Twin {
    pub(super) fn run(self) -> anyhow::Result<()> {
        let sections = [("desired", self.desired), ("reported", self.reported)].into_iter();
        let state: Map<String, Value> = sections.filter_map(|(name, part)| Some((name.to_owned(), part?))).collect();
        let DeviceIdArgs { id, target } = self.device;
        let mut document = json!({"state": state});
        self.if_version.into_iter().for_each(|version| document["version"] = json!(version));
        let name = self.name;
        let TwinAnswer { status, body, .. } = match self.delete {
            true => control::call(&target, &DeleteTwin { id, name }),
            false if state.is_empty() => control::call(&target, &GetTwin { id, name }),
            false => control::call(&target, &UpdateTwin { id, name, document: Some(document) }),
        }?;
        if status != 200 {
            bail!("{} ({status})", text(&body["message"]));
        }
        control::print(&target, &body, |body| format!("{body:#}\n"))
    }
}
