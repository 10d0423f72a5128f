//! The `$CONTROL/http/v1` commands: sign-in links and API keys.

use std::sync::{Arc, Weak};

use primer::frontend::command::{self, CommandContext, CommandError, CommandRouter};
use serde::{Deserialize, Serialize};

use super::keys::{self, KeyRow};
use crate::{app::App, options::Role};

pub(crate) const HANDLER: &str = "http";

primer::frontend::command::commands! {
    handler HANDLER;
    Changes "createLink": CreateLink => SignInLink;
    Changes "createKey": CreateKey => CreatedKey;
    Changes "deleteKey": DeleteKey => DeletedKey;
    Reads "listKeys": ListKeys => KeyList;
}

/// Creates a link that signs in once.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateLink {
    /// Role of the person who opens the link.
    pub role: Role,
}

/// Link that signs in once.
#[derive(Debug, Serialize, Deserialize)]
pub struct SignInLink {
    /// URL.
    pub link: String,
}

/// Creates an API key that is valid on all nodes.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateKey {
    /// Key name: 1 to 64 letters, digits, hyphens or underscores.
    pub name: String,
    /// Role granted to the key.
    pub role: Role,
}

/// New API key.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CreatedKey {
    /// Name and role.
    #[serde(flatten)]
    pub key: KeyRow,
    /// Password for Basic authentication. It cannot be retrieved later.
    pub secret: String,
    /// Whether the key was saved to disk.
    pub is_durable: bool,
}

/// Deletes an API key at all nodes.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteKey {
    /// Name of the key.
    pub name: String,
}

/// Deleted API key.
#[derive(Debug, Serialize, Deserialize)]
pub struct DeletedKey {
    /// Name of the key.
    pub name: String,
    /// True if the deletion is on the disk.
    pub is_durable: bool,
}

/// Lists the API keys.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListKeys {}

/// All API keys.
#[derive(Debug, Serialize, Deserialize)]
pub struct KeyList {
    /// Generated keys, and then the keys of the file.
    pub keys: Vec<KeyRow>,
}

pub(crate) fn router(app: Weak<App>) -> CommandRouter<Arc<App>> {
    CommandRouter::new(move || app.upgrade()).on_with_context(create_link).on(create_key).on(delete_key).on(list_keys)
}

async fn create_link(app: Arc<App>, request: CreateLink, context: CommandContext) -> Result<SignInLink, CommandError> {
    Ok(SignInLink { link: app.sign_in_link(request.role, context.caller) })
}

async fn create_key(app: Arc<App>, CreateKey { name, role }: CreateKey) -> Result<CreatedKey, CommandError> {
    let node = app.console.node();
    let secret = keys::add(node, &app.policy.read().keys, &name, role)?;
    command::stored(node).await?;
    let key = KeyRow { name, role, is_from_file: false };
    Ok(CreatedKey { key, secret, is_durable: node.backend().storage().is_some() })
}

async fn delete_key(app: Arc<App>, DeleteKey { name }: DeleteKey) -> Result<DeletedKey, CommandError> {
    let node = app.console.node();
    keys::remove(node, &app.policy.read().keys, &name)?;
    command::stored(node).await?;
    Ok(DeletedKey { name, is_durable: node.backend().storage().is_some() })
}

async fn list_keys(app: Arc<App>, _: ListKeys) -> Result<KeyList, CommandError> {
    Ok(KeyList { keys: keys::all(app.console.node(), &app.policy.read().keys) })
}
