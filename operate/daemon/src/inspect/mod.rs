//! Commands that look into a running broker. Texts of clients reach the terminal only with escaped control characters.

pub(crate) mod audit;
mod pages;
pub(crate) mod top;
pub(crate) mod trace;
pub(crate) mod why;

use anyhow::Context;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::control::{Channel, Control};

const CHANNEL: Channel = Channel { name: "broker", about: "clients" };

/// Sends a command without its null fields, and reads the answer.
fn ask<T: DeserializeOwned>(control: &mut Control, command: &str, mut fields: Value) -> anyhow::Result<T> {
    fields.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
    serde_json::from_value(control.ask(command, &fields)?)
        .context("cannot read the answer: use the broker's version of `primer`")
}
