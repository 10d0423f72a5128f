//! `primer pub`, `sub` and `rr`: the clients of `primer-client`, connected like every other command.

use clap::Args;
use primer_client::{Broker, Failure, Tool};

use crate::{context::blame, control::Target};

/// Options of a client. `--key` is mosquitto's name for `--cert-key`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true, args_override_self = true, mut_arg("cert_key", |key| key.visible_alias("key")))]
pub(crate) struct Client<T: Args> {
    #[command(flatten)]
    options: T,
    #[command(flatten)]
    target: Target,
}

impl<T: Args> Client<T> {
    pub(crate) fn run(self, tool: fn(T) -> Tool) -> anyhow::Result<()> {
        let tool = tool(self.options);
        // The login of a context must not go to the broker of a URL.
        let (connection, context) =
            if tool.has_url() { (self.target.given, None) } else { self.target.connection()? };
        let broker =
            Broker { server: connection.server(), username: connection.username, password: connection.password };
        primer_client::run(&tool, broker, self.target.json).map_err(|failure| match (&failure, context) {
            (Failure::Link(_) | Failure::Refused { .. }, Some(name)) => blame(&name, failure.into()),
            _ => failure.into(),
        })
    }
}
