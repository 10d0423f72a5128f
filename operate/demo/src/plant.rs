//! Defines what the devices publish and how the brokers process it, from either a simulated factory or the user's own
//! capture.

use std::{collections::BTreeSet, path::Path, time::Duration};

use anyhow::{Context, ensure};
use primer_diagnostic::Diagnostic;

/// The devices, and the rule that processes their messages.
pub(crate) struct Plant {
    pub(crate) devices: Vec<DemoDevice>,
    /// Filters that cover the topics of all devices.
    pub(crate) filters: &'static [&'static str],
    pub(crate) rule_file: &'static str,
    pub(crate) rule: &'static str,
    /// Queue that the rule feeds.
    pub(crate) queue: &'static str,
}

/// A device that publishes its messages in a loop.
pub(crate) struct DemoDevice {
    pub(crate) name: String,
    pub(crate) interval: Duration,
    pub(crate) messages: Vec<SensorReading>,
}

#[derive(Default)]
pub(crate) struct SensorReading {
    pub(crate) topic: String,
    pub(crate) payload: Vec<u8>,
    pub(crate) retain: bool,
    /// True if the bundled rule routes the message to the worker.
    pub(crate) is_job: bool,
}

impl Plant {
    pub(crate) fn simulated() -> Self {
        let watts = |step| SensorReading::text("meter/1/power", &wave(step, 4_200.0, 300.0).to_string());
        let door = |state| SensorReading { retain: true, ..SensorReading::text("door/hall", state) };
        let mut devices: Vec<_> = (1..=4).map(oven).collect();
        devices.push(DemoDevice::new("meter-1", 1_000, (0..PERIOD).map(watts).collect()));
        devices.push(DemoDevice::new("door-3", 2_000, vec![door("open"), door("closed")]));
        Self {
            devices,
            filters: &["plant/#", "meter/#", "door/#"],
            rule_file: "heat.rhai",
            rule: include_str!("heat.rhai"),
            queue: "alarms",
        }
    }

    /// Returns a one-line summary that lets the user check that a capture was parsed correctly.
    pub(crate) fn summary(&self) -> String {
        let messages = self.devices.iter().flat_map(|device| &device.messages);
        let topics: BTreeSet<_> = messages.clone().map(|reading| &reading.topic).collect();
        format!("The devices publish a loop of {} messages on {} topics.", messages.count(), topics.len())
    }

    /// Reads the output of `mosquitto_sub -v`.
    pub(crate) fn captured(path: &Path) -> anyhow::Result<Self> {
        let capture = std::fs::read(path).with_context(|| format!("failed to read {}", path.display()))?;
        let advice = || {
            Diagnostic::new(format!("invalid capture file {}", path.display()))
                .with_hint("record one with `mosquitto_sub -v -t '#' > FILE`")
        };
        let devices = vec![DemoDevice::new("replay", 50, parse(&capture).with_context(advice)?)];
        Ok(Self {
            devices,
            filters: &["#"],
            rule_file: "replay.rhai",
            rule: include_str!("replay.rhai"),
            queue: "jobs",
        })
    }
}

impl DemoDevice {
    fn new(name: &str, interval_ms: u64, messages: Vec<SensorReading>) -> Self {
        Self { name: name.to_owned(), interval: Duration::from_millis(interval_ms), messages }
    }
}

impl SensorReading {
    fn text(topic: &str, payload: &str) -> Self {
        Self { topic: topic.to_owned(), payload: payload.into(), ..Self::default() }
    }
}

/// Number of messages after which a simulated value repeats.
const PERIOD: u32 = 60;

fn wave(step: u32, mean: f64, swing: f64) -> f64 {
    let angle = f64::from(step) * std::f64::consts::TAU / f64::from(PERIOD);
    let value = mean + swing * (angle.sin() + (7.0 * angle).sin() / 8.0);
    (value * 10.0).round() / 10.0
}

fn oven(number: u32) -> DemoDevice {
    let reading = |step| {
        let celsius = wave(step + number * PERIOD / 4, 76.0, 8.0);
        let payload = format!(r#"{{"celsius":{celsius:.1},"fan":{:.1}}}"#, wave(step, 60.0, 10.0));
        SensorReading { is_job: celsius > 80.0, ..SensorReading::text(&format!("plant/{number}/temp"), &payload) }
    };
    DemoDevice::new(&format!("plc-{number}"), 1_000, (0..PERIOD).map(reading).collect())
}

/// Splits a capture into messages. Topics starting with `$` belong to the captured broker and are skipped.
fn parse(capture: &[u8]) -> anyhow::Result<Vec<SensorReading>> {
    let mut all: Vec<SensorReading> = Vec::new();
    for line in capture.trim_ascii_start().split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        if let Some(reading) = parse_line(line) {
            all.push(reading);
        } else {
            let payload = &mut all.last_mut().context("first line must have the form TOPIC PAYLOAD")?.payload;
            payload.push(b'\n');
            payload.extend(line);
        }
    }
    all.retain(|reading| !reading.topic.starts_with('$'));
    ensure!(!all.is_empty(), "no messages found");
    Ok(all)
}

/// Returns `None` if the line continues the previous message's payload.
fn parse_line(line: &[u8]) -> Option<SensorReading> {
    // Zigbee2MQTT topics contain spaces, so the start of the JSON is a better delimiter than the first space.
    let before_json = line.windows(2).position(|pair| matches!(pair, b" {" | b" ["));
    let (topic, rest) = line.split_at(before_json.or_else(|| line.iter().position(|byte| *byte == b' '))?);
    let topic = std::str::from_utf8(topic).ok().filter(|topic| !topic.starts_with([' ', '"', '{', '}', '[', ']']))?;
    let is_topic = primer_core::topic::check_topic(topic).is_ok() && !topic.contains(char::is_control);
    let payload = if rest == b" (null)" { &[] } else { &rest[1..] };
    is_topic.then(|| SensorReading { topic: topic.to_owned(), payload: payload.into(), retain: false, is_job: true })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capture_allows_spaces_multiline_and_empty_payloads() {
        let all = parse(b"z/Living room {\n  \"a\": [1]\n}\n$SYS/up 7 seconds\nb on and \xff\nc (null)\n")
            .expect("a capture");
        let all: Vec<_> = all.iter().map(|reading| (&*reading.topic, &*reading.payload)).collect();
        assert_eq!(all, [("z/Living room", &b"{\n  \"a\": [1]\n}"[..]), ("b", b"on and \xff"), ("c", b"")]);
        assert!(parse(b"21.5\n").is_err() && parse(b"").is_err());
    }
}
