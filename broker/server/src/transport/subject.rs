//! Extracts names from client certificates that have already been verified.

use std::fmt::Write as _;

use x509_parser::{
    asn1_rs::{Any, ToDer as _},
    certificate::X509Certificate,
    prelude::FromDer as _,
    x509::X509Name,
};

use crate::access::Credential;

/// The name in a client's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientName {
    /// The subject's common name. `None` if there isn't exactly one, or if it contains a control character, which is
    /// not allowed in a username.
    pub common: Option<String>,
    /// The whole subject in RFC 4514 notation, with the most specific part first: `CN=sensor 7,O=Example`. Empty for a
    /// certificate without a subject.
    pub subject: String,
    /// Expiry of the certificate, in seconds since the Unix epoch.
    pub expires_at_s: i64,
    /// Checks whether the certificate is still accepted.
    pub credential: Credential,
}

impl ClientName {
    /// Reads the name from a certificate (DER).
    ///
    /// # Errors
    /// Returns a description of what is wrong with the certificate.
    pub(super) fn of(certificate: &[u8]) -> Result<Self, String> {
        let (_, certificate) = X509Certificate::from_der(certificate).map_err(|error| error.to_string())?;
        let mut names = certificate.subject().iter_common_name();
        // With two common names, there is no way to tell which is the right one.
        let common = names.next().filter(|_| names.next().is_none()).and_then(|name| name.as_str().ok());
        Ok(Self {
            credential: Credential::default(),
            common: common.filter(|name| !name.chars().any(char::is_control)).map(str::to_owned),
            subject: write(certificate.subject()),
            expires_at_s: certificate.validity().not_after.timestamp(),
        })
    }
}

/// Short names for subject attributes: those in RFC 4514, plus others that OpenSSL prints.
const NAMES: [(&str, &str); 16] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.4", "SN"),
    ("2.5.4.5", "serialNumber"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "street"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.12", "title"),
    ("2.5.4.17", "postalCode"),
    ("2.5.4.42", "GN"),
    ("2.5.4.46", "dnQualifier"),
    ("1.2.840.113549.1.9.1", "emailAddress"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

fn write(name: &X509Name<'_>) -> String {
    let mut out = String::new();
    let parts: Vec<_> = name.iter_rdn().collect();
    for part in parts.iter().rev() {
        if !out.is_empty() {
            out.push(',');
        }
        for (index, attribute) in part.iter().enumerate() {
            if index > 0 {
                out.push('+');
            }
            let oid = attribute.attr_type().to_id_string();
            let short = NAMES.iter().find(|(id, _)| *id == oid).map(|(_, short)| *short);
            out.push_str(short.unwrap_or(&oid));
            out.push('=');
            match (short, attribute.as_str()) {
                (Some(_), Ok(text)) => escape(text, &mut out),
                _ => write_hex(attribute.attr_value(), &mut out),
            }
        }
    }
    out
}

/// Escapes text as in RFC 4514, section 2.4. Also escapes control characters, which could break a log line.
fn escape(text: &str, out: &mut String) {
    let last = text.chars().count().saturating_sub(1);
    for (index, char) in text.chars().enumerate() {
        let is_edge = (char == ' ' && (index == 0 || index == last)) || (char == '#' && index == 0);
        if is_edge || matches!(char, '"' | '+' | ',' | ';' | '<' | '>' | '\\') {
            out.push('\\');
            out.push(char);
        } else if char.is_control() {
            for byte in char.encode_utf8(&mut [0; 4]).bytes() {
                let _ = write!(out, "\\{byte:02X}");
            }
        } else {
            out.push(char);
        }
    }
}

/// Writes the hexadecimal encoding of a value that is not text, or whose attribute has no short name.
fn write_hex(value: &Any<'_>, out: &mut String) {
    out.push('#');
    for byte in value.to_der_vec().unwrap_or_default() {
        let _ = write!(out, "{byte:02x}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn escaped(text: &str) -> String {
        let mut out = String::new();
        escape(text, &mut out);
        out
    }

    #[test]
    fn special_characters_are_escaped() {
        assert_eq!(escaped("James \"Jim\" Smith, III"), "James \\\"Jim\\\" Smith\\, III");
        assert_eq!(escaped(" #a# "), "\\ #a#\\ ");
        assert_eq!(escaped("#1"), "\\#1");
        assert_eq!(escaped("a\nb\0"), "a\\0Ab\\00");
        assert_eq!(escaped("Lučić"), "Lučić");
    }

    #[test]
    fn invalid_certificate_is_rejected() {
        assert!(ClientName::of(b"").is_err());
        assert!(ClientName::of(&[0x30, 0x82, 0xff, 0xff]).is_err());
    }
}
