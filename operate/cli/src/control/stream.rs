//! A blocking byte stream to a broker, for commands: TCP or a Unix socket, with or without TLS.

use std::{
    io::{self, ErrorKind},
    time::Duration,
};

use anyhow::Context;
use primer_diagnostic::Diagnostic;
use primer_dial::{LinkError, Server, tls};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    runtime::Runtime,
    time::timeout,
};

use super::ConnectionArgs;
use crate::{operator_socket, system_service};

const HOST: &str = "127.0.0.1";

/// An open connection, and the runtime that drives its IO.
pub(super) struct BlockingStream {
    runtime: Runtime,
    stream: primer_dial::DialedStream,
}

/// How the broker was reached.
pub(super) struct BrokerRoute {
    pub(super) address: String,
    /// False for the operator socket.
    pub(super) needs_login: bool,
}

impl BlockingStream {
    /// Connects, and returns the stream and the route that it took.
    pub(super) fn open(connection: &ConnectionArgs) -> anyhow::Result<(Self, BrokerRoute)> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("failed to start async runtime")?;
        let mut server = connection.server();
        for path in operator_socket::candidates(connection.port).into_iter().filter(|_| connection.prefers_socket()) {
            let socket = Server { unix: Some(path), ..Server::default() };
            if let Ok(stream) = runtime.block_on(primer_dial::open(&socket, None)) {
                return Ok((Self { runtime, stream }, BrokerRoute { address: socket.place(), needs_login: false }));
            }
        }
        server.host.get_or_insert_with(|| HOST.to_owned());
        let config = tls::config(&server).map_err(explain)?;
        let stream = runtime.block_on(primer_dial::open(&server, config.as_ref())).map_err(explain)?;
        Ok((Self { runtime, stream }, BrokerRoute { address: server.place(), needs_login: true }))
    }

    /// Reads into `bytes`. Fails with [`ErrorKind::TimedOut`] if nothing arrives in time.
    pub(super) fn read(&mut self, bytes: &mut [u8], max_wait: Duration) -> io::Result<usize> {
        let stream = &mut self.stream;
        let read = async { timeout(max_wait, stream.read(bytes)).await };
        self.runtime.block_on(read).unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
    }

    pub(super) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let stream = &mut self.stream;
        self.runtime.block_on(async {
            stream.write_all(bytes).await?;
            stream.flush().await
        })
    }
}

/// Describes a failed connection, using this CLI's names for the options.
fn explain(error: LinkError) -> Diagnostic {
    let start = system_service::broker_start_command();
    let own_hint = match error {
        LinkError::Refused { .. } => {
            Some(format!("start the broker with `{start}`, or specify its address with `-h` and `-p`"))
        }
        LinkError::Name { .. } => Some("check the hostname passed to `-h`".to_owned()),
        _ => None,
    };
    let Diagnostic { message, hint } = error.into();
    let rename = |text: String| text.replace("--key", "--cert-key");
    Diagnostic { message: rename(message), hint: own_hint.or_else(|| hint.map(rename)) }
}
