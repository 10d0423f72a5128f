//! Rebuilds a site's files: its configuration, and a server certificate that the devices already trust.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, ensure};
use primer::frontend::system::host_name;
use primer_config::{Flags, Settings};
use primer_diagnostic::Diagnostic;
use primer_dump::{Configuration, StagedRestore};

use super::{
    batch::FileTransaction,
    layout::{self, NewFile},
};
use crate::{
    atomic_write::SERVICE_MODE,
    config,
    config_files::{self, normalize, relative_to},
    init::{
        self, PRIVATE, PUBLIC,
        certificates::{CertifiedKeyPem, SiteCa},
    },
    operator_socket::SERVICE_SOCKET,
    report,
};

/// The file that an unused site's store is saved to before it is replaced.
const REPLACED_STORE: &str = "replaced-site.jsonl";

const OPERATORS: [&str; 3] = ["listeners", "unix", "operators"];

/// The site to rebuild. Both paths are normalized.
pub(super) struct RestoreSite {
    pub(super) directory: PathBuf,
    pub(super) data: PathBuf,
    pub(super) is_service: bool,
    pub(super) saved: Option<Configuration>,
}

/// Where the restored configuration came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConfigSource {
    Backup,
    Existing,
    Default,
}

/// Which CA the site uses after the restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CaSource {
    Backup,
    New,
    /// The backup has no CA, and the configuration does not need a new one.
    Unchanged,
}

/// The result of [`RestoreSite::rebuild`].
pub(super) struct RebuiltSite {
    pub(super) settings: Settings,
    pub(super) config: ConfigSource,
    pub(super) ca: CaSource,
    /// Names and addresses in the server certificate. Empty if no certificate was issued.
    pub(super) hosts: Vec<String>,
    /// Backup of the store that was replaced.
    pub(super) replaced_store: Option<PathBuf>,
}

impl RestoreSite {
    /// Writes the site's files through `batch`, and checks that the broker accepts the configuration.
    pub(super) fn rebuild(
        &self,
        staged: &mut StagedRestore,
        batch: &mut FileTransaction,
    ) -> anyhow::Result<RebuiltSite> {
        let main = self.directory.join(config::FILE);
        let saved = self.saved.as_ref().and_then(|saved| Some((saved, saved.file.as_deref()?)));
        // The configuration that the Debian package installs only accepts local clients, so it is not worth keeping.
        let is_set_up = main.exists() && (!self.is_service || self.directory.join("server.crt").exists());
        let (config, mut files) = match saved {
            Some((saved, file)) => (ConfigSource::Backup, layout::relocate(saved, file, &self.directory)?),
            None if is_set_up => (ConfigSource::Existing, Vec::new()),
            None => (ConfigSource::Default, Vec::new()),
        };

        let (ca, authority) = self.authority(staged, config)?;
        let mut hosts = Vec::new();
        if let Some(authority) = &authority {
            hosts = self.issue_certificate(authority, config, &mut files)?;
        }
        match config {
            ConfigSource::Backup => self.adapt_configuration(&mut files)?,
            ConfigSource::Existing => {}
            ConfigSource::Default => {
                let data = relative_to(&self.data, &self.directory);
                put(&mut files, main.clone(), init::configuration(&self.node(), &data, &hosts, 0, self.is_service));
            }
        }
        let replaced_store = staged.replaced_store().map(|dump| {
            let path = self.directory.join(REPLACED_STORE);
            put(&mut files, path.clone(), dump);
            path
        });

        for NewFile { path, content } in &files {
            match content {
                Some(content) => batch.write(path, content, self.mode(path))?,
                None => batch.create_directory(path)?,
            }
        }
        Ok(RebuiltSite { settings: self.check(&main)?, config, ca, hosts, replaced_store })
    }

    fn node(&self) -> String {
        self.saved.as_ref().map_or_else(host_name, |saved| saved.node.clone())
    }

    fn authority(
        &self,
        staged: &mut StagedRestore,
        config: ConfigSource,
    ) -> anyhow::Result<(CaSource, Option<SiteCa>)> {
        if let Some(stored) = staged.authority() {
            let authority = serde_json::from_slice(stored).context("the CA in the backup is corrupt")?;
            return Ok((CaSource::Backup, Some(authority)));
        }
        if config != ConfigSource::Default {
            return Ok((CaSource::Unchanged, None));
        }
        let authority = SiteCa::new(&self.node(), Vec::new(), &init::own_hosts())?;
        staged.add_authority(serde_json::to_vec(&authority)?)?;
        Ok((CaSource::New, Some(authority)))
    }

    /// Adds ca.crt and the server certificate to `files`. Returns the certificate's hosts.
    fn issue_certificate(
        &self,
        authority: &SiteCa,
        config: ConfigSource,
        files: &mut Vec<NewFile>,
    ) -> anyhow::Result<Vec<String>> {
        let [ca_path, certificate_path, key_path] =
            ["ca.crt", "server.crt", "server.key"].map(|name| self.directory.join(name));
        let read = |path: &Path| match config {
            ConfigSource::Backup => files.iter().find(|file| file.path == path)?.content.clone(),
            ConfigSource::Existing => fs::read(path).ok(),
            ConfigSource::Default => None,
        };
        let read = |path| String::from_utf8(read(path)?).ok();
        let previous =
            read(&certificate_path).zip(read(&key_path)).map(|(certificate, key)| CertifiedKeyPem { certificate, key });
        // The configuration may use this name for another CA, such as the one for client certificates.
        if !files.iter().any(|file| file.path == ca_path) {
            put(files, ca_path, &*authority.own.certificate);
        }
        let previous_hosts = previous.as_ref().and_then(CertifiedKeyPem::hosts_if_from_site_ca);
        if previous_hosts.is_none() && config != ConfigSource::Default {
            // The site uses a certificate from another CA, or none at all.
            return Ok(Vec::new());
        }
        // Devices still connect to the old names and addresses, which are recorded only in the old certificate or the
        // CA.
        let original_hosts = previous_hosts.filter(|_| config == ConfigSource::Backup);
        let mut hosts = original_hosts.unwrap_or_else(|| authority.permitted_hosts());
        hosts.retain(|host| authority.permits_host(host));
        for host in init::certificate_hosts(authority, &[]) {
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        // The key is reused, because some devices pin it instead of verifying the CA.
        let key = previous.as_ref().map(|previous| &*previous.key);
        let server = authority.sign(&self.node(), &hosts, key).context("failed to generate certificate")?;
        put(files, certificate_path, server.certificate);
        put(files, key_path, server.key);
        Ok(hosts)
    }

    /// Updates the node name, data directory and operator socket if the files specify different ones.
    fn adapt_configuration(&self, files: &mut [NewFile]) -> anyhow::Result<()> {
        let main = self.directory.join(config::FILE);
        for NewFile { path, content } in files {
            let is_toml = path.extension().is_some_and(|extension| extension == "toml");
            let (Some(content), Some(parent), true) = (content, path.parent(), is_toml) else { continue };
            let mut text = String::from_utf8(std::mem::take(content))?;
            // An included file overrides the main file, but only needs updating if it contains the setting.
            let is_main = *path == main;
            let node = self.node();
            if layout::get_string(&text, &["node", "name"]).map_or(is_main, |name| name != node) {
                layout::set(&mut text, &["node"], "name", &node.into())?;
            }
            let is_elsewhere = |data: String| !normalize(&parent.join(data)).is_ok_and(|data| data == self.data);
            if layout::get_string(&text, &["storage", "directory"]).map_or(is_main, is_elsewhere) {
                let data = relative_to(&self.data, parent).display().to_string();
                layout::set(&mut text, &["storage"], "directory", &data.into())?;
            }
            if is_main {
                self.adapt_operator_socket(&mut text)?;
            }
            *content = text.into_bytes();
        }
        Ok(())
    }

    /// The system service needs its socket, but a broker running elsewhere cannot create it.
    fn adapt_operator_socket(&self, text: &mut String) -> anyhow::Result<()> {
        let original = self.saved.as_ref().and_then(|saved| saved.file.as_deref()?.parent());
        if original == Some(&self.directory) {
            return Ok(());
        }
        match layout::get_string(text, &[&OPERATORS[..], &["bind"]].concat()) {
            None if self.is_service => text.push_str(&init::service_socket_table()),
            Some(bind) if bind == SERVICE_SOCKET => layout::set(text, &OPERATORS, "enabled", &self.is_service.into())?,
            _ => {}
        }
        Ok(())
    }

    fn mode(&self, path: &Path) -> u32 {
        let name = path.strip_prefix(&self.directory).ok().and_then(Path::to_str);
        match name {
            Some("ca.crt") => PUBLIC,
            Some(REPLACED_STORE) => PRIVATE,
            _ if self.is_service => SERVICE_MODE,
            _ => PRIVATE,
        }
    }

    fn check(&self, main: &Path) -> anyhow::Result<Settings> {
        let flags = Flags { config: Some(main.to_owned()), ..Flags::default() };
        let settings =
            config::load(&flags).context(Diagnostic::new("the restored configuration is invalid").with_hint(
                "set any environment variables that it needs, or pass `--data DIR` to restore only the data",
            ))?;
        let data = settings.broker.data.as_ref().map(|data| normalize(&data.directory)).transpose()?;
        ensure!(
            data.as_ref() == Some(&self.data),
            Diagnostic::new(format!("{} does not use the data directory {}", main.display(), self.data.display()))
                .with_hint("set `storage.directory` in that file, or restore into an empty directory")
        );
        config_files::faults(&settings).into_iter().for_each(report::warning);
        Ok(settings)
    }
}

fn put(files: &mut Vec<NewFile>, path: PathBuf, content: impl Into<Vec<u8>>) {
    files.retain(|file| file.path != path);
    files.push(NewFile { path, content: Some(content.into()) });
}
