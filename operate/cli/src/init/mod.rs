//! `primer init`: creates the configuration, certificate and data directory for a node on a local network.

pub(crate) mod certificates;
mod renewal;
mod site;

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, TcpListener},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail, ensure};
use clap::Args;
use primer::frontend::{
    cluster::tls::{CLUSTER_PORT, Invitation, own_ips},
    system::host_name,
};
use primer_config::{Flags, Settings, ValueOrigin, mosquitto::ServicePaths};
use primer_diagnostic::Diagnostic;

use self::{
    certificates::SiteCa,
    site::{InitialPasswords, NewSite},
};
pub(crate) use self::{renewal::SiteCertRenewer, site::share_site_ca};
use crate::{
    atomic_write, config, context::Contexts, control::ConnectionArgs, data_dir, operator_socket::SERVICE_SOCKET,
    report, system_service,
};

/// Configuration, with placeholders in braces.
const TEMPLATE: &str = include_str!("primer.toml");

pub(crate) const PUBLIC: u32 = 0o644;
pub(crate) const PRIVATE: u32 = 0o600;

const MQTT_PORT: u16 = 1883;
const TLS_PORT: u16 = 8883;
const HTTP_PORT: u16 = 18083;

/// Number of port offsets that are tried for another node on the same machine.
const PORT_OFFSETS: u16 = 100;

/// Options of `primer init`.
#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Directory for the configuration, keys and data. Created if it does not exist [default: the current directory].
    directory: Option<PathBuf>,
    /// Join an existing cluster, using the invitation printed by `primer cluster invite` on one of its nodes. If
    /// another node is running on this machine, the new node uses the next free ports.
    #[arg(long, value_name = "SECRET@HOST")]
    join: Option<String>,
    /// Additional hostname or IP address that devices connect to, such as a shared virtual address. Can be repeated.
    /// Hosts specified for the first node are included in every node's certificate.
    #[arg(long, value_name = "NAME", value_parser = host)]
    host: Vec<String>,
    /// Node name [default: the hostname, plus a random suffix with --join].
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Set up the system service in /etc/primer and /var/lib/primer. The existing configuration is renamed to
    /// primer.toml.old.
    #[arg(long, conflicts_with = "directory")]
    install: bool,
    /// Only reissue the certificate, for example after an address change. The broker must be stopped.
    #[arg(long, conflicts_with_all = ["join", "node"])]
    renew: bool,
    /// With --renew, also replace the cluster's CA. All devices will need the new ca.crt.
    #[arg(long, requires = "renew")]
    new_ca: bool,
}

/// Box that is being set up.
struct NodeSetup<'i> {
    init: &'i InitArgs,
    directory: PathBuf,
    name: String,
    /// Data directory, as the configuration names it.
    data: PathBuf,
    /// Amount added to all default ports.
    port_offset: u16,
}

pub(crate) fn run(init: &InitArgs) -> anyhow::Result<()> {
    init.join.as_deref().map(str::parse::<Invitation>).transpose().with_context(|| {
        Diagnostic::new("invalid value for `--join`")
            .with_hint("copy the whole line that `primer cluster invite` prints, including the address after the `@`")
    })?;
    let mut setup = NodeSetup::of(init);
    setup.check_directory()?;
    let mut settings = setup.settings()?;
    if init.join.is_some() && !init.install && is_default(&settings, "cluster.bind") {
        setup.port_offset = free_port_offset();
        settings = setup.settings()?;
    }
    let options = settings.broker.clone();
    let data = options.data.as_ref().context("no data directory is configured")?.directory.clone();

    let runtime = tokio::runtime::Runtime::new().context("failed to start async runtime")?;
    let outcome = runtime.block_on(async {
        let site = NewSite::open(options)?;
        let outcome = setup.perform(&site, &settings).await;
        site.stop().await;
        outcome
    });
    data_dir::restore_file_ownership(&data);
    outcome
}

impl<'i> NodeSetup<'i> {
    fn of(init: &'i InitArgs) -> Self {
        let name = init.node.clone().unwrap_or_else(|| match init.join {
            // Machines built from the same image share a hostname, and a new node with a lost node's name would replace
            // it.
            Some(_) => format!("{}-{:04x}", host_name(), primer::frontend::system::random() as u16),
            None => host_name(),
        });
        if init.install {
            let ServicePaths { configuration, data, .. } = ServicePaths::default();
            return Self { init, directory: configuration, name, data, port_offset: 0 };
        }
        // The variable overrides the file on every start, as in the container image.
        let data = std::env::var_os("PRIMER_DATA").and_then(|path| std::path::absolute(path).ok());
        let directory = init.directory.clone().unwrap_or_else(|| ".".into());
        Self { init, directory, name, data: data.unwrap_or_else(|| "data".into()), port_offset: 0 }
    }

    /// Creates the directory, and checks that nothing in it would be lost.
    fn check_directory(&self) -> anyhow::Result<()> {
        if self.init.renew {
            let file = self.directory.join(config::FILE);
            ensure!(
                file.exists(),
                Diagnostic::new(format!("{} not found", file.display()))
                    .with_hint("specify the node's directory, or use `--install` for the system service")
            );
            return Ok(());
        }
        let names =
            ["server.key", "server.crt", "ca.crt"].into_iter().chain((!self.init.install).then_some(config::FILE));
        if let Some(taken) = names.map(|name| self.directory.join(name)).find(|path| path.exists()) {
            let hint = if self.init.install {
                "the service is already set up; start it with `sudo systemctl start primer`"
            } else {
                "choose another directory, use `--install` to set up the system service"
            };
            bail!(
                Diagnostic::new(format!("{} already exists; nothing was changed", taken.display()))
                    .with_hint(format!("{hint}, or use `--renew` to reissue the certificate"))
            );
        }
        check_target(self.init.install, self.init.directory.as_deref())?;
        fs::create_dir_all(&self.directory).with_context(|| format!("failed to create {}", self.directory.display()))
    }

    /// Returns the settings with which `primer serve` is going to open the data directory and the cluster.
    fn settings(&self) -> anyhow::Result<Settings> {
        let mut flags = Flags::default();
        if self.init.renew {
            flags.config = Some(self.directory.join(config::FILE));
        } else {
            let data = self.directory.join(&self.data).display().to_string();
            flags.keys = vec![("storage.directory".into(), vec![data]), ("node.name".into(), vec![self.name.clone()])];
        }
        if self.port_offset > 0 {
            flags.set = vec![("cluster.bind".into(), format!(":{}", CLUSTER_PORT + self.port_offset))];
        }
        config::load(&flags)
    }

    async fn perform(&self, site: &NewSite, settings: &Settings) -> anyhow::Result<()> {
        if let Some(line) = &self.init.join {
            site.join(line).await?;
            site.check_name_is_free(&self.name).await?;
        }
        let authority = self.authority(site).await?;
        let hosts = certificate_hosts(&authority, &self.init.host);
        let server = authority.sign(&self.name, &hosts, None).context("failed to generate certificate")?;

        self.write("ca.crt", PUBLIC, &authority.own.certificate)?;
        self.write("server.crt", PUBLIC, &server.certificate)?;
        self.write("server.key", if self.init.install { atomic_write::SERVICE_MODE } else { PRIVATE }, &server.key)?;
        if self.init.renew {
            println!("Issued a new certificate for {}. Start the broker to use it.", hosts.join(", "));
            println!("To reach the dashboard under a new hostname, add it to `http.hosts`.");
            return Ok(());
        }
        let mode = if self.init.install { atomic_write::SERVICE_MODE } else { PUBLIC };
        let text = configuration(&self.name, &self.data, &hosts, self.port_offset, self.init.install);
        self.write(config::FILE, mode, &(text + cluster_table(settings).as_str()))?;
        // Create the users last, because a later failure would lose their passwords.
        let logins = if self.init.join.is_none() { site.close().await? } else { None };
        self.print_next_steps(hosts.first().unwrap_or(&self.name), logins.as_ref())?;
        self.print_how_to_connect(logins);
        if !site.is_closed().await? {
            report::warning(
                Diagnostic::new(
                    "this node requires authentication, but the cluster does not enforce both authentication and ACLs",
                )
                .with_hint(
                    "add users with `primer user create NAME`; to secure all nodes, run `primer user require on` and \
                     `primer acl require on`",
                ),
            );
        }
        Ok(())
    }

    fn print_how_to_connect(&self, logins: Option<InitialPasswords>) {
        if self.port_offset > 0 {
            // The current context belongs to the node with the default ports, so leave it unchanged.
            let [mqtt, tls, http, cluster] = ports(self.port_offset);
            println!("\nAnother node is running on this machine, so this one uses different ports:");
            println!("  {mqtt} (MQTT), {tls} (TLS), {http} (dashboard) and {cluster} (cluster)");
            println!("To send a command to this node, add `-p {mqtt}`.");
            return;
        }
        let needed = if logins.is_some() { "no connection options" } else { "only -u and -P" };
        match self.save_context(logins) {
            Ok(name) => println!("\nSaved context {name:?}, so `primer pub` and `primer sub` need {needed}."),
            Err(error) => report::warning(
                report::diagnose(&error).context("failed to save a context for `primer pub` and `primer sub`"),
            ),
        }
    }

    fn save_context(&self, logins: Option<InitialPasswords>) -> anyhow::Result<String> {
        let cafile = std::path::absolute(self.directory.join("ca.crt"))?;
        let login = logins.map(|logins| ("admin".to_owned(), logins.admin));
        Contexts::load()?.add_as_current(&self.name, ConnectionArgs::to_local_broker(cafile, login))
    }

    /// Returns the authority of the site, which is created if needed.
    async fn authority(&self, site: &NewSite) -> anyhow::Result<SiteCa> {
        if !self.init.new_ca
            && let Some(known) = site.authority()?
        {
            return Ok(known);
        }
        if self.init.join.is_some() || self.init.renew || site.has_users().await? {
            report::warning(
                Diagnostic::new("created a new CA for the cluster")
                    .with_hint("copy this node's ca.crt to all devices that use TLS"),
            );
        }
        let authority = SiteCa::new(&self.name, self.init.host.clone(), &own_hosts())?;
        site.set_authority(&authority).await?;
        Ok(authority)
    }

    fn write(&self, name: &str, mode: u32, text: &str) -> anyhow::Result<()> {
        let path = self.directory.join(name);
        let group = self.init.install.then_some(fs::metadata(&self.directory)?.gid());
        atomic_write::place(&path, text.as_bytes(), mode, group)
            .with_context(|| format!("failed to write {}", path.display()))
    }

    fn print_next_steps(&self, host: &str, logins: Option<&InitialPasswords>) -> anyhow::Result<()> {
        let directory = std::path::absolute(&self.directory)?;
        let sudo = if self.init.install { "sudo " } else { "" };
        let start = start_command(self.init.install, self.init.directory.as_ref().map(|_| &*directory));
        println!("Initialized node {:?} in {}.\n", self.name, directory.display());
        println!("Start the broker:\n  {start}\n");
        let Some(InitialPasswords { admin, device }) = logins else {
            println!(
                "Devices can connect to {host} with their existing credentials. For TLS, they need this node's ca.crt."
            );
            println!("The existing users were kept. To add another administrator, run:");
            println!("  {sudo}primer user create NAME --permissions admin");
            return Ok(());
        };
        let cafile = quoted(&self.directory.join("ca.crt"));
        println!("Save the passwords below. They will not be shown again.\n");
        println!("User \"device\" can access all topics. Connect on port 1883, or over TLS with a copy of ca.crt:");
        println!(
            "  {sudo}mosquitto_pub -h {host} -p 8883 --cafile {cafile} -u device -P {device} -q 1 -t hello -m world\n"
        );
        println!(
            "User \"admin\" has full access. Import ca.crt into your browser to avoid a warning on the dashboard:"
        );
        let site = if host.contains(':') { &format!("[{host}]") } else { host };
        println!("  https://{site}:18083 (user admin, password {admin})\n");
        println!("Local commands need no password. To restrict a device to its own topics, create a user for it:");
        println!("  {sudo}primer user create boiler --permissions sensor    # devices/boiler/#");
        println!("  {sudo}primer user create plug --permissions tasmota --topic tasmota_A1B2C3");
        println!("Presets are also available for shelly, esphome and zigbee2mqtt.\n");
        println!("To add a node, print an invitation here and pass it to `primer init --join` on the new machine:");
        println!("  {sudo}primer cluster invite");
        Ok(())
    }
}

/// Checks that the system service can be set up with `--install`, and that it is not overlooked otherwise.
pub(crate) fn check_target(install: bool, directory: Option<&Path>) -> anyhow::Result<()> {
    if install {
        let ServicePaths { configuration, data, .. } = ServicePaths::default();
        let is_ready = configuration.is_dir() && data.is_dir() && rustix::process::geteuid().is_root();
        ensure!(is_ready, "`--install` requires root privileges and the directories created by the Debian package");
    } else if system_service::is_installed() && directory.is_none() {
        bail!(
            Diagnostic::new("Primer is installed as a system service on this machine")
                .with_hint("use `--install` to set up the service, or specify a directory such as `.`")
        );
    }
    Ok(())
}

/// Returns the command that starts the system service, the site in `directory`, or the one in the current directory.
pub(crate) fn start_command(install: bool, directory: Option<&Path>) -> String {
    match directory {
        _ if install => "sudo systemctl restart primer".to_owned(),
        Some(directory) => format!("primer serve -c {}", quoted(&directory.join(config::FILE))),
        None => "primer serve".to_owned(),
    }
}

/// Returns the text of a new site's configuration.
pub(crate) fn configuration(name: &str, data: &Path, hosts: &[String], port_offset: u16, is_service: bool) -> String {
    let names: Vec<String> = hosts.iter().filter(|host| host.parse::<IpAddr>().is_err()).cloned().collect();
    let [mqtt, tls, http, _] = ports(port_offset).map(|port| port.to_string());
    let text = TEMPLATE
        .replace("{mqtt_port}", &mqtt)
        .replace("{tls_port}", &tls)
        .replace("{http_port}", &http)
        .replace("{hosts}", &toml::Value::from(names).to_string())
        .replace("{data}", &toml::Value::from(data.display().to_string()).to_string())
        .replace("{name}", &toml::Value::from(name).to_string());
    if is_service { text + service_socket_table().as_str() } else { text }
}

/// Returns the configuration of the system service's operator socket.
pub(crate) fn service_socket_table() -> String {
    format!("\n[listeners.unix.operators]\nbind = {SERVICE_SOCKET:?}\nmode = \"0600\"\noperators = true\n")
}

/// Returns the cluster addresses that the node was set up with. The other nodes remember them, so they have to be in
/// the file even if they came from the environment.
fn cluster_table(settings: &Settings) -> String {
    let line = |key: &str| {
        let name = format!("cluster.{key}");
        let value = settings.effective.get(&name).filter(|_| !is_default(settings, &name))?.to_toml()?;
        Some(format!("{key} = {value}\n"))
    };
    let lines: String = ["bind", "advertise"].into_iter().filter_map(line).collect();
    if lines.is_empty() { lines } else { format!("\n[cluster]\n{lines}") }
}

fn is_default(settings: &Settings, key: &str) -> bool {
    settings.effective.get(key).is_none_or(|entry| entry.origin == ValueOrigin::Default)
}

/// Returns the ports for MQTT, MQTT over TLS, the dashboard and the cluster.
fn ports(offset: u16) -> [u16; 4] {
    [MQTT_PORT, TLS_PORT, HTTP_PORT, CLUSTER_PORT].map(|port| port + offset)
}

/// Returns 0 unless another node on this machine has the cluster port, and otherwise the first offset with free ports.
fn free_port_offset() -> u16 {
    let is_free = |port: u16| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok();
    if is_free(CLUSTER_PORT) {
        return 0;
    }
    // If no offset is free, the join fails and reports which port is in use.
    (1..PORT_OFFSETS).find(|offset| ports(*offset).into_iter().all(is_free)).unwrap_or(0)
}

/// Returns the names and addresses for this machine's certificate, and warns about those that the CA does not cover.
pub(crate) fn certificate_hosts(authority: &SiteCa, requested: &[String]) -> Vec<String> {
    if own_ips().is_empty() {
        report::warning(
            Diagnostic::new("this machine has no network address yet")
                .with_hint("run `primer init --renew` once it has one"),
        );
    }
    let mut hosts = Vec::new();
    for host in [requested, &own_hosts(), &authority.shared_hosts].concat() {
        if hosts.contains(&host) {
            continue;
        }
        if authority.permits_host(&host) {
            hosts.push(host);
        } else if requested.contains(&host) || host.parse::<IpAddr>().is_ok() {
            report::warning(
                Diagnostic::new(format!(
                    "certificate is not valid for {host} because the CA is restricted to {}",
                    authority.permitted.join(", ")
                ))
                .with_hint("to replace the CA, run `primer init --renew --new-ca`"),
            );
        }
    }
    hosts
}

/// Returns the addresses and the names of this machine.
pub(crate) fn own_hosts() -> Vec<String> {
    let names = host(&host_name()).into_iter().flat_map(|name| [format!("{name}.local"), name]);
    own_ips()
        .iter()
        .map(IpAddr::to_string)
        .chain(names)
        .chain(["localhost".to_owned(), "127.0.0.1".to_owned()])
        .collect()
}

fn host(text: &str) -> Result<String, &'static str> {
    let is_label = |label: &str| !label.is_empty() && label.chars().all(|ch| ch.is_ascii_alphanumeric() || ch == '-');
    let is_valid = text.split('.').all(is_label) || text.parse::<IpAddr>().is_ok();
    is_valid.then(|| text.to_lowercase()).ok_or("must be a hostname or IP address without a port")
}

/// Quotes a path for a shell.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}
