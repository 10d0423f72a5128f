//! Commands of `$CONTROL/device/v1`. `docs/guides/devices.md` describes their fields.

mod claims;
mod devices;
mod list;

use std::sync::Weak;

use primer::face::{Carrying, CommandError, Commands, Fields};
use primer_broker::{
    bans::{self, Ban, BanKind},
    inspect::model::{Finding, Severity},
};
use primer_core::readable::span;
use primer_devices::twin::{ShadowId, ShadowOperation, ShadowRejection, list_named_shadows};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{registry::check_disk, service::Service, status::TwinAnswer, twins::Twins};

const NAMES: &str = "listDevices, statDevices, getDevice, addDevices, updateDevice, approveDevice, removeDevice, \
                     listClaims, createClaim, deleteClaim, listBans, ban, unban, getTwin, updateTwin, deleteTwin, \
                     listTwins, rebirth, listAlarms";

/// Longest time for a ban or a claim, in seconds.
const CENTURY_S: u64 = 100 * 366 * 86_400;

#[derive(Debug)]
pub(crate) struct DeviceCommands(pub(crate) Weak<Service>);

impl Commands for DeviceCommands {
    fn unaudited(&self) -> &'static [&'static str] {
        &["listDevices", "statDevices", "getDevice", "listClaims", "listBans", "listAlarms", "getTwin", "listTwins"]
    }

    fn carry_out<'c>(&'c self, command: &'c str, fields: Fields, room: usize) -> Carrying<'c> {
        Box::pin(async move {
            let service = &self.0.upgrade().ok_or_else(CommandError::stopping)?;
            match command {
                "listDevices" => Ok(value(list::list(service, fields, room).await?)),
                "statDevices" => Ok(fields.finish().map(|()| value(list::counts(service)))?),
                "getDevice" => list::details(service, &only_text(fields, "id")?).map(value),
                "listClaims" => Ok(fields.finish().map(|()| json!({"claims": claims::list(service)}))?),
                "listBans" => Ok(fields.finish().map(|()| json!({"bans": bans::all(service.host.node())}))?),
                "listAlarms" => Ok(fields.finish().map(|()| value(alarms(service)))?),
                "getTwin" => twin(service, ShadowOperation::Get, fields).await,
                "updateTwin" => twin(service, ShadowOperation::Update, fields).await,
                "deleteTwin" => twin(service, ShadowOperation::Delete, fields).await,
                "listTwins" => list_twins(service, fields),
                "rebirth" => rebirth(service, &only_text(fields, "id")?).await,
                _ => change(service, command, fields).await,
            }
        })
    }
}

/// Carries out a command that changes the registry, and waits for the disk. Commands that take rights away work without
/// a disk as well.
async fn change(service: &Service, command: &str, fields: Fields) -> Result<Value, CommandError> {
    let answer = match command {
        "addDevices" => json!({"devices": devices::add(service, fields)?}),
        "updateDevice" => value(devices::update(service, fields)?),
        "approveDevice" => devices::approve(service, &only_text(fields, "id")?)?,
        "removeDevice" => devices::remove(service, &only_text(fields, "id")?).await?,
        "createClaim" => {
            check_disk(&service.host).map_err(CommandError::unavailable)?;
            value(claims::create(service, fields)?)
        }
        "deleteClaim" => claims::delete(service, &only_text(fields, "key")?)?,
        "ban" | "unban" => set_ban(service, fields, command == "ban")?,
        _ => return Err(format!("there is no command {command:?}: there are {NAMES}").into()),
    };
    if service.saver.durable().await && service.host.node().sync().await {
        return Ok(answer);
    }
    Err(CommandError::not_stored())
}

fn set_ban(service: &Service, mut fields: Fields, is_ban: bool) -> Result<Value, CommandError> {
    let kind = typed(&mut fields, "as", "clientid, username, peerhost or peerhost_net")?.unwrap_or(BanKind::ClientId);
    let who = kind.canonical(&fields.text("who")?).map_err(|wanted| format!("`who` is to be {wanted}"))?;
    let node = service.host.node();
    let mut ban = None;
    if is_ban {
        let at_unix_ms = node.backend().clock().common_unix_ms();
        let reason = fields.text_if_any("reason")?.unwrap_or_default();
        let until_unix_ms = Some(at_unix_ms + seconds(&mut fields, 86_400)? * 1_000);
        ban = Some(Ban { kind, who: who.clone(), by: "command".to_owned(), reason, at_unix_ms, until_unix_ms });
    } else if bans::get(node, kind, &who).is_none() {
        return Err(CommandError::not_found(format!("there is no ban of {who:?}")));
    }
    fields.finish()?;
    service.host.set_ban(kind, &who, ban.as_ref()).map_err(|error| error.to_string())?;
    Ok(ban.map_or_else(|| json!({"who": who}), value))
}

fn twins(service: &Service) -> Result<&Twins, CommandError> {
    service
        .twins
        .as_ref()
        .ok_or_else(|| CommandError::not_found("there is no twin, because twins are off: set devices.twin = true"))
}

async fn twin(service: &Service, operation: ShadowOperation, mut fields: Fields) -> Result<Value, CommandError> {
    let thing = fields.text("id")?;
    let name = fields.text_if_any("name")?;
    // A text is passed on as it is, so that a face can leave all errors to the shadow service.
    let payload = match fields.any("document") {
        Some(Value::String(text)) => text,
        document => document.map(|document| document.to_string()).unwrap_or_default(),
    };
    fields.finish()?;
    let id = ShadowId { thing: &thing, name: name.as_deref().filter(|name| !name.is_empty()) };
    let outcome = twins(service)?.ask(id, operation, payload.as_bytes()).await.ok_or_else(CommandError::stopping)?;
    Ok(twin_answer(outcome.rejection.as_ref(), &outcome.reply.payload))
}

fn list_twins(service: &Service, mut fields: Fields) -> Result<Value, CommandError> {
    let thing = fields.text("id")?;
    let after = fields.text_if_any("after")?;
    let size = fields.number_if_any("max", &(0..=u32::MAX.into()))?.map(|size| size as usize);
    fields.finish()?;
    let names = twins(service)?.names(&thing);
    let unix_ms = service.host.node().backend().clock().common_unix_ms();
    let named = names.iter().map(String::as_str).filter(|name| !name.is_empty());
    Ok(match list_named_shadows(named, after.as_deref(), size, unix_ms) {
        Ok(body) => twin_answer(None, &body),
        Err(rejection) => twin_answer(Some(&rejection), &rejection.body(None, unix_ms)),
    })
}

fn twin_answer(rejection: Option<&ShadowRejection>, body: &[u8]) -> Value {
    value(TwinAnswer {
        status: rejection.map_or(200, ShadowRejection::status),
        error_type: rejection.map(|rejection| rejection.error_type().to_owned()),
        body: serde_json::from_slice(body).unwrap_or_default(),
    })
}

async fn rebirth(service: &Service, id: &str) -> Result<Value, CommandError> {
    let aware = service.sparkplug.as_ref().ok_or("Sparkplug is off: set devices.sparkplug = true")?;
    let command = aware.rebirth(id).ok_or("`id` is to be GROUP/NODE or spBv1.0/GROUP/NODE")?;
    let topic = command.topic_name().map(str::to_owned);
    service.host.node().publish(command).await.map_err(|error| error.to_string())?;
    Ok(json!({"id": id, "topic": topic}))
}

fn alarms(service: &Service) -> Vec<Finding> {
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
                "two devices call themselves {id}: the one at {holder} stays, the one at {other} waits {left}"
            ),
            advice: "give each device a client identifier of its own".to_owned(),
            client: Some(id.to_owned()),
            ..Finding::default()
        }
    });
    let full = service.twins.as_ref().filter(|twins| twins.room() < twins.table.bytes() / 10).map(|_| Finding {
        severity: Severity::Warning,
        name: "twins_full".to_owned(),
        text: "the twins have over 90 % of their room, and updates that need more are rejected".to_owned(),
        advice: "remove devices, or raise --memory-limit and --disk-limit".to_owned(),
        ..Finding::default()
    });
    alarms.chain(full).collect()
}

fn value(answer: impl Serialize) -> Value {
    serde_json::to_value(answer).unwrap_or_default()
}

fn only_text(mut fields: Fields, name: &'static str) -> Result<String, String> {
    let text = fields.text(name)?;
    fields.finish().map(|()| text)
}

/// Takes an optional field of any type. `shape` describes the type for people.
fn typed<T: DeserializeOwned>(fields: &mut Fields, name: &'static str, shape: &str) -> Result<Option<T>, String> {
    fields.any(name).map(serde_json::from_value).transpose().map_err(|_| format!("`{name}` is to be {shape}"))
}

/// Takes the duration of a ban or a claim.
fn seconds(fields: &mut Fields, default: u64) -> Result<u64, String> {
    Ok(fields.number_if_any("seconds", &(1..=CENTURY_S))?.unwrap_or(default))
}

fn unknown(id: &str) -> CommandError {
    CommandError::not_found(format!("there is no device {id:.300?}"))
}
