//! Options that specify a broker and credentials, on the command line or in a [context](crate::context).

use std::{env, ops::Not, path::PathBuf};

use clap::Args;
use primer_dial::{ClientTlsOptions, Server};
use serde::{Deserialize, Serialize};

/// Address of a broker, and the login there.
#[derive(Debug, Clone, Default, Args, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ConnectionArgs {
    /// Broker hostname or IP address [default: from the current context, otherwise localhost].
    #[arg(short = 'h', long, env = "PRIMER_HOST", value_parser = host, help_heading = "Broker")]
    pub(crate) host: Option<String>,
    /// Broker port [default: 1883, or 8883 with TLS].
    #[arg(short, long, env = port_variable(), help_heading = "Broker")]
    pub(crate) port: Option<u16>,
    /// Connect to this Unix socket instead of a host and port.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["host", "port"], help_heading = "Broker")]
    pub(crate) unix: Option<PathBuf>,
    /// Username. If omitted, management commands connect to a local broker through its operator socket.
    #[arg(short, long, env = "PRIMER_USERNAME", help_heading = "Broker")]
    pub(crate) username: Option<String>,
    /// Password.
    #[arg(short = 'P', long, env = "PRIMER_PASSWORD", hide_env_values = true, help_heading = "Broker")]
    #[arg(allow_hyphen_values = true)]
    pub(crate) password: Option<String>,
    /// File of trusted CA certificates. Enables TLS.
    #[arg(long, value_name = "FILE", env = "PRIMER_CAFILE", help_heading = "Broker")]
    pub(crate) cafile: Option<PathBuf>,
    /// Directory of trusted CA certificates. Enables TLS.
    #[arg(long, value_name = "DIR", help_heading = "Broker")]
    capath: Option<PathBuf>,
    /// Trust the system's CA certificates. Enables TLS.
    #[arg(long, help_heading = "Broker")]
    #[serde(skip_serializing_if = "Not::not")]
    tls_use_os_certs: bool,
    /// Client certificate file.
    #[arg(long, value_name = "FILE", requires = "cert_key", help_heading = "Broker")]
    cert: Option<PathBuf>,
    /// Private key file for the client certificate.
    #[arg(long, value_name = "FILE", requires = "cert", help_heading = "Broker")]
    cert_key: Option<PathBuf>,
    /// Skip hostname verification of the broker's certificate.
    #[arg(long, help_heading = "Broker")]
    #[serde(skip_serializing_if = "Not::not")]
    insecure: bool,
    /// True for the broker at this machine, which commands manage through its operators' socket if they may.
    #[arg(skip)]
    #[serde(skip_serializing_if = "Not::not")]
    is_local: bool,
}

impl ConnectionArgs {
    /// Returns the connection to the broker that `primer init` has set up at this machine.
    pub(crate) fn to_local_broker(cafile: PathBuf, login: Option<(String, String)>) -> Self {
        let (username, password) = login.unzip();
        let host = Some("127.0.0.1".to_owned());
        Self { host, cafile: Some(cafile), username, password, is_local: true, ..Self::default() }
    }

    /// Marks a connection without a login to this machine as one that commands may manage through the socket.
    pub(crate) fn marked_if_local(self) -> Self {
        let is_loopback = matches!(self.host.as_deref(), Some("localhost" | "127.0.0.1" | "::1"));
        Self { is_local: is_loopback && self.username.is_none(), ..self }
    }

    /// Leaves out an address from the environment. A context that the user names is more specific than that.
    pub(crate) fn without_env_address(self) -> Self {
        let env_equals = |variable, text: &str| env::var(variable).is_ok_and(|value| value == text);
        Self {
            host: self.host.filter(|host| !env_equals("PRIMER_HOST", host)),
            port: self.port.filter(|port| !env_equals("PRIMER_PORT", &port.to_string())),
            ..self
        }
    }

    /// Returns true if the options say where the broker is.
    pub(crate) const fn has_address(&self) -> bool {
        self.host.is_some() || self.port.is_some() || self.unix.is_some()
    }

    /// Returns true if a command should try the operators' socket first.
    pub(crate) fn prefers_socket(&self) -> bool {
        self.is_local
            || self.host.is_none() && self.username.is_none() && self.unix.is_none() && !self.server().is_tls()
    }

    /// Like [`or`](Self::or), but uses the saved credentials only if the address is still that of the saved broker.
    pub(crate) fn merged_with_saved(self, saved: &Self) -> Self {
        let merged = self.clone().or(saved);
        if !self.has_address() || merged.server().place() == saved.server().place() {
            return merged;
        }
        self.or(&Self { username: None, password: None, cert: None, cert_key: None, ..saved.clone() })
    }

    /// Returns these options, and those of `saved` where they are not given.
    pub(crate) fn or(self, saved: &Self) -> Self {
        let saved = saved.clone();
        let has_address = self.has_address();
        // The saved password belongs to the saved user.
        let is_other_user = self.username.is_some() && self.username != saved.username;
        Self {
            is_local: saved.is_local && !has_address && self.username.is_none(),
            host: self.host.or(saved.host.filter(|_| self.unix.is_none())),
            port: self.port.or(saved.port),
            unix: self.unix.or(saved.unix.filter(|_| !has_address)),
            username: self.username.or(saved.username),
            password: self.password.or(saved.password.filter(|_| !is_other_user)),
            cafile: self.cafile.or(saved.cafile),
            capath: self.capath.or(saved.capath),
            tls_use_os_certs: self.tls_use_os_certs || saved.tls_use_os_certs,
            cert: self.cert.or(saved.cert),
            cert_key: self.cert_key.or(saved.cert_key),
            insecure: self.insecure || saved.insecure,
        }
    }

    pub(crate) fn paths_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        [&mut self.unix, &mut self.cafile, &mut self.capath, &mut self.cert, &mut self.cert_key].into_iter().flatten()
    }

    pub(crate) fn server(&self) -> Server {
        let Self { host, port, unix, cafile, capath, tls_use_os_certs, cert, cert_key, insecure, .. } = self.clone();
        let tls = ClientTlsOptions {
            cafile,
            capath,
            os_certs: tls_use_os_certs,
            cert,
            key: cert_key,
            insecure,
            ..ClientTlsOptions::default()
        };
        Server { host, port, unix, tls, ..Server::default() }
    }
}

/// Returns the name of the variable for `--port`, unless Kubernetes has used it to describe a Service.
fn port_variable() -> Option<&'static str> {
    Some("PRIMER_PORT").filter(|name| !primer_config::is_service_link(name, |name| env::var(name).ok()))
}

fn host(text: &str) -> Result<String, &'static str> {
    // An IPv6 address has at least two colons.
    let has_port = text.matches(':').count() == 1;
    if has_port || text.contains('/') {
        Err("must be a hostname or IP address without a port (use -p for the port)")
    } else {
        Ok(text.to_owned())
    }
}
