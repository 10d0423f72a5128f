//! Script function for InfluxDB's line protocol (InfluxDB manual, "Line protocol").

use rhai::{Dynamic, INT, ImmutableString, Map, Module, NativeCallContext, plugin::*};

use super::{NativeResult, check_string_size, failed, shown};
use crate::{
    call::{CallState, with_call},
    values,
};

const NS_PER_MS: u64 = 1_000_000;

pub(super) fn module() -> Module {
    exported_module!(influx_functions)
}

/// Returns the text with a backslash before each special character.
///
/// # Errors
/// The format has no way to write a line break, and a name that ends with a backslash would swallow its separator.
fn escaped(text: &str, special: &str) -> Result<String, String> {
    if text.contains(['\n', '\r']) || text.ends_with('\\') && !special.contains('\\') {
        return Err(format!("{} must not contain a line break or end with a backslash", shown(&text.into())));
    }
    Ok(text.chars().flat_map(|c| special.contains(c).then_some('\\').into_iter().chain([c])).collect())
}

/// Returns the value of a field; `None` for one to leave out.
fn field(value: &Dynamic) -> Result<Option<String>, String> {
    if let Some(number) = values::as_float(value) {
        Ok(number.is_finite().then(|| number.to_string()))
    } else if let Ok(text) = value.as_immutable_string_ref() {
        Ok(Some(format!("\"{}\"", escaped(&text, "\"\\")?)))
    } else if value.is_bool() || value.is_unit() {
        Ok(value.as_bool().ok().map(|is| is.to_string()))
    } else {
        Err(format!(
            "field must be a number, string or boolean, got {} (hint: use `flatten` for nested values)",
            shown(value)
        ))
    }
}

fn line(measurement: &str, tags: &Map, fields: &Map, time_unix_ns: i128) -> Result<String, String> {
    if measurement.is_empty() || measurement.starts_with('#') {
        return Err("measurement must not be empty or start with '#'".to_owned());
    }
    let mut series = vec![escaped(measurement, ", ")?];
    for (name, value) in tags {
        let value = values::number_text(value).unwrap_or_else(|| value.to_string());
        if !value.is_empty() {
            series.push(format!("{}={}", escaped(name, ",= ")?, escaped(&value, ",= ")?));
        }
    }
    let mut pairs = Vec::new();
    for (name, value) in fields {
        if let Some(value) = field(value)? {
            pairs.push(format!("{}={value}", escaped(name, ",= ")?));
        }
    }
    if pairs.is_empty() {
        return Err("at least one field must have a value".to_owned());
    }
    Ok(format!("{} {} {time_unix_ns}", series.join(","), pairs.join(",")))
}

/// Returns the time of a point in nanoseconds.
///
/// InfluxDB keeps one point for each series and time, and many messages arrive in one millisecond. A time of the
/// broker therefore gets the message's position as its nanoseconds, which is the same when the message is redelivered.
fn point_time(call: &CallState, time_unix_ms: INT) -> i128 {
    let is_broker_time = [call.origin.time_unix_ms, call.now_unix_ms].contains(&time_unix_ms.cast_unsigned());
    let within_ms = if is_broker_time { call.origin.position % NS_PER_MS } else { 0 };
    i128::from(time_unix_ms) * i128::from(NS_PER_MS) + i128::from(within_ms)
}

#[export_module]
#[expect(unreachable_pub, reason = "the macro only registers pub items")]
mod influx_functions {
    /// Formats a point in InfluxDB line protocol. `time` is in milliseconds. All numbers are written as floats, because
    /// InfluxDB rejects a field whose type changes. Tags and fields that are `()` are omitted. If `time` is `msg.time`
    /// or `now()`, messages in the same millisecond get distinct nanosecond timestamps so that they do not overwrite
    /// each other.
    #[rhai_fn(return_raw)]
    pub fn line_protocol(
        ctx: NativeCallContext,
        measurement: &str,
        tags: Map,
        fields: Map,
        time: INT,
    ) -> NativeResult<ImmutableString> {
        let time_unix_ns = with_call(&ctx, |call| point_time(call, time))?;
        let line = line(measurement, &tags, &fields, time_unix_ns).map_err(|why| failed(&ctx, why))?;
        check_string_size(&ctx, line.len())?;
        Ok(line.into())
    }
}
