//! Commands for managing claims.

use std::sync::Arc;

use primer::frontend::command::CommandError;
use primer_core::text::truncated;
use primer_devices::{
    claim::Claim,
    registration::{Registration, SecretHash, is_id},
};

use super::{duration_ms, saved};
use crate::{
    claims::hexadecimal,
    commands::{ClaimList, CreateClaim, DeleteClaim, ListClaims},
    limits::{CLAIM_SECRET_CHARS_MIN, CLAIMS_MAX},
    registry::{check_disk, random},
    service::RegistryService,
    status::ClaimRow,
};

/// The example secret from the guide.
const PUBLISHED_SECRET: &str = "0f6e3c1d9a8b47e2b5c4d3a291807f6e";

pub(super) async fn list(service: Arc<RegistryService>, _: ListClaims) -> Result<ClaimList, CommandError> {
    let mut claims = Vec::new();
    service
        .claims
        .table
        .for_each(|key, row| claims.extend(serde_json::from_slice(row).ok().map(|claim| (key.to_owned(), claim))));
    Ok(ClaimList { claims: claims.into_iter().map(|(key, claim)| row(&service, key, claim)).collect() })
}

pub(super) async fn create(service: Arc<RegistryService>, request: CreateClaim) -> Result<ClaimRow, CommandError> {
    check_disk(&service.host).map_err(CommandError::unavailable)?;
    let key = request.key.map_or_else(|| random_text(6), Ok)?;
    let secret = request.secret.map_or_else(|| random_text(16), Ok)?;
    if secret.trim().eq_ignore_ascii_case(PUBLISHED_SECRET) {
        return Err(CommandError::invalid("`secret` must not be the example value from the documentation")
            .with_hint("omit `secret` to generate a random one"));
    }
    if request.count == 0 {
        return Err("`count` must be at least 1, got 0".into());
    }
    let claim = Claim {
        secret: SecretHash::of(secret.as_bytes()).0,
        count: request.count,
        until_unix_ms: service.host.node().backend().clock().common_unix_ms()
            + duration_ms(request.seconds, 7 * 86_400)?,
        groups: request.groups.unwrap_or_default(),
        is_manual: match request.approve.as_deref() {
            None | Some("auto") => false,
            Some("manual") => true,
            Some(other) => {
                return Err(format!("`approve` must be auto or manual, got {:?}", truncated(other, 40)).into());
            }
        },
        names: request.names,
    };
    Registration { groups: claim.groups.clone(), ..Registration::default() }.check()?;
    if !is_id(&key) || !is_id(&claim.names) || claim.names.contains(['/', '+', '#']) {
        return Err(CommandError::invalid(
            "`key` and `names` must be 1 to 256 bytes long, and `names` must not contain /, + or #",
        )
        .with_hint("use * as the wildcard in `names`"));
    }
    if secret.chars().count() < CLAIM_SECRET_CHARS_MIN {
        return Err(format!("`secret` must be at least {CLAIM_SECRET_CHARS_MIN} characters long").into());
    }
    if service.claims.table.len() >= CLAIMS_MAX {
        return Err(CommandError::invalid(format!("claim limit reached ({CLAIMS_MAX})"))
            .with_hint("delete unused claims with `primer device claim rm KEY`"));
    }
    let mut is_new = false;
    service.claims.table.update(&key, |known| {
        is_new = known.is_none();
        is_new.then(|| serde_json::to_vec(&claim).ok())
    });
    if !is_new {
        return Err(CommandError::exists(format!("claim {key:?} already exists")));
    }
    let created = ClaimRow { secret: Some(secret), ..row(&service, key, claim) };
    saved(&service).await?;
    Ok(created)
}

pub(super) async fn delete(service: Arc<RegistryService>, request: DeleteClaim) -> Result<DeleteClaim, CommandError> {
    let key = &request.key;
    if service.claims.table.get(key, |_| Some(())).is_none() {
        return Err(CommandError::not_found(format!("claim {:?} not found", truncated(key, 300))));
    }
    service.claims.table.set(key, None);
    saved(&service).await?;
    Ok(request)
}

fn random_text(bytes: usize) -> Result<String, CommandError> {
    Ok(hexadecimal(&random()?[..bytes]))
}

fn row(service: &RegistryService, key: String, claim: Claim) -> ClaimRow {
    let Claim { names, count, until_unix_ms: until, groups, is_manual, .. } = claim;
    let approve = if is_manual { "manual" } else { "auto" }.to_owned();
    ClaimRow { used: service.registry.claimed(&key), key, secret: None, names, count, until, groups, approve }
}
