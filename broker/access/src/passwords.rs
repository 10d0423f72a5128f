//! Password files in the format used by mosquitto's tools and by Primer, with one user per line.
//!
//! ```text
//! # a comment
//! alice:$7$101$JSFwf07KFkWlLxOI$LFkiPpLI...
//! ```
//! Blank lines and lines that start with `#` are skipped. [`struct@Hash`] describes the text after the first colon. A
//! single invalid line causes the whole file to be rejected; the error includes the line number, and the caller can
//! keep the users from the previous file.
//!
//! This module does no file I/O: its functions take and return text.

mod edit;
mod hash;

use std::collections::BTreeMap;

use primer_diagnostic::Hint;
use sha2::{Digest, Sha512};

pub use self::{
    edit::{hash_plain, remove, set},
    hash::{Hash, HashAlgorithm, HashError},
};
use crate::limits::FILE_BYTES_MAX;

/// Why a password file was rejected. None of its users are loaded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PasswordFileError {
    /// The file is too long.
    #[error("password file exceeds {FILE_BYTES_MAX} bytes")]
    TooLong,
    /// A line is invalid.
    #[error("line {line}: {why}")]
    Line {
        /// Line number, starting at 1.
        line: usize,
        /// What is wrong with the line.
        why: PasswordLineError,
    },
}

/// An error in one line of a password file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PasswordLineError {
    /// The line is not valid UTF-8.
    #[error("invalid UTF-8")]
    NotUtf8,
    /// The line has no colon.
    #[error("missing colon, expected USER:HASH")]
    NoColon,
    /// The user name is invalid.
    #[error("user name must not be empty or contain control characters, got \"{0}\"")]
    Name(String),
    /// The user is already defined on an earlier line.
    #[error("duplicate user {name:?}, first defined on line {before}")]
    Duplicate {
        /// Name of the user.
        name: String,
        /// Line number of the earlier definition.
        before: usize,
    },
    /// The line has a plaintext or empty password instead of a hash.
    #[error("password for user {0:?} is not hashed")]
    Plain(String),
    /// The hash is invalid.
    #[error("user {name:?}: {why}")]
    Hash {
        /// Name of the user.
        name: String,
        /// What is wrong with the hash.
        why: HashError,
    },
}

impl Hint for PasswordFileError {
    fn hint(&self) -> Option<String> {
        let Self::Line { why, .. } = self else { return None };
        Some(match why {
            PasswordLineError::NotUtf8 => return None,
            PasswordLineError::NoColon | PasswordLineError::Name(_) => {
                "remove the line, then add the user with `primer user create USER --file FILE`".to_owned()
            }
            PasswordLineError::Duplicate { .. } => "remove one of the two lines".to_owned(),
            PasswordLineError::Plain(_) => "run `primer user hash --file FILE` to hash plaintext passwords".to_owned(),
            PasswordLineError::Hash { name, .. } => {
                format!("reset the password with `primer user passwd {name} --file FILE`")
            }
        })
    }
}

/// The users in a password file.
#[derive(Debug, Clone, Default)]
pub struct Passwords {
    users: BTreeMap<Box<str>, Hash>,
    /// Decoy hashes to verify unknown users against.
    decoys: Vec<Hash>,
    /// Digest of the file, which determines each name's decoy. The salts in the file keep it secret.
    seed: Box<[u8]>,
}

/// Maximum number of decoy hashes.
const DECOYS_MAX: usize = 64;

impl Passwords {
    /// Parses a password file.
    ///
    /// # Errors
    /// Returns an error for the first invalid line.
    pub fn parse(file: &[u8]) -> Result<Self, PasswordFileError> {
        if file.len() > FILE_BYTES_MAX {
            return Err(PasswordFileError::TooLong);
        }
        let mut lines_of = BTreeMap::new();
        let mut users = BTreeMap::new();
        for (index, bytes) in file.split(|byte| *byte == b'\n').enumerate() {
            let line = index + 1;
            let wrong = |why| PasswordFileError::Line { line, why };
            let text = std::str::from_utf8(bytes).map_err(|_| wrong(PasswordLineError::NotUtf8))?;
            let Some(text) = entry(text, index) else { continue };
            let (name, hash) = split(text).map_err(wrong)?;
            let hash = Hash::parse(hash).map_err(|why| match why {
                HashError::Plain => wrong(PasswordLineError::Plain(name.to_owned())),
                why => wrong(PasswordLineError::Hash { name: name.to_owned(), why }),
            })?;
            if let Some(before) = lines_of.insert(name, line) {
                return Err(wrong(PasswordLineError::Duplicate { name: name.to_owned(), before }));
            }
            users.insert(name.into(), hash);
        }
        Ok(Self::of(users, file))
    }

    /// Builds the set from users that were parsed from a file in any format.
    pub(crate) fn of(users: BTreeMap<Box<str>, Hash>, file: &[u8]) -> Self {
        // Sample at regular intervals, so that the decoys have the same mix of hash kinds as the users.
        let step = users.len().div_ceil(DECOYS_MAX).max(1);
        let decoys = users.values().step_by(step).map(Hash::decoy).collect();
        Self { users, decoys, seed: Sha512::digest(file).to_vec().into() }
    }

    /// Returns true if `password` is correct for `user`. Checking an unknown user takes as long as checking an existing
    /// one (always the same one for a given name), so timing does not reveal which users exist.
    #[must_use]
    pub fn verify(&self, user: &str, password: &[u8]) -> bool {
        let known = self.users.get(user);
        let hash = known.or_else(|| self.decoy(user));
        hash.is_some_and(|hash| hash.verify(password)) && known.is_some()
    }

    /// Returns the decoy for an unknown user name. A name always gets the same decoy. Without the file, an attacker
    /// cannot predict the decoy and infer from a timing difference that a user exists.
    fn decoy(&self, user: &str) -> Option<&Hash> {
        let digest = Sha512::new_with_prefix(&self.seed).chain_update(user).finalize();
        let number = digest.iter().take(4).fold(0, |number, byte| number << 8 | usize::from(*byte));
        self.decoys.get(number.checked_rem(self.decoys.len())?)
    }

    /// Returns true if the file defines this user.
    #[must_use]
    pub fn knows(&self, user: &str) -> bool {
        self.users.contains_key(user)
    }

    /// Returns a user's password hash.
    #[must_use]
    pub fn hash_of(&self, user: &str) -> Option<&Hash> {
        self.users.get(user)
    }

    /// Returns the users, sorted by name.
    pub fn users(&self) -> impl ExactSizeIterator<Item = (&str, &Hash)> {
        self.users.iter().map(|(name, hash)| (&**name, hash))
    }
}

/// Returns true if `name` is a valid user name for a password file. Empty names are invalid.
#[must_use]
pub fn is_name(name: &str) -> bool {
    let is_trimmed = name.trim() == name;
    !name.is_empty() && is_trimmed && !name.starts_with('#') && !name.contains([':', '\u{feff}']) && is_printable(name)
}

fn is_printable(name: &str) -> bool {
    !name.contains(char::is_control)
}

/// Returns the trimmed text of a line, or `None` for a blank line or a comment.
fn entry(line: &str, index: usize) -> Option<&str> {
    // Some editors write a byte order mark at the start of a file.
    let line = if index == 0 { line.strip_prefix('\u{feff}').unwrap_or(line) } else { line };
    let text = line.trim();
    (!text.is_empty() && !text.starts_with('#')).then_some(text)
}

/// Returns the user name and the text after the first colon.
fn split(text: &str) -> Result<(&str, &str), PasswordLineError> {
    let (name, rest) = text.split_once(':').ok_or(PasswordLineError::NoColon)?;
    let name = name.trim();
    if name.is_empty() || !is_printable(name) {
        return Err(PasswordLineError::Name(name.escape_default().to_string()));
    }
    Ok((name, rest.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHA512: &str = "$6$XmIWDcXgyv9wHLru$1RdAqE5FDIWtmj34UsyOZoEm669yZ/Clk0wmGvOYxwsClvIkw6TccMbebnSWh9QJznVCmFRKA\
                          RyUO+N4ePvo7w==";

    fn pbkdf2(iterations: u32) -> String {
        Hash::new(HashAlgorithm::Pbkdf2 { iterations }, b"secret", b"0123456789ab").unwrap().to_string()
    }

    fn refused(file: &[u8]) -> String {
        let error = Passwords::parse(file).unwrap_err();
        format!("{error}\n{}", error.hint().unwrap_or_default())
    }

    #[test]
    fn parses_mosquitto_passwd_file() {
        let file = concat!(
            "alice:$7$101$JSFwf07KFkWlLxOI$",
            "LFkiPpLIy0ZjbJqNIhp2W6Wbw1RJC2twjaGPl70WoO3jJahHuLzK46bhaebjuXUhos8w3/IyE0tNnnw6lAep6g==\n",
            "carol:$6$XmIWDcXgyv9wHLru$",
            "1RdAqE5FDIWtmj34UsyOZoEm669yZ/Clk0wmGvOYxwsClvIkw6TccMbebnSWh9QJznVCmFRKARyUO+N4ePvo7w==\n",
        );
        let passwords = Passwords::parse(file.as_bytes()).unwrap();
        assert!(passwords.verify("alice", b"secret") && passwords.verify("carol", b"secret"));
        assert!(!passwords.verify("alice", b"wrong") && !passwords.verify("bob", b"secret"));
        assert_eq!(passwords.users().map(|(name, _)| name).collect::<Vec<_>>(), ["alice", "carol"]);
    }

    #[test]
    fn parses_go_auth_hash() {
        let file = b"pump:PBKDF2$sha512$100$MDEyMzQ1Njc4OWFiY2RlZg==$NQ0HhrVmg10KxQjptbmqQ9lbVUGRj8DUn1roNc7+mx8=";
        let passwords = Passwords::parse(file).unwrap();
        let is_valid = |password| passwords.verify("pump", password);
        assert!(is_valid(b"secret") && !is_valid(b"Secret"));
    }

    #[test]
    fn parser_ignores_comments_blank_lines_bom_and_crlf() {
        let file = format!("\u{feff}# users\r\n\r\n  # more\n é b :{SHA512} \r\n\n");
        let passwords = Passwords::parse(file.as_bytes()).unwrap();
        assert_eq!(passwords.users().len(), 1);
        assert!(passwords.knows("é b") && passwords.verify("é b", b"secret"));
        assert_eq!(Passwords::parse(b"").unwrap().users().len(), 0);
    }

    #[test]
    fn invalid_line_reports_position_and_hint() {
        for (line, words) in [
            (&b"bob"[..], &["line 2", "missing colon", "USER:HASH"][..]),
            (b"bob:secret", &["line 2", "\"bob\" is not hashed", "primer user hash --file FILE"]),
            (b"bob:", &["line 2", "\"bob\" is not hashed"]),
            (b":$6$", &["line 2", "user name must not be empty", "got \"\""]),
            (b"a\x07b:$6$", &["line 2", "a\\u{7}b"]),
            (
                b"bob:$5$abc$def",
                &["line 2", "\"bob\"", "unsupported password hash type", "primer user passwd bob --file FILE"],
            ),
            (b"bob:$7$10000001$abcd$AAAA", &["line 2", "\"bob\"", "iterations", "10000000, got 10000001"]),
            (b"b\xffb:$6$", &["line 2", "invalid UTF-8"]),
        ] {
            let error = refused(&[format!("alice:{SHA512}\n").as_bytes(), line, b"\n"].concat());
            for word in words {
                assert!(error.contains(word), "{word:?} not found in {error}");
            }
        }
        let twice = format!("\nalice:{SHA512}\n#\n alice:{SHA512}\n");
        assert_eq!(
            refused(twice.as_bytes()),
            "line 4: duplicate user \"alice\", first defined on line 2\nremove one of the two lines"
        );
        assert!(refused(&vec![b'\n'; FILE_BYTES_MAX + 1]).contains("exceeds"));
    }

    #[test]
    fn decoys_mirror_hash_kinds_of_real_users() {
        let file = format!("a:{SHA512}\nb:{}\nc:{}\nd:{}\n", pbkdf2(2), pbkdf2(3), pbkdf2(3));
        let passwords = Passwords::parse(file.as_bytes()).unwrap();
        let kinds: Vec<HashAlgorithm> = passwords.decoys.iter().map(Hash::kind).collect();
        let of = |iterations| HashAlgorithm::Pbkdf2 { iterations };
        assert_eq!(kinds, [HashAlgorithm::Sha512, of(2), of(3), of(3)]);
        assert!(passwords.decoys.iter().all(|decoy| !decoy.verify(b"secret")));
        assert!(!passwords.verify("e", b"secret") && !Passwords::default().verify("e", b"secret"));
        let many: String = (0..1_000).map(|n| format!("u{n}:{}\n", pbkdf2(2))).collect();
        assert_eq!(Passwords::parse(many.as_bytes()).unwrap().decoys.len(), 63);
    }

    /// Regression: each name's decoy used to depend only on public data, namely the kind and lengths of the first hash.
    #[test]
    fn decoy_choice_depends_on_file_secrets() {
        let file = |first: &str| Passwords::parse(format!("a:{first}\nb:{}\n", pbkdf2(2)).as_bytes()).unwrap();
        let kinds = |passwords: &Passwords| -> Vec<HashAlgorithm> {
            (0..64).filter_map(|n| passwords.decoy(&format!("nobody{n}")).map(Hash::kind)).collect()
        };
        let one = file(SHA512);
        let other = file(&SHA512.replacen("XmIW", "XmIX", 1));
        assert_eq!(kinds(&one).len(), 64);
        assert_eq!(kinds(&one), kinds(&file(SHA512)));
        assert_ne!(kinds(&one), kinds(&other));
    }

    #[test]
    fn invalid_user_names_are_detected() {
        for name in ["alice", "a b", "é", "$SYS", "a#b"] {
            assert!(is_name(name), "{name}");
        }
        for name in ["", " a", "a ", "a:b", "#a", "a\nb", "a\0", "\u{feff}a"] {
            assert!(!is_name(name), "{name:?}");
        }
    }
}
