//! Commands of `$CONTROL/http/v1`.
//!
//! ```text
//! createLink  role         returns a sign-in link
//! createKey   name, role   returns a new API key with its secret
//! deleteKey   name
//! listKeys
//! ```

use std::sync::Weak;

use primer::face::{Carrying, CommandError, Commands, Fields};
use serde_json::json;

use super::keys;
use crate::{app::App, options::Role};

#[derive(Debug)]
pub(crate) struct HttpCommands(pub(crate) Weak<App>);

impl Commands for HttpCommands {
    fn unaudited(&self) -> &'static [&'static str] {
        &["listKeys"]
    }

    fn carry_out<'c>(&'c self, command: &'c str, mut fields: Fields, _room: usize) -> Carrying<'c> {
        Box::pin(async move {
            let app = self.0.upgrade().ok_or_else(CommandError::stopping)?;
            let node = app.console.node();
            let changed = match command {
                "createLink" => {
                    let role = Role::parse(&fields.text("role")?)?;
                    fields.finish()?;
                    return Ok(json!({"link": app.sign_in_link(role)}));
                }
                "listKeys" => {
                    fields.finish()?;
                    return Ok(json!({"keys": keys::all(node, &app.policy.read().keys)}));
                }
                "createKey" => {
                    let name = fields.text("name")?;
                    let role = Role::parse(&fields.text("role")?)?;
                    fields.finish()?;
                    keys::add(node, &app.policy.read().keys, name, role).map(|key| json!(key))
                }
                "deleteKey" => {
                    let name = fields.text("name")?;
                    fields.finish()?;
                    keys::remove(node, &app.policy.read().keys, &name).map(|()| json!({"name": name}))
                }
                other => {
                    return Err(format!(
                        "there is no command `{other}`: use createLink, createKey, deleteKey or listKeys"
                    )
                    .into());
                }
            };
            let mut data = changed?;
            if !node.sync().await {
                return Err(CommandError::not_stored());
            }
            data["is_kept"] = node.backend().journal().is_some().into();
            Ok(data)
        })
    }
}
