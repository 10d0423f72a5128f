//! Command-line MQTT clients: `primer pub`, `sub` and `rr`. They support the common options of mosquitto's clients.
//!
//! - `arguments` defines the clap options, and `options` validates them.
//! - `client` moves bytes between a session and its connection, keeps the connection alive, and reconnects.
//! - `publish`, `subscribe` and `request` implement the three commands; `format` prints messages.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod arguments;
mod client;
mod failure;
mod format;
mod limits;
mod options;
mod printer;
mod property;
mod publish;
mod request;
mod source;
mod subscribe;

use primer_diagnostic::Diagnostic;
use primer_dial::Server;

pub use self::{
    arguments::{PubArgs, RequestArgs, SubArgs, Tool},
    failure::ClientError,
};
use crate::options::ClientOptions;

/// The broker to connect to, and the credentials to use.
#[derive(Debug)]
pub struct BrokerLogin {
    /// Address and TLS options.
    pub server: Server,
    /// User name.
    pub username: Option<String>,
    /// Password.
    pub password: Option<String>,
}

/// Runs a client to completion. If `is_json` is set, messages are printed as JSON objects.
///
/// # Errors
/// Returns an error if the options conflict or the client fails.
pub fn run(tool: &Tool, broker: BrokerLogin, is_json: bool) -> Result<(), ClientError> {
    let options = ClientOptions::new(tool, broker, is_json).map_err(ClientError::Options)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = match tool {
        Tool::Publish(arguments) => runtime.block_on(publish::run(&options, arguments)),
        Tool::Subscribe(arguments) => runtime.block_on(subscribe::run(&options, arguments)),
        Tool::Request(arguments) => runtime.block_on(request::run(&options, arguments)),
    };
    // A thread may still be blocked on standard input; it ends when the process exits.
    runtime.shutdown_background();
    result
}

/// Prints a warning and its hint on stderr, unless `--quiet` is set.
fn print_warning(options: &ClientOptions, warning: impl Into<Diagnostic>) {
    if !options.quiet {
        let Diagnostic { message, hint } = warning.into();
        eprintln!("warning: {message}{}", hint.map(|hint| format!("\nhint: {hint}")).unwrap_or_default());
    }
}
