//! Way of a message to a client, step by step, up to the first step at which the message would stop.

use std::sync::Arc;

use primer::drops::Reason;
use primer_core::{
    address::{Address, FilterAddress},
    humanize::span,
    queue::name::is_for_operators,
    topic,
};
use primer_mqtt::codec::packet::QoS;

use super::alarms::{self, RECENT_MS};
use crate::{
    access::{Action, Grant, Identity, Reading},
    access_control::AccessControl,
    diagnostics::{
        incidents::{CANNOT_SUBSCRIBE, CONNECT_REFUSED, Entry, MAY_NOT_SUBSCRIBE},
        model::{
            Finding, Incident, Kind,
            Severity::{self, Fault, Fine, Warning},
            Why, cut,
        },
        packets::list,
    },
    limits::LOOKS_MAX,
    publication::targets::undelayed,
    session::{
        SharedSession,
        hub::Hub,
        subscription_rights::{self, split},
    },
    settings::Settings,
};

/// Number of incidents of each kind in an answer.
const SHOWN_MAX: usize = 5;

/// Age of the oldest message from which a full window counts as stuck, in milliseconds.
const STUCK_MS: u64 = 5_000;

/// Question, with the steps so far. A step returns `None` after a fault.
struct Inquiry<'i> {
    hub: &'i Hub,
    now_ms: u64,
    client: &'i str,
    /// Incidents of the client or the topic, newest first.
    incidents: Vec<Entry>,
    steps: Vec<Finding>,
}

/// Follows a message to a client. Can call rules and read all names, so the caller uses a thread for blocking work.
pub(super) fn why(hub: &Hub, client: &str, topic: Option<&str>) -> Why {
    let is_related = |one: &Entry| one.incident.client == cut(client) || Some(&*one.incident.topic) == topic.map(cut);
    let mut inquiry = Inquiry {
        hub,
        now_ms: hub.plane.clock.now_ms(),
        client: cut(client),
        incidents: hub.diagnostics.incidents.last(usize::MAX, is_related),
        steps: Vec::new(),
    };
    let arrives = inquiry.follow(hub.registry.get(client), topic).is_some();
    let drops = hub.stats.session_drops.all().into_iter().filter(|(of, ..)| **of == *client);
    Why {
        arrives,
        node: hub.diagnostics.node_name(),
        missing: Vec::new(),
        steps: inquiry.steps,
        drops: drops.map(|(_, reason, count)| (reason.name().to_owned(), count)).collect(),
        incidents: hub
            .diagnostics
            .incidents
            .last(SHOWN_MAX, is_related)
            .iter()
            .map(|one| explained(hub, one))
            .collect(),
    }
}

/// Returns an incident with the rule behind its denial, as the rules are now.
fn explained(hub: &Hub, entry: &Entry) -> Incident {
    let mut incident = Incident { node: hub.diagnostics.node_name(), ..entry.incident.clone() };
    if let Some((identity, action)) = entry.denied.as_deref() {
        let rule = denial(&hub.settings, &hub.access, identity, &incident.topic, *action).unwrap_or_else(|| {
            let is_conditional = identity.grant.as_ref().is_some_and(|grant| grant.has_conditions());
            match action {
                Action::Write if is_conditional => "allowed at QoS 0 without retain; the client's rules depend on both",
                _ => "allowed by now",
            }
            .to_owned()
        });
        incident.detail = format!("{}: {rule}", incident.detail);
    }
    incident
}

/// Returns the rule that denies a publish to a topic, or a subscription to a filter; `None` if the action is allowed.
pub(crate) fn denial(
    settings: &Settings,
    access: &AccessControl,
    identity: &Identity,
    topic: &str,
    action: Action,
) -> Option<String> {
    const INTERNAL: &str = "only operators reach the queues of bridges and rules";
    let decider = &*access.decider;
    let address = settings.address_of(topic);
    let (is_allowed, topic) = match action {
        Action::Write if Address::of(undelayed(topic)).is_for_operators() => return Some(INTERNAL.to_owned()),
        Action::Write => (decider.may_publish(identity, undelayed(topic), QoS::AtMostOnce, false), undelayed(topic)),
        Action::Read => {
            let plain = topic::split_shared(topic).ok().flatten().map_or(topic, |(_, filter)| filter);
            (subscription_rights::reading(decider, identity, topic, address, false) != Reading::None, plain)
        }
    };
    (!is_allowed).then(|| match address.filter(|_| action == Action::Read) {
        Some(FilterAddress::Invalid(advice)) => advice.to_owned(),
        Some(FilterAddress::Queue { name, .. } | FilterAddress::Browse { name, .. }) if is_for_operators(name) => {
            INTERNAL.to_owned()
        }
        _ => decider.explain(identity, topic, action),
    })
}

/// Returns true if a filter or a name differs from a topic or a name by a slip: case, spaces, slashes, or a letter.
pub(super) fn is_near(filter: &str, topic: &str) -> bool {
    let [filter, topic] =
        [filter, topic].map(|text| cut(text).trim_matches(['/', ' ']).to_lowercase().replace('*', "+"));
    let mut levels = topic.split('/');
    let filled: Vec<String> = filter
        .split('/')
        .map(|level| match level {
            "#" => levels.by_ref().collect::<Vec<_>>().join("/"),
            _ => levels.next().filter(|_| level == "+").unwrap_or(level).to_owned(),
        })
        .collect();
    let filled = filled.join("/");
    topic.strip_prefix(&filled).is_some_and(|rest| rest.starts_with('/'))
        || filled.len().abs_diff(topic.len()) <= 2
            && strsim::osa_distance(&filled, &topic) <= (topic.len() / 4).clamp(1, 2)
}

impl Inquiry<'_> {
    fn follow(&mut self, session: Option<Arc<SharedSession>>, topic: Option<&str>) -> Option<()> {
        if let Some(alarm) = alarms::two_devices(self.own().filter(|one| self.is_recent(one))) {
            self.steps.push(alarm);
            return None;
        }
        self.refused_subscription(session.as_deref())?;
        let Some(session) = session else { return self.no_session() };
        let identity = self.connection(&session)?;
        match topic {
            Some(topic) => {
                if !self.queues(&session, &identity, topic)? {
                    self.subscription(&session, &identity, topic)?;
                }
                self.publishers(topic)?;
            }
            None => match session.lock().subscriptions.filters().first(SHOWN_MAX) {
                none if none.is_empty() => self.add(Warning, "subscription", "has no subscription", "")?,
                some => self.add(Fine, "subscription", format!("is subscribed to {}", list(some.into_iter())), "")?,
            },
        }
        self.backlog(&session)
    }

    fn add(&mut self, severity: Severity, name: &str, text: impl Into<String>, advice: &str) -> Option<()> {
        self.steps.push(Finding::new(severity, name, text, advice));
        (severity != Fault).then_some(())
    }

    fn own(&self) -> impl Iterator<Item = &Entry> {
        self.incidents.iter().filter(|one| one.incident.client == self.client)
    }

    fn is_recent(&self, entry: &Entry) -> bool {
        entry.is_within(RECENT_MS, self.now_ms)
    }

    /// Returns the last ending or refused CONNECT, as the rest of a sentence.
    fn last_contact(&self) -> Option<String> {
        let last =
            self.own().find(|one| one.incident.kind == Kind::Ending || one.incident.reason == CONNECT_REFUSED)?;
        let what = if last.incident.kind == Kind::Ending { "ended" } else { "was refused" };
        Some(format!(
            "; its last connection {what} {} ago: {}",
            span(last.age_ms(&self.hub.plane.clock)),
            last.incident.detail
        ))
    }

    /// Names a refused SUBSCRIBE, unless the client has a subscription. Many clients leave after such a refusal.
    fn refused_subscription(&mut self, session: Option<&SharedSession>) -> Option<()> {
        let has_none = session.is_none_or(|session| session.lock().subscriptions.filters().len() == 0);
        let refusal = self.own().map(|one| &one.incident).find(|one| has_none && one.reason == CANNOT_SUBSCRIBE);
        let Some(Incident { topic, detail, .. }) = refusal else { return Some(()) };
        self.add(Fault, "subscription", format!("its SUBSCRIBE to {topic} was refused: {detail}"), "")
    }

    fn no_session(&mut self) -> Option<()> {
        if let Some(last) = self.last_contact() {
            let advice = match self.own().next().map(|one| &one.incident).filter(|one| one.reason == CONNECT_REFUSED) {
                Some(Incident { user, from: Some(from), .. }) => {
                    &format!("the attempt came from {}, as {}", from.ip(), user.as_deref().unwrap_or("no user"))
                }
                Some(_) => "",
                None => "connect the client; only a persistent session keeps messages while its client is away",
            };
            return self.add(Fault, "connection", format!("is not connected{last}"), advice);
        }
        let all = self.hub.registry.all();
        let near =
            all.iter().map(|one| cut(&one.client_id)).filter(|id| id.contains(self.client) || is_near(id, self.client));
        let advice = match list(near.map(str::to_owned)) {
            near if !near.is_empty() => format!("similar identifiers: {near}"),
            _ => "`primer top` lists the clients".to_owned(),
        };
        self.add(Fault, "session", "is unknown: no session, and no recent connection", &advice)
    }

    fn connection(&mut self, session: &SharedSession) -> Option<Arc<Identity>> {
        let state = session.lock();
        let identity = state.attachment.identity().cloned();
        let waiting = state.active.queue.len();
        let elsewhere = state
            .replica
            .as_ref()
            .filter(|replica| !replica.ownership.is_leader())
            .map(|replica| replica.ownership.leader());
        drop(state);
        match (&identity, elsewhere.zip(self.hub.plane.node.cluster())) {
            (Some(identity), _) => {
                let user =
                    identity.username.as_ref().map_or_else(String::new, |name| format!(" as user {}", cut(name)));
                let user = user + &identity.grant.as_deref().map_or_else(String::new, |grant| self.admission(grant));
                let heard = span(self.now_ms.saturating_sub(session.heard_at_ms()));
                self.add(
                    Fine,
                    "connection",
                    format!("is connected from {}{user}, heard {heard} ago", identity.peer),
                    "",
                )
            }
            (None, Some((leader, cluster))) => self.add(
                Fault,
                "node",
                format!("has its session at {}", cluster.name_of(leader)),
                "that node has not answered: see `primer cluster status`",
            ),
            (None, None) => {
                let advice = format!("connect the client; messages that wait in its session: {waiting}");
                self.add(
                    Fault,
                    "connection",
                    format!("is not connected{}", self.last_contact().unwrap_or_default()),
                    &advice,
                )
            }
        }?;
        identity
    }

    /// Describes the origin and the end of a grant.
    fn admission(&self, grant: &Grant) -> String {
        let left_ms = |end_s: u64| end_s.saturating_mul(1000).saturating_sub(self.hub.plane.clock.unix_ms());
        let end =
            grant.expires_unix_s.map_or_else(String::new, |end_s| format!(" for another {}", span(left_ms(end_s))));
        format!(", admitted by {}{end}", grant.issuer)
    }

    /// Returns true if the client consumes a queue or a log that gets the topic.
    fn queues(&mut self, session: &SharedSession, identity: &Identity, topic: &str) -> Option<bool> {
        let node = &self.hub.plane.node;
        for whole in session.consumed().flatten() {
            if let Some(FilterAddress::Log { name, form, .. }) = self.hub.settings.address_of(&whole)
                && node.backend().appenders_of(topic).iter().flatten().any(|appender| appender.log() == name)
                && form.suffix.is_none_or(|filter| primer_core::queue::name::matches(filter, topic))
            {
                self.add(Fine, "subscription", format!("reads the log {name}"), "")?;
                self.right(denial(&self.hub.settings, &self.hub.access, identity, &whole, Action::Read))?;
                let is_hidden = !self.hub.access.decider.may_read(identity, topic);
                if is_hidden {
                    self.right(Some(self.hub.access.decider.explain(identity, topic, Action::Read)))?;
                }
                return Some(true);
            }
            let Some(FilterAddress::Queue { name, group, .. }) = self.hub.settings.address_of(&whole) else { continue };
            let Ok(info) = node.queue(name).map(|queue| queue.info()) else { continue };
            if Address::of(topic) != Address::Queue(name)
                && !info.definition.bind.iter().any(|filter| topic::matches(filter, topic))
            {
                continue;
            }
            self.add(Fine, "subscription", format!("consumes the queue {name} in the group {}", cut(group)), "")?;
            self.right(denial(&self.hub.settings, &self.hub.access, identity, &whole, Action::Read))?;
            let stats = info.groups.iter().find(|known| known.name == group).map(|known| known.stats);
            let ready = stats.map_or(0, |stats| stats.ready());
            match stats.map(|stats| stats.consumers) {
                _ if info.is_paused => {
                    self.add(Fault, "queue", format!("the queue {name} is paused"), "run `primer queue resume`")?;
                }
                None => self.add(Fault, "queue", "its group was removed", "subscribe again")?,
                Some(_) if ready > 0 && session.lock().owes_answer() => self.add(
                    Warning,
                    "prefetch",
                    format!("gets more only after it has answered a message; {ready} wait in the queue"),
                    "check that the client answers: `primer trace CLIENT`. To hold several, it needs a `prefetch`",
                )?,
                Some(all @ 2..) => self.add(
                    Warning,
                    "share",
                    format!("each message goes to one of {all} consumers"),
                    "a group of its own gets all",
                )?,
                Some(_) => {}
            }
            return Some(true);
        }
        Some(false)
    }

    fn subscription(&mut self, session: &SharedSession, identity: &Identity, topic: &str) -> Option<()> {
        let mut direct = Vec::new();
        let mut shared = None;
        self.hub.plane.routes.read().matching(topic, |found| {
            direct.extend(found.direct().find(|(key, _)| *key == session.key).map(|(_, one)| one.options));
            for (name, group) in found.groups() {
                let Some(own) = group.members().get(&session.key) else { continue };
                let others = group.members().iter().filter(|(key, _)| **key != session.key);
                shared = Some((
                    own.options,
                    cut(name).to_owned(),
                    list(others.map(|(_, one)| cut(&one.session.client_id).to_owned())),
                ));
            }
        });
        let filters = session.lock().subscriptions.filters().first(LOOKS_MAX);
        let Some(qos) =
            direct.iter().chain(shared.iter().map(|(options, ..)| options)).map(|options| options.qos as u8).max()
        else {
            return self.no_subscription(filters, topic);
        };
        let filter =
            filters.iter().find(|whole| topic::matches(split(whole).0, topic)).map_or("the topic", String::as_str);
        self.add(Fine, "subscription", format!("is subscribed to {filter}, QoS {qos}"), "")?;
        match shared.filter(|_| direct.is_empty()) {
            Some((_, _, others)) if others.is_empty() => {}
            Some((_, group, others)) => self.add(
                Warning,
                "share",
                format!("shares the messages with {others} (group {group})"),
                "a subscription without $share gets all",
            )?,
            None if direct.iter().all(|options| options.no_local) => {
                self.add(Warning, "no_local", "does not get its own messages (No Local)", "")?;
            }
            None => {}
        }
        self.right(
            (!self.hub.access.decider.may_read(identity, topic))
                .then(|| self.hub.access.decider.explain(identity, topic, Action::Read)),
        )
    }

    fn no_subscription(&mut self, filters: Vec<String>, topic: &str) -> Option<()> {
        let is_for_topic = |whole: &str| whole == topic || topic::matches(split(whole).0, topic);
        let denied =
            self.own().find(|one| one.incident.reason == MAY_NOT_SUBSCRIBE && is_for_topic(&one.incident.topic));
        if let Some(Incident { topic, detail, .. }) = denied.map(|one| explained(self.hub, one)) {
            return self.add(
                Fault,
                "right",
                format!("its SUBSCRIBE to {topic} was denied: {detail}"),
                "once allowed, the client has to subscribe again",
            );
        }
        let advice =
            match list(filters.iter().filter(|whole| is_near(split(whole).0, topic)).map(|whole| format!("{whole:?}")))
            {
                _ if filters.is_empty() => {
                    "the client has none at all; after a clean start, a client has to subscribe again".to_owned()
                }
                near if near.is_empty() => format!("its filters: {}", list(filters.into_iter())),
                near if topic.starts_with('$') => format!("near misses: {near}; a leading wildcard does not match `$`"),
                near => format!("near misses: {near}"),
            };
        self.add(Fault, "subscription", "has no subscription that matches", &advice)
    }

    fn right(&mut self, denial: Option<String>) -> Option<()> {
        match denial {
            Some(rule) => {
                let advice = "change the rules with `primer acl`, or in the file and reload the broker";
                self.add(Fault, "right", format!("may not read it: {rule}"), advice)
            }
            None => self.add(Fine, "right", "may read it", ""),
        }
    }

    /// Checks the way from the publishers to the routing: their rights, the rules, and other refusals.
    fn publishers(&mut self, topic: &str) -> Option<()> {
        let is_refused = |one: &&Entry| {
            one.incident.kind == Kind::Refusal
                && one.incident.topic == cut(topic)
                && ![MAY_NOT_SUBSCRIBE, CANNOT_SUBSCRIBE, Reason::ByRule.name()].contains(&&*one.incident.reason)
        };
        if let Some(entry) = self.incidents.iter().find(is_refused) {
            let Incident { client, detail, .. } = explained(self.hub, entry);
            let still_holds = entry.denied.as_deref().is_none_or(|(identity, action)| {
                denial(&self.hub.settings, &self.hub.access, identity, topic, *action).is_some()
            });
            let text = format!(
                "the publisher {client} was refused {} ago: {detail}",
                span(entry.age_ms(&self.hub.plane.clock))
            );
            self.add(
                if still_holds && self.is_recent(entry) { Fault } else { Warning },
                "publisher",
                text,
                "messages of other publishers may arrive: see --follow",
            )?;
        }
        for (passes, text) in
            self.hub.plane.node.backend().ingress_of(topic).into_iter().flat_map(|ingress| ingress.dry_run(topic))
        {
            self.add(
                if passes { Fine } else { Fault },
                "rule",
                text,
                if passes { "" } else { "see `primer rule trace`" },
            )?;
        }
        Some(())
    }

    fn backlog(&mut self, session: &SharedSession) -> Option<()> {
        let state = session.lock();
        let waiting = state.active.queue.len();
        let in_flight = state.active.machine.in_flight();
        let credit = state.active.machine.credit();
        let is_full = state.active.queue.is_full();
        let unread = state.attachment.is_blocked().then(|| state.backlog());
        let oldest_ms = state.active.oldest_ms(self.now_ms);
        let packet_bytes_max = state.active.machine.packet_bytes_max().unwrap_or(0);
        drop(state);
        let has_dropped =
            |reason: Reason| self.own().any(|one| self.is_recent(one) && one.incident.reason == reason.name());
        let [is_too_large, has_expired, is_slow] =
            [Reason::TooLarge, Reason::Expired, Reason::SlowConsumer].map(has_dropped);
        if is_too_large {
            self.add(
                Fault,
                "size",
                format!("has missed messages above its limit of {packet_bytes_max} bytes"),
                "raise the client's Maximum Packet Size",
            )?;
        }
        if has_expired {
            self.add(Warning, "expiry", "messages have expired in its session", "")?;
        }
        if let Some(bytes) = unread {
            let advice = "the client or its network is too slow: subscribe to less, or use QoS 1 and a queue";
            self.add(
                if is_slow { Fault } else { Warning },
                "socket",
                format!("does not read fast enough: {bytes} bytes wait for its socket"),
                advice,
            )?;
        }
        if credit == 0 {
            let text = format!(
                "has not acknowledged {in_flight} messages, which is its limit (Receive Maximum); {} more wait",
                waiting.saturating_sub(in_flight)
            );
            self.add(
                if oldest_ms >= Some(STUCK_MS) { Fault } else { Warning },
                "window",
                text,
                "check that the client acknowledges: `primer trace CLIENT`",
            )?;
        }
        if is_full {
            self.add(
                Fault,
                "backlog",
                format!("its session is full, with {waiting} messages"),
                "see sessions.max_queued_messages and sessions.overflow",
            )?;
        }
        self.add(Fine, "backlog", format!("has room in its session: {waiting} waiting, {in_flight} unacknowledged"), "")
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn slips_are_near_and_other_topics_are_not() {
        for filter in
            ["plant/+/Temp", "/plant/#", "plant/7/temp ", "plnat/+/temp", "plant/*/temp", "plant/+", "plant/7/temp/"]
        {
            assert!(super::is_near(filter, "plant/7/temp"), "{filter}");
        }
        for filter in ["plant/+/speed", "home/#", "é"] {
            assert!(!super::is_near(filter, "plant/7/temp"), "{filter}");
        }
    }
}
