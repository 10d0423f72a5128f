//! Access control for the broker, from the configuration, with hashed passwords.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::Context;
use parking_lot::Mutex;
use primer_broker::{
    SCRAM_ITERATIONS,
    access::{AccessOptions, Authority, Guard},
};
use primer_config::{Access, Settings};
use primer_login::{Hook, HookMemory, Tokens};
use primer_mqtt::auth::scram::{Credentials, SALT_BYTES};
use primer_registry::CertificateAuthority;

/// Loads the password file, the ACL file, the users and the authorities of the configuration.
pub(crate) fn guard(access: &Access, memory: &HookMemory) -> anyhow::Result<Guard> {
    Guard::load(options(access, memory)?).map_err(anyhow::Error::from)
}

/// Loads the certificate authority for claims, if the configuration has one.
pub(crate) fn authority(settings: &Settings) -> anyhow::Result<Option<CertificateAuthority>> {
    let files = settings.devices.as_ref().and_then(|devices| devices.authority.as_ref());
    Ok(files.map(|(certfile, keyfile)| CertificateAuthority::load(certfile, keyfile)).transpose()?)
}

pub(super) fn options(access: &Access, memory: &HookMemory) -> anyhow::Result<AccessOptions> {
    let users = access.users.iter().map(|(name, password)| Ok((name.clone(), credentials(name, password)?)));
    Ok(AccessOptions {
        allow_anonymous: access.allow_anonymous,
        files: access.files.clone(),
        realms: access.realms.clone(),
        exempts_bridges: !access.restrict_bridges,
        has_operators_socket: access.has_operators_socket,
        users: users.collect::<anyhow::Result<_>>()?,
        shares_sessions: access.share_sessions,
        authorities: authorities(access, memory)?,
    })
}

/// Returns the authorities in the order in which they are asked.
fn authorities(access: &Access, memory: &HookMemory) -> anyhow::Result<Vec<Arc<dyn Authority>>> {
    let mut all: Vec<Arc<dyn Authority>> = Vec::new();
    if let Some(options) = &access.jwt {
        all.push(Arc::new(Tokens::load(options)?));
    }
    if let Some(options) = &access.hook {
        all.push(Arc::new(Hook::load(options, memory)?));
    }
    Ok(all)
}

/// Derives the credentials that verify a password. The password itself is not kept.
fn credentials(name: &str, password: &str) -> anyhow::Result<Credentials> {
    // A name keeps its salt over reloads, so that the credentials change only with the password.
    static SALTS: Mutex<BTreeMap<String, [u8; SALT_BYTES]>> = Mutex::new(BTreeMap::new());

    let mut fresh = [0; SALT_BYTES];
    getrandom::fill(&mut fresh).map_err(|error| anyhow::anyhow!("failed to generate a random salt: {error}"))?;
    let salt = *SALTS.lock().entry(name.to_owned()).or_insert(fresh);
    Credentials::derive(password.as_bytes(), &salt, SCRAM_ITERATIONS)
        .with_context(|| format!("invalid password for user {name:?}"))
}
