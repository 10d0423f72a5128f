//! Script functions for times (Unix milliseconds) and durations (milliseconds).

use jiff::{
    Timestamp, ZonedDateTime,
    fmt::strtime,
    tz::{Offset, TimeZone},
};
use rhai::{INT, Map, Module, NativeCallContext, plugin::*};

use super::{NativeResult, failed};
use crate::{call::with_call, duration};

/// Maximum length of a format in bytes.
const FORMAT_BYTES_MAX: usize = 256;

pub(super) fn module() -> Module {
    exported_module!(time_functions)
}

/// Returns a time zone by its name in the IANA database, or by a UTC offset.
fn zone_of(ctx: &NativeCallContext, zone: &str) -> NativeResult<TimeZone> {
    let found = offset_of(zone).map(TimeZone::fixed).or_else(|| TimeZone::get(zone).ok());
    let allowed = "expected a name such as Europe/Berlin, an offset such as +01:00, or Z";
    found.ok_or_else(|| failed(ctx, format!("unknown time zone {zone:?}: {allowed}")))
}

fn in_zone(ctx: &NativeCallContext, time_ms: INT, zone: &str) -> NativeResult<ZonedDateTime> {
    let time = Timestamp::from_millisecond(time_ms)
        .map_err(|_| failed(ctx, format!("timestamp {time_ms} ms is out of range (years -9999 to 9999)")))?;
    Ok(time.to_zoned_datetime(zone_of(ctx, zone)?))
}

fn offset_of(text: &str) -> Option<Offset> {
    if matches!(text, "Z" | "UTC") {
        return Some(Offset::UTC);
    }
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let (hours, minutes) = text.strip_prefix(['+', '-'])?.split_once(':')?;
    let hours = hours.parse::<u8>().ok()?;
    let minutes = minutes.parse::<u8>().ok()?;
    let valid = hours <= 23 && minutes <= 59;
    valid.then(|| Offset::from_seconds(sign * (i32::from(hours) * 3600 + i32::from(minutes) * 60)).ok()).flatten()
}

fn formatted(ctx: &NativeCallContext, format: &str, time: &ZonedDateTime) -> NativeResult<String> {
    check_format(ctx, format)?;
    strtime::format(format, time).map_err(|error| failed(ctx, format!("invalid time format {format:?}: {error}")))
}

fn check_format(ctx: &NativeCallContext, format: &str) -> NativeResult<()> {
    if format.len() > FORMAT_BYTES_MAX {
        return Err(failed(ctx, format!("time format must be at most {FORMAT_BYTES_MAX} bytes, got {}", format.len())));
    }
    if !format.contains('%') {
        return Err(failed(
            ctx,
            format!("invalid time format {format:?} (hint: pass a format such as \"%F %T\" before the time zone)"),
        ));
    }
    Ok(())
}

/// Parses a time by a format. A time without an offset or a zone is in `usual`; a date without a time is midnight.
fn parsed(text: &str, format: &str, usual: TimeZone) -> Result<INT, jiff::Error> {
    let time = strtime::parse(format, text)?;
    if time.offset().is_some() || time.timestamp().is_some() {
        return Ok(time.to_timestamp()?.as_millisecond());
    }
    let zone = time.iana_time_zone().map_or(Ok(usual), TimeZone::get)?;
    let time = time.to_datetime().or_else(|_| time.to_date().map(Into::into))?;
    Ok(time.to_zoned_datetime(zone)?.timestamp().as_millisecond())
}

#[export_module]
#[expect(unreachable_pub, reason = "the macro only registers pub items")]
mod time_functions {
    /// Returns the time at which the call started, in milliseconds since the Unix epoch.
    #[rhai_fn(return_raw)]
    pub fn now(ctx: NativeCallContext) -> NativeResult<INT> {
        let now = with_call(&ctx, |call| call.now_unix_ms)?;
        INT::try_from(now).map_err(|error| failed(&ctx, error))
    }

    /// Parses an RFC 3339 timestamp, such as `2026-11-28T20:15:00.250Z` or `2026-11-28 21:15:00+01:00`.
    #[rhai_fn(return_raw)]
    pub fn parse_time(ctx: NativeCallContext, text: &str) -> NativeResult<INT> {
        match text.parse::<Timestamp>() {
            Ok(time) => Ok(time.as_millisecond()),
            Err(error) => Err(failed(&ctx, format!("invalid RFC 3339 timestamp {text:?}: {error}"))),
        }
    }

    /// Parses a time with a strptime format such as `%d.%m.%Y %H:%M:%S`. Assumes UTC unless there is an offset (`%z`)
    /// or a zone name (`%Q`).
    #[rhai_fn(name = "parse_time", return_raw)]
    pub fn parse_time_as(ctx: NativeCallContext, text: &str, format: &str) -> NativeResult<INT> {
        parse_time_in(ctx, text, format, "Z")
    }

    /// Parses a local time in a zone such as `Europe/Berlin` or `+01:00`. At daylight saving changes, an ambiguous time
    /// resolves to the earlier instant, and a skipped time is shifted forward.
    #[rhai_fn(name = "parse_time", return_raw)]
    pub fn parse_time_in(ctx: NativeCallContext, text: &str, format: &str, zone: &str) -> NativeResult<INT> {
        check_format(&ctx, format)?;
        let zone = zone_of(&ctx, zone)?;
        parsed(text, format, zone)
            .map_err(|error| failed(&ctx, format!("failed to parse {text:?} with format {format:?}: {error}")))
    }

    /// Formats a time as RFC 3339, in UTC.
    #[rhai_fn(return_raw)]
    pub fn format_time(ctx: NativeCallContext, time_ms: INT) -> NativeResult<String> {
        Ok(in_zone(&ctx, time_ms, "Z")?.timestamp().to_string())
    }

    /// Formats a time with a strftime format, in UTC.
    #[rhai_fn(name = "format_time", return_raw)]
    pub fn format_time_as(ctx: NativeCallContext, time_ms: INT, format: &str) -> NativeResult<String> {
        formatted(&ctx, format, &in_zone(&ctx, time_ms, "Z")?)
    }

    /// Formats a time with a strftime format, in a zone such as `Europe/Berlin` or `+01:00`.
    #[rhai_fn(name = "format_time", return_raw)]
    pub fn format_time_at(ctx: NativeCallContext, time_ms: INT, format: &str, zone: &str) -> NativeResult<String> {
        formatted(&ctx, format, &in_zone(&ctx, time_ms, zone)?)
    }

    /// Returns the parts of a time in UTC as a map: year, month, day, hour, minute, second, millisecond, weekday (1 is
    /// Monday, 7 is Sunday) and day_of_year.
    #[rhai_fn(return_raw)]
    pub fn time_parts(ctx: NativeCallContext, time_ms: INT) -> NativeResult<Map> {
        time_parts_at(ctx, time_ms, "Z")
    }

    /// Returns the parts of a time in a zone such as `Europe/Berlin` or `+01:00`.
    #[rhai_fn(name = "time_parts", return_raw)]
    pub fn time_parts_at(ctx: NativeCallContext, time_ms: INT, zone: &str) -> NativeResult<Map> {
        let time = in_zone(&ctx, time_ms, zone)?;
        let parts = [
            ("year", time.year()),
            ("month", time.month().into()),
            ("day", time.day().into()),
            ("hour", time.hour().into()),
            ("minute", time.minute().into()),
            ("second", time.second().into()),
            ("millisecond", time.millisecond()),
            ("weekday", time.weekday().to_monday_one_offset().into()),
            ("day_of_year", time.day_of_year()),
        ];
        Ok(parts.into_iter().map(|(name, value)| (name.into(), INT::from(value).into())).collect())
    }

    /// Converts a duration such as `"250ms"` or `"1h30m"` to milliseconds. The units are ms, s, m, h, d and w.
    #[rhai_fn(return_raw)]
    pub fn duration(ctx: NativeCallContext, text: &str) -> NativeResult<INT> {
        primer_core::quantity::duration_ms(text)
            .and_then(|ms| INT::try_from(ms).ok())
            .ok_or_else(|| failed(&ctx, duration::expected(text)))
    }
}
