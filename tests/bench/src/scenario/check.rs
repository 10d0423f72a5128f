//! Validates workload options, with error messages that tell the user what to fix.

use primer_mqtt::codec::packet::QoS;

use super::{Load, LoopMode, Scenario};
use crate::{
    error::BenchError,
    limits::{CLIENTS_MAX, NUMBERS_MAX, PAYLOAD_BYTES_MAX, RATE_MAX, TEXT_BYTES_MAX, THREADS_MAX, WINDOW_MAX},
};

pub(super) fn check(load: &Load) -> Result<(), BenchError> {
    let checks = [clients(load), texts(load), topics(load), messages(load), rhythm(load)];
    checks.into_iter().flatten().next().map_or(Ok(()), |what| Err(BenchError::Options(what)))
}

/// Error message; `None` if the options are valid.
type Refusal = Option<String>;

fn clients(load: &Load) -> Refusal {
    let Load { publishers, subscribers, threads, .. } = *load;
    let name = load.scenario.name();
    let (least_publishers, least_subscribers) = load.scenario.clients();
    let clients = u64::from(publishers) + u64::from(subscribers);
    let has_pairs = matches!(load.scenario, Scenario::P2p | Scenario::Wildcard);
    if clients > u64::from(CLIENTS_MAX) {
        return Some(format!("number of clients must be at most {CLIENTS_MAX}, got {clients}"));
    }
    if least_publishers > 0 && publishers == 0 {
        return Some(format!("`{name}` requires at least one publisher"));
    }
    if least_subscribers > 0 && subscribers == 0 {
        return Some(format!("`{name}` requires at least one subscriber"));
    }
    if has_pairs && publishers != subscribers {
        return Some(format!(
            "`{name}` must have as many publishers as subscribers, got {publishers} and {subscribers}"
        ));
    }
    (threads == 0 || threads > THREADS_MAX)
        .then(|| format!("`--threads` must be between 1 and {THREADS_MAX}, got {threads}"))
}

fn texts(load: &Load) -> Refusal {
    let texts = [
        ("username", load.username.as_deref()),
        ("password", load.password.as_deref()),
        ("client ID prefix", Some(load.client_id.as_str())),
        ("topic", load.topic.as_deref()),
        ("filter", load.filter.as_deref()),
    ];
    for (name, text) in texts.into_iter().filter_map(|(name, text)| Some((name, text?))) {
        if text.len() > TEXT_BYTES_MAX {
            return Some(format!("{name} must be at most {TEXT_BYTES_MAX} bytes, got {}", text.len()));
        }
        if text.contains('\0') {
            return Some(format!("{name} must not contain NUL characters"));
        }
    }
    let is_nameless = load.password.is_some() && load.username.is_none() && !load.version.is_v5();
    is_nameless.then(|| "a password without a username requires MQTT 5 (`-V 5`)".to_owned())
}

fn topics(load: &Load) -> Refusal {
    let is_sub = load.scenario == Scenario::Sub;
    let has_numbers = is_sub || load.scenario == Scenario::Pub;
    if let Some(topic) = &load.topic {
        if topic.is_empty() {
            return Some("topic must not be empty".to_owned());
        }
        if !is_sub && topic.contains(['+', '#']) {
            return Some(format!("invalid publish topic {topic:?}: wildcards are not allowed"));
        }
        if !has_numbers && topic.contains("%i") {
            return Some(format!("%i in a topic is only supported by `pub` and `sub`, not `{}`", load.scenario.name()));
        }
    }
    let supports_filter = matches!(load.scenario, Scenario::Retained | Scenario::FanIn | Scenario::FanOut);
    match &load.filter {
        Some(_) if !supports_filter => {
            Some("`--filter` is only supported by `retained`, `fan-in` and `fan-out`".to_owned())
        }
        Some(filter) if filter.is_empty() => Some("filter must not be empty".to_owned()),
        _ if load.retain && load.scenario != Scenario::Pub => Some("`--retain` is only supported by `pub`".to_owned()),
        _ => None,
    }
}

fn messages(load: &Load) -> Refusal {
    let Load { messages, payload_bytes, publishers, .. } = *load;
    let min_bytes = load.payload_format.min_bytes();
    if payload_bytes < min_bytes {
        return Some(format!("payload size must be at least {min_bytes} bytes, got {payload_bytes}"));
    }
    if payload_bytes > PAYLOAD_BYTES_MAX {
        return Some(format!("payload size must be at most {PAYLOAD_BYTES_MAX} bytes, got {payload_bytes}"));
    }
    if messages == 0 || messages > NUMBERS_MAX {
        return Some(format!("number of messages or filters must be between 1 and {NUMBERS_MAX}, got {messages}"));
    }
    if load.scenario == Scenario::Wildcard && messages < u64::from(publishers) {
        return Some(format!("each pair must have at least one filter, got {messages} filters for {publishers} pairs"));
    }
    let is_kept = !matches!(load.scenario, Scenario::Backlog | Scenario::Away) || load.qos != QoS::AtMostOnce;
    (!is_kept).then(|| "QoS must be 1 or 2 to queue messages for an offline session, got 0".to_owned())
}

fn rhythm(load: &Load) -> Refusal {
    let is_steady = !matches!(load.scenario, Scenario::Conn | Scenario::Retained | Scenario::Backlog);
    if is_steady && load.duration.is_zero() {
        return Some("`--duration` must be greater than 0".to_owned());
    }
    if load.patience.is_zero() {
        return Some("`--patience` must be greater than 0".to_owned());
    }
    if !load.connect_rate.is_finite() || load.connect_rate < 0.0 {
        return Some(format!("connection rate must be a finite, non-negative number, got {}", load.connect_rate));
    }
    if let Some(undelivered) = load.undelivered.filter(|count| !(1..=WINDOW_MAX).contains(count)) {
        return Some(format!("`--undelivered` must be between 1 and {WINDOW_MAX}, got {undelivered}"));
    }
    match load.rhythm {
        LoopMode::Closed { window } if window == 0 || window > WINDOW_MAX => {
            Some(format!("`--window` must be between 1 and {WINDOW_MAX}, got {window}"))
        }
        LoopMode::Open { rate } if !(rate > 0.0 && rate <= RATE_MAX) => {
            Some(format!("message rate must be greater than 0 and at most {RATE_MAX} per second, got {rate}"))
        }
        _ => None,
    }
}
