//! The script function that decodes Sparkplug B payloads (Sparkplug 3.0, chapter 6).
//!
//! A birth declares each metric's name and type, and later messages may carry only an alias. The missing information is
//! kept in the state under `~sparkplug/GROUP/NODE/DEVICE/#ALIAS` or, for a signed integer without an alias, under
//! `~sparkplug/GROUP/NODE/DEVICE/=NAME`.

use prost::Message;
use rhai::{Array, Dynamic, INT, Map, Module, NativeCallContext, plugin::*};

use super::{
    RuleState,
    script::{StateError, StateHandle, broken},
};
use crate::{call::with_call, failure::NativeResult, message::Msg, meter, values};

/// Maximum size of a payload. Decoding takes up to twelve times as much memory.
const PAYLOAD_BYTES_MAX: usize = 2 << 20;
/// Maximum number of metrics in a message. With four members each, they fit into the default limit for maps.
const METRICS_MAX: usize = 4_000;
/// Maximum depth of templates in each other.
const DEPTH_MAX: usize = 8;
/// Maximum length of a name, which has to fit into keys of the state.
const NAME_BYTES_MAX: usize = 400;

/// Data types (6.4.16) whose values come as unsigned numbers.
const INT8: u32 = 1;
const INT16: u32 = 2;
const INT32: u32 = 3;
const INT64: u32 = 4;

/// The parts of a payload, or of a template, that rules read. Both have their metrics in field 2.
#[derive(Message)]
struct Payload {
    #[prost(uint64, optional, tag = "1")]
    timestamp: Option<u64>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    metrics: Vec<Vec<u8>>,
}

#[derive(Message)]
struct Template {
    #[prost(bytes = "vec", repeated, tag = "2")]
    metrics: Vec<Vec<u8>>,
    #[prost(bool, tag = "5")]
    is_definition: bool,
}

#[derive(Message)]
struct Metric {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, optional, tag = "2")]
    alias: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    timestamp: Option<u64>,
    #[prost(uint32, tag = "4")]
    datatype: u32,
    #[prost(bool, tag = "5")]
    is_historical: bool,
    #[prost(bool, tag = "7")]
    is_null: bool,
    #[prost(oneof = "MetricValue", tags = "10, 11, 12, 13, 14, 15, 16, 18")]
    value: Option<MetricValue>,
}

#[derive(prost::Oneof)]
enum MetricValue {
    #[prost(uint32, tag = "10")]
    Int(u32),
    #[prost(uint64, tag = "11")]
    Long(u64),
    #[prost(float, tag = "12")]
    Float(f32),
    #[prost(double, tag = "13")]
    Double(f64),
    #[prost(bool, tag = "14")]
    Boolean(bool),
    #[prost(string, tag = "15")]
    Text(String),
    #[prost(bytes, tag = "16")]
    Bytes(Vec<u8>),
    #[prost(message, tag = "18")]
    Template(Template),
}

/// Reader of one message.
struct MetricReader<'r> {
    state: &'r mut RuleState,
    /// `GROUP/NODE`, or `GROUP/NODE/DEVICE`.
    sender: String,
    /// Beginning of the sender's keys in the state.
    prefix: String,
    is_birth: bool,
    /// Time of the metrics that have none of their own.
    time_unix_ms: u64,
    metrics: Array,
}

fn read(state: &mut RuleState, message: &Msg) -> Result<Array, StateError> {
    let content = message.content();
    let levels: Vec<&str> = content.topic.splitn(6, '/').collect();
    let (group, kind, node, device) = match levels[..] {
        ["spBv1.0", group, kind @ ("NBIRTH" | "NDATA"), node] => (group, kind, node, None),
        ["spBv1.0", group, kind @ ("DBIRTH" | "DDATA"), node, device] => (group, kind, node, Some(device)),
        _ => return Ok(Array::new()),
    };
    if content.payload.len() > PAYLOAD_BYTES_MAX || content.topic.len() > NAME_BYTES_MAX {
        let why =
            format!("message too large (maximum {PAYLOAD_BYTES_MAX} bytes of payload, {NAME_BYTES_MAX} of topic)");
        return Err(StateError::Other(why));
    }
    let payload = Payload::decode(&content.payload[..]).map_err(|error| malformed(&error))?;
    let mut reader = MetricReader {
        state,
        sender: [group, node].into_iter().chain(device).collect::<Vec<_>>().join("/"),
        prefix: format!("~sparkplug/{group}/{node}/{}/", device.unwrap_or_default()),
        is_birth: kind.ends_with("BIRTH"),
        time_unix_ms: payload.timestamp.unwrap_or(content.origin.time_unix_ms),
        metrics: Array::new(),
    };
    if reader.is_birth {
        reader.forget();
    }
    reader.read_all(&payload.metrics, "", 0)?;
    Ok(reader.metrics)
}

fn malformed(error: &prost::DecodeError) -> StateError {
    StateError::Other(format!("invalid Sparkplug B payload: {error}"))
}

impl MetricReader<'_> {
    /// Forgets the last birth, since an alias may now stand for another metric.
    fn forget(&mut self) {
        let known: Vec<String> = self.state.entries_with_prefix(&self.prefix).map(|(key, _)| key.to_owned()).collect();
        for key in known {
            self.state.remove(&key);
        }
    }

    /// Reads encoded metrics. `folder` is the name of their template with a slash, or empty.
    fn read_all(&mut self, encoded: &[Vec<u8>], folder: &str, depth: usize) -> Result<(), StateError> {
        if depth > DEPTH_MAX || self.metrics.len() + encoded.len() > METRICS_MAX {
            let why = format!("message must have at most {METRICS_MAX} metrics and {DEPTH_MAX} levels of templates");
            return Err(StateError::Other(why));
        }
        for bytes in encoded {
            let mut metric = Metric::decode(&bytes[..]).map_err(|error| malformed(&error))?;
            if !metric.name.is_empty() {
                metric.name.insert_str(0, folder);
            }
            self.resolve(&mut metric)?;
            match &metric.value {
                Some(MetricValue::Template(template)) if template.is_definition => {}
                Some(MetricValue::Template(template)) if !metric.name.is_empty() => {
                    self.read_all(&template.metrics, &format!("{}/", metric.name), depth + 1)?;
                }
                _ => self.push(metric),
            }
        }
        Ok(())
    }

    /// Keeps the name and the type of a metric in a birth, and adds them to a later metric.
    fn resolve(&mut self, metric: &mut Metric) -> Result<(), StateError> {
        if metric.name.len() > NAME_BYTES_MAX {
            return Err(StateError::Other(format!("metric name must be at most {NAME_BYTES_MAX} bytes")));
        }
        let by_name = format!("{}={}", self.prefix, metric.name);
        let key = metric.alias.map_or(by_name, |alias| format!("{}#{alias}", self.prefix));
        if self.is_birth {
            if metric.alias.is_some() || (INT8..=INT64).contains(&metric.datatype) {
                let encoded = minicbor::to_vec((&metric.name, metric.datatype)).map_err(|_| broken())?;
                self.state.put(&key, &encoded)?;
            }
        } else if let Some(kept) = self.state.get(&key) {
            (metric.name, metric.datatype) = minicbor::decode(kept).map_err(|_| broken())?;
        }
        Ok(())
    }

    fn push(&mut self, Metric { name, timestamp, datatype, is_historical, is_null, value, .. }: Metric) {
        let known = |text: String| if name.is_empty() { Dynamic::UNIT } else { text.into() };
        let path = format!("{}/{}", self.sender, name.replace(['+', '#'], "_"));
        let value = value.filter(|_| !is_null).map_or(Dynamic::UNIT, |value| script_value(value, datatype));
        let time = timestamp.unwrap_or(self.time_unix_ms).cast_signed();
        let members = [("name", known(name.clone())), ("path", known(path)), ("time", time.into()), ("value", value)];
        let members = members.into_iter().chain(is_historical.then(|| ("is_historical", true.into())));
        self.metrics.push(members.map(|(key, value)| (key.into(), value)).collect::<Map>().into());
    }
}

fn script_value(value: MetricValue, datatype: u32) -> Dynamic {
    let integer = |bits: u64| match datatype {
        INT8 => INT::from((bits as u8).cast_signed()).into(),
        INT16 => INT::from((bits as u16).cast_signed()).into(),
        INT32 => INT::from((bits as u32).cast_signed()).into(),
        INT64 => bits.cast_signed().into(),
        _ => values::from_unsigned(bits),
    };
    match value {
        MetricValue::Int(bits) => integer(bits.into()),
        MetricValue::Long(bits) => integer(bits),
        MetricValue::Float(float) => values::from_f32_shortest(float),
        MetricValue::Double(float) => float.into(),
        MetricValue::Boolean(is) => is.into(),
        MetricValue::Text(text) => text.into(),
        MetricValue::Bytes(bytes) => Dynamic::from_blob(bytes),
        MetricValue::Template(_) => Dynamic::UNIT,
    }
}

pub(crate) fn module() -> Module {
    exported_module!(sparkplug_functions)
}

#[export_module]
#[expect(
    unreachable_pub,
    clippy::unwrap_used,
    reason = "the macro only registers pub items, and unwraps values it has checked"
)]
mod sparkplug_functions {
    /// Decodes the metrics of a birth or data message (up to 4,000). Returns an empty array for other topics. Each
    /// metric is a map with `name`, `path` (`GROUP/NODE/DEVICE/NAME`, safe to use in a topic), `value` and `time`, plus
    /// `is_historical` if set. Template members are named `TEMPLATE/MEMBER`, arrays are blobs, and data sets are `()`.
    /// The rule must also receive birth messages to resolve aliases; until it does, `name` and `path` are `()`.
    #[rhai_fn(return_raw, pure)]
    pub fn sparkplug(ctx: NativeCallContext, _state: &mut StateHandle, msg: Msg) -> NativeResult<Array> {
        meter::schedule_deadline_check();
        with_call(&ctx, |call| read(&mut call.state, &msg))?.map_err(|error| format!("state.sparkplug: {error}").into())
    }
}
