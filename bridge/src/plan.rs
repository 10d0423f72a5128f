//! The validated form of a definition: endpoints, topic maps and lanes.

use std::{borrow::Cow, ops::RangeInclusive, sync::OnceLock, time::Duration};

use hyper::header::{HeaderName, HeaderValue};
use primer_core::{
    address::{CONTROL, LOG, QUEUE, STREAM, TopicTarget},
    limits::{PRIORITY_DEFAULT, PRIORITY_MAX},
    quantity::time_text,
    text, topic,
};
use primer_diagnostic::Diagnostic;
use primer_mqtt::codec::packet::QoS;

use crate::{
    cloud::{self, CloudLimits},
    columns::SqlTable,
    definition::{BridgeDefinition, BridgeDefinitionError, Mapping, TimeSpan, require, wrong},
    endpoint::{RemoteEndpoint, RemoteKind},
    limits::{BATCH_MAX, MAPPINGS_MAX, PARTS_MAX, WINDOW_MAX},
    topic_map::TopicMap,
};

/// Name of the lane for QoS 0 mappings.
pub(crate) const LIVE: &str = "live";
/// Name of the lane for retained messages from QoS 0 mappings, which must not displace acknowledged messages.
pub(crate) const RETAINED: &str = "live/retained";

const DAY: Duration = Duration::from_secs(24 * 3600);

/// A validated definition.
#[derive(Debug)]
pub(crate) struct BridgePlan {
    pub(crate) definition: BridgeDefinition,
    pub(crate) endpoints: Vec<RemoteEndpoint>,
    pub(crate) out: Vec<MappingRoute>,
    pub(crate) inward: Vec<MappingRoute>,
    /// Target table of a PostgreSQL bridge.
    #[cfg_attr(not(feature = "postgres"), expect(dead_code, reason = "the keys are validated in every build"))]
    pub(crate) table: SqlTable,
    /// Routes from earlier definitions, for messages that were queued under them.
    former: OnceLock<Vec<MappingRoute>>,
}

/// A validated mapping.
#[derive(Debug)]
pub(crate) struct MappingRoute {
    pub(crate) mapping: Mapping,
    pub(crate) qos: QoS,
    map: TopicMap,
    /// Maps a topic to a Kafka record key.
    #[cfg_attr(not(feature = "kafka"), expect(dead_code, reason = "the keys are validated in every build"))]
    pub(crate) key: TopicMap,
    /// True for a subscription to a queue or a log.
    is_queue: bool,
}

fn within(
    key: &'static str,
    time: Option<TimeSpan>,
    range: RangeInclusive<Duration>,
) -> Result<(), BridgeDefinitionError> {
    let Some(time) = time.filter(|time| !range.contains(&time.0)) else { return Ok(()) };
    let [min, max] = [*range.start(), *range.end()].map(time_text);
    Err(wrong(key, format!("must be between {min} and {max}, got {}", String::from(time))))
}

fn is_name(name: &str) -> bool {
    (1..=64).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
}

impl BridgeDefinition {
    /// Validates the definition and the bridge name. Does not read any files.
    ///
    /// # Errors
    /// Returns the first problem found.
    pub fn check(&self, name: &str) -> Result<(), BridgeDefinitionError> {
        BridgePlan::new(name, self.clone()).map(drop)
    }
}

impl BridgePlan {
    pub(crate) fn new(name: &str, definition: BridgeDefinition) -> Result<Self, BridgeDefinitionError> {
        require(is_name(name), "name", "bridge name must be 1 to 64 letters, digits, `-`, `_` or `.`")?;
        let addresses = &definition.address.0;
        let why = Diagnostic::new(format!("must have 1 to {PARTS_MAX} addresses, got {}", addresses.len()))
            .with_hint("specify the URL of the remote, such as \"mqtts://broker.example\"");
        require((1..=PARTS_MAX).contains(&addresses.len()), "address", why)?;
        check_numbers(&definition)?;
        check_strings(&definition)?;
        let endpoints =
            addresses.iter().map(|address| RemoteEndpoint::new(address, &definition)).collect::<Result<_, _>>()?;
        let out = routes("out", &definition.out)?;
        let inward = routes("in", &definition.inward)?;
        let table = SqlTable::new(&definition)?;
        let plan = Self { definition, endpoints, out, inward, table, former: OnceLock::new() };
        plan.check_lanes()?;
        plan.check_kind()?;
        plan.endpoints.iter().try_for_each(|endpoint| plan.check_remote(endpoint))?;
        Ok(plan)
    }

    /// Keeps earlier `out` mappings for topics that no current mapping covers. Returns the mappings for the next plan
    /// to inherit.
    pub(crate) fn inherit(&self, earlier: Vec<Mapping>) -> Vec<Mapping> {
        let gone = earlier.into_iter().filter(|mapping| !self.definition.out.contains(mapping)).take(MAPPINGS_MAX);
        let former =
            self.former.get_or_init(|| gone.filter_map(|mapping| MappingRoute::new(&mapping, true).ok()).collect());
        self.out.iter().chain(former).map(|route| route.mapping.clone()).collect()
    }

    /// Returns the first remote. All addresses are of the same kind.
    pub(crate) fn remote(&self) -> &RemoteKind {
        &self.endpoints[0].remote
    }

    pub(crate) fn is_mqtt(&self) -> bool {
        matches!(self.remote(), RemoteKind::Broker)
    }

    /// Returns true if the remote must keep a session. The first connection needs one for incoming messages, and
    /// because a lost session signals that the remote may have lost its retained messages. The other connections need
    /// one only for QoS 2.
    pub(crate) fn keeps_session(&self, is_first: bool) -> bool {
        let has_state = is_first || self.out.iter().any(|route| route.qos == QoS::ExactlyOnce);
        has_state && !self.definition.session_expiry.0.is_zero()
    }

    /// Returns the topic on which the bridge publishes its state.
    pub(crate) fn notify_topic(&self, client_id: &str) -> Option<String> {
        Some(self.definition.notify.as_ref()?.replace("%c", &client_id.replace(['+', '#'], "_")))
    }

    /// Returns true if an open connection can continue under the other plan.
    pub(crate) fn connects_like(&self, other: &Self) -> bool {
        let same = BridgeDefinition::default();
        let rest = |plan: &Self| BridgeDefinition {
            out: Vec::new(),
            inward: Vec::new(),
            rate: None,
            rate_bytes: None,
            timestamp: same.timestamp,
            wait_for_remote: same.wait_for_remote,
            max_bytes: None,
            max_messages: None,
            overflow: same.overflow,
            ttl: None,
            live_first: same.live_first,
            retry: Vec::new(),
            ..plan.definition.clone()
        };
        let sessions = |plan: &Self| [true, false].map(|is_first| plan.keeps_session(is_first));
        rest(self) == rest(other) && sessions(self) == sessions(other)
    }

    /// Returns the remote topic and maximum QoS for a message in the outbox. A topic without a mapping is left
    /// unchanged.
    pub(crate) fn map_out<'t>(&self, name: &'t str) -> (Cow<'t, str>, QoS) {
        self.route_out(name).map_or((Cow::Borrowed(name), QoS::AtLeastOnce), |route| (route.map.apply(name), route.qos))
    }

    /// Returns true if a wildcard substitution made a message's remote topic start with `$`.
    pub(crate) fn is_escape_out(&self, name: &str, remote: &str) -> bool {
        remote.starts_with('$') && self.route_out(name).is_some_and(|route| route.map.is_escape(remote))
    }

    pub(crate) fn route_out(&self, name: &str) -> Option<&MappingRoute> {
        self.out.iter().chain(self.former.get().into_iter().flatten()).find(|route| route.takes(name))
    }

    /// Returns the local topic for a message from the remote, or `None` if the message is unwanted. The flag is true
    /// for a message from a queue or log, which is mapped by its `original` topic if the remote Primer broker provided
    /// one.
    pub(crate) fn map_in<'t>(&self, name: &'t str, original: Option<&'t str>) -> Option<(Cow<'t, str>, bool)> {
        if let Some(route) = self.inward.iter().find(|route| route.names(name)) {
            let name = original.unwrap_or(name);
            return route.map_in(name).filter(|_| !route.is_excluded(name));
        }
        // EMQX can deliver queue messages under any topic, so queue mappings are tried last.
        let found = self.inward.iter().filter(|route| route.takes(name)).min_by_key(|route| route.is_queue);
        found?.map_in(name)
    }

    /// Returns a mapping's lane and priority. `None` means the main lane.
    pub(crate) fn lane_of<'r>(&self, route: &'r MappingRoute) -> (Option<&'r str>, u8) {
        let lane = if route.qos == QoS::AtMostOnce { Some(LIVE) } else { route.mapping.lane.as_deref() };
        let given = self.lane_mappings(lane).find_map(|mapping| mapping.priority);
        (lane, given.unwrap_or(PRIORITY_DEFAULT + u8::from(lane.is_some_and(|lane| lane != LIVE))))
    }

    /// Returns the mappings that feed a lane.
    pub(crate) fn lane_mappings(&self, lane: Option<&str>) -> impl Iterator<Item = &Mapping> {
        let all = self.out.iter().map(|route| &route.mapping);
        all.filter(
            move |mapping| if mapping.qos == Some(0) { lane == Some(LIVE) } else { mapping.lane.as_deref() == lane },
        )
    }

    fn check_lanes(&self) -> Result<(), BridgeDefinitionError> {
        let mut lanes: Vec<_> = self.out.iter().map(|route| self.lane_of(route).0).collect();
        lanes.sort_unstable();
        lanes.dedup();
        require(lanes.len() <= PARTS_MAX, "out", format!("must use at most {PARTS_MAX} lanes, got {}", lanes.len()))?;
        for lane in lanes {
            let differ = |value: fn(&Mapping) -> Option<u64>| {
                let mut given = self.lane_mappings(lane).filter_map(value);
                given.next().is_some_and(|first| given.any(|other| other != first))
            };
            let is_split = differ(|mapping| mapping.priority.map(u64::from))
                || differ(|mapping| mapping.max_bytes.map(|size| size.0))
                || differ(|mapping| mapping.max_messages.map(|count| count as u64))
                || differ(|mapping| mapping.overflow.map(|policy| policy as u64));
            let why = Diagnostic::new("mappings in the same lane must have the same limits and priority")
                .with_hint("set a different `lane` on one of the mappings");
            require(!is_split, "out", why)?;
        }
        Ok(())
    }

    /// Rejects settings that don't apply to this kind of remote.
    fn check_kind(&self) -> Result<(), BridgeDefinitionError> {
        let definition = &self.definition;
        let kind = self.remote().kind();
        let is_uniform = self.endpoints.iter().all(|endpoint| endpoint.remote.kind() == kind);
        require(is_uniform, "address", "all addresses must be of the same type (MQTT, HTTP, PostgreSQL or Kafka)")?;
        require(self.is_mqtt() || self.inward.is_empty(), "in", format!("{kind} bridges cannot receive messages"))?;
        let is_postgres = matches!(self.remote(), RemoteKind::Postgres(_));
        let is_kafka = matches!(self.remote(), RemoteKind::Kafka { .. });
        let has_keys = definition.out.iter().any(|mapping| mapping.key.is_some());
        require(is_postgres || definition.table.is_none(), "table", "requires a postgres:// address")?;
        require(is_postgres || definition.columns.is_empty(), "columns", "requires a postgres:// address")?;
        require(is_postgres || definition.upsert_key.is_empty(), "upsert_key", "requires a postgres:// address")?;
        require(is_kafka || definition.sasl.is_none(), "sasl", "requires a kafka:// address")?;
        require(is_kafka || !has_keys, "out", "`key` requires a kafka:// address")?;
        require(!is_kafka || definition.proxy.is_none(), "proxy", "not supported for Kafka bridges")?;
        require(!is_kafka || definition.bind.is_none(), "bind", "not supported for Kafka bridges")?;
        require(definition.sasl.is_none() || definition.username.is_some(), "sasl", "requires `username`")?;
        let why = "must be 1 when a mapping sets `key`, to keep messages with the same key in order";
        require(!has_keys || definition.connections == 1, "connections", why)
    }

    fn check_remote(&self, RemoteEndpoint { cloud, .. }: &RemoteEndpoint) -> Result<(), BridgeDefinitionError> {
        let definition = &self.definition;
        let name = cloud.name;
        let why = format!("{name} allows at most {} topic filters, got {}", cloud.filters_max.1, self.inward.len());
        require(self.inward.len() <= cloud.filters_max.1, "in", why)?;
        let fits = definition.client_id.as_ref().is_none_or(|id| id.len() <= cloud.client_id_bytes_max);
        require(fits, "client_id", format!("exceeds the remote's limit of {} bytes", cloud.client_id_bytes_max))?;
        if *cloud != CloudLimits::IOT_HUB {
            return Ok(());
        }
        let device = definition
            .client_id
            .as_deref()
            .ok_or_else(|| wrong("client_id", format!("must be set to the device ID for {name}")))?;
        let events = format!("devices/{device}/messages/events/");
        let is_own = |mapping: &Mapping| {
            [&*events, "$iothub/"].iter().any(|own| mapping.to.as_ref().unwrap_or(&mapping.topic).starts_with(own))
        };
        let why = Diagnostic::new(format!("{name} only accepts messages on the device's own topics"))
            .with_hint(format!("set `to = \"{events}\"` on the mapping"));
        definition
            .out
            .iter()
            .position(|mapping| !is_own(mapping))
            .map_or(Ok(()), |at| Err(BridgeDefinitionError { mapping: Some(at), ..wrong("out", why) }))
    }
}

fn check_numbers(definition: &BridgeDefinition) -> Result<(), BridgeDefinitionError> {
    let zero = Duration::ZERO;
    let ms = Duration::from_millis(1);
    let second = Duration::from_secs(1);
    within("keep_alive", Some(definition.keep_alive), zero..=second * u16::MAX.into())?;
    within("ack_timeout", Some(definition.ack_timeout), 100 * ms..=DAY)?;
    within("tcp_user_timeout", definition.tcp_user_timeout, second..=DAY)?;
    within("wait_for_remote", Some(definition.wait_for_remote), zero..=10 * second)?;
    within("lazy", definition.lazy.map(|lazy| lazy.idle), zero..=365 * DAY)?;
    definition.retry.iter().try_for_each(|time| within("retry", Some(*time), 10 * ms..=DAY))?;
    let is_ordered = definition.retry.len() <= 3 && definition.retry.iter().take(2).is_sorted_by_key(|time| time.0);
    let why = Diagnostic::new("must be [INITIAL, MAX, RESET_AFTER], with INITIAL no greater than MAX");
    require(is_ordered, "retry", why.with_hint("use a value such as [\"1s\", \"60s\", \"30s\"]"))?;
    if let Some(rate) = definition.rate.filter(|rate| !(0.001..=1e9).contains(rate)) {
        return Err(wrong("rate", format!("must be between 0.001 and 1e9 messages per second, got {rate}")));
    }
    let why = format!("must be between 1 and {WINDOW_MAX}, got 0");
    require(definition.receive_maximum != Some(0), "receive_maximum", why)?;
    for (key, count, max) in
        [("connections", Some(definition.connections), PARTS_MAX), ("batch", definition.batch, BATCH_MAX)]
    {
        if let Some(count) = count.filter(|count| !(1..=max).contains(count)) {
            return Err(wrong(key, format!("must be between 1 and {max}, got {count}")));
        }
    }
    for (key, value) in [
        ("rate_bytes", definition.rate_bytes.map(|size| size.0)),
        ("max_packet_size", definition.max_packet_size.map(|size| size.0)),
        ("max_bytes", definition.max_bytes.map(|size| size.0)),
        ("max_messages", definition.max_messages.map(|count| count as u64)),
        ("ttl", definition.ttl.map(TimeSpan::ms)),
        ("lazy", definition.lazy.map(|lazy| lazy.messages as u64)),
    ] {
        let why = Diagnostic::new("must be greater than 0").with_hint("omit the setting to use the default");
        require(value != Some(0), key, why)?;
    }
    Ok(())
}

fn check_strings(definition: &BridgeDefinition) -> Result<(), BridgeDefinitionError> {
    let BridgeDefinition { client_id, username, password, password_file, sas_key, certfile, keyfile, .. } = definition;
    let is_text = |text: &String| (1..=60_000).contains(&text.len()) && text::is_clean(text);
    let why = "must be 1 to 60,000 bytes long and must not contain control characters";
    require(client_id.as_ref().is_none_or(is_text), "client_id", why)?;
    require(username.as_ref().is_none_or(is_text), "username", why)?;
    let passwords = [password.is_some(), password_file.is_some(), sas_key.is_some()].into_iter().filter(|is| *is);
    require(passwords.count() <= 1, "password", "only one of `password`, `password_file` and `sas_key` may be set")?;
    let is_key = sas_key.as_ref().is_none_or(|key| cloud::sas_token("", "", key, 0).is_some());
    require(is_key, "sas_key", "must be the device's Base64-encoded primary key")?;
    require(certfile.is_some() == keyfile.is_some(), "certfile", "`certfile` and `keyfile` must be set together")?;
    if let Some(Err(error)) = definition.notify.as_deref().map(topic::check_topic) {
        return Err(wrong("notify", format!("invalid topic: {error}")));
    }
    for (name, value) in &definition.headers {
        let is_valid = HeaderName::try_from(name).is_ok() && HeaderValue::try_from(value).is_ok();
        require(is_valid, "headers", format!("invalid name or value for HTTP header {name:?}"))?;
    }
    Ok(())
}

fn routes(key: &'static str, mappings: &[Mapping]) -> Result<Vec<MappingRoute>, BridgeDefinitionError> {
    require(
        mappings.len() <= MAPPINGS_MAX,
        key,
        format!("must have at most {MAPPINGS_MAX} mappings, got {}", mappings.len()),
    )?;
    let route = |(at, entry)| {
        MappingRoute::new(entry, key == "out")
            .map_err(|why| BridgeDefinitionError { mapping: Some(at), ..wrong(key, why) })
    };
    mappings.iter().enumerate().map(route).collect()
}

impl MappingRoute {
    fn new(mapping: &Mapping, is_out: bool) -> Result<Self, Diagnostic> {
        let Mapping {
            topic: whole,
            to,
            except,
            lane,
            priority,
            ttl,
            max_bytes: bytes_max,
            max_messages: messages_max,
            ..
        } = mapping;
        for filter in except.iter().chain([whole]) {
            topic::check_filter(filter).map_err(|error| format!("invalid topic filter {filter:?}: {error}"))?;
        }
        let filter = strip_share_prefix(whole);
        let is_queue = [QUEUE, LOG, STREAM].iter().any(|prefix| filter.starts_with(prefix));
        let local = to.as_deref().or((!is_queue).then_some(filter)).unwrap_or_default();
        let has_lane_options = lane.is_some() || priority.is_some() || bytes_max.is_some() || messages_max.is_some();
        if is_out && (is_queue || filter != whole) {
            let message = format!("{whole:?}: `out` mappings cannot read queues, logs or shared subscriptions");
            return Err(Diagnostic::new(message).with_hint("use a plain topic filter, or forward a queue with a rule"));
        }
        let faults = [
            (
                !is_out
                    && (has_lane_options
                        || ttl.is_some()
                        || mapping.overflow.is_some()
                        || mapping.live_first.is_some()),
                "lane settings are only valid in `out` mappings",
            ),
            (
                !is_out && (local.starts_with(CONTROL) || TopicTarget::parse(local, u32::MAX).is_err()),
                "bridges cannot publish to this local topic",
            ),
            (!is_out && mapping.key.is_some(), "`key` is only valid in `out` mappings"),
            (mapping.qos > Some(2), "`qos` must be 0, 1 or 2"),
            (mapping.qos == Some(0) && lane.is_some(), "`lane` requires QoS 1 or 2"),
            (
                lane.as_deref().is_some_and(|lane| !is_name(lane) || lane == LIVE),
                "lane name must be 1 to 64 letters, digits, `-`, `_` or `.`, and must not be \"live\"",
            ),
            (*priority > Some(PRIORITY_MAX), "`priority` must be between 0 and 9"),
            (
                ttl.map(TimeSpan::ms) == Some(0)
                    || bytes_max.is_some_and(|size| size.0 == 0)
                    || *messages_max == Some(0),
                "`ttl`, `max_bytes` and `max_messages` must be greater than 0",
            ),
        ];
        if let Some((_, why)) = faults.into_iter().find(|(is_wrong, _)| *is_wrong) {
            return Err(format!("{whole:?}: {why}").into());
        }
        // Messages from a queue or log are mapped by the topic they were originally published to.
        let map = TopicMap::new(if is_queue { "#" } else { filter }, to.as_deref())?;
        let key = TopicMap::new(filter, mapping.key.as_deref())?;
        Ok(Self { mapping: mapping.clone(), qos: qos_of(mapping.qos.unwrap_or(1)), map, key, is_queue })
    }

    /// If the route copies retained messages to plain topics, returns a local filter that covers those topics. A queue
    /// must not receive a retained message again on every connect, and shared subscriptions don't deliver retained
    /// messages.
    pub(crate) fn mirrored(&self) -> Option<&str> {
        let is_plain = !self.is_queue && strip_share_prefix(&self.mapping.topic) == self.mapping.topic;
        Some(self.map.results()).filter(|results| is_plain && !results.starts_with('$'))
    }

    fn takes(&self, name: &str) -> bool {
        self.map.matches(name) && !self.is_excluded(name)
    }

    /// Maps a remote topic like [`BridgePlan::map_in`]. A message from a queue may go to the local queue of the same
    /// name.
    fn map_in<'t>(&self, name: &'t str) -> Option<(Cow<'t, str>, bool)> {
        let local = self.map.apply(name);
        let is_named = !self.map.is_escape(&local) || self.names(&local);
        is_named.then_some((local, self.is_queue))
    }

    fn is_excluded(&self, name: &str) -> bool {
        self.mapping.except.iter().any(|filter| topic::matches(filter, name))
    }

    /// Returns true if a topic matches the subscription to this route's queue or log.
    fn names(&self, name: &str) -> bool {
        self.is_queue && topic::matches(strip_share_prefix(&self.mapping.topic), name)
    }
}

/// Strips `$share/GROUP/` from a filter.
fn strip_share_prefix(whole: &str) -> &str {
    topic::split_shared(whole).ok().flatten().map_or(whole, |(_, filter)| filter)
}

pub(crate) const fn qos_of(number: u8) -> QoS {
    match number {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    }
}
