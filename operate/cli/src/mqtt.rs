//! `primer pub`, `sub` and `rr`: the `primer-client` tools, using the same connection options as every other command.

use clap::Args;
use primer_client::{BrokerLogin, ClientError, Tool};

use crate::{context::add_context_to_error, control::TargetArgs};

/// Options of a client. `--key` is mosquitto's name for `--cert-key`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true, args_override_self = true, mut_arg("cert_key", |key| key.visible_alias("key")))]
pub(crate) struct MqttClientArgs<T: Args> {
    #[command(flatten)]
    options: T,
    #[command(flatten)]
    target: TargetArgs,
}

impl<T: Args> MqttClientArgs<T> {
    pub(crate) fn run(self, tool: fn(T) -> Tool) -> anyhow::Result<()> {
        let tool = tool(self.options);
        // Never send a context's credentials to a broker specified by URL.
        let (connection, context) =
            if tool.has_url() { (self.target.given, None) } else { self.target.connection()? };
        let broker =
            BrokerLogin { server: connection.server(), username: connection.username, password: connection.password };
        primer_client::run(&tool, broker, self.target.json).map_err(|failure| match (&failure, context) {
            (ClientError::Link(_) | ClientError::Refused { .. }, Some(name)) => {
                add_context_to_error(&name, failure.into())
            }
            _ => failure.into(),
        })
    }
}
