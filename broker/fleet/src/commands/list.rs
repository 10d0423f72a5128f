//! Commands that read devices.

use std::{collections::BTreeMap, ops::Bound};

use primer::{
    cluster::{Cluster, Peer},
    face::{Fields, KeyedTable},
};
use primer_broker::bans::{self, BanKind};
use primer_devices::{
    claim::matches,
    presence::Presence,
    registration::{Registration, Stage},
};

use super::{typed, unknown};
use crate::{
    home_assistant,
    limits::{PAGE_MAX, PRODUCTS_MAX},
    service::Service,
    status::{DeviceCounts, DeviceDetails, DevicePage, DeviceRow, Enrolment, Product},
};

/// Rows of one device.
type Known = (Option<Registration>, Option<Presence>);

/// Conditions for the devices of a list.
struct Selection {
    /// Pattern of identifiers.
    pattern: Option<String>,
    online: Option<bool>,
    registered: Option<bool>,
    is_pending: bool,
    group: Option<String>,
    /// `NAME` or `NAME=VALUE`.
    tag: Option<String>,
    /// Range of the time at which a device was last seen.
    seen_unix_ms: (Option<u64>, Option<u64>),
    unix_ms: u64,
}

impl Selection {
    fn take(fields: &mut Fields, unix_ms: u64) -> Result<Self, String> {
        let mut ago = |name| {
            let seconds = fields.number_if_any(name, &(0..=u64::MAX))?;
            Ok::<_, String>(seconds.map(|seconds| unix_ms.saturating_sub(seconds.saturating_mul(1_000))))
        };
        Ok(Self {
            seen_unix_ms: (ago("seen_within_s")?, ago("silent_for_s")?),
            pattern: fields.text_if_any("match")?,
            online: typed(fields, "online", "true or false")?,
            registered: typed(fields, "registered", "true or false")?,
            is_pending: fields.flag("pending")?,
            group: fields.text_if_any("group")?,
            tag: fields.text_if_any("tag")?,
            unix_ms,
        })
    }

    fn has(&self, id: &str, (registration, presence): &Known) -> bool {
        let seen = presence.as_ref().map(|one| if one.is_online { self.unix_ms } else { one.last_seen_ms });
        let is = |test: &dyn Fn(&Registration) -> bool| registration.as_ref().is_some_and(test);
        let has_tag = |tag: &String| match tag.split_once('=') {
            Some((name, value)) => is(&|one| one.tags.get(name).is_some_and(|known| known == value)),
            None => is(&|one| one.tags.contains_key(tag)),
        };
        self.pattern.as_ref().is_none_or(|pattern| matches(pattern, id))
            && self.online.is_none_or(|online| online == presence.as_ref().is_some_and(|one| one.is_online))
            && self.registered.is_none_or(|registered| registered == registration.is_some())
            && (!self.is_pending || is(&|one| one.stage == Stage::Pending))
            && self.group.as_ref().is_none_or(|group| is(&|one| one.groups.contains(group)))
            && self.tag.as_ref().is_none_or(has_tag)
            && self.seen_unix_ms.0.is_none_or(|from| seen >= Some(from))
            && self.seen_unix_ms.1.is_none_or(|to| seen <= Some(to))
    }
}

pub(super) async fn list(service: &Service, mut fields: Fields, room: usize) -> Result<DevicePage, String> {
    /// Bytes of a row in JSON without its texts.
    const ROW_BYTES: usize = 400;
    let selection = Selection::take(&mut fields, service.host.node().clock().unix_ms())?;
    let (mut after, count) = (fields.text_if_any("after")?.unwrap_or_default(), fields.count("max", 100, PAGE_MAX)?);
    fields.finish()?;
    let (mut devices, mut bytes, peers) = (Vec::<DeviceRow>::new(), 0, peers(service));
    loop {
        let (slice, end) = next_slice(service, &after);
        for (id, known) in slice.into_iter().filter(|(id, known)| selection.has(id, known)) {
            if let Some(last) = devices.last().filter(|_| devices.len() == count || bytes > room / 4 * 3) {
                return Ok(DevicePage { next: Some(last.id.clone()), devices });
            }
            bytes += ROW_BYTES + 2 * (id.len() + known.0.as_ref().map_or(0, |one| one.encode().len()));
            devices.push(row(service, &peers, id, known));
        }
        let Some(end) = end else { return Ok(DevicePage { devices, next: None }) };
        after = end;
        tokio::task::yield_now().await;
    }
}

/// Returns the next devices of both tables, and the identifier after which more may follow.
fn next_slice(service: &Service, after: &str) -> (BTreeMap<String, Known>, Option<String>) {
    let (mut slice, mut end) = (BTreeMap::<String, Known>::new(), None::<String>);
    let mut read = |table: &KeyedTable, put: fn(&mut Known, &[u8])| {
        let mut count = 0;
        table.scan(Bound::Excluded(after), |id, row| {
            if end.as_deref().is_some_and(|end| id > end) {
                return false;
            }
            put(slice.entry(id.to_owned()).or_default(), row);
            count += 1;
            if count == PAGE_MAX {
                end = Some(id.to_owned());
            }
            count < PAGE_MAX
        });
    };
    read(&service.registry.table, |known, row| known.0 = Some(Registration::decode(row)));
    read(&service.presences.table, |known, row| known.1 = Presence::decode(row));
    slice.retain(|id, _| end.as_ref().is_none_or(|end| id <= end));
    (slice, end)
}

pub(super) fn counts(service: &Service) -> DeviceCounts {
    let mut counts = DeviceCounts { has_twins: service.twins.is_some(), ..DeviceCounts::default() };
    service.registry.table.for_each(|_, row| match Registration::decode(row).stage {
        Stage::Pending => counts.pending += 1,
        Stage::Active | Stage::Unused => counts.registered += 1,
    });
    service.presences.table.for_each(|_, row| match Presence::decode(row).is_some_and(|one| one.is_online) {
        true => counts.online += 1,
        false => counts.offline += 1,
    });
    counts
}

pub(super) fn details(service: &Service, id: &str) -> Result<DeviceDetails, String> {
    let known = (service.registry.get(id), service.presences.get(id));
    let (mut products, twins) =
        (products(service, id), service.twins.as_ref().map(|one| one.names(id)).unwrap_or_default());
    if known == (None, None) && products.is_empty() && twins.is_empty() {
        return Err(unknown(id));
    }
    products.truncate(PRODUCTS_MAX);
    let (totals, mut counters) = (service.host.totals(id), service.presences.counters(id));
    totals.filter(|_| counters.is_connected).into_iter().for_each(|totals| counters.add(totals, u64::wrapping_add));
    // At the very end of a connection, its totals are in neither place.
    let [messages, bytes] =
        [counters.totals.messages, counters.totals.bytes].map(|sum| sum.cast_signed().max(0) as u64);
    let (connects, refusals) = (counters.connects.into(), counters.refusals.into());
    Ok(DeviceDetails {
        row: row(service, &peers(service), id.to_owned(), known),
        connects,
        refusals,
        messages,
        bytes,
        products,
        twins,
    })
}

pub(super) fn products(service: &Service, id: &str) -> Vec<Product> {
    let born = service.sparkplug.as_ref().and_then(|aware| aware.product(id));
    born.into_iter().chain(home_assistant::products(&service.host, id)).collect()
}

fn peers(service: &Service) -> Vec<Peer> {
    service.host.node().cluster().map(Cluster::peers).unwrap_or_default()
}

fn row(service: &Service, peers: &[Peer], id: String, (registration, presence): Known) -> DeviceRow {
    let node = service.host.node();
    let mut row = DeviceRow { banned: bans::get(node, BanKind::ClientId, &id).is_some(), id, ..DeviceRow::default() };
    if let Some(Presence { number, is_online, since_ms, first_seen_ms, last_seen_ms, link, reason }) = presence {
        (row.online, row.number, row.since, row.first_seen) = (is_online, number, Some(since_ms), Some(first_seen_ms));
        row.last_seen = Some(if is_online { node.clock().unix_ms() } else { last_seen_ms });
        (row.reason, row.user) = ((!is_online).then_some(reason), link.user);
        row.address = link.address.map(|address| address.to_string());
        row.node = peers.iter().find(|peer| peer.id.0 == link.node).map(|peer| peer.member.name.clone());
        let versions = [(3, "3.1"), (4, "3.1.1"), (5, "5.0")];
        row.version = versions.into_iter().find(|(level, _)| *level == link.level).map(|(_, name)| name.to_owned());
    }
    if let Some(Registration { stage, secret, user, claim, groups, tags, .. }) = registration {
        row.enrolment = match (stage, &claim) {
            (Stage::Pending, _) => Enrolment::Pending,
            (_, Some(_)) => Enrolment::Claimed,
            (_, None) => Enrolment::Added,
        };
        (row.has_secret, row.user, row.claim, row.groups, row.tags) =
            (secret.is_some(), user.or(row.user), claim, groups, tags);
    }
    row
}
