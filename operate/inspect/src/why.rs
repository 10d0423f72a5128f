//! Checks whether a client can connect, publish and receive, and stops at the first check that fails.

use std::{collections::BTreeSet, sync::Arc};

use primer::drops::Reason;
use primer_broker::{
    access::{Grant, Identity, TopicAction},
    admin::view::{
        BacklogStatus, BrokerView, ConnectionStatus, MatchingSubscriptions, SessionStatus, SessionView,
        split_share_group, strip_delay_prefix,
    },
    diagnostics::{
        incidents::{CANNOT_SUBSCRIBE, CONNECT_REFUSED, IncidentEntry, MAY_NOT_SUBSCRIBE},
        list,
        model::{
            Finding, Incident, Kind,
            Severity::{self, Fault, Fine, Warning},
            cut,
        },
    },
};
use primer_core::{
    address::{Address, FilterAddress},
    humanize::{count_of, span},
    topic,
};
use primer_mqtt::ReasonCode;
use serde::{Deserialize, Serialize};

use crate::{
    alarms::{self, RECENT_MS},
    limits::FILTERS_MAX,
    model::Why,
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
    broker: &'i BrokerView,
    now_ms: u64,
    client: &'i str,
    /// Incidents involving the client or the topic, newest first.
    incidents: Vec<IncidentEntry>,
    steps: Vec<Finding>,
}

/// How well a node knows the requested name. The node with the best match supplies the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum ClientMatch {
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
pub(crate) fn why(broker: &BrokerView, name: &str, topic: Option<&str>, publishes: bool) -> (ClientMatch, Why) {
    let now_ms = broker.clock().now_ms();
    let candidates = find_clients(broker, name, topic, now_ms);
    let (found, client) = candidates.last().map_or((ClientMatch::Unknown, name), |(found, client)| (*found, client));
    let is_related =
        |entry: &IncidentEntry| entry.incident.client == cut(client) || Some(&*entry.incident.topic) == topic.map(cut);
    let incidents = broker.incidents(usize::MAX, is_related);
    let mut inquiry = ClientDiagnosis { broker, now_ms, client: cut(client), incidents, steps: Vec::new() };
    let mut user_clients = Vec::new();
    if client != name {
        let clients: BTreeSet<&str> = candidates.iter().map(|(_, client)| cut(client)).collect();
        user_clients.extend(clients.iter().take(SHOWN_MAX).map(|client| (*client).to_owned()));
        let clients = list(clients.into_iter().map(str::to_owned));
        let text =
            format!("checking {:?}, one of the clients that use the name {:?} ({clients})", cut(client), cut(name));
        inquiry.steps.push(Finding::new(Fine, "user", text, ""));
    }
    let is_ok = inquiry.follow(broker.session(client).as_ref(), topic, publishes).is_some();
    let drops = broker.session_drops(client).into_iter();
    let shown = broker.incidents(SHOWN_MAX, is_related);
    let why = Why {
        is_ok,
        client: cut(client).to_owned(),
        user_clients,
        node: broker.node_name(),
        missing: Vec::new(),
        steps: inquiry.steps,
        drops: drops.map(|(reason, count)| (reason.name().to_owned(), count)).collect(),
        incidents: shown.iter().map(|entry| explain_incident(broker, entry)).collect(),
    };
    (found, why)
}

/// Returns the client with this ID, or else the clients of the user with this name. The best match is last.
fn find_clients(broker: &BrokerView, name: &str, topic: Option<&str>, now_ms: u64) -> BTreeSet<(ClientMatch, String)> {
    let by_id = match broker.session(name) {
        Some(session) if session.status(now_ms).is_served_here => Some(ClientMatch::ClientServed),
        None if broker.incidents(1, |entry| entry.incident.client == cut(name)).is_empty() => None,
        _ => Some(ClientMatch::ClientSeen),
    };
    // Devices often use their user name as their client ID, so the ID comes first.
    if let Some(found) = by_id {
        return BTreeSet::from([(found, name.to_owned())]);
    }
    let mut clients = BTreeSet::new();
    for entry in broker.incidents(usize::MAX, |entry| entry.incident.user.as_deref() == Some(cut(name))) {
        let is_relevant = entry.incident.reason == CONNECT_REFUSED
            || topic.map_or(!entry.incident.topic.starts_with("$CONTROL"), |topic| entry.incident.topic == cut(topic));
        let is_rejected = entry.incident.kind == Kind::Refusal && is_relevant && entry.is_within(RECENT_MS, now_ms);
        clients.insert((
            if is_rejected { ClientMatch::UserRejected } else { ClientMatch::UserSeen },
            entry.incident.client,
        ));
    }
    for session in broker.sessions() {
        let SessionStatus { connection, last_identity, is_served_here, .. } = session.status(now_ms);
        let found = if connection.is_some() { ClientMatch::UserConnected } else { ClientMatch::UserOffline };
        let identity = connection.map(|connection| connection.identity).or(last_identity);
        if is_served_here && identity.is_some_and(|identity| identity.username.as_deref() == Some(name)) {
            clients.insert((found, session.client_id().to_owned()));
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
fn explain_incident(broker: &BrokerView, entry: &IncidentEntry) -> Incident {
    let mut incident = Incident { node: broker.node_name(), ..entry.incident.clone() };
    if let Some((identity, action)) = entry.denied.as_deref() {
        let rule = broker.denial(identity, &incident.topic, *action).unwrap_or_else(|| {
            match action {
                TopicAction::Write if has_conditions(identity) => {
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

/// Returns true if a filter or name differs from a topic or name only by a likely typo: case, spaces, slashes or a
/// letter.
pub(crate) fn is_near(filter: &str, topic: &str) -> bool {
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
    fn follow(&mut self, session: Option<&SessionView>, topic: Option<&str>, publishes: bool) -> Option<()> {
        if let Some(alarm) = alarms::duplicate_client_id_alarm(self.own().filter(|entry| self.is_recent(entry))) {
            self.steps.push(alarm);
            return None;
        }
        // These come first, because a rejection often makes the client disconnect.
        self.check_rejected_subscription(session, topic.filter(|_| !publishes))?;
        self.rejected_publish(topic)?;
        if let Some(topic) = topic.filter(|_| publishes)
            && let Some(identity) = self.offline_identity(session)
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
        let identity = self.connection(session)?;
        let published = session.status(self.now_ms).traffic.received;
        match topic {
            Some(topic) if publishes => return self.publishing(&identity, topic),
            Some(topic) => {
                if !self.queues(session, &identity, topic)? {
                    self.subscription(session, &identity, topic)?;
                }
                self.publishers(topic)?;
            }
            None => {
                if published > 0 {
                    self.add(Fine, "publish", format!("published {}", count_of(published, "message")), "")?;
                }
                let filters = session.filters(SHOWN_MAX);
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
        self.backlog(session)
    }

    /// Reports the client's latest rejected publish.
    fn rejected_publish(&mut self, topic: Option<&str>) -> Option<()> {
        let is_wanted = |entry: &&IncidentEntry| {
            is_rejected_publish(&entry.incident) && topic.is_none_or(|topic| entry.incident.topic == cut(topic))
        };
        let Some(entry) = self.own().find(is_wanted) else { return Some(()) };
        let Incident { topic, detail, .. } = explain_incident(self.broker, entry);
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
        Some(self.broker.denial(identity, &entry.incident.topic, *action).is_some())
    }

    /// Follows a message from the client to its destinations.
    fn publishing(&mut self, identity: &Identity, topic: &str) -> Option<()> {
        match self.broker.denial(identity, topic, TopicAction::Write) {
            Some(rule) => self.add(Fault, "right", format!("not authorized to publish: {rule}"), ACL_HINT),
            None => self.add(Fine, "right", "authorized to publish", ""),
        }?;
        self.ingress_rules(topic)?;
        if self.has_destination(topic) {
            return self.add(Fine, "destination", "a subscription, queue, log, rule or bridge matches the topic", "");
        }
        let mut filters = BTreeSet::new();
        for session in self.broker.sessions() {
            let all = session.filters(SHOWN_MAX * 20);
            filters.extend(all.into_iter().filter(|full_filter| is_near(split_share_group(full_filter).0, topic)));
        }
        let bound = self.broker.node().infos().into_iter().flat_map(|queue| queue.definition.bind.clone());
        filters.extend(bound.filter(|filter| is_near(filter, topic)));
        let hint = if filters.is_empty() { String::new() } else { format!("similar filters: {}", quoted(filters)) };
        // A retained message still reaches later subscribers.
        let severity = if self.broker.retained(topic).is_some() { Warning } else { Fault };
        self.add(
            severity,
            "destination",
            format!("no subscription, queue, log, rule or bridge matches {topic:?}"),
            &hint,
        )
    }

    fn has_destination(&self, topic: &str) -> bool {
        let (node, topic) = (self.broker.node(), strip_delay_prefix(topic));
        self.broker.has_subscribers(topic)
            || node.cluster().is_some_and(|cluster| cluster.routes().has_subscribers(topic))
            || !matches!(Address::of(topic), Address::Topic | Address::Log(_))
            || node.backend().queues_of(topic).is_ok_and(|queues| !queues.is_empty())
            || node.backend().appenders_for_topic(topic).is_ok_and(|logs| !logs.is_empty())
            || node.backend().ingress_for_topic(topic).is_some_and(|ingress| !ingress.rules(topic).is_empty())
            || !self.broker.outboxes(topic).is_empty()
    }

    fn age(&self, entry: &IncidentEntry) -> String {
        span(entry.age_ms(self.broker.clock()))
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
    fn offline_identity(&self, session: Option<&SessionView>) -> Option<Arc<Identity>> {
        let last = self.last_connection().map(|entry| &entry.incident);
        if last.is_some_and(|last| last.reason == CONNECT_REFUSED) {
            return None;
        }
        if let Some(session) = session {
            let status = session.status(self.now_ms);
            if status.connection.is_some() || !status.is_served_here {
                return None;
            }
            if status.last_identity.is_some() {
                return status.last_identity;
            }
        }
        let user = match last {
            Some(last) => last.user.as_deref(),
            None if self.broker.has_account(self.client) => Some(self.client),
            None => return None,
        };
        let identity = self.broker.identity_of(user);
        Some(Arc::new(Identity { client_id: self.client.into(), ..identity }))
    }

    /// Returns a phrase stating that the user has no account, or `None` if it has one.
    fn missing_user(&self, name: &str) -> Option<String> {
        let problem = if self.broker.has_external_users() { "has no local account" } else { "does not exist" };
        (!self.broker.has_account(name)).then(|| format!("user {name:?} {problem}"))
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
    fn check_rejected_subscription(&mut self, session: Option<&SessionView>, topic: Option<&str>) -> Option<()> {
        let has_none = session.is_none_or(|session| session.status(self.now_ms).subscriptions == 0);
        let is_current_denial = |entry: &IncidentEntry| {
            let filter = &entry.incident.topic;
            entry.incident.reason == MAY_NOT_SUBSCRIBE
                && entry.is_within(DENIAL_CURRENT_MS, self.now_ms)
                && topic.is_none_or(|topic| filter == topic || topic::matches(split_share_group(filter).0, topic))
                && self.is_still_denied(entry) == Some(true)
        };
        let is_wanted = |entry: &&IncidentEntry| entry.incident.reason == CANNOT_SUBSCRIBE || is_current_denial(entry);
        let Some(entry) = self.own().find(is_wanted).filter(|_| has_none) else { return Some(()) };
        let hint = if entry.denied.is_some() { ACL_HINT } else { "" };
        let Incident { topic, detail, .. } = explain_incident(self.broker, entry);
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
        let all = self.broker.sessions();
        let near = all
            .iter()
            .map(|session| cut(session.client_id()))
            .filter(|id| id.contains(self.client) || is_near(id, self.client));
        let hint = match list(near.map(str::to_owned)) {
            near if !near.is_empty() => format!("similar client IDs: {near}"),
            _ if publishes => "to check a client that is offline, pass its user name instead of its ID".to_owned(),
            _ => "run `primer client ls` to list the clients".to_owned(),
        };
        let text = format!("no session or recent connection found for this client ID, and {missing_user}");
        self.add(Fault, "session", text, &hint)
    }

    fn connection(&mut self, session: &SessionView) -> Option<Arc<Identity>> {
        let SessionStatus { connection, remote_leader, backlog, .. } = session.status(self.now_ms);
        match (&connection, remote_leader.zip(self.broker.node().cluster())) {
            (Some(ConnectionStatus { identity, heard_at_ms, .. }), _) => {
                let user =
                    identity.username.as_ref().map_or_else(String::new, |name| format!(" as user {:?}", cut(name)));
                let user = user + &identity.grant.as_deref().map_or_else(String::new, |grant| self.admission(grant));
                let silent_for = span(self.now_ms.saturating_sub(*heard_at_ms));
                self.add(
                    Fine,
                    "connection",
                    format!("connected from {}{user}, last active {silent_for} ago", identity.peer),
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
                let hint = format!("connect the client; its session holds {}", count_of(backlog.messages, "message"));
                self.add(
                    Fault,
                    "connection",
                    format!("not connected{}", self.last_contact().unwrap_or_default()),
                    &hint,
                )
            }
        }?;
        connection.map(|connection| connection.identity)
    }

    /// Describes a grant's issuer and expiry.
    fn admission(&self, grant: &Grant) -> String {
        let left_ms = |end_s: u64| end_s.saturating_mul(1000).saturating_sub(self.broker.clock().unix_ms());
        let end =
            grant.expires_unix_s.map_or_else(String::new, |end_s| format!(" for another {}", span(left_ms(end_s))));
        format!(", authenticated by {}{end}", grant.issuer)
    }

    /// Returns true if the client consumes a queue or log that receives the topic.
    fn queues(&mut self, session: &SessionView, identity: &Identity, topic: &str) -> Option<bool> {
        let node = self.broker.node();
        let dialect = self.broker.options().dialect;
        for full_filter in session.consumed_filters() {
            let address = FilterAddress::of(&full_filter, dialect);
            if let Some(FilterAddress::Log { name, form, .. }) = address
                && node.backend().appenders_for_topic(topic).iter().flatten().any(|appender| appender.log() == name)
                && form.suffix.is_none_or(|filter| primer_core::queue::name::matches(filter, topic))
            {
                self.add(Fine, "subscription", format!("reading log {name:?}"), "")?;
                self.right(self.broker.denial(identity, &full_filter, TopicAction::Read))?;
                if let Some(rule) = self.broker.delivery_denial(identity, topic) {
                    self.right(Some(rule))?;
                }
                return Some(true);
            }
            let Some(FilterAddress::Queue { name, group, .. }) = address else { continue };
            let Ok(info) = node.queue(name).map(|queue| queue.info()) else { continue };
            if Address::of(topic) != Address::Queue(name)
                && !info.definition.bind.iter().any(|filter| topic::matches(filter, topic))
            {
                continue;
            }
            self.add(Fine, "subscription", format!("consuming queue {name:?} in group {:?}", cut(group)), "")?;
            self.right(self.broker.denial(identity, &full_filter, TopicAction::Read))?;
            let stats = info.groups.iter().find(|known| known.name == group).map(|known| known.stats);
            let ready = stats.map_or(0, |stats| stats.ready());
            match stats.map(|stats| stats.consumers) {
                _ if info.is_paused => {
                    let hint = format!("run `primer queue resume {}`", primer_diagnostic::escape::shell_word(name));
                    self.add(Fault, "queue", format!("queue {name:?} is paused"), &hint)?;
                }
                None => self.add(Fault, "queue", "consumer group was deleted", "subscribe again")?,
                Some(_) if ready > 0 && session.status(self.now_ms).has_unacknowledged => self.add(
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

    fn subscription(&mut self, session: &SessionView, identity: &Identity, topic: &str) -> Option<()> {
        let MatchingSubscriptions { direct, shared } = self.broker.matching_subscriptions(session, topic);
        let filters = session.filters(FILTERS_MAX);
        let Some(qos) =
            direct.iter().chain(shared.iter().map(|shared| &shared.options)).map(|options| options.qos as u8).max()
        else {
            return self.report_missing_subscription(filters, topic);
        };
        let filter = filters
            .iter()
            .find(|full_filter| topic::matches(split_share_group(full_filter).0, topic))
            .map_or("the topic", String::as_str);
        self.add(Fine, "subscription", format!("subscribed to {filter} at QoS {qos}"), "")?;
        let sharing = shared.filter(|_| direct.is_empty()).map(|shared| {
            (cut(&shared.group).to_owned(), list(shared.other_members.iter().map(|client| cut(client).to_owned())))
        });
        match sharing {
            Some((_, others)) if others.is_empty() => {}
            Some((group, others)) => self.add(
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
        self.right(self.broker.delivery_denial(identity, topic))
    }

    fn report_missing_subscription(&mut self, filters: Vec<String>, topic: &str) -> Option<()> {
        let is_for_topic =
            |full_filter: &str| full_filter == topic || topic::matches(split_share_group(full_filter).0, topic);
        let denied =
            self.own().find(|entry| entry.incident.reason == MAY_NOT_SUBSCRIBE && is_for_topic(&entry.incident.topic));
        if let Some(Incident { topic, detail, .. }) = denied.map(|entry| explain_incident(self.broker, entry)) {
            return self.add(
                Fault,
                "right",
                format!("subscription to {topic:?} was denied: {detail}"),
                "after you grant access, the client must subscribe again",
            );
        }
        let hint = match list(
            filters
                .iter()
                .filter(|full_filter| is_near(split_share_group(full_filter).0, topic))
                .map(|full_filter| format!("{full_filter:?}")),
        ) {
            _ if filters.is_empty() => {
                "the client has no subscriptions; if it should publish this topic instead, add `--publish`".to_owned()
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
            let Incident { client, detail, .. } = explain_incident(self.broker, entry);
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
        let ingress = self.broker.node().backend().ingress_for_topic(topic);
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
        let retained = self.broker.retained_topics("").topics;
        let mut known: BTreeSet<String> = retained.into_iter().map(|row| row.last.topic).collect();
        known.extend(self.broker.samples(self.now_ms).samples.iter().map(|sample| sample.topic.clone()));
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

    fn backlog(&mut self, session: &SessionView) -> Option<()> {
        let SessionStatus { connection, backlog, .. } = session.status(self.now_ms);
        let BacklogStatus { messages: waiting, in_flight, credit, is_full, oldest_ms, packet_bytes_max } = backlog;
        let packet_bytes_max = packet_bytes_max.unwrap_or(0);
        let unread = connection.and_then(|connection| connection.blocked_bytes);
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
