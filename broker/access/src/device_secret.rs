//! Format of the secrets issued by the device registry.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};

/// Prefix of every secret, which lets the broker keep secrets out of its log.
const SECRET_PREFIX: &str = "pd_";
/// Length of 32 bytes in Base64.
const SECRET_CHARS: usize = 43;

/// Formats 32 random bytes as a secret.
#[must_use]
pub fn format_secret(random: &[u8; 32]) -> String {
    [SECRET_PREFIX, &URL_SAFE_NO_PAD.encode(random)].concat()
}

/// Returns true if `text` contains a word that looks like a secret, even if it is one character too long or too short.
#[must_use]
pub fn looks_like_secret(text: &str) -> bool {
    let mut words = text.split(|char: char| !char.is_ascii_alphanumeric() && !['-', '_'].contains(&char));
    words.any(|word| word.strip_prefix(SECRET_PREFIX).is_some_and(|rest| rest.len().abs_diff(SECRET_CHARS) <= 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_detected_inside_string() {
        let secret = format_secret(&[7; 32]);
        assert!([format!("\"{secret}\""), format!("{secret}?v=1"), secret].iter().all(|text| looks_like_secret(text)));
        assert!(!looks_like_secret("pd_7") && !looks_like_secret(&format!("hostapd_{:043}", 0)));
    }
}
