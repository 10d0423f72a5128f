//! `primer init`: the configuration, the certificate and the data directory of a box in a local network.

mod certificates;
mod site;

use std::{
    fs,
    net::IpAddr,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail, ensure};
use clap::Args;
use primer::internal::{
    system::host_name,
    tls::{Invitation, own_ips},
};
use primer_broker::Options;
use primer_config::{Flags, mosquitto::Service};

pub(crate) use self::site::share_authority;
use self::{
    certificates::Authority,
    site::{Logins, Site},
};
use crate::{
    atomic_write, config, context::Contexts, control::Connection, data_dir, operator_socket::SERVICE_SOCKET,
    system_service,
};

/// Configuration, with placeholders in braces.
const TEMPLATE: &str = include_str!("primer.toml");

const PUBLIC: u32 = 0o644;
const PRIVATE: u32 = 0o600;

/// Options of `primer init`.
#[derive(Debug, Args)]
pub(crate) struct Init {
    /// Directory for the configuration, the keys and the data; created if needed [default: the working directory].
    directory: Option<PathBuf>,
    /// Set up a further box of a site, with the line that `primer cluster invite` prints at a running box.
    #[arg(long, value_name = "SECRET@HOST")]
    join: Option<String>,
    /// Further name or address under which devices connect, such as one that the boxes share; repeatable. Those of the
    /// first box are in the certificates of all boxes.
    #[arg(long, value_name = "NAME", value_parser = host)]
    host: Vec<String>,
    /// Name of this box in its cluster [default: the name of the machine, with a suffix after --join].
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Set up the system service, in /etc/primer and /var/lib/primer. Its former configuration is kept as
    /// primer.toml.old.
    #[arg(long, conflicts_with = "directory")]
    install: bool,
    /// Only replace the certificate of a stopped box, for new addresses.
    #[arg(long, conflicts_with_all = ["join", "node"])]
    renew: bool,
    /// With --renew: replace the authority of the site too. All devices then need the new ca.crt.
    #[arg(long, requires = "renew")]
    new_authority: bool,
}

/// Box that is being set up.
struct Setup<'i> {
    init: &'i Init,
    directory: PathBuf,
    name: String,
    /// Data directory, as the configuration names it.
    data: PathBuf,
}

pub(crate) fn run(init: &Init) -> anyhow::Result<()> {
    init.join.as_deref().map(str::parse::<Invitation>).transpose().context("--join")?;
    let setup = Setup::of(init);
    setup.check_directory()?;
    let options = setup.options()?;
    let data = options.data.as_ref().context("the configuration has no data directory")?.directory.clone();

    let runtime = tokio::runtime::Runtime::new().context("cannot start the runtime")?;
    let outcome = runtime.block_on(async {
        let site = Site::open(options)?;
        let outcome = setup.carry_out(&site).await;
        site.stop().await;
        outcome
    });
    data_dir::leave_to_owner(&data);
    outcome
}

impl<'i> Setup<'i> {
    fn of(init: &'i Init) -> Self {
        let name = init.node.clone().unwrap_or_else(|| match init.join {
            // Boxes from one image have one host name, and a new node with the name of a lost one would replace it.
            Some(_) => format!("{}-{:04x}", host_name(), primer::internal::system::random() as u16),
            None => host_name(),
        });
        if init.install {
            let Service { configuration, data, .. } = Service::default();
            return Self { init, directory: configuration, name, data };
        }
        // The variable overrides the file at each start, as in the container image.
        let data = std::env::var_os("PRIMER_DATA").and_then(|path| std::path::absolute(path).ok());
        let directory = init.directory.clone().unwrap_or_else(|| ".".into());
        Self { init, directory, name, data: data.unwrap_or_else(|| "data".into()) }
    }

    /// Creates the directory, and checks that nothing in it would be lost.
    fn check_directory(&self) -> anyhow::Result<()> {
        if self.init.renew {
            let file = self.directory.join(config::FILE);
            ensure!(file.exists(), "there is no {}: name the directory of the box, or add --install", file.display());
            return Ok(());
        }
        let names =
            ["server.key", "server.crt", "ca.crt"].into_iter().chain((!self.init.install).then_some(config::FILE));
        if let Some(taken) = names.map(|name| self.directory.join(name)).find(|path| path.exists()) {
            let remedy = if self.init.install {
                "the service is set up already. `sudo systemctl start primer` starts it"
            } else {
                "name another directory. --install sets up the system service"
            };
            bail!("{} exists, and nothing was changed: {remedy}, and --renew replaces a certificate", taken.display());
        }
        if system_service::is_installed() && !self.init.install && self.init.directory.is_none() {
            bail!("Primer is a system service here: add --install to set that up, or name a directory such as `.`");
        }
        if self.init.install {
            let is_ready = self.directory.is_dir() && self.data.is_dir() && rustix::process::geteuid().is_root();
            ensure!(is_ready, "--install needs sudo, and the directories that the Debian package creates");
        }
        fs::create_dir_all(&self.directory).with_context(|| format!("cannot create {}", self.directory.display()))
    }

    /// Returns the options with which `primer serve` is going to open the data directory and the cluster.
    fn options(&self) -> anyhow::Result<Options> {
        let mut flags = Flags::default();
        if self.init.renew {
            flags.config = Some(self.directory.join(config::FILE));
        } else {
            let data = self.directory.join(&self.data).display().to_string();
            flags.keys = vec![("storage.directory".into(), vec![data]), ("node.name".into(), vec![self.name.clone()])];
        }
        Ok(config::load(&flags)?.broker)
    }

    async fn carry_out(&self, site: &Site) -> anyhow::Result<()> {
        if let Some(line) = &self.init.join {
            site.join(line).await?;
        }
        let authority = self.authority(site).await?;
        let hosts = self.hosts(&authority);
        let server = authority.sign(&self.name, &hosts).context("cannot make the certificate")?;

        self.write("ca.crt", PUBLIC, &authority.own.certificate)?;
        self.write("server.crt", PUBLIC, &server.certificate)?;
        self.write("server.key", if self.init.install { atomic_write::SERVICE_MODE } else { PRIVATE }, &server.key)?;
        if self.init.renew {
            println!("The new certificate is for {}. Start the broker again.", hosts.join(", "));
            println!("The dashboard answers under a new name once that is in http.hosts.");
            return Ok(());
        }
        let mode = if self.init.install { atomic_write::SERVICE_MODE } else { PUBLIC };
        self.write(config::FILE, mode, &self.configuration(&hosts))?;
        // The users come last, because a failure after that would lose their passwords.
        let logins = if self.init.join.is_none() { site.close().await? } else { None };
        self.print_next_steps(hosts.first().unwrap_or(&self.name), logins.as_ref())?;
        let needed = if logins.is_some() { "no options" } else { "only -u and -P" };
        match self.save_context(logins) {
            Ok(name) => println!("\nThe context {name:?} is saved: `primer pub` and `primer sub` need {needed}."),
            Err(error) => println!("\nNo context is saved for `primer pub` and `primer sub`: {error:#}"),
        }
        if !site.is_closed().await? {
            eprintln!(
                "primer: the cluster does not require logins and rules, and this box admits only the users of \
                 `primer user create`. `primer user require on` and `primer acl require on` close all boxes"
            );
        }
        Ok(())
    }

    fn save_context(&self, logins: Option<Logins>) -> anyhow::Result<String> {
        let cafile = std::path::absolute(self.directory.join("ca.crt"))?;
        let login = logins.map(|logins| ("admin".to_owned(), logins.admin));
        Contexts::load()?.add_as_current(&self.name, Connection::to_own_box(cafile, login))
    }

    /// Returns the authority of the site, which is created if needed.
    async fn authority(&self, site: &Site) -> anyhow::Result<Authority> {
        if !self.init.new_authority
            && let Some(known) = site.authority()?
        {
            return Ok(known);
        }
        if self.init.join.is_some() || self.init.renew || site.has_users().await? {
            eprintln!("primer: the site has a new certificate authority: devices with TLS need the ca.crt of this box");
        }
        let authority = Authority::new(&self.name, self.init.host.clone(), &own_hosts())?;
        site.set_authority(&authority).await?;
        Ok(authority)
    }

    /// Returns the names and addresses for the certificate, and warns of those that it cannot have.
    fn hosts(&self, authority: &Authority) -> Vec<String> {
        if own_ips().is_empty() {
            eprintln!("primer: this machine has no network address yet: run `primer init --renew` once it has one");
        }
        let mut hosts = Vec::new();
        for host in [self.init.host.clone(), own_hosts(), authority.shared_hosts.clone()].concat() {
            if hosts.contains(&host) {
                continue;
            }
            if authority.vouches_for(&host) {
                hosts.push(host);
            } else if self.init.host.contains(&host) || host.parse::<IpAddr>().is_ok() {
                eprintln!(
                    "primer: the certificate is not valid for {host}, because the site's authority vouches only for \
                     {}. See `primer init --renew --new-authority`",
                    authority.permitted.join(", ")
                );
            }
        }
        hosts
    }

    fn configuration(&self, hosts: &[String]) -> String {
        let names: Vec<String> = hosts.iter().filter(|host| host.parse::<IpAddr>().is_err()).cloned().collect();
        let mut text = TEMPLATE
            .replace("{hosts}", &toml::Value::from(names).to_string())
            .replace("{data}", &toml::Value::from(self.data.display().to_string()).to_string())
            .replace("{name}", &toml::Value::from(self.name.as_str()).to_string());
        if self.init.install {
            text += &format!(
                "\n[listeners.unix.operators]\nbind = {SERVICE_SOCKET:?}\nmode = \"0600\"\noperators = true\n"
            );
        }
        text
    }

    fn write(&self, name: &str, mode: u32, text: &str) -> anyhow::Result<()> {
        let path = self.directory.join(name);
        let group = self.init.install.then_some(fs::metadata(&self.directory)?.gid());
        atomic_write::place(&path, text.as_bytes(), mode, group)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    fn print_next_steps(&self, host: &str, logins: Option<&Logins>) -> anyhow::Result<()> {
        let directory = std::path::absolute(&self.directory)?;
        let sudo = if self.init.install { "sudo " } else { "" };
        let start = match &self.init.directory {
            _ if self.init.install => "sudo systemctl restart primer".to_owned(),
            Some(_) => format!("primer serve -c {}", quoted(&directory.join(config::FILE))),
            None => "primer serve".to_owned(),
        };
        println!("The files of the box {} are in {}.\n", self.name, directory.display());
        println!("Start the broker:\n  {start}\n");
        let Some(Logins { admin, device }) = logins else {
            println!("Devices connect to {host} with the logins of the site. For TLS they need this ca.crt.");
            println!("The site has users already, so none was created. This makes one that may do everything:");
            println!("  {sudo}primer user create NAME --rights admin");
            return Ok(());
        };
        let cafile = quoted(&self.directory.join("ca.crt"));
        println!("Keep this text: the passwords are not shown again.\n");
        println!("The user `device` may use all topics. Devices use port 1883, or TLS with a copy of ca.crt:");
        println!(
            "  {sudo}mosquitto_pub -h {host} -p 8883 --cafile {cafile} -u device -P {device} -q 1 -t hello -m world\n"
        );
        println!("The user `admin` may do everything. A browser warns about the dashboard until you import ca.crt:");
        let site = if host.contains(':') { &format!("[{host}]") } else { host };
        println!("  https://{site}:18083 as admin, with the password {admin}\n");
        println!("Commands on this machine need no password. To limit a device to its own topics, give it a user:");
        println!("  {sudo}primer user create boiler --rights sensor    # devices/boiler/#");
        println!("  {sudo}primer user create plug --rights tasmota --topic tasmota_A1B2C3");
        println!("There are also sets for shelly, esphome and zigbee2mqtt.\n");
        println!("For a second box, run this here, and the line that it prints there:");
        println!("  {sudo}primer cluster invite");
        Ok(())
    }
}

/// Returns the addresses and the names of this machine.
fn own_hosts() -> Vec<String> {
    let names = host(&host_name()).into_iter().flat_map(|name| [format!("{name}.local"), name]);
    own_ips()
        .iter()
        .map(IpAddr::to_string)
        .chain(names)
        .chain(["localhost".to_owned(), "127.0.0.1".to_owned()])
        .collect()
}

fn host(text: &str) -> Result<String, &'static str> {
    let is_label =
        |label: &str| !label.is_empty() && label.chars().all(|one| one.is_ascii_alphanumeric() || one == '-');
    let is_valid = text.split('.').all(is_label) || text.parse::<IpAddr>().is_ok();
    is_valid.then(|| text.to_lowercase()).ok_or("give a host name or an IP address, without a port")
}

/// Quotes a path for a shell.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}
