//! Shape of the secrets that the device registry hands out.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};

/// Beginning of every secret, by which the broker keeps secrets out of its log.
const SECRET_PREFIX: &str = "pd_";
/// Number of characters of 32 bytes in Base64.
const SECRET_CHARS: usize = 43;

/// Returns the secret for 32 random bytes.
#[must_use]
pub fn secret_of(random: &[u8; 32]) -> String {
    [SECRET_PREFIX, &URL_SAFE_NO_PAD.encode(random)].concat()
}

/// Returns true if a text contains a word with the shape of a secret, also with a character too many or too few.
#[must_use]
pub fn looks_like_secret(text: &str) -> bool {
    let mut words = text.split(|char: char| !char.is_ascii_alphanumeric() && !['-', '_'].contains(&char));
    words.any(|word| word.strip_prefix(SECRET_PREFIX).is_some_and(|rest| rest.len().abs_diff(SECRET_CHARS) <= 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_found_within_a_text() {
        let secret = secret_of(&[7; 32]);
        assert!([format!("\"{secret}\""), format!("{secret}?v=1"), secret].iter().all(|one| looks_like_secret(one)));
        assert!(!looks_like_secret("pd_7") && !looks_like_secret(&format!("hostapd_{:043}", 0)));
    }
}
