//! Handlers for the device [commands](crate::commands).

pub(crate) mod activity;
mod claims;
pub(crate) mod devices;
mod list;

use std::sync::{Arc, Weak};

use primer::frontend::command::{CommandError, CommandRouter, stored, within};
use primer_broker::{
    bans::{self, Ban, BanKind},
    commands::ban::CreateBan,
    diagnostics::model::{Finding, Severity},
};
use primer_core::{humanize::span, text::truncated};
use primer_devices::twin::{ShadowId, ShadowOperation, ShadowRejection, list_named_shadows};
use serde_json::Value;

use crate::{
    commands::{
        AddBan, BanList, DeleteTwin, EndBan, EndedBan, GetTwin, ListAlarms, ListBans, ListTwins, Rebirth, RebirthAsked,
        UpdateTwin,
    },
    service::RegistryService,
    status::TwinAnswer,
    twins::Twins,
};

/// Maximum duration of a ban or claim, in seconds.
const CENTURY_S: u64 = 100 * 366 * 86_400;

pub(crate) fn router(service: Weak<RegistryService>) -> CommandRouter<Arc<RegistryService>> {
    CommandRouter::new(move || service.upgrade())
        .on_with_context(list::list)
        .on(list::counts)
        .on(list::details)
        .on(devices::add)
        .on(devices::update)
        .on(devices::approve)
        .on(devices::remove)
        .on(claims::list)
        .on(claims::create)
        .on(claims::delete)
        .on(list_bans)
        .on(ban)
        .on(unban)
        .on(get_twin)
        .on(update_twin)
        .on(delete_twin)
        .on(list_twins)
        .on(rebirth)
        .on(alarms)
}

/// Waits until the registry's changes are on disk. Commands that revoke access also work without a disk.
pub(crate) async fn saved(service: &RegistryService) -> Result<(), CommandError> {
    if !service.saver.durable().await {
        return Err(CommandError::not_stored());
    }
    stored(service.host.node()).await
}

async fn list_bans(service: Arc<RegistryService>, _: ListBans) -> Result<BanList, CommandError> {
    Ok(BanList { bans: bans::all(service.host.node()) })
}

async fn ban(service: Arc<RegistryService>, request: AddBan) -> Result<Ban, CommandError> {
    let now_unix_ms = service.host.node().backend().clock().common_unix_ms();
    let ban = service.host.create_ban(CreateBan {
        r#as: request.r#as.unwrap_or(BanKind::ClientId),
        who: request.who,
        by: None,
        reason: request.reason,
        until_unix_ms: Some(now_unix_ms + duration_ms(request.seconds, 86_400)?),
        replace: Some(true),
    })?;
    saved(&service).await?;
    Ok(ban)
}

async fn unban(service: Arc<RegistryService>, EndBan { r#as, who }: EndBan) -> Result<EndedBan, CommandError> {
    let ban = service.host.delete_ban(r#as.unwrap_or(BanKind::ClientId), &who)?;
    let ban = ban.ok_or_else(|| CommandError::not_found(format!("no ban found for {who:?}")))?;
    saved(&service).await?;
    Ok(EndedBan { who: ban.who })
}

fn twins(service: &RegistryService) -> Result<&Twins, CommandError> {
    service
        .twins
        .as_ref()
        .ok_or_else(|| CommandError::not_found("device twins are disabled").with_hint("set `devices.twin = true`"))
}

async fn get_twin(service: Arc<RegistryService>, GetTwin { id, name }: GetTwin) -> Result<TwinAnswer, CommandError> {
    twin(&service, ShadowOperation::Get, &id, name.as_deref(), "").await
}

async fn update_twin(service: Arc<RegistryService>, request: UpdateTwin) -> Result<TwinAnswer, CommandError> {
    // Strings are passed through unchanged, so that a frontend can leave all validation to the shadow service.
    let payload = match request.document {
        Some(Value::String(text)) => text,
        document => document.map(|document| document.to_string()).unwrap_or_default(),
    };
    twin(&service, ShadowOperation::Update, &request.id, request.name.as_deref(), &payload).await
}

async fn delete_twin(
    service: Arc<RegistryService>,
    DeleteTwin { id, name }: DeleteTwin,
) -> Result<TwinAnswer, CommandError> {
    twin(&service, ShadowOperation::Delete, &id, name.as_deref(), "").await
}

async fn twin(
    service: &RegistryService,
    operation: ShadowOperation,
    thing: &str,
    name: Option<&str>,
    payload: &str,
) -> Result<TwinAnswer, CommandError> {
    let id = ShadowId { thing, name: name.filter(|name| !name.is_empty()) };
    let outcome = twins(service)?.ask(id, operation, payload.as_bytes()).await.ok_or_else(CommandError::stopping)?;
    Ok(twin_response(outcome.rejection.as_ref(), &outcome.reply.payload))
}

async fn list_twins(service: Arc<RegistryService>, request: ListTwins) -> Result<TwinAnswer, CommandError> {
    let size = request.max.map(|size| size as usize);
    let names = twins(&service)?.names(&request.id);
    let unix_ms = service.host.node().backend().clock().common_unix_ms();
    let named = names.iter().map(String::as_str).filter(|name| !name.is_empty());
    Ok(match list_named_shadows(named, request.after.as_deref(), size, unix_ms) {
        Ok(body) => twin_response(None, &body),
        Err(rejection) => twin_response(Some(&rejection), &rejection.body(None, unix_ms)),
    })
}

fn twin_response(rejection: Option<&ShadowRejection>, body: &[u8]) -> TwinAnswer {
    TwinAnswer {
        status: rejection.map_or(200, ShadowRejection::status),
        error_type: rejection.map(|rejection| rejection.error_type().to_owned()),
        body: serde_json::from_slice(body).unwrap_or_default(),
    }
}

async fn rebirth(service: Arc<RegistryService>, Rebirth { id }: Rebirth) -> Result<RebirthAsked, CommandError> {
    let aware = service.sparkplug.as_ref().ok_or_else(|| {
        CommandError::invalid("Sparkplug support is disabled").with_hint("set `devices.sparkplug = true`")
    })?;
    let command =
        aware.rebirth(&id).ok_or_else(|| format!("`id` must be GROUP/NODE or spBv1.0/GROUP/NODE, got {id:?}"))?;
    let topic = command.topic_name().map(str::to_owned);
    service.host.node().publish(command).await.map_err(CommandError::invalid)?;
    Ok(RebirthAsked { id, topic })
}

async fn alarms(service: Arc<RegistryService>, _: ListAlarms) -> Result<Vec<Finding>, CommandError> {
    const ALARMS_MAX: usize = 20;
    let now_ms = service.host.node().backend().clock().now_ms();
    let flapping = service.flapping.lock();
    let alarms = flapping.contests(now_ms).take(ALARMS_MAX).map(|(id, contest)| {
        let (holder, other) = contest.addresses;
        let left = span(contest.until_ms.saturating_sub(now_ms));
        Finding {
            severity: Severity::Fault,
            name: "flapping".to_owned(),
            text: format!(
                "two devices are using client ID {id:?}; keeping the one at {holder} and blocking the one at {other} \
                 for {left}"
            ),
            hint: "assign a unique client ID to each device".to_owned(),
            client: Some(id.to_owned()),
            ..Finding::default()
        }
    });
    let full = service.twins.as_ref().filter(|twins| twins.free_bytes() < twins.table.bytes() / 10).map(|_| Finding {
        severity: Severity::Warning,
        name: "twins_full".to_owned(),
        text: "twin storage is over 90% full; updates that exceed the limit will be rejected".to_owned(),
        hint: "remove unused devices, or increase `--memory-limit` and `--disk-limit`".to_owned(),
        ..Finding::default()
    });
    let now_unix_ms = service.host.node().backend().clock().unix_ms();
    let expiring = service.claims.authority.as_ref().and_then(|ca| ca.expiry.alarm("device registry", now_unix_ms));
    let expiring = expiring.map(|alarm| Finding { hint: format!("{}, then restart the broker", alarm.hint), ..alarm });
    Ok(alarms.chain(full).chain(expiring).collect())
}

/// Validates the duration of a ban or claim and converts it to milliseconds.
fn duration_ms(seconds: Option<u64>, default_s: u64) -> Result<u64, CommandError> {
    Ok(within("seconds", seconds, default_s, 1..=CENTURY_S)? * 1_000)
}

fn unknown(id: &str) -> CommandError {
    CommandError::not_found(format!("device {:?} not found", truncated(id, 300)))
}
