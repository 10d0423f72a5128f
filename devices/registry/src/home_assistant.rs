//! Products that a device has announced through Home Assistant discovery, read on demand from retained messages.

use std::collections::BTreeMap;

use primer_broker::devices::DeviceHost;
use primer_devices::home_assistant::{AnnouncedDevice, DiscoveryTopic, TOPIC_PREFIX};

use crate::status::Product;

/// Returns a device's products: those published by its client, and those that have its identifier in their topic or
/// their list of identifiers.
pub(crate) fn products(host: &DeviceHost, id: &str) -> Vec<Product> {
    let mut products: BTreeMap<Option<String>, Product> = BTreeMap::new();
    host.visit_retained(&format!("{TOPIC_PREFIX}#"), |retained| {
        let Some(topic) = DiscoveryTopic::parse(retained.message.topic()) else { return };
        let AnnouncedDevice { identifiers, name, manufacturer, model, firmware } =
            AnnouncedDevice::read(retained.message.payload()).unwrap_or_default();
        let names = [retained.publisher.as_deref(), topic.node].into_iter().flatten();
        if !names.chain(identifiers.iter().map(String::as_str)).any(|name| name == id) {
            return;
        }
        // Most of a product's entities repeat only its identifiers.
        let known = products.entry(identifiers.into_iter().next()).or_default();
        let fields = [&mut known.name, &mut known.manufacturer, &mut known.model, &mut known.firmware];
        fields
            .into_iter()
            .zip([name, manufacturer, model, firmware])
            .for_each(|(field, new)| *field = field.take().or(new));
        known.topics.push(retained.message.topic().to_owned());
    });
    products.into_values().collect()
}
