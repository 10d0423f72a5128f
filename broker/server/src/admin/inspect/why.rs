//! Checks whether a client can connect, publish and receive, and stops at the first check that fails.

use std::{collections::BTreeSet, sync::Arc};

use primer::drops::Reason;
use primer_core::{
    address::{Address, FilterAddress},
    humanize::{count_of, span},
    queue::name::is_for_operators,
    topic,
};
use primer_mqtt::{ReasonCode, codec::packet::QoS};
use serde::{Deserialize, Serialize};

use super::alarms::{self, RECENT_MS};
use crate::{
    access::{Action, Grant, Identity, ReadCoverage},
    access_control::AccessControl,
    admin::effective_rights,
    diagnostics::{
        incidents::{CANNOT_SUBSCRIBE, CONNECT_REFUSED, IncidentEntry, MAY_NOT_SUBSCRIBE},
        model::{
            Finding, Incident, Kind,
            Severity::{self, Fault, Fine, Warning},
            Why, cut,
        },
        packets::list,
        topics,
    },
    limits::LOOKS_MAX,
    publication::targets::strip_delay_prefix,
    session::{
        SharedSession,
        hub::Hub,
        subscription_rights::{self, split},
    },
    settings::Settings,
};

/// Number of incidents of each kind in a response.
const SHOWN_MAX: usize = 5;

/// Age of the oldest message at which a full window counts as stuck, in milliseconds.
const STUCK_MS: u64 = 5_000;

/// How long a denial that the ACL would repeat still counts as a fault. A sensor may publish only once an hour.
const DENIAL_CURRENT_MS: u64 = 2 * 3_600_000;

const ACL_HINT: &str = "run `primer acl check USER` to list the allowed topics, then fix the topic or add an ACL rule";

/// A diagnosis in progress, with its steps so far. A step returns `None` after a fault.
struct ClientDiagnosis<'i> {
    hub: &'i Hub,
    now_ms: u64,
    client: &'i str,
    /// Incidents involving the client or the topic, newest first.
    incidents: Vec<IncidentEntry>,
    steps: Vec<Finding>,
}

/// How well a node knows the requested name. The node with the best match supplies the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum ClientMatch {
    Unknown,
    /// One of this user's clients has been seen here.
    UserSeen,
    UserOffline,
    UserConnected,
    /// One of this user's clients was rejected recently, which makes it the one to examine.
    UserRejected,
    /// A client with this ID has been seen here, or has its session on another node.
    ClientSeen,
    ClientServed,
}

/// Diagnoses a client, identified by its ID or user name. `publishes` says whether it should publish or receive
/// `topic`. This blocks, because it may call rules and read all sessions.
pub(super) fn why(hub: &Hub, name: &str, topic: Option<&str>, publishes: bool) -> (ClientMatch, Why) {
    let now_ms = hub.plane.clock.now_ms();
    let candidates = find_clients(hub, name, topic, now_ms);
    let (found, client) = candidates.last().map_or((ClientMatch::Unknown, name), |(found, client)| (*found, client));
    let is_related =
        |entry: &IncidentEntry| entry.incident.client == cut(client) || Some(&*entry.incident.topic) == topic.map(cut);
    let incidents = hub.diagnostics.incidents.last(usize::MAX, is_related);
    let mut inquiry = ClientDiagnosis { hub, now_ms, client: cut(client), incidents, steps: Vec::new() };
    let mut user_clients = Vec::new();
    if client != name {
        let clients: BTreeSet<&str> = candidates.iter().map(|(_, client)| cut(client)).collect();
        user_clients.extend(clients.iter().take(SHOWN_MAX).map(|client| (*client).to_owned()));
        let clients = list(clients.into_iter().map(str::to_owned));
        let text =
            format!("checking {:?}, one of the clients that use the name {:?} ({clients})", cut(client), cut(name));
        inquiry.steps.push(Finding::new(Fine, "user", text, ""));
    }
    let is_ok = inquiry.follow(hub.registry.get(client), topic, publishes).is_some();
    let drops = hub.stats.session_drops.all().into_iter().filter(|(of, ..)| **of == *client);
    let shown = hub.diagnostics.incidents.last(SHOWN_MAX, is_related);
    let why = Why {
        is_ok,
        client: cut(client).to_owned(),
        user_clients,
        node: hub.diagnostics.node_name(),
        missing: Vec::new(),
        steps: inquiry.steps,
        drops: drops.map(|(_, reason, count)| (reason.name().to_owned(), count)).collect(),
        incidents: shown.iter().map(|entry| explain_incident(hub, entry)).collect(),
    };
    (found, why)
}

/// Returns the client with this ID, or else the clients of the user with this name. The best match is last.
fn find_clients(hub: &Hub, name: &str, topic: Option<&str>, now_ms: u64) -> BTreeSet<(ClientMatch, String)> {
    let incidents = &hub.diagnostics.incidents;
    let by_id = match hub.registry.get(name) {
        Some(session) if session.lock().is_served_here() => Some(ClientMatch::ClientServed),
        None if incidents.last(1, |entry| entry.incident.client == cut(name)).is_empty() => None,
        _ => Some(ClientMatch::ClientSeen),
    };
    // Devices often use their user name as their client ID, so the ID comes first.
    if let Some(found) = by_id {
        return BTreeSet::from([(found, name.to_owned())]);
    }
    let mut clients = BTreeSet::new();
    for entry in incidents.last(usize::MAX, |entry| entry.incident.user.as_deref() == Some(cut(name))) {
        let is_relevant = entry.incident.reason == CONNECT_REFUSED
            || topic.map_or(!entry.incident.topic.starts_with("$CONTROL"), |topic| entry.incident.topic == cut(topic));
        let is_rejected = entry.incident.kind == Kind::Refusal && is_relevant && entry.is_within(RECENT_MS, now_ms);
        clients.insert((
            if is_rejected { ClientMatch::UserRejected } else { ClientMatch::UserSeen },
            entry.incident.client,
        ));
    }
    for session in hub.registry.all() {
        let state = session.lock();
        let identity = state.attachment.identity().or(state.rights.reader());
        if state.is_served_here() && identity.is_some_and(|identity| identity.username.as_deref() == Some(name)) {
            let found = if state.is_connected() { ClientMatch::UserConnected } else { ClientMatch::UserOffline };
            clients.insert((found, session.client_id.to_string()));
        }
    }
    clients
}

/// Returns true if the incident is a rejected PUBLISH.
fn is_rejected_publish(incident: &Incident) -> bool {
    incident.kind == Kind::Refusal
        && ![MAY_NOT_SUBSCRIBE, CANNOT_SUBSCRIBE, CONNECT_REFUSED].contains(&&*incident.reason)
}

/// Returns an incident annotated with the rule behind its denial, according to the current rules.
fn explain_incident(hub: &Hub, entry: &IncidentEntry) -> Incident {
    let mut incident = Incident { node: hub.diagnostics.node_name(), ..entry.incident.clone() };
    if let Some((identity, action)) = entry.denied.as_deref() {
        let rule = denial(&hub.settings, &hub.access, identity, &incident.topic, *action).unwrap_or_else(|| {
            match action {
                Action::Write if has_conditions(identity) => {
                    "the client's ACL rules do not allow this QoS or retain flag"
                }
                _ => "access has been granted since then",
            }
            .to_owned()
        });
        incident.detail = format!("{}: {rule}", incident.detail);
    }
    incident
}

/// Returns true if the client's permissions depend on the QoS or the retain flag.
fn has_conditions(identity: &Identity) -> bool {
    identity.grant.as_ref().is_some_and(|grant| grant.has_conditions())
}

fn quoted(names: impl IntoIterator<Item = String>) -> String {
    list(names.into_iter().map(|name| format!("{:?}", cut(&name))))
}

/// Returns the rule that denies a publish to a topic or a subscription to a filter, or `None` if the action is allowed.
pub(crate) fn denial(
    settings: &Settings,
    access: &AccessControl,
    identity: &Identity,
    topic: &str,
    action: Action,
) -> Option<String> {
    const INTERNAL: &str = "only operators can access the internal queues of bridges and rules";
    let decider = &*access.decider;
    let address = settings.address_of(topic);
    let (is_allowed, topic) = match action {
        Action::Write if Address::of(strip_delay_prefix(topic)).is_for_operators() => return Some(INTERNAL.to_owned()),
        Action::Write => (
            decider.may_publish(identity, strip_delay_prefix(topic), QoS::AtMostOnce, false),
            strip_delay_prefix(topic),
        ),
        Action::Read => {
            let plain = topic::split_shared(topic).ok().flatten().map_or(topic, |(_, filter)| filter);
            (subscription_rights::reading(decider, identity, topic, address, false) != ReadCoverage::None, plain)
        }
    };
    (!is_allowed).then(|| match address.filter(|_| action == Action::Read) {
        Some(FilterAddress::Invalid(hint)) => hint.to_owned(),
        Some(FilterAddress::Queue { name, .. } | FilterAddress::Browse { name, .. }) if is_for_operators(name) => {
            INTERNAL.to_owned()
        }
        _ => decider.explain(identity, topic, action),
    })
}

/// Returns true if a filter or name differs from a topic or name only by a likely typo: case, spaces, slashes or a
/// letter.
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

impl ClientDiagnosis<'_> {
    fn follow(&mut self, session: Option<Arc<SharedSession>>, topic: Option<&str>, publishes: bool) -> Option<()> {
        if let Some(alarm) = alarms::duplicate_client_id_alarm(self.own().filter(|entry| self.is_recent(entry))) {
            self.steps.push(alarm);
            return None;
        }
        // These come first, because a rejection often makes the client disconnect.
        self.check_rejected_subscription(session.as_deref(), topic.filter(|_| !publishes))?;
        self.rejected_publish(topic)?;
        if let Some(topic) = topic.filter(|_| publishes)
            && let Some(identity) = self.offline_identity(session.as_deref())
        {
            let who = identity
                .username
                .as_ref()
                .map_or("an anonymous client".to_owned(), |name| format!("user {:?}", cut(name)));
            let text = format!("not connected{}", self.last_contact().unwrap_or_default());
            self.add(Warning, "connection", text, "")?;
            self.add(Fine, "user", format!("checking the permissions of {who}"), "")?;
            return self.publishing(&identity, topic);
        }
        let Some(session) = session else { return self.report_missing_session(publishes) };
        let identity = self.connection(&session)?;
        let published = session.lock().traffic.received;
        match topic {
            Some(topic) if publishes => return self.publishing(&identity, topic),
            Some(topic) => {
                if !self.queues(&session, &identity, topic)? {
                    self.subscription(&session, &identity, topic)?;
                }
                self.publishers(topic)?;
            }
            None => {
                if published > 0 {
                    self.add(Fine, "publish", format!("published {}", count_of(published, "message")), "")?;
                }
                let filters = session.lock().subscriptions.filters().first(SHOWN_MAX);
                if filters.is_empty() {
                    return self.add(
                        if published > 0 { Fine } else { Warning },
                        "subscription",
                        "no subscriptions",
                        "",
                    );
                }
                self.add(Fine, "subscription", format!("subscribed to {}", list(filters.into_iter())), "")?;
            }
        }
        self.backlog(&session)
    }

    /// Reports the client's latest rejected publish.
    fn rejected_publish(&mut self, topic: Option<&str>) -> Option<()> {
        let is_wanted = |entry: &&IncidentEntry| {
            is_rejected_publish(&entry.incident) && topic.is_none_or(|topic| entry.incident.topic == cut(topic))
        };
        let Some(entry) = self.own().find(is_wanted) else { return Some(()) };
        let Incident { topic, detail, .. } = explain_incident(self.hub, entry);
        let text = format!("publish to {topic:?} was rejected {} ago: {detail}", self.age(entry));
        let (is_current, hint) = match self.is_still_denied(entry) {
            Some(true) => (entry.is_within(DENIAL_CURRENT_MS, self.now_ms), ACL_HINT),
            Some(false) if !entry.denied.as_deref().is_some_and(|(identity, _)| has_conditions(identity)) => {
                (false, "")
            }
            _ => (self.is_recent(entry), ""),
        };
        self.add(if is_current { Fault } else { Warning }, "publish", text, hint)
    }

    /// Returns whether the ACL would still deny the action, or `None` if the incident is not an ACL denial.
    fn is_still_denied(&self, entry: &IncidentEntry) -> Option<bool> {
        let (identity, action) = entry.denied.as_deref()?;
        Some(denial(&self.hub.settings, &self.hub.access, identity, &entry.incident.topic, *action).is_some())
    }

    /// Follows a message from the client to its destinations.
    fn publishing(&mut self, identity: &Identity, topic: &str) -> Option<()> {
        match denial(&self.hub.settings, &self.hub.access, identity, topic, Action::Write) {
            Some(rule) => self.add(Fault, "right", format!("not authorized to publish: {rule}"), ACL_HINT),
            None => self.add(Fine, "right", "authorized to publish", ""),
        }?;
        self.ingress_rules(topic)?;
        if self.has_destination(topic) {
            return self.add(Fine, "destination", "a subscription, queue, log, rule or bridge matches the topic", "");
        }
        let mut filters = BTreeSet::new();
        for session in self.hub.registry.all() {
            let all = session.lock().subscriptions.filters().first(SHOWN_MAX * 20);
            filters.extend(all.into_iter().filter(|whole| is_near(split(whole).0, topic)));
        }
        let bound = self.hub.plane.node.infos().into_iter().flat_map(|queue| queue.definition.bind.clone());
        filters.extend(bound.filter(|filter| is_near(filter, topic)));
        let hint = if filters.is_empty() { String::new() } else { format!("similar filters: {}", quoted(filters)) };
        // A retained message still reaches later subscribers.
        let severity = if self.hub.plane.retained.get(topic).is_some() { Warning } else { Fault };
        self.add(
            severity,
            "destination",
            format!("no subscription, queue, log, rule or bridge matches {topic:?}"),
            &hint,
        )
    }

    fn has_destination(&self, topic: &str) -> bool {
        let (node, topic) = (&self.hub.plane.node, strip_delay_prefix(topic));
        let mut is_subscribed = false;
        self.hub.plane.routes.read().matching(topic, |_| is_subscribed = true);
        is_subscribed
            || node.cluster().is_some_and(|cluster| cluster.routes().has_subscribers(topic))
            || !matches!(Address::of(topic), Address::Topic | Address::Log(_))
            || node.backend().queues_of(topic).is_ok_and(|queues| !queues.is_empty())
            || node.backend().appenders_for_topic(topic).is_ok_and(|logs| !logs.is_empty())
            || node.backend().ingress_for_topic(topic).is_some_and(|ingress| !ingress.rules(topic).is_empty())
            || self.hub.outlets.all().iter().any(|outlet| outlet.route_of(topic).is_some())
    }

    fn age(&self, entry: &IncidentEntry) -> String {
        span(entry.age_ms(&self.hub.plane.clock))
    }

    fn add(&mut self, severity: Severity, name: &str, text: impl Into<String>, hint: &str) -> Option<()> {
        self.steps.push(Finding::new(severity, name, text, hint));
        (severity != Fault).then_some(())
    }

    fn own(&self) -> impl Iterator<Item = &IncidentEntry> {
        self.incidents.iter().filter(|entry| entry.incident.client == self.client)
    }

    fn is_recent(&self, entry: &IncidentEntry) -> bool {
        entry.is_within(RECENT_MS, self.now_ms)
    }

    /// Returns the identity that an offline client would publish with: that of its session, its last connection, or the
    /// user with this name. Returns `None` if the client is connected or its last login was rejected.
    fn offline_identity(&self, session: Option<&SharedSession>) -> Option<Arc<Identity>> {
        let last = self.last_connection().map(|entry| &entry.incident);
        if last.is_some_and(|last| last.reason == CONNECT_REFUSED) {
            return None;
        }
        if let Some(session) = session {
            let state = session.lock();
            if state.attachment.identity().is_some() || !state.is_served_here() {
                return None;
            }
            if let Some(identity) = state.rights.reader() {
                return Some(Arc::clone(identity));
            }
        }
        let user = match last {
            Some(last) => last.user.as_deref(),
            None if self.has_account(self.client) => Some(self.client),
            None => return None,
        };
        let identity = effective_rights::identity(&self.hub.access, user);
        Some(Arc::new(Identity { client_id: self.client.into(), ..identity }))
    }

    /// Returns true if the name belongs to a user with a password, or to a registered device.
    fn has_account(&self, name: &str) -> bool {
        let AccessControl { authenticator, devices, .. } = &self.hub.access;
        authenticator.guard().map_or_else(|| authenticator.knows_user(name), |guard| guard.has_account(name))
            || devices.service().is_some_and(|service| service.login_for_device(name).is_some())
    }

    /// Returns a phrase stating that the user has no account, or `None` if it has one.
    fn missing_user(&self, name: &str) -> Option<String> {
        let guard = self.hub.access.authenticator.guard();
        // The broker cannot list the users of a token issuer or an auth hook.
        let has_external_users = guard.is_some_and(|guard| !guard.in_force().authorities.is_empty());
        let problem = if has_external_users { "has no local account" } else { "does not exist" };
        (!self.has_account(name)).then(|| format!("user {name:?} {problem}"))
    }

    /// Returns the client's last disconnect or rejected CONNECT.
    fn last_connection(&self) -> Option<&IncidentEntry> {
        self.own().find(|entry| entry.incident.kind == Kind::Ending || entry.incident.reason == CONNECT_REFUSED)
    }

    /// Describes the last disconnect or rejected CONNECT, as a sentence suffix.
    fn last_contact(&self) -> Option<String> {
        let last = self.last_connection()?;
        let what = if last.incident.kind == Kind::Ending { "closed" } else { "attempt was rejected" };
        Some(format!("; last connection {what} {} ago: {}", self.age(last), last.incident.detail))
    }

    /// Reports a rejected SUBSCRIBE, unless the client has a subscription. Many clients disconnect after such a
    /// rejection.
    fn check_rejected_subscription(&mut self, session: Option<&SharedSession>, topic: Option<&str>) -> Option<()> {
        let has_none = session.is_none_or(|session| session.lock().subscriptions.filters().len() == 0);
        let is_current_denial = |entry: &IncidentEntry| {
            let filter = &entry.incident.topic;
            entry.incident.reason == MAY_NOT_SUBSCRIBE
                && entry.is_within(DENIAL_CURRENT_MS, self.now_ms)
                && topic.is_none_or(|topic| filter == topic || topic::matches(split(filter).0, topic))
                && self.is_still_denied(entry) == Some(true)
        };
        let is_wanted = |entry: &&IncidentEntry| entry.incident.reason == CANNOT_SUBSCRIBE || is_current_denial(entry);
        let Some(entry) = self.own().find(is_wanted).filter(|_| has_none) else { return Some(()) };
        let hint = if entry.denied.is_some() { ACL_HINT } else { "" };
        let Incident { topic, detail, .. } = explain_incident(self.hub, entry);
        self.add(Fault, "subscription", format!("subscription to {topic:?} was rejected: {detail}"), hint)
    }

    fn report_missing_session(&mut self, publishes: bool) -> Option<()> {
        if let Some(last) = self.last_contact() {
            let hint = match self
                .own()
                .next()
                .map(|entry| &entry.incident)
                .filter(|incident| incident.reason == CONNECT_REFUSED)
            {
                // For a rejected CONNECT, the topic is the will topic.
                Some(Incident { topic, .. }) if !topic.is_empty() => ACL_HINT,
                Some(Incident { user, from: Some(from), .. }) => {
                    let user =
                        user.as_ref().map_or("without a user name".to_owned(), |user| format!("as user {user:?}"));
                    &format!("the attempt came from {} {user}", from.ip())
                }
                Some(_) => "",
                None => {
                    "connect the client to run the other checks, or pass a topic and `--publish` to check publishing"
                }
            };
            // The client is not told whether its user name or its password was wrong, but an operator needs to know.
            let cause = self
                .last_connection()
                .filter(|entry| entry.incident.detail.contains(ReasonCode::BAD_USER_NAME_OR_PASSWORD.name()))
                .and_then(|entry| self.missing_user(entry.incident.user.as_deref()?))
                .map_or_else(String::new, |missing_user| format!("; {missing_user}"));
            return self.add(Fault, "connection", format!("not connected{last}{cause}"), hint);
        }
        let Some(missing_user) = self.missing_user(self.client) else {
            let text = format!("user {:?} exists, but has no session or recent connection", self.client);
            return self.add(Fault, "session", text, "check the client's broker address, port and TLS settings");
        };
        let all = self.hub.registry.all();
        let near = all
            .iter()
            .map(|session| cut(&session.client_id))
            .filter(|id| id.contains(self.client) || is_near(id, self.client));
        let hint = match list(near.map(str::to_owned)) {
            near if !near.is_empty() => format!("similar client IDs: {near}"),
            _ if publishes => "to check a client that is offline, pass its user name instead of its ID".to_owned(),
            _ => "run `primer client ls` to list the clients".to_owned(),
        };
        let text = format!("no session or recent connection found for this client ID, and {missing_user}");
        self.add(Fault, "session", text, &hint)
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
                    identity.username.as_ref().map_or_else(String::new, |name| format!(" as user {:?}", cut(name)));
                let user = user + &identity.grant.as_deref().map_or_else(String::new, |grant| self.admission(grant));
                let heard = span(self.now_ms.saturating_sub(session.heard_at_ms()));
                self.add(
                    Fine,
                    "connection",
                    format!("connected from {}{user}, last active {heard} ago", identity.peer),
                    "",
                )
            }
            (None, Some((leader, cluster))) => self.add(
                Fault,
                "node",
                format!("session is on node {:?}, which is not responding", cluster.name_of(leader)),
                "run `primer cluster status` for details",
            ),
            (None, None) => {
                let hint = format!("connect the client; its session holds {}", count_of(waiting, "message"));
                self.add(
                    Fault,
                    "connection",
                    format!("not connected{}", self.last_contact().unwrap_or_default()),
                    &hint,
                )
            }
        }?;
        identity
    }

    /// Describes a grant's issuer and expiry.
    fn admission(&self, grant: &Grant) -> String {
        let left_ms = |end_s: u64| end_s.saturating_mul(1000).saturating_sub(self.hub.plane.clock.unix_ms());
        let end =
            grant.expires_unix_s.map_or_else(String::new, |end_s| format!(" for another {}", span(left_ms(end_s))));
        format!(", authenticated by {}{end}", grant.issuer)
    }

    /// Returns true if the client consumes a queue or log that receives the topic.
    fn queues(&mut self, session: &SharedSession, identity: &Identity, topic: &str) -> Option<bool> {
        let node = &self.hub.plane.node;
        for whole in session.consumed().flatten() {
            if let Some(FilterAddress::Log { name, form, .. }) = self.hub.settings.address_of(&whole)
                && node.backend().appenders_for_topic(topic).iter().flatten().any(|appender| appender.log() == name)
                && form.suffix.is_none_or(|filter| primer_core::queue::name::matches(filter, topic))
            {
                self.add(Fine, "subscription", format!("reading log {name:?}"), "")?;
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
            self.add(Fine, "subscription", format!("consuming queue {name:?} in group {:?}", cut(group)), "")?;
            self.right(denial(&self.hub.settings, &self.hub.access, identity, &whole, Action::Read))?;
            let stats = info.groups.iter().find(|known| known.name == group).map(|known| known.stats);
            let ready = stats.map_or(0, |stats| stats.ready());
            match stats.map(|stats| stats.consumers) {
                _ if info.is_paused => {
                    let hint = format!("run `primer queue resume {}`", primer_diagnostic::escape::shell_word(name));
                    self.add(Fault, "queue", format!("queue {name:?} is paused"), &hint)?;
                }
                None => self.add(Fault, "queue", "consumer group was deleted", "subscribe again")?,
                Some(_) if ready > 0 && session.lock().owes_answer() => self.add(
                    Warning,
                    "prefetch",
                    format!("prefetch limit reached; {ready} waiting in the queue"),
                    "use `primer trace CLIENT` to check that it acknowledges messages, or increase `prefetch`",
                )?,
                Some(all @ 2..) => self.add(
                    Warning,
                    "share",
                    format!("each message goes to one of {all} consumers"),
                    "use a separate consumer group to receive every message",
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
            direct
                .extend(found.direct().find(|(key, _)| *key == session.key).map(|(_, subscriber)| subscriber.options));
            for (name, group) in found.groups() {
                let Some(own) = group.members().get(&session.key) else { continue };
                let others = group.members().iter().filter(|(key, _)| **key != session.key);
                shared = Some((
                    own.options,
                    cut(name).to_owned(),
                    list(others.map(|(_, member)| cut(&member.session.client_id).to_owned())),
                ));
            }
        });
        let filters = session.lock().subscriptions.filters().first(LOOKS_MAX);
        let Some(qos) =
            direct.iter().chain(shared.iter().map(|(options, ..)| options)).map(|options| options.qos as u8).max()
        else {
            return self.report_missing_subscription(filters, topic);
        };
        let filter =
            filters.iter().find(|whole| topic::matches(split(whole).0, topic)).map_or("the topic", String::as_str);
        self.add(Fine, "subscription", format!("subscribed to {filter} at QoS {qos}"), "")?;
        match shared.filter(|_| direct.is_empty()) {
            Some((_, _, others)) if others.is_empty() => {}
            Some((_, group, others)) => self.add(
                Warning,
                "share",
                format!("messages are shared with {others} (group {group:?})"),
                "subscribe without `$share` to receive every message",
            )?,
            None if direct.iter().all(|options| options.no_local) => {
                self.add(Warning, "no_local", "No Local is set, so the client does not receive its own messages", "")?;
            }
            None => {}
        }
        self.right(
            (!self.hub.access.decider.may_read(identity, topic))
                .then(|| self.hub.access.decider.explain(identity, topic, Action::Read)),
        )
    }

    fn report_missing_subscription(&mut self, filters: Vec<String>, topic: &str) -> Option<()> {
        let is_for_topic = |whole: &str| whole == topic || topic::matches(split(whole).0, topic);
        let denied =
            self.own().find(|entry| entry.incident.reason == MAY_NOT_SUBSCRIBE && is_for_topic(&entry.incident.topic));
        if let Some(Incident { topic, detail, .. }) = denied.map(|entry| explain_incident(self.hub, entry)) {
            return self.add(
                Fault,
                "right",
                format!("subscription to {topic:?} was denied: {detail}"),
                "after you grant access, the client must subscribe again",
            );
        }
        let hint =
            match list(filters.iter().filter(|whole| is_near(split(whole).0, topic)).map(|whole| format!("{whole:?}")))
            {
                _ if filters.is_empty() => {
                    "the client has no subscriptions; if it should publish this topic instead, add `--publish`"
                        .to_owned()
                }
                near if near.is_empty() => format!("current filters: {}", list(filters.into_iter())),
                near if topic.starts_with('$') => {
                    format!("similar filters: {near}; a leading wildcard does not match `$`")
                }
                near => format!("similar filters: {near}"),
            };
        self.add(Fault, "subscription", format!("no subscription matches {topic:?}"), &hint)
    }

    fn right(&mut self, denial: Option<String>) -> Option<()> {
        match denial {
            Some(rule) => self.add(Fault, "right", format!("not authorized to read: {rule}"), ACL_HINT),
            None => self.add(Fine, "right", "authorized to read", ""),
        }
    }

    /// Checks the path from the publishers to routing: their permissions, the rules, and other rejections.
    fn publishers(&mut self, topic: &str) -> Option<()> {
        let is_rejected = |entry: &&IncidentEntry| {
            let Incident { topic: rejected, reason, .. } = &entry.incident;
            is_rejected_publish(&entry.incident) && rejected == cut(topic) && reason != Reason::ByRule.name()
        };
        if let Some(entry) = self.incidents.iter().find(is_rejected) {
            let Incident { client, detail, .. } = explain_incident(self.hub, entry);
            let is_current = self.is_still_denied(entry) != Some(false) && self.is_recent(entry);
            self.add(
                if is_current { Fault } else { Warning },
                "publisher",
                format!("a publish from client {client:?} was rejected {} ago: {detail}", self.age(entry)),
                "messages from other publishers may still arrive; use `--follow` to watch them",
            )?;
        }
        self.ingress_rules(topic)?;
        self.similar_topics(topic)
    }

    fn ingress_rules(&mut self, topic: &str) -> Option<()> {
        let ingress = self.hub.plane.node.backend().ingress_for_topic(topic);
        for (passes, text) in ingress.into_iter().flat_map(|ingress| ingress.dry_run(topic)) {
            let (severity, hint) = if passes { (Fine, "") } else { (Fault, "run `primer rule trace` for details") };
            self.add(severity, "rule", text, hint)?;
        }
        Some(())
    }

    /// Warns if publishers use a topic that differs from this one only by a likely typo.
    ///
    /// The broker only knows about retained topics and those that it has sampled for a monitoring tool.
    fn similar_topics(&mut self, topic: &str) -> Option<()> {
        let retained = topics::retained(&self.hub.plane.retained, &self.hub.plane.clock, "").topics;
        let mut known: BTreeSet<String> = retained.into_iter().map(|row| row.last.topic).collect();
        known.extend(self.hub.diagnostics.watch.samples(self.now_ms).0.iter().map(|sample| sample.topic.clone()));
        if known.contains(topic) {
            return Some(());
        }
        known.retain(|other| is_near(other, topic));
        if known.is_empty() {
            return Some(());
        }
        let hint = format!("similar topics: {}", quoted(known));
        self.add(Warning, "topic", format!("no recent or retained message found on {topic:?}"), &hint)
    }

    fn backlog(&mut self, session: &SharedSession) -> Option<()> {
        let state = session.lock();
        let waiting = state.active.queue.len();
        let in_flight = state.active.machine.in_flight();
        let credit = state.active.machine.credit();
        let is_full = state.active.queue.is_full();
        let unread = state.attachment.is_blocked().then(|| state.backlog());
        let oldest_ms = state.active.oldest_ms(self.now_ms);
        let packet_bytes_max = state.active.machine.inspect().packet_bytes_max().unwrap_or(0);
        drop(state);
        let has_dropped =
            |reason: Reason| self.own().any(|entry| self.is_recent(entry) && entry.incident.reason == reason.name());
        let [is_too_large, has_expired, is_slow] =
            [Reason::TooLarge, Reason::Expired, Reason::SlowConsumer].map(has_dropped);
        if is_too_large {
            self.add(
                Fault,
                "size",
                format!("messages larger than the client's limit of {packet_bytes_max} bytes were dropped"),
                "increase the client's Maximum Packet Size",
            )?;
        }
        if has_expired {
            self.add(Warning, "expiry", "messages expired before they were delivered", "")?;
        }
        if let Some(bytes) = unread {
            let hint = "the client or its network is too slow; subscribe to fewer topics, or use QoS 1 and a queue";
            self.add(
                if is_slow { Fault } else { Warning },
                "socket",
                format!("slow consumer: {bytes} bytes are waiting to be sent"),
                hint,
            )?;
        }
        if credit == 0 {
            let text = format!(
                "Receive Maximum reached: {in_flight} unacknowledged, {} more waiting",
                waiting.saturating_sub(in_flight)
            );
            self.add(
                if oldest_ms >= Some(STUCK_MS) { Fault } else { Warning },
                "window",
                text,
                "use `primer trace CLIENT` to check that it acknowledges messages",
            )?;
        }
        if is_full {
            self.add(
                Fault,
                "backlog",
                format!("session queue is full ({})", count_of(waiting, "message")),
                "see `sessions.max_queued_messages` and `sessions.overflow`",
            )?;
        }
        self.add(Fine, "backlog", format!("session queue: {waiting} queued, {in_flight} unacknowledged"), "")
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn typos_are_near_but_unrelated_topics_are_not() {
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
