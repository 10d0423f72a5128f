//! `$browse/NAME`, which lets any MQTT client view a queue's messages without changing the queue. The current messages
//! are sent once, oldest first, as QoS 0 publishes. `$browse/NAME/#` receives them under `$browse/NAME/POSITION/TOPIC`.
//! For MQTT 5.0 clients, the last message has the `primer-last` property, plus `primer-next` with the next position if
//! there are more.

use std::sync::Arc;

use primer::{
    Browse, BrowseFrom, Envelope,
    frontend::system::time_of,
    info::{DeliveryState, Page, Position, Seen},
};
use primer_core::{
    address::{BROWSE, BrowseStart, DeliveryForm, FilterAddress},
    properties::{MessageProperty, put},
};

use crate::{
    limits::{BROWSE_MAX, BROWSE_PAGE},
    publish::direct_messages::DirectSender,
    session::{SharedSession, hub::Hub, user_budget::BrowseTurn},
};

/// Starts browsing in a separate task.
pub(crate) fn begin(hub: &Arc<Hub>, session: &Arc<SharedSession>, whole: &str, turn: BrowseTurn) {
    let Some(FilterAddress::Browse { name, from, .. }) = hub.settings.address_of(whole) else { return };
    let direct = DirectSender::to(hub, session);
    let Some(queue) = hub.plane.node.find_queue(name) else { return };
    let hub = Arc::clone(hub);
    let whole = whole.to_owned();
    let (at, since) = match from {
        BrowseStart::Position(position) => (position, None),
        BrowseStart::Time(unix_ms) => (0, Some(time_of(unix_ms))),
    };
    primer::frontend::system::spawn(async move {
        let Some(FilterAddress::Browse { name, form, .. }) = hub.settings.address_of(&whole) else { return };
        let _turn = turn.lock().await;
        let mut next = Some(BrowseFrom::Position(Position(at)));
        let mut left = BROWSE_MAX;
        let mut held: Option<Seen> = None; // until it is clear whether another message follows
        while let Some(from) = next
            && left > 0
        {
            let browse = Browse { from, messages_max: left.min(BROWSE_PAGE), since, ..Browse::default() };
            let Page { messages, next: after, .. } = queue.browse(&browse).await;
            left -= messages.len();
            next = after;
            if !direct.has_capacity().await {
                return;
            }
            for seen in messages {
                if let Some(before) = held.replace(seen) {
                    send(&direct, name, form, &before, None);
                }
            }
        }
        if let Some(last) = held {
            send(&direct, name, form, &last, Some(next));
        }
    });
}

/// Sends one message. `last` is set for the last one, and holds the start of the next page, if any.
fn send(direct: &DirectSender, name: &str, form: DeliveryForm<'_>, seen: &Seen, last: Option<Option<BrowseFrom>>) {
    let Seen { envelope, state, .. } = seen;
    let mut properties = envelope.message().properties().to_vec();
    describe(&mut properties, envelope, *state);
    if let Some(next) = last {
        // The value is short, so it always fits.
        let _ = put(&mut properties, MessageProperty::User("primer-last", "true"));
        if let Some(BrowseFrom::Position(position)) = next {
            // The value is short, so it always fits.
            let _ = put(&mut properties, MessageProperty::User("primer-next", &position.0.to_string()));
        }
    }
    let position = envelope.position().0;
    let own = if form.keeps_topic {
        format!("{BROWSE}{name}/{position}")
    } else {
        format!("{position}/{}", envelope.topic())
    };
    direct.send(&form.topic("", &own), &properties, envelope.payload());
}

fn describe(properties: &mut Vec<u8>, envelope: &Envelope, state: DeliveryState) {
    let mut add = |name: &str, value: &str| {
        // A value that is too long for a property is omitted.
        let _ = put(properties, MessageProperty::User(name, value));
    };
    add("primer-topic", envelope.topic());
    add("primer-position", &envelope.position().0.to_string());
    add("primer-time", &envelope.time_unix_ms().to_string());
    add("primer-priority", &envelope.priority().to_string());
    add("primer-state", state.name());
    if let Some(letter) = envelope.dead_letter() {
        add("primer-dead-reason", letter.reason);
        add("primer-dead-deliveries", &letter.deliveries.to_string());
    }
}
