//! Human-readable output for devices, claims and bans.

use primer_broker::bans::{Ban, BanKind};
use primer_registry::status::{ClaimRow, DeviceDetails, DeviceRow, Enrolment, Product};

use crate::{
    table::{
        Align::{Left, Right},
        TextTable, plain, terminal_width,
    },
    units::{self, age, now_unix_ms, span},
};

pub(super) fn list(devices: &[DeviceRow]) -> String {
    if devices.is_empty() {
        return "no devices\n".to_owned();
    }
    let columns =
        [("ID", Left), ("STATE", Left), ("DURATION", Right), ("ADDRESS", Left), ("KIND", Left), ("GROUPS", Left)];
    let mut table = TextTable::new(&columns);
    for device in devices {
        let address = device.address.as_deref().unwrap_or("-");
        let cells = [&device.id, state(device), &age(device.since), address, kind(device), &device.groups.join(",")];
        table.row(cells.map(plain).into());
    }
    table.print(terminal_width())
}

pub(super) fn device(details: &DeviceDetails) -> String {
    let DeviceDetails { row, connects, refusals, messages, bytes, missing, products, twins } = details;
    let ago = |unix_ms: Option<u64>| unix_ms.map(|unix_ms| format!("{} ago", age(Some(unix_ms))));
    let since =
        row.since.map(|since| format!(" for {} (connection #{})", age(Some(since)), row.number)).unwrap_or_default();
    let tags: Vec<String> = row.tags.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let twins: Vec<&str> = twins.iter().map(|name| if name.is_empty() { "(classic)" } else { name }).collect();
    let (connects, messages) = (units::count_of(connects, "connection"), units::count_of(messages, "message"));
    let counts = format!("{connects}, {refusals} rejected, {messages}, {}", units::bytes(*bytes));
    let lines = [
        ("device", Some(row.id.clone())),
        ("state", Some(format!("{}{since}", state(row)))),
        ("reason", row.reason.clone()),
        ("first seen", ago(row.first_seen)),
        ("address", row.address.clone()),
        ("node", row.node.clone()),
        ("MQTT", row.version.clone()),
        ("user", row.user.clone()),
        ("kind", Some(format!("{}{}", kind(row), if row.has_secret { ", has a secret" } else { "" }))),
        ("claim", row.claim.clone()),
        ("groups", Some(row.groups.join(", "))),
        ("tags", Some(tags.join(", "))),
        ("twins", Some(twins.join(", "))),
        ("activity", Some(counts)),
        ("unreachable", Some(missing.join(", "))),
    ];
    let all = lines.into_iter().chain(products.iter().map(|info| ("product", Some(product(info)))));
    let line = |(name, text): (&str, Option<String>)| {
        Some(format!("{name:<12} {}\n", plain(&text.filter(|text| !text.is_empty())?)))
    };
    all.filter_map(line).collect()
}

fn product(Product { name, manufacturer, model, firmware, topics }: &Product) -> String {
    let firmware = firmware.as_ref().map(|version| format!("firmware {version}"));
    let topics = Some(format!("topics: {}", topics.len()));
    [name, manufacturer, model, &firmware, &topics].into_iter().flatten().cloned().collect::<Vec<_>>().join(", ")
}

const fn state(device: &DeviceRow) -> &'static str {
    match device {
        DeviceRow { online: true, .. } => "online",
        DeviceRow { banned: true, .. } => "banned",
        DeviceRow { number: 0, .. } => "never seen",
        _ => "offline",
    }
}

const fn kind(device: &DeviceRow) -> &'static str {
    match device.enrolment {
        Enrolment::Seen => "unregistered",
        Enrolment::Added => "added",
        Enrolment::Claimed => "claimed",
        Enrolment::Pending => "pending",
    }
}

pub(super) fn claims(claims: &[ClaimRow]) -> String {
    let columns =
        [("KEY", Left), ("NAMES", Left), ("USED", Right), ("EXPIRES IN", Right), ("APPROVAL", Left), ("GROUPS", Left)];
    let mut table = TextTable::new(&columns);
    for ClaimRow { key, names, count, used, until, groups, approve, .. } in claims {
        let cells = [key, names, &format!("{used}/{count}"), &left(Some(*until)), approve, &groups.join(",")];
        table.row(cells.map(|cell| plain(cell)).into());
    }
    table.print(terminal_width())
}

pub(crate) fn bans(bans: &[Ban]) -> String {
    let mut table = TextTable::new(&[("KIND", Left), ("SUBJECT", Left), ("EXPIRES IN", Right), ("REASON", Left)]);
    for ban in bans {
        let kind = match ban.kind {
            BanKind::ClientId => "client",
            BanKind::Username => "user",
            BanKind::PeerHost | BanKind::Network => "address",
        };
        table.row([kind, &ban.who, &left(ban.until_unix_ms), &ban.reason].map(plain).into());
    }
    table.print(terminal_width())
}

fn left(until_unix_ms: Option<u64>) -> String {
    let left = |until: u64| until.checked_sub(now_unix_ms()).map_or_else(|| "expired".to_owned(), span);
    until_unix_ms.map_or_else(|| "never".to_owned(), left)
}
