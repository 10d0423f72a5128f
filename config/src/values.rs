//! Value types for configuration keys. Each type rejects invalid values and describes the valid ones.

use std::{fmt, marker::PhantomData, net::IpAddr, ops::Deref, path::PathBuf, time::Duration};

use ipnet::IpNet;
use primer_broker::{cluster, options::Quota};
use primer_core::quantity::{count_text, size, size_text, time, time_text};
use primer_diagnostic::with_inline_hint;
use primer_login::ServiceUrl;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, IntoDeserializer},
};
use toml::Value;

use crate::{address::ListenAddress, schema::Form};

/// An integer within a range.
pub(crate) type CountValue<const MIN: u64, const MAX: u64 = { u64::MAX }> = ValidatedValue<CountSyntax<MIN, MAX>>;
/// A size in bytes within a range.
pub(crate) type SizeValue<const MIN: u64, const MAX: u64 = { u64::MAX }> = ValidatedValue<SizeSyntax<MIN, MAX>>;
/// A duration, with bounds in milliseconds.
pub(crate) type TimeValue<const MIN: u64, const MAX: u64> = ValidatedValue<TimeSyntax<MIN, MAX, 1>>;
/// A duration in whole seconds, with bounds in milliseconds.
pub(crate) type Seconds<const MIN: u64, const MAX: u64> = ValidatedValue<TimeSyntax<MIN, MAX, 1000>>;
/// Number of log voters: 3 or 5.
pub(crate) type Voters = ValidatedValue<VotersSyntax>;
pub(crate) type TextValue = ValidatedValue<TextSyntax>;
pub(crate) type TopicLevel = ValidatedValue<TopicLevelSyntax>;
pub(crate) type UrlPath = ValidatedValue<UrlPathSyntax>;
/// Path of an existing file.
pub(crate) type FileValue = ValidatedValue<FileSyntax>;
/// Path of an existing directory.
pub(crate) type FolderValue = ValidatedValue<FolderSyntax>;
/// Path of a file or directory that the broker creates.
pub(crate) type NewPath = ValidatedValue<NewPathSyntax>;
pub(crate) type AddressesValue = ValidatedValue<AddressesSyntax>;
pub(crate) type Networks = ValidatedValue<NetworksSyntax>;
pub(crate) type Origins = ValidatedValue<OriginsSyntax>;
pub(crate) type FiltersValue = ValidatedValue<FiltersSyntax>;
pub(crate) type NamesValue = ValidatedValue<NamesSyntax>;
pub(crate) type Hosts = ValidatedValue<HostsSyntax>;
pub(crate) type ClaimsValue = ValidatedValue<ClaimsSyntax>;
pub(crate) type QuotasValue = ValidatedValue<QuotasSyntax>;
pub(crate) type UrlValue = ValidatedValue<UrlSyntax>;
pub(crate) type Password = ValidatedValue<PasswordSyntax>;
pub(crate) type ClusterSecret = ValidatedValue<ClusterSecretSyntax>;
pub(crate) type JoinValue = ValidatedValue<JoinSyntax>;
pub(crate) type UsersValue = ValidatedValue<UsersSyntax>;
pub(crate) type Certificates = ValidatedValue<CertificatesSyntax>;
pub(crate) type ModeValue = ValidatedValue<ModeSyntax>;

const HIDDEN: &str = "***";

/// A value validated by its syntax. It serializes in display form: canonically spelled and with secrets hidden.
pub(crate) struct ValidatedValue<S: Syntax> {
    pub(crate) value: S::Parsed,
    shown: Value,
}

/// Defines how a type of value is parsed and displayed.
pub(crate) trait Syntax {
    type Parsed;

    const FORM: Form = Form::Text;

    /// Describes the allowed values, phrased to complete the sentence "must be ...".
    fn allowed() -> String;

    fn parse(given: &Value) -> Result<Self::Parsed, ValueRejection>;

    /// Returns the value in display form.
    fn show(_parsed: &Self::Parsed, given: Value) -> Value {
        if Self::FORM == Form::Secret { HIDDEN.into() } else { given }
    }
}

/// Why a value was rejected.
pub(crate) enum ValueRejection {
    Malformed,
    OutOfRange,
    Because(String),
}

impl<S: Syntax> Deref for ValidatedValue<S> {
    type Target = S::Parsed;

    fn deref(&self) -> &S::Parsed {
        &self.value
    }
}

impl<S: Syntax> Serialize for ValidatedValue<S> {
    fn serialize<T: Serializer>(&self, serializer: T) -> Result<T::Ok, T::Error> {
        self.shown.serialize(serializer)
    }
}

impl<'de, S: Syntax> Deserialize<'de> for ValidatedValue<S> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_newtype_struct(S::FORM.name(), ValidVisitor(PhantomData))
    }
}

struct ValidVisitor<S>(PhantomData<S>);

impl<'de, S: Syntax> de::Visitor<'de> for ValidVisitor<S> {
    type Value = ValidatedValue<S>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&S::allowed())
    }

    // confique passes defaults as bare values.
    fn visit_str<E: de::Error>(self, text: &str) -> Result<ValidatedValue<S>, E> {
        self.visit_newtype_struct(text.into_deserializer())
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<ValidatedValue<S>, E> {
        self.visit_newtype_struct(number.into_deserializer())
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, items: A) -> Result<ValidatedValue<S>, A::Error> {
        self.visit_newtype_struct(de::value::SeqAccessDeserializer::new(items))
    }

    /// Errors state only the requirement. The caller appends the value unless it is a secret.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<ValidatedValue<S>, D::Error> {
        let given = Value::deserialize(deserializer)?;
        let value = S::parse(&given).map_err(|refusal| {
            de::Error::custom(match refusal {
                ValueRejection::Malformed => format!("must be {}", S::allowed()),
                ValueRejection::OutOfRange => format!("must be {}", split_example(&S::allowed()).0),
                ValueRejection::Because(why) => why,
            })
        })?;
        let shown = S::show(&value, given);
        Ok(ValidatedValue { value, shown })
    }
}

/// Splits a description of the allowed values into the requirement and the example, if it has one.
pub(crate) fn split_example(allowed: &str) -> (&str, Option<&str>) {
    allowed.split_once(", such as ").map_or((allowed, None), |(requirement, example)| (requirement, Some(example)))
}

/// Clones the value of an optional key.
pub(crate) fn optional<S: Syntax<Parsed: Clone>>(key: &Option<ValidatedValue<S>>) -> Option<S::Parsed> {
    key.as_deref().cloned()
}

pub(crate) struct CountSyntax<const MIN: u64, const MAX: u64>;

impl<const MIN: u64, const MAX: u64> Syntax for CountSyntax<MIN, MAX> {
    type Parsed = u64;
    const FORM: Form = Form::Integer;

    fn allowed() -> String {
        match MAX {
            u64::MAX => format!("an integer of at least {MIN}"),
            _ => format!("an integer from {} to {}", count_text(MIN), count_text(MAX)),
        }
    }

    fn parse(given: &Value) -> Result<u64, ValueRejection> {
        within(given.as_integer().map(i128::from), MIN, MAX)
    }
}

pub(crate) struct VotersSyntax;

impl Syntax for VotersSyntax {
    type Parsed = u64;
    const FORM: Form = Form::Integer;

    fn allowed() -> String {
        "3 or 5".to_owned()
    }

    fn parse(given: &Value) -> Result<u64, ValueRejection> {
        match within(given.as_integer().map(i128::from), 3, 5)? {
            4 => Err(ValueRejection::OutOfRange),
            voters => Ok(voters),
        }
    }
}

pub(crate) struct SizeSyntax<const MIN: u64, const MAX: u64>;

impl<const MIN: u64, const MAX: u64> Syntax for SizeSyntax<MIN, MAX> {
    type Parsed = u64;

    fn allowed() -> String {
        let range = match (MIN, MAX) {
            (0, u64::MAX) => String::new(),
            (_, u64::MAX) => format!(" of at least {}", size_text(MIN)),
            _ => format!(" from {} to {} bytes", count_text(MIN), count_text(MAX)),
        };
        let example = if MAX < 64 << 20 { "64K" } else { "64M" };
        format!("a size{range}, such as {example:?} (units: K, M, G)")
    }

    fn parse(given: &Value) -> Result<u64, ValueRejection> {
        let bytes = match given {
            Value::Integer(bytes) => Some(i128::from(*bytes)),
            _ => size(text(given)?).ok().map(i128::from),
        };
        within(bytes, MIN, MAX)
    }

    fn show(bytes: &u64, _: Value) -> Value {
        let text = size_text(*bytes);
        text.parse().map_or(Value::String(text), Value::Integer)
    }
}

pub(crate) struct TimeSyntax<const MIN: u64, const MAX: u64, const STEP: u64>;

impl<const MIN: u64, const MAX: u64, const STEP: u64> Syntax for TimeSyntax<MIN, MAX, STEP> {
    type Parsed = Duration;

    fn allowed() -> String {
        let [min, max] = [MIN, MAX].map(|ms| time_text(Duration::from_millis(ms)));
        let (whole, smallest) = if STEP == 1000 { (" in whole seconds", "") } else { ("", "ms, ") };
        format!(r#"a duration from {min} to {max}{whole}, such as "5s" (units: {smallest}s, m, h, d)"#)
    }

    fn parse(given: &Value) -> Result<Duration, ValueRejection> {
        let parse_millis = |text: &str| i128::try_from(time(text).ok()?.as_millis()).ok();
        let ms = match given {
            Value::Integer(seconds) => Some(i128::from(*seconds) * 1000),
            Value::Float(seconds) => parse_millis(&seconds.to_string()),
            _ => parse_millis(text(given)?),
        };
        within(ms.filter(|ms| ms % i128::from(STEP) == 0), MIN, MAX).map(Duration::from_millis)
    }

    fn show(time: &Duration, _: Value) -> Value {
        time_text(*time).into()
    }
}

pub(crate) struct TextSyntax;

impl Syntax for TextSyntax {
    type Parsed = String;

    fn allowed() -> String {
        "a non-empty string".to_owned()
    }

    fn parse(given: &Value) -> Result<String, ValueRejection> {
        validated_string(given, |_| true)
    }
}

pub(crate) struct TopicLevelSyntax;

impl Syntax for TopicLevelSyntax {
    type Parsed = String;

    fn allowed() -> String {
        "a name without `/`, `+` or `#`".to_owned()
    }

    fn parse(given: &Value) -> Result<String, ValueRejection> {
        validated_string(given, |name| !name.contains(['/', '+', '#']))
    }
}

pub(crate) struct UrlPathSyntax;

impl Syntax for UrlPathSyntax {
    type Parsed = String;

    fn allowed() -> String {
        r#"a path starting with `/`, or "*" for any path"#.to_owned()
    }

    fn parse(given: &Value) -> Result<String, ValueRejection> {
        validated_string(given, |path| path.starts_with('/') || path == "*")
    }
}

pub(crate) struct FileSyntax;

impl Syntax for FileSyntax {
    type Parsed = PathBuf;
    const FORM: Form = Form::File;

    fn allowed() -> String {
        "a file path".to_owned()
    }

    fn parse(given: &Value) -> Result<PathBuf, ValueRejection> {
        text(given).map(PathBuf::from)
    }
}

pub(crate) struct FolderSyntax;

impl Syntax for FolderSyntax {
    type Parsed = PathBuf;
    const FORM: Form = Form::Folder;

    fn allowed() -> String {
        "a directory path".to_owned()
    }

    fn parse(given: &Value) -> Result<PathBuf, ValueRejection> {
        text(given).map(PathBuf::from)
    }
}

pub(crate) struct NewPathSyntax;

impl Syntax for NewPathSyntax {
    type Parsed = PathBuf;
    const FORM: Form = Form::NewPath;

    fn allowed() -> String {
        "a path".to_owned()
    }

    fn parse(given: &Value) -> Result<PathBuf, ValueRejection> {
        text(given).map(PathBuf::from)
    }
}

pub(crate) struct AddressesSyntax;

impl Syntax for AddressesSyntax {
    type Parsed = Vec<ListenAddress>;
    const FORM: Form = Form::List;

    fn allowed() -> String {
        r#"an address with a port, or a list of them, such as "127.0.0.1:1883", "[::1]:1883" or ":1883""#.to_owned()
    }

    fn parse(given: &Value) -> Result<Vec<ListenAddress>, ValueRejection> {
        let addresses = match given {
            Value::Integer(port) => Vec::from_iter(ListenAddress::parse(&port.to_string())),
            Value::String(text) => Vec::from_iter(ListenAddress::parse(text)),
            _ => list(given, ListenAddress::parse)?,
        };
        if addresses.is_empty() { Err(ValueRejection::Malformed) } else { Ok(addresses) }
    }

    fn show(addresses: &Vec<ListenAddress>, _: Value) -> Value {
        match addresses.as_slice() {
            [one] => one.to_string().into(),
            several => Vec::from_iter(several.iter().map(ListenAddress::to_string)).into(),
        }
    }
}

pub(crate) struct NetworksSyntax;

impl Syntax for NetworksSyntax {
    type Parsed = Vec<IpNet>;
    const FORM: Form = Form::List;

    fn allowed() -> String {
        r#"a list of IP addresses or networks, such as ["192.0.2.1", "10.0.0.0/8"]"#.to_owned()
    }

    fn parse(given: &Value) -> Result<Vec<IpNet>, ValueRejection> {
        list(given, |text| text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from)))
    }
}

pub(crate) struct OriginsSyntax;

impl Syntax for OriginsSyntax {
    type Parsed = Vec<String>;
    const FORM: Form = Form::List;

    fn allowed() -> String {
        r#"a list of origins, such as ["https://example.org"]"#.to_owned()
    }

    fn parse(given: &Value) -> Result<Vec<String>, ValueRejection> {
        let is_origin =
            |(scheme, host): (&str, &str)| !scheme.is_empty() && !host.is_empty() && !host.contains(['/', ' ']);
        validated_strings(given, |text| text.split_once("://").is_some_and(is_origin))
    }
}

pub(crate) struct FiltersSyntax;

impl Syntax for FiltersSyntax {
    type Parsed = Vec<String>;
    const FORM: Form = Form::List;

    fn allowed() -> String {
        r#"a list of topic filters, such as ["telemetry/#"]"#.to_owned()
    }

    fn parse(given: &Value) -> Result<Vec<String>, ValueRejection> {
        validated_strings(given, |filter| primer_core::topic::check_filter(filter).is_ok())
    }
}

pub(crate) struct NamesSyntax;

impl Syntax for NamesSyntax {
    type Parsed = Vec<String>;
    const FORM: Form = Form::List;

    fn allowed() -> String {
        r#"a list of usernames, such as ["alice"]"#.to_owned()
    }

    fn parse(given: &Value) -> Result<Vec<String>, ValueRejection> {
        validated_strings(given, |_| true)
    }
}

pub(crate) struct HostsSyntax;

impl Syntax for HostsSyntax {
    type Parsed = Vec<String>;
    const FORM: Form = Form::List;

    fn allowed() -> String {
        r#"a list of hosts with optional ports, such as ["10.0.0.5", "gate-2:7883"]"#.to_owned()
    }

    fn parse(given: &Value) -> Result<Vec<String>, ValueRejection> {
        if given.to_string().contains('@') {
            return Err(ValueRejection::Because(
                "must not contain `@` (SECRET@HOST is only valid in `cluster.join`)".to_owned(),
            ));
        }
        validated_strings(given, cluster::is_host)
    }
}

pub(crate) struct ClaimsSyntax;

impl Syntax for ClaimsSyntax {
    type Parsed = Vec<(String, String)>;
    const FORM: Form = Form::List;

    fn allowed() -> String {
        r#"a list of CLAIM=VALUE strings, such as ["aud=mqtt"]"#.to_owned()
    }

    fn parse(given: &Value) -> Result<Self::Parsed, ValueRejection> {
        list(given, |text| {
            let (claim, value) = text.split_once('=')?;
            pair(claim.trim(), value.trim())
        })
    }
}

pub(crate) struct QuotasSyntax;

impl Syntax for QuotasSyntax {
    type Parsed = Vec<Quota>;
    const FORM: Form = Form::List;

    fn allowed() -> String {
        r#"a list of quotas, such as ["user NAME=5", "group *=100", "address 10.0.0.0/8=50"]"#.to_owned()
    }

    fn parse(given: &Value) -> Result<Vec<Quota>, ValueRejection> {
        list(given, |text| text.parse().ok())
    }
}

pub(crate) struct UrlSyntax;

impl Syntax for UrlSyntax {
    type Parsed = ServiceUrl;
    const FORM: Form = Form::Secret;

    fn allowed() -> String {
        r#"a URL, such as "https://example.org/path""#.to_owned()
    }

    fn parse(given: &Value) -> Result<ServiceUrl, ValueRejection> {
        text(given)?.parse::<ServiceUrl>().map_err(|why| ValueRejection::Because(why.to_string()))
    }

    /// Hides URLs that have a query string, which may contain a key.
    fn show(_: &ServiceUrl, given: Value) -> Value {
        if given.as_str().is_some_and(|url| url.contains('?')) { HIDDEN.into() } else { given }
    }
}

pub(crate) struct PasswordSyntax;

impl Syntax for PasswordSyntax {
    type Parsed = primer_login::SecretString;
    const FORM: Form = Form::Secret;

    fn allowed() -> String {
        TextSyntax::allowed()
    }

    fn parse(given: &Value) -> Result<Self::Parsed, ValueRejection> {
        TextSyntax::parse(given).map(primer_login::SecretString)
    }
}

pub(crate) struct ClusterSecretSyntax;

impl Syntax for ClusterSecretSyntax {
    type Parsed = cluster::Secret;
    const FORM: Form = Form::Secret;

    fn allowed() -> String {
        format!("a string of at least {} characters", cluster::SECRET_CHARS_MIN)
    }

    fn parse(given: &Value) -> Result<Self::Parsed, ValueRejection> {
        let secret = cluster::Secret::new(text(given)?).map_err(|_| ValueRejection::Malformed)?;
        check_unpublished(&secret)?;
        Ok(secret)
    }
}

pub(crate) struct JoinSyntax;

impl Syntax for JoinSyntax {
    type Parsed = cluster::Invitation;
    const FORM: Form = Form::Secret;

    fn allowed() -> String {
        format!(
            "SECRET@HOST[,HOST...] with a secret of at least {} characters, such as the one printed by \
             `primer cluster invite`",
            cluster::SECRET_CHARS_MIN
        )
    }

    fn parse(given: &Value) -> Result<Self::Parsed, ValueRejection> {
        let invitation: cluster::Invitation = text(given)?.parse().map_err(|_| ValueRejection::Malformed)?;
        check_unpublished(&invitation.secret)?;
        Ok(invitation)
    }
}

pub(crate) struct UsersSyntax;

impl Syntax for UsersSyntax {
    /// Usernames and passwords.
    type Parsed = Vec<(String, String)>;
    const FORM: Form = Form::Secrets;

    fn allowed() -> String {
        r#"a list of "NAME:PASSWORD" strings"#.to_owned()
    }

    fn parse(given: &Value) -> Result<Self::Parsed, ValueRejection> {
        list(given, |text| {
            let (name, password) = text.split_once(':')?;
            pair(name, password)
        })
    }

    fn show(users: &Self::Parsed, _: Value) -> Value {
        Vec::from_iter(users.iter().map(|(name, _)| format!("{name}:{HIDDEN}"))).into()
    }
}

pub(crate) struct CertificatesSyntax;

impl Syntax for CertificatesSyntax {
    /// Pairs of certificate and key files.
    type Parsed = Vec<(PathBuf, PathBuf)>;
    const FORM: Form = Form::Files;

    fn allowed() -> String {
        r#"a list of certificate and key pairs, such as [{ certfile = "FILE", keyfile = "FILE" }]"#.to_owned()
    }

    fn parse(given: &Value) -> Result<Self::Parsed, ValueRejection> {
        let files = |item: &Value| {
            let table = item.as_table().filter(|table| table.len() == 2).ok_or(ValueRejection::Malformed)?;
            let path = |key| FileSyntax::parse(table.get(key).ok_or(ValueRejection::Malformed)?);
            Ok((path("certfile")?, path("keyfile")?))
        };
        given.as_array().ok_or(ValueRejection::Malformed)?.iter().map(files).collect()
    }
}

pub(crate) struct ModeSyntax;

impl Syntax for ModeSyntax {
    type Parsed = u32;
    const FORM: Form = Form::Mode;

    fn allowed() -> String {
        r#"an octal file mode, such as "0660""#.to_owned()
    }

    fn parse(given: &Value) -> Result<u32, ValueRejection> {
        let digits = validated_string(given, |digits| digits.len() >= 3)?;
        u32::from_str_radix(&digits, 8).ok().filter(|mode| *mode <= 0o777).ok_or(ValueRejection::Malformed)
    }

    fn show(mode: &u32, _: Value) -> Value {
        format!("0{mode:03o}").into()
    }
}

/// Quotes a string as TOML.
pub(crate) fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

fn within(number: Option<i128>, min: u64, max: u64) -> Result<u64, ValueRejection> {
    let number = number.ok_or(ValueRejection::Malformed)?;
    u64::try_from(number).ok().filter(|number| (min..=max).contains(number)).ok_or(ValueRejection::OutOfRange)
}

/// Accepts a non-empty string without control characters.
fn text(given: &Value) -> Result<&str, ValueRejection> {
    given.as_str().filter(|text| !text.is_empty() && !text.contains(char::is_control)).ok_or(ValueRejection::Malformed)
}

fn validated_string(given: &Value, is_allowed: impl Fn(&str) -> bool) -> Result<String, ValueRejection> {
    let text = text(given)?;
    if is_allowed(text) { Ok(text.to_owned()) } else { Err(ValueRejection::Malformed) }
}

/// Parses each string in a list.
fn list<T>(given: &Value, parse: impl Fn(&str) -> Option<T>) -> Result<Vec<T>, ValueRejection> {
    let items = given.as_array().ok_or(ValueRejection::Malformed)?;
    items.iter().map(|item| item.as_str().and_then(&parse).ok_or(ValueRejection::Malformed)).collect()
}

fn validated_strings(given: &Value, is_allowed: impl Fn(&str) -> bool) -> Result<Vec<String>, ValueRejection> {
    list(given, |text| is_allowed(text).then(|| text.to_owned()))
}

/// Returns both strings if neither is empty.
fn pair(first: &str, second: &str) -> Option<(String, String)> {
    (!first.is_empty() && !second.is_empty()).then(|| (first.to_owned(), second.to_owned()))
}

fn check_unpublished(secret: &cluster::Secret) -> Result<(), ValueRejection> {
    secret.check_unpublished().map_err(|error| ValueRejection::Because(with_inline_hint(&error.into())))
}

#[cfg(test)]
#[path = "values_tests.rs"]
mod tests;
