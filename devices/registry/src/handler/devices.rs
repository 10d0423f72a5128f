//! Commands that add, change and remove devices.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use primer::{
    Message,
    frontend::{
        cluster::Call,
        command::CommandError,
        definitions::{DefinitionFiles, DefinitionKind},
    },
};
use primer_access::device_secret::looks_like_secret;
use primer_broker::access::is_assigned;
use primer_core::text::truncated;
use primer_devices::registration::{ProvisioningStage, Registration, is_id};
use primer_diagnostic::Diagnostic;

use super::{list::products, saved, unknown};
use crate::{
    commands::{AddDevices, AddedDevices, ApproveDevice, RemoveDevice, RemovedDevice, UpdateDevice},
    limits::PAGE_MAX,
    registry::{check_disk, renew},
    service::RegistryService,
    sparkplug,
    status::DeviceSecret,
};

/// The registration fields specified by a command.
struct RegistrationChanges {
    /// An empty name removes the user.
    user: Option<String>,
    groups: Option<Vec<String>>,
    /// `None` removes a tag.
    tags: BTreeMap<String, Option<String>>,
    /// True generates a new secret, and false removes it.
    secret: Option<bool>,
}

impl RegistrationChanges {
    /// Returns the updated registration and its new secret, if one was generated.
    fn apply(&self, before: &Registration) -> Result<(Registration, Option<String>), CommandError> {
        let mut after = before.clone();
        self.user.iter().for_each(|user| after.user = Some(user.clone()).filter(|user| !user.is_empty()));
        self.groups.iter().for_each(|groups| after.groups.clone_from(groups));
        after.secret = after.secret.filter(|_| self.secret.is_none());
        let is_new_login = after != *before || self.secret == Some(true);
        for (name, value) in &self.tags {
            match value {
                Some(value) => after.tags.insert(name.clone(), value.clone()),
                None => after.tags.remove(name),
            };
        }
        if self.secret.is_some() {
            after.stage = ProvisioningStage::Active; // no claim may replace the credentials that an operator has chosen
        }
        after.check()?;
        let secret = if is_new_login { renew(&mut after, self.secret == Some(true))? } else { None };
        Ok((after, secret))
    }
}

pub(crate) fn check_id(id: &str) -> Result<(), Diagnostic> {
    if !is_id(id) || is_assigned(id) || looks_like_secret(id) {
        return Err(Diagnostic::new(format!("invalid device ID {:?}", truncated(id, 300)))
            .with_hint("use 1 to 256 bytes of plain text that does not look like a secret or a broker-assigned ID"));
    }
    Ok(())
}

fn files(service: &RegistryService) -> DefinitionFiles<'_> {
    service.host.node().backend().definition_files()
}

/// Adds either all of the devices or none of them.
pub(super) async fn add(service: Arc<RegistryService>, request: AddDevices) -> Result<AddedDevices, CommandError> {
    let AddDevices { ids, user, groups, tags, secret } = request;
    let changes = RegistrationChanges { user, groups, tags: tags.unwrap_or_default(), secret: secret.or(Some(true)) };
    if !(1..=PAGE_MAX).contains(&ids.len()) {
        return Err(format!("`ids` must contain 1 to {PAGE_MAX} client IDs, got {}", ids.len()).into());
    }
    let mut seen = BTreeSet::new();
    let exists = |id: &str| CommandError::exists(format!("device {id:?} already exists"));
    for id in &ids {
        check_id(id)?;
        files(&service).check_unmanaged(&DefinitionKind::Device.key(id))?;
        if !seen.insert(id) || service.registry.get(id).is_some() {
            return Err(exists(id));
        }
    }
    service.registry.check_capacity()?;
    let fresh =
        Registration { created_s: service.host.node().backend().clock().unix_ms() / 1_000, ..Registration::default() };
    let add_one = |id: &String| -> Result<_, CommandError> {
        let (mut new, secret) = changes.apply(&fresh)?;
        renew(&mut new, false)?;
        service.registry.update(id, |known| if known.is_none() { Ok(Some(new)) } else { Err(exists(id)) })?;
        Ok(DeviceSecret { id: id.clone(), secret })
    };
    let devices = ids.iter().map(add_one).collect::<Result<_, _>>()?;
    saved(&service).await?;
    Ok(AddedDevices { devices })
}

pub(super) async fn update(service: Arc<RegistryService>, request: UpdateDevice) -> Result<DeviceSecret, CommandError> {
    let UpdateDevice { id, user, groups, tags, secret } = request;
    let changes = RegistrationChanges { user, groups, tags: tags.unwrap_or_default(), secret };
    let key = DefinitionKind::Device.key(&id);
    if changes.user.is_some() || changes.groups.is_some() || !changes.tags.is_empty() {
        files(&service).check_unmanaged(&key)?;
    }
    files(&service).check_secret_unmanaged(&key)?;
    let mut secret = None;
    check_registered(&service, &id)?;
    service.registry.update(&id, |known| {
        let (after, new) = changes.apply(&known.ok_or_else(|| unknown(&id))?)?;
        secret = new;
        Ok::<_, CommandError>(Some(after))
    })?;
    saved(&service).await?;
    Ok(DeviceSecret { id, secret })
}

pub(super) async fn approve(
    service: Arc<RegistryService>,
    request: ApproveDevice,
) -> Result<ApproveDevice, CommandError> {
    let id = &request.id;
    check_registered(&service, id)?;
    service.registry.update(id, |known| match known.filter(|known| known.stage == ProvisioningStage::Pending) {
        Some(known) => Ok(Some(Registration { stage: ProvisioningStage::Unused, ..known })),
        None => Err(CommandError::invalid(format!("device {id:?} is not pending approval"))),
    })?;
    saved(&service).await?;
    Ok(request)
}

/// Removes everything the broker knows about a device: its registration, session, presence, twins and announcements.
pub(super) async fn remove(
    service: Arc<RegistryService>,
    request: RemoveDevice,
) -> Result<RemovedDevice, CommandError> {
    let id = request.id.as_str();
    if !is_id(id) {
        return Err(unknown(id));
    }
    files(&service).check_unmanaged(&DefinitionKind::Device.key(id))?;
    let attached =
        service.sparkplug.as_ref().map(|_| sparkplug::edge_node_devices(&service.presences, id)).unwrap_or_default();
    let sparkplug_products = attached.iter().filter_map(|id| service.sparkplug.as_ref()?.product(id));
    let topics: Vec<String> =
        products(&service, id).into_iter().chain(sparkplug_products).flat_map(|product| product.topics).collect();
    let is_known = service.registry.get(id).is_some() || service.presences.get(id).is_some();
    let has_twins = service.twins.as_ref().is_some_and(|twins| twins.remove(id));
    if !is_known && !has_twins && topics.is_empty() {
        return Err(unknown(id));
    }
    service.host.end_session(id).await; // without the will, which could bring a retained message back
    service.registry.update(id, |_| Ok::<_, String>(None))?;
    service.host.end_session(id).await; // the device may have been back in between
    attached.iter().map(String::as_str).chain([id]).for_each(|id| service.presences.remove(id));
    for topic in &topics {
        let empty = Message::new([]).topic(topic).qos(1).retain(true);
        service.host.node().publish(empty).await.map_err(CommandError::invalid)?;
    }
    saved(&service).await?;
    service.host.node().backend().call_others(&RemovePresence { id: id.to_owned() }, |_| true).await;
    Ok(RemovedDevice { id: id.to_owned(), cleared: topics.len() })
}

/// Sent to other nodes after a device is removed. The device's node may have a newer presence row, which would make it
/// reappear in the list.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct RemovePresence {
    id: String,
}

impl Call for RemovePresence {
    const CHANNEL: &'static str = "$cluster/devices/remove-presence";
    type State = RegistryService;
    type Reply = ();

    async fn answer(self, service: &Arc<RegistryService>) -> Option<Self::Reply> {
        service.host.end_session(&self.id).await;
        service.presences.remove(&self.id);
        saved(service).await.ok()
    }
}

/// Registers the handler for removals started on other nodes.
pub(crate) fn serve_removals(service: &Arc<RegistryService>) {
    service.host.node().backend().channels().serve_call::<RemovePresence>(service);
}

fn check_registered(service: &RegistryService, id: &str) -> Result<(), CommandError> {
    match service.registry.get(id) {
        Some(_) => check_disk(&service.host).map_err(CommandError::unavailable),
        None if service.presences.get(id).is_some() => {
            let quoted = primer_diagnostic::escape::shell_word(id);
            Err(CommandError::invalid(format!("device {id:?} is not registered"))
                .with_hint(format!("register it with `primer device create {quoted}`")))
        }
        None => Err(unknown(id)),
    }
}
