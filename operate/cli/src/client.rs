//! `primer client`: manage a running broker's MQTT clients, whether connected or offline with a session.

use clap::{Args, Subcommand};
use primer_broker::access::COMMAND_LINE_PREFIX;
use primer_inspect::commands::{AskWhy, Disconnect, GetOverview};
use serde_json::json;

use crate::{
    control::{self, NodeScope, TargetArgs},
    inspect::{top_pages, why},
};

/// Commands of `primer client`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClientCommand {
    /// List clients with their message rates and backlogs.
    Ls(ListClientsArgs),
    /// Show a client's state and anything that is blocking delivery to it.
    Show(ClientIdArgs),
    /// Disconnect a client without deleting its session.
    Disconnect(ClientIdArgs),
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ListClientsArgs {
    /// Only show clients whose ID contains this string.
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    /// Maximum number of clients to list (1 to 1000).
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100)]
    count: usize,
    #[command(flatten)]
    scope: NodeScope,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ClientIdArgs {
    /// Client ID.
    client: String,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(command: ClientCommand) -> anyhow::Result<()> {
    match command {
        ClientCommand::Ls(ListClientsArgs { filter, count, scope: NodeScope { node, target } }) => {
            let sort = Some(serde_json::from_value("name".into())?);
            let mut all = control::call(&target, &GetOverview { sort, filter, limit: Some(count), node })?;
            let more = if all.clients.len() == count {
                "\nthe list may be truncated; use --count or --filter to see other clients\n"
            } else {
                ""
            };
            all.clients.retain(|client| !client.id.starts_with(COMMAND_LINE_PREFIX));
            let text = format!("{}{more}{}", top_pages::clients(&all), control::missing_nodes(&all.missing));
            control::print(&target, &json!({"clients": all.clients, "missing": all.missing}), |_| text)
        }
        ClientCommand::Show(ClientIdArgs { client, target }) => {
            let request = AskWhy { client, topic: None, publish: None };
            control::show(&target, &request, |answer| why::text(None, answer))
        }
        ClientCommand::Disconnect(ClientIdArgs { client, target }) => {
            let request = Disconnect { client };
            control::show(&target, &request, |_| format!("disconnected client {:?}\n", request.client))
        }
    }
}
