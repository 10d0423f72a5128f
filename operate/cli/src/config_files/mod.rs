//! Checks the files that a configuration refers to. They are read the same way the broker reads them, so a
//! configuration that passes `primer config check` can be served.

mod snapshot;

use std::{
    collections::BTreeSet,
    fs,
    io::ErrorKind,
    net::{SocketAddr, TcpListener},
    path::Path,
};

use primer_broker::{
    options::Bind,
    transport::{
        ListenerTls,
        tls::{ALPN_HTTP, ALPN_MQTT},
    },
};
use primer_config::Settings;
use primer_diagnostic::{Diagnostic, with_inline_hint};
use rustix::fs::{Access, access};

pub(crate) use self::snapshot::{normalize, relative_to, snapshot};
use crate::{bridge, report, serve};

/// Returns one line per error.
pub(crate) fn faults(settings: &Settings) -> Vec<String> {
    let describe = |error| with_inline_hint(&report::diagnose(&error));
    let mut faults = Vec::new();
    let mut seen = BTreeSet::new();
    for listener in settings.broker.listeners.iter().filter(|listener| seen.insert(&listener.name)) {
        let alpn = if listener.websocket.is_some() { ALPN_HTTP } else { ALPN_MQTT };
        if let Some(Err(error)) = listener.tls.as_ref().map(|tls| ListenerTls::load(tls, alpn)) {
            faults.push(with_inline_hint(&Diagnostic::from(error).context(format!("listener {:?}", listener.name))));
        }
    }
    if let Err(error) = serve::guard(&settings.access, &primer_login::LoginCache::default()) {
        faults.push(describe(error));
    }
    faults.extend(serve::authority(settings).err().map(describe));
    #[cfg(feature = "http")]
    if settings.http.bind.is_some() {
        let tls = settings.http.tls.as_ref().and_then(|tls| ListenerTls::load(tls, ALPN_HTTP).err());
        faults.extend(tls.map(|error| with_inline_hint(&Diagnostic::from(error).context("http"))));
        faults.extend(serve::http::policy(settings, settings).err().map(describe));
    }
    faults.extend(bridge::files::faults(settings));
    #[cfg(feature = "rules")]
    faults.extend(script_errors(settings));
    let data = settings.broker.data.as_ref();
    faults.extend(data.and_then(|data| data_directory_error(&data.directory)));
    faults
}

/// Compiles the scripts in `[rules.NAME]` tables.
#[cfg(feature = "rules")]
fn script_errors(settings: &Settings) -> Option<String> {
    let all = settings.effective.definitions.iter();
    let scripts = all.filter_map(|(key, it)| Some((format!("{}.rhai", key.name), it.value["script"].as_str()?)));
    primer_mapping::Ruleset::load(&primer_mapping::Host::new(), &Vec::from_iter(scripts)).err().map(|it| it.to_string())
}

/// Returns a line for each listener whose address is not currently assigned to this machine. The broker starts
/// listening as soon as it is.
pub(crate) fn unassigned_address_warnings(settings: &Settings) -> Vec<String> {
    let is_absent = |address: &SocketAddr| {
        let tried = TcpListener::bind((address.ip(), 0)); // port 0: the broker may be running
        tried.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
    };
    let absent = settings.broker.listeners.iter().filter_map(|listener| match &listener.bind {
        Bind::Tcp(address) if is_absent(address) => Some(format!(
            "listener {:?}: address {} is not assigned to this machine; the listener will start once it is",
            listener.name,
            address.ip()
        )),
        _ => None,
    });
    absent.collect()
}

/// Returns an error message if the directory cannot be used to store messages.
fn data_directory_error(directory: &Path) -> Option<String> {
    let shown = directory.display();
    match fs::metadata(directory) {
        Ok(there) if !there.is_dir() => return Some(format!("data directory {shown} is not a directory")),
        Ok(_) => {}
        Err(_) => {
            // The broker creates the directory at startup, under its nearest existing ancestor.
            let above = directory.ancestors().skip(1).find(|above| above.as_os_str().is_empty() || above.exists());
            let above = above.filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
            let may = above.is_dir() && access(above, Access::WRITE_OK | Access::EXEC_OK).is_ok();
            return (!may).then(|| {
                format!("cannot create data directory {shown}: {} is not a writable directory", above.display())
            });
        }
    }
    let may = access(directory, Access::WRITE_OK | Access::READ_OK | Access::EXEC_OK).is_ok();
    (!may).then(|| format!("data directory {shown} must be readable and writable by the current user"))
}
