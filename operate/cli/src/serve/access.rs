//! Builds the broker's access control from the configuration, hashing the passwords.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::Context;
use parking_lot::Mutex;
use primer_broker::{
    SCRAM_ITERATIONS,
    access::{AccessGuard, AccessOptions, Authority},
};
use primer_config::{AccessSettings, Settings};
use primer_login::{AuthHook, JwtAuthority, LoginCache};
use primer_mqtt::auth::scram::{Credentials, SALT_BYTES};
use primer_registry::CertificateAuthority;

/// Loads the configured password file, ACL file, users and authentication providers.
pub(crate) fn guard(access: &AccessSettings, memory: &LoginCache) -> anyhow::Result<AccessGuard> {
    AccessGuard::load(options(access, memory)?).map_err(anyhow::Error::from)
}

/// Loads the CA used for claims, if one is configured.
pub(crate) fn authority(settings: &Settings) -> anyhow::Result<Option<CertificateAuthority>> {
    let files = settings.devices.as_ref().and_then(|devices| devices.authority.as_ref());
    Ok(files.map(|(certfile, keyfile)| CertificateAuthority::load(certfile, keyfile)).transpose()?)
}

pub(super) fn options(access: &AccessSettings, memory: &LoginCache) -> anyhow::Result<AccessOptions> {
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

/// Returns the authentication providers in the order they are consulted.
fn authorities(access: &AccessSettings, memory: &LoginCache) -> anyhow::Result<Vec<Arc<dyn Authority>>> {
    let mut all: Vec<Arc<dyn Authority>> = Vec::new();
    if let Some(options) = &access.jwt {
        all.push(Arc::new(JwtAuthority::load(options)?));
    }
    if let Some(options) = &access.hook {
        all.push(Arc::new(AuthHook::load(options, memory)?));
    }
    Ok(all)
}

/// Derives the credentials used to verify a password. The password itself is not stored.
fn credentials(name: &str, password: &str) -> anyhow::Result<Credentials> {
    // Each username keeps its salt across reloads, so the credentials change only when the password does.
    static SALTS: Mutex<BTreeMap<String, [u8; SALT_BYTES]>> = Mutex::new(BTreeMap::new());

    let mut fresh = [0; SALT_BYTES];
    getrandom::fill(&mut fresh).map_err(|error| anyhow::anyhow!("failed to generate a random salt: {error}"))?;
    let salt = *SALTS.lock().entry(name.to_owned()).or_insert(fresh);
    Credentials::derive(password.as_bytes(), &salt, SCRAM_ITERATIONS)
        .with_context(|| format!("invalid password for user {name:?}"))
}
