//! Products that a device has announced by Home Assistant's discovery, read from the retained messages on demand.

use std::collections::BTreeMap;

use primer_broker::devices::DeviceHost;
use primer_devices::home_assistant::{AnnouncedDevice, DiscoveryTopic, TOPIC_PREFIX};

use crate::status::Product;

/// Returns the products of a device: those that its client has published, and those that have its identifier in the
/// topic or among their own identifiers.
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
        // Most entities of a product repeat only its identifiers.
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
