//! Commands about claims.

use primer::face::{CommandError, Fields};
use primer_devices::{
    claim::Claim,
    registration::{Registration, SecretHash, is_id},
};
use serde_json::{Value, json};

use super::{seconds, typed};
use crate::{
    claims::hexadecimal,
    limits::{CLAIM_SECRET_CHARS_MIN, CLAIMS_MAX},
    registry::random,
    service::Service,
    status::ClaimRow,
};

/// Secret that the guide shows.
const PUBLISHED_SECRET: &str = "0f6e3c1d9a8b47e2b5c4d3a291807f6e";

pub(super) fn list(service: &Service) -> Vec<ClaimRow> {
    let mut claims = Vec::new();
    service
        .claims
        .table
        .for_each(|key, row| claims.extend(serde_json::from_slice(row).ok().map(|one| (key.to_owned(), one))));
    claims.into_iter().map(|(key, claim)| row(service, key, claim)).collect()
}

pub(super) fn create(service: &Service, mut fields: Fields) -> Result<ClaimRow, CommandError> {
    let [key, secret] = [("key", 6), ("secret", 16)].map(|(name, bytes)| match fields.text_if_any(name)? {
        Some(text) => Ok::<_, String>(text),
        None => Ok(hexadecimal(&random()?[..bytes])),
    });
    let key = key?;
    let secret = secret?;
    if secret.trim().eq_ignore_ascii_case(PUBLISHED_SECRET) {
        return Err("this secret is the published example: leave `secret` out, and the broker makes one".into());
    }
    let names = fields.text("names")?;
    let claim = Claim {
        secret: SecretHash::of(secret.as_bytes()).0,
        count: fields.number_if_any("count", &(1..=u64::MAX))?.ok_or("`count` is missing: the number of devices")?,
        until_unix_ms: service.host.node().backend().clock().common_unix_ms()
            + seconds(&mut fields, 7 * 86_400)? * 1_000,
        groups: typed(&mut fields, "groups", "a list of texts")?.unwrap_or_default(),
        is_manual: match fields.text_if_any("approve")?.as_deref() {
            None | Some("auto") => false,
            Some("manual") => true,
            Some(other) => return Err(format!("`approve` is to be auto or manual, and is {other:.40?}").into()),
        },
        names,
    };
    fields.finish()?;
    Registration { groups: claim.groups.clone(), ..Registration::default() }.check()?;
    if !is_id(&key) || !is_id(&claim.names) || claim.names.contains(['/', '+', '#']) {
        return Err("`key` and `names` have 1 to 256 bytes, and `names` has no / + #: * stands for any text".into());
    }
    if secret.chars().count() < CLAIM_SECRET_CHARS_MIN {
        return Err(format!("`secret` is to have at least {CLAIM_SECRET_CHARS_MIN} characters").into());
    }
    if service.claims.table.len() >= CLAIMS_MAX {
        return Err(format!("there are {CLAIMS_MAX} claims: delete some first").into());
    }
    let mut is_new = false;
    service.claims.table.update(&key, |known| {
        is_new = known.is_none();
        is_new.then(|| serde_json::to_vec(&claim).ok())
    });
    if !is_new {
        return Err(CommandError::exists(format!("the claim {key:?} exists already")));
    }
    Ok(ClaimRow { secret: Some(secret), ..row(service, key, claim) })
}

pub(super) fn delete(service: &Service, key: &str) -> Result<Value, CommandError> {
    service
        .claims
        .table
        .get(key, |_| Some(()))
        .ok_or_else(|| CommandError::not_found(format!("there is no claim {key:.300?}")))?;
    service.claims.table.set(key, None);
    Ok(json!({"key": key}))
}

fn row(service: &Service, key: String, claim: Claim) -> ClaimRow {
    let Claim { names, count, until_unix_ms: until, groups, is_manual, .. } = claim;
    let approve = if is_manual { "manual" } else { "auto" }.to_owned();
    ClaimRow { used: service.registry.claimed(&key), key, secret: None, names, count, until, groups, approve }
}
