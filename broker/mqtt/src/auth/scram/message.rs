//! Message grammar (RFC 5802, 7): attributes in a fixed order, escaped names and base64.
//!
//! This module only parses and formats text; the server validates the values.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{MESSAGE_BYTES_MAX, ScramError};

/// A client's first message.
#[derive(Debug)]
pub(super) struct ClientFirst<'m> {
    /// The header, including its trailing comma. The final message repeats it in its channel binding.
    pub(super) header: &'m str,
    pub(super) bare: &'m str,
    pub(super) authzid: Option<String>,
    pub(super) username: String,
    pub(super) nonce: &'m str,
}

impl<'m> ClientFirst<'m> {
    pub(super) fn read(input: &'m [u8]) -> Result<Self, ScramError> {
        let message = text(input)?;
        let (flag, rest) = message.split_once(',').ok_or(ScramError::Malformed)?;
        match flag {
            "n" | "y" => {}
            _ if flag.starts_with("p=") => return Err(ScramError::ChannelBinding),
            _ => return Err(ScramError::Malformed),
        }
        let (authzid, bare) = rest.split_once(',').ok_or(ScramError::Malformed)?;
        let header = message.strip_suffix(bare).ok_or(ScramError::Malformed)?;
        let authzid = match authzid.strip_prefix("a=") {
            Some(name) => Some(unescape(name)?),
            None if authzid.is_empty() => None,
            None => return Err(ScramError::Malformed),
        };
        let mut attributes = Attributes::of(bare);
        let username = unescape(attributes.value("n=")?)?;
        let nonce = check_nonce(attributes.value("r=")?)?;
        attributes.skip_optional()?;
        Ok(Self { header, bare, authzid, username, nonce })
    }
}

/// A client's final message.
#[derive(Debug)]
pub(super) struct ClientFinal<'m> {
    pub(super) without_proof: &'m str,
    pub(super) binding: Vec<u8>,
    pub(super) nonce: &'m str,
    pub(super) proof: Vec<u8>,
}

impl<'m> ClientFinal<'m> {
    pub(super) fn read(input: &'m [u8]) -> Result<Self, ScramError> {
        let (without_proof, proof) = text(input)?.rsplit_once(",p=").ok_or(ScramError::Malformed)?;
        let mut attributes = Attributes::of(without_proof);
        let binding = decode(attributes.value("c=")?)?;
        let nonce = check_nonce(attributes.value("r=")?)?;
        attributes.skip_optional()?;
        Ok(Self { without_proof, binding, nonce, proof: decode(proof)? })
    }
}

/// Returns the base64 form used in messages, with padding.
pub(super) fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Iterator over a message's attributes.
struct Attributes<'m>(core::str::Split<'m, char>);

impl<'m> Attributes<'m> {
    fn of(message: &'m str) -> Self {
        Self(message.split(','))
    }

    /// Returns the value of the next attribute, which must have this `name`. `name` includes the `=`.
    fn value(&mut self, name: &str) -> Result<&'m str, ScramError> {
        let attribute = self.0.next().ok_or(ScramError::Malformed)?;
        match attribute.strip_prefix(name) {
            Some(value) => Ok(value),
            None if attribute.starts_with("m=") => Err(ScramError::Extension),
            None => Err(ScramError::Malformed),
        }
    }

    /// Skips optional extensions after checking their syntax.
    fn skip_optional(&mut self) -> Result<(), ScramError> {
        for attribute in self.0.by_ref() {
            let (name, value) = attribute.split_once('=').ok_or(ScramError::Malformed)?;
            if name == "m" {
                return Err(ScramError::Extension);
            }
            let is_letter = name.len() == 1 && name.chars().all(|letter| letter.is_ascii_alphabetic());
            if !is_letter || value.is_empty() {
                return Err(ScramError::Malformed);
            }
        }
        Ok(())
    }
}

fn text(input: &[u8]) -> Result<&str, ScramError> {
    if input.len() > MESSAGE_BYTES_MAX {
        return Err(ScramError::TooLong);
    }
    if memchr::memchr(0, input).is_some() {
        return Err(ScramError::Malformed);
    }
    str::from_utf8(input).map_err(|_| ScramError::Malformed)
}

/// Unescapes a name. An empty name, or an `=` that doesn't start a valid escape, is an error (RFC 5802, 5.1).
fn unescape(escaped: &str) -> Result<String, ScramError> {
    let mut parts = escaped.split('=');
    let mut name = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (letter, rest) = match (part.strip_prefix("2C"), part.strip_prefix("3D")) {
            (Some(rest), _) => (',', rest),
            (_, Some(rest)) => ('=', rest),
            (None, None) => return Err(ScramError::Malformed),
        };
        name.push(letter);
        name.push_str(rest);
    }
    if name.is_empty() { Err(ScramError::Malformed) } else { Ok(name) }
}

/// Checks that a nonce is non-empty and consists of printable ASCII other than the comma.
fn check_nonce(nonce: &str) -> Result<&str, ScramError> {
    let printable = nonce.bytes().all(|byte| byte.is_ascii_graphic());
    if nonce.is_empty() || !printable { Err(ScramError::Malformed) } else { Ok(nonce) }
}

fn decode(text: &str) -> Result<Vec<u8>, ScramError> {
    STANDARD.decode(text).map_err(|_| ScramError::Malformed)
}
