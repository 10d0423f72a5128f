//! Commands that query devices.

use std::{cmp::Ordering, ops::Bound, sync::Arc};

use primer::frontend::{
    cluster::{Cluster, Peer},
    command::{CommandContext, CommandError, within},
    storage::KeyedTable,
};
use primer_broker::bans::{self, BanKind};
use primer_devices::{
    claim::matches,
    presence::Presence,
    registration::{ProvisioningStage, Registration},
};

use super::{
    activity::{self, DeviceActivity},
    unknown,
};
use crate::{
    commands::{GetDevice, ListDevices, StatDevices},
    home_assistant,
    limits::{PAGE_MAX, PRODUCTS_MAX},
    service::RegistryService,
    status::{DeviceCounts, DeviceDetails, DevicePage, DeviceRow, Enrolment, Product},
};

/// A device's decoded rows.
type DecodedDeviceRows = (Option<Registration>, Option<Presence>);

/// A device's raw rows.
type RawDeviceRows<'r> = (Option<&'r [u8]>, Option<&'r [u8]>);

impl ListDevices {
    /// Returns true if a device matches all filters. Rows are only decoded if a filter needs them.
    fn has(&self, id: &str, (registration, presence): RawDeviceRows<'_>, unix_ms: u64) -> bool {
        let asks_registration = self.pending == Some(true) || self.group.is_some() || self.tag.is_some();
        let asks_presence = self.online.is_some() || self.seen_within_s.is_some() || self.silent_for_s.is_some();
        self.r#match.as_ref().is_none_or(|pattern| matches(pattern, id))
            && self.registered.is_none_or(|registered| registered == registration.is_some())
            && (!asks_presence || self.matches_presence(presence.and_then(Presence::decode).as_ref(), unix_ms))
            && (!asks_registration
                || registration.is_some_and(|row| self.matches_registration(&Registration::decode(row))))
    }

    fn matches_registration(&self, Registration { stage, groups, tags, .. }: &Registration) -> bool {
        let has_tag = |tag: &String| match tag.split_once('=') {
            Some((name, value)) => tags.get(name).is_some_and(|known| known == value),
            None => tags.contains_key(tag),
        };
        (self.pending != Some(true) || *stage == ProvisioningStage::Pending)
            && self.group.as_ref().is_none_or(|group| groups.contains(group))
            && self.tag.as_ref().is_none_or(has_tag)
    }

    fn matches_presence(&self, presence: Option<&Presence>, unix_ms: u64) -> bool {
        let seen = presence.map(|row| if row.is_online { unix_ms } else { row.last_seen_unix_ms });
        let ago = |seconds: u64| Some(unix_ms.saturating_sub(seconds.saturating_mul(1_000)));
        self.online.is_none_or(|online| online == presence.is_some_and(|row| row.is_online))
            && self.seen_within_s.is_none_or(|seconds| seen >= ago(seconds))
            && self.silent_for_s.is_none_or(|seconds| seen <= ago(seconds))
    }
}

/// Reads a table in batches of copied rows, so that it is never locked for long.
struct TableCursor<'t> {
    table: &'t KeyedTable,
    /// The batch's identifiers and rows, and the end offsets of each. `ends` starts with a zero entry.
    ids: String,
    rows: Vec<u8>,
    ends: Vec<(usize, usize)>,
    /// Index into `ends` of the last row consumed.
    passed: usize,
    is_last_slice: bool,
}

impl<'t> TableCursor<'t> {
    fn new(table: &'t KeyedTable, after: &str) -> Self {
        let mut cursor =
            Self { table, ids: String::new(), rows: Vec::new(), ends: Vec::new(), passed: 0, is_last_slice: false };
        cursor.read(after);
        cursor
    }

    fn read(&mut self, after: &str) {
        self.ids.clear();
        self.rows.clear();
        self.ends = vec![(0, 0)];
        self.passed = 0;
        self.is_last_slice = self.table.scan(Bound::Excluded(after), |id, row| {
            self.ids.push_str(id);
            self.rows.extend_from_slice(row);
            self.ends.push((self.ids.len(), self.rows.len()));
            self.ends.len() <= PAGE_MAX
        });
    }

    fn current(&self) -> Option<(&str, &[u8])> {
        let start = self.ends[self.passed];
        let end = self.ends.get(self.passed + 1)?;
        Some((&self.ids[start.0..end.0], &self.rows[start.1..end.1]))
    }

    fn advance(&mut self) {
        let needs_slice = self.passed + 2 == self.ends.len() && !self.is_last_slice;
        match self.current().filter(|_| needs_slice).map(|(last, _)| last.to_owned()) {
            Some(last) => self.read(&last),
            None => self.passed += 1,
        }
    }
}

pub(super) async fn list(
    service: Arc<RegistryService>,
    request: ListDevices,
    context: CommandContext,
) -> Result<DevicePage, CommandError> {
    /// Size of a row in JSON, excluding its strings.
    const ROW_BYTES: usize = 400;
    let unix_ms = service.host.node().backend().clock().unix_ms();
    let after = request.after.as_deref().unwrap_or_default();
    let count = within("max", request.max, 100, 1..=PAGE_MAX)?;
    let mut devices = Vec::<DeviceRow>::new();
    let mut bytes = 0;
    let peers = peers(&service);
    let [mut registrations, mut presences] =
        [&service.registry.table, &service.presences.table].map(|table| TableCursor::new(table, after));
    for step in 1_usize.. {
        let (id, rows) = match (registrations.current(), presences.current()) {
            (Some((id, registration)), Some((other, presence))) => match id.cmp(other) {
                Ordering::Less => (id, (Some(registration), None)),
                Ordering::Equal => (id, (Some(registration), Some(presence))),
                Ordering::Greater => (other, (None, Some(presence))),
            },
            (Some((id, registration)), None) => (id, (Some(registration), None)),
            (None, Some((id, presence))) => (id, (None, Some(presence))),
            (None, None) => break,
        };
        if request.has(id, rows, unix_ms) {
            if let Some(last) =
                devices.last().filter(|_| devices.len() == count || bytes > context.response_bytes_max / 4 * 3)
            {
                return Ok(DevicePage { next: Some(last.id.clone()), devices });
            }
            bytes += ROW_BYTES + 2 * (id.len() + rows.0.map_or(0, <[u8]>::len));
            let known = (rows.0.map(Registration::decode), rows.1.and_then(Presence::decode));
            devices.push(row(&service, &peers, id.to_owned(), known));
        }
        let passed = [rows.0.is_some(), rows.1.is_some()];
        [&mut registrations, &mut presences]
            .into_iter()
            .zip(passed)
            .filter(|pair| pair.1)
            .for_each(|pair| pair.0.advance());
        if step.is_multiple_of(PAGE_MAX) {
            tokio::task::yield_now().await;
        }
    }
    Ok(DevicePage { devices, next: None })
}

pub(super) async fn counts(service: Arc<RegistryService>, _: StatDevices) -> Result<DeviceCounts, CommandError> {
    let RegistryService { registry, presences, twins, .. } = &*service;
    let pending = registry.pending();
    let online = presences.online();
    Ok(DeviceCounts {
        registered: registry.table.len().saturating_sub(pending) as u64,
        pending: pending as u64,
        online: online as u64,
        offline: presences.table.len().saturating_sub(online) as u64,
        has_twins: twins.is_some(),
    })
}

pub(super) async fn details(service: Arc<RegistryService>, request: GetDevice) -> Result<DeviceDetails, CommandError> {
    let id = request.id.as_str();
    let known = (service.registry.get(id), service.presences.get(id));
    let mut products = products(&service, id);
    let twins = service.twins.as_ref().map(|store| store.names(id)).unwrap_or_default();
    if known == (None, None) && products.is_empty() && twins.is_empty() {
        return Err(unknown(id));
    }
    products.truncate(PRODUCTS_MAX);
    let (DeviceActivity { connects, refusals, messages, bytes }, missing) =
        activity::collect_from_nodes(&service, id, request.node.as_deref()).await?;
    Ok(DeviceDetails {
        row: row(&service, &peers(&service), id.to_owned(), known),
        connects,
        refusals,
        messages,
        bytes,
        missing,
        products,
        twins,
    })
}

pub(super) fn products(service: &RegistryService, id: &str) -> Vec<Product> {
    let product = service.sparkplug.as_ref().and_then(|aware| aware.product(id));
    product.into_iter().chain(home_assistant::products(&service.host, id)).collect()
}

fn peers(service: &RegistryService) -> Vec<Peer> {
    service.host.node().cluster().map(Cluster::peers).unwrap_or_default()
}

fn row(
    service: &RegistryService,
    peers: &[Peer],
    id: String,
    (registration, presence): DecodedDeviceRows,
) -> DeviceRow {
    let node = service.host.node();
    let mut row = DeviceRow { banned: bans::get(node, BanKind::ClientId, &id).is_some(), id, ..DeviceRow::default() };
    if let Some(Presence { number, is_online, since_unix_ms, first_seen_unix_ms, last_seen_unix_ms, link, reason }) =
        presence
    {
        row.online = is_online;
        row.number = number;
        row.since = Some(since_unix_ms);
        row.first_seen = Some(first_seen_unix_ms);
        row.last_seen = Some(if is_online { node.backend().clock().unix_ms() } else { last_seen_unix_ms });
        row.reason = (!is_online).then_some(reason);
        row.user = link.user;
        row.address = link.address.map(|address| address.to_string());
        row.node = peers.iter().find(|peer| peer.id.0 == link.node).map(|peer| peer.member.name.clone());
        let versions = [(3, "3.1"), (4, "3.1.1"), (5, "5.0")];
        row.version = versions.into_iter().find(|(level, _)| *level == link.level).map(|(_, name)| name.to_owned());
    }
    if let Some(Registration { stage, secret, user, claim, groups, tags, .. }) = registration {
        row.enrolment = match (stage, &claim) {
            (ProvisioningStage::Pending, _) => Enrolment::Pending,
            (_, Some(_)) => Enrolment::Claimed,
            (_, None) => Enrolment::Added,
        };
        row.has_secret = secret.is_some();
        row.user = user.or(row.user);
        row.claim = claim;
        row.groups = groups;
        row.tags = tags;
    }
    row
}
