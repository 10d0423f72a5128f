//! Blocking byte stream to a broker, for commands: TCP or a Unix socket, with or without TLS.

use std::{
    io::{self, ErrorKind},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context, anyhow};
use primer_dial::{LinkError, Server, Tls, tls};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    runtime::Runtime,
    time::timeout,
};

use super::Target;
use crate::operators;

const HOST: &str = "127.0.0.1";

/// An open connection, and the runtime that drives its IO.
pub(super) struct Link {
    runtime: Runtime,
    stream: primer_dial::Link,
}

impl Link {
    /// Connects. Returns the link and the address of the broker.
    pub(super) fn open(target: &Target) -> anyhow::Result<(Self, String)> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("the runtime")?;
        let mut server = server(target);
        let is_operator =
            target.host.is_none() && target.username.is_none() && target.unix.is_none() && !server.is_tls();
        for path in operators::candidates(target.port).into_iter().filter(|_| is_operator) {
            let socket = Server { unix: Some(path), ..Server::default() };
            if let Ok(stream) = runtime.block_on(primer_dial::open(&socket, None)) {
                return Ok((Self { runtime, stream }, socket.place()));
            }
        }
        server.host.get_or_insert_with(|| HOST.to_owned());
        let config = tls::config(&server).map_err(explain)?;
        let stream = runtime.block_on(primer_dial::open(&server, config.as_ref())).map_err(explain)?;
        Ok((Self { runtime, stream }, server.place()))
    }

    /// Reads into `bytes`. Fails with [`ErrorKind::TimedOut`] when nothing arrives in time.
    pub(super) fn read(&mut self, bytes: &mut [u8], patience: Duration) -> io::Result<usize> {
        let stream = &mut self.stream;
        let read = async { timeout(patience, stream.read(bytes)).await };
        self.runtime.block_on(read).unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
    }

    /// Writes all bytes.
    pub(super) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let stream = &mut self.stream;
        self.runtime.block_on(async {
            stream.write_all(bytes).await?;
            stream.flush().await
        })
    }
}

fn server(target: &Target) -> Server {
    let file = |file: &Option<PathBuf>| file.clone();
    Server {
        host: target.host.clone(),
        port: target.port,
        unix: target.unix.clone(),
        tls: Tls {
            cafile: file(&target.tls.cafile),
            capath: file(&target.tls.capath),
            os_certs: target.tls.tls_use_os_certs,
            cert: file(&target.tls.cert),
            key: file(&target.tls.cert_key),
            insecure: target.tls.insecure,
            ..Tls::default()
        },
        ..Server::default()
    }
}

/// Describes a failed connection with the names of the options of `primer queue` and `primer rules`.
fn explain(error: LinkError) -> anyhow::Error {
    match error {
        LinkError::Refused { place, why } => anyhow!(
            "no broker at {place}: {why}. Is it running? `primer serve` starts one here; -h and -p name another"
        ),
        LinkError::Unix { path, why } => {
            anyhow!("no broker at {}, or none that this user may reach: {why}", path.display())
        }
        other => anyhow!("{}", other.to_string().replace("--key", "--cert-key")),
    }
}
