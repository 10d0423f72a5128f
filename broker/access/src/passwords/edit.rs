//! Edits the text of a password file, preserving comments, order and other users' lines.

use super::{Hash, HashError, PasswordFileError, PasswordLineError, entry, split};

/// Returns the file with this user's hash set, either replacing the user's existing line or appending a new one.
///
/// # Errors
/// Returns an error for the first malformed line. Other users' hashes are not validated.
pub fn set(file: &str, user: &str, hash: &Hash) -> Result<String, PasswordFileError> {
    let mut found = false;
    let mut text = change(file, |name, _| {
        if name != user {
            return Ok(LineEdit::Same);
        }
        found = true;
        Ok(LineEdit::New(format!("{user}:{hash}")))
    })?;
    if !found {
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        text.push_str(&format!("{user}:{hash}\n"));
    }
    Ok(text)
}

/// Returns the file with this user removed, or `None` if the user is not in it.
///
/// # Errors
/// Same as [`set`].
pub fn remove(file: &str, user: &str) -> Result<Option<String>, PasswordFileError> {
    let mut found = false;
    let text = change(file, |name, _| {
        if name != user {
            return Ok(LineEdit::Same);
        }
        found = true;
        Ok(LineEdit::None)
    })?;
    Ok(found.then_some(text))
}

/// Returns the file with each plaintext password replaced by a hash from `make`, and the number of passwords replaced.
/// A password that starts with `$` but is not a known hash is an error, because it may be another program's hash.
///
/// # Errors
/// Returns an error for the first line that is invalid or whose password `make` fails to hash.
pub fn hash_plain(
    file: &str,
    mut make: impl FnMut(&[u8]) -> Result<Hash, HashError>,
) -> Result<(String, usize), PasswordFileError> {
    let mut hashed = 0;
    let text = change(file, |name, password| {
        let wrong = |why| PasswordLineError::Hash { name: name.to_owned(), why };
        match Hash::parse(password) {
            Ok(_) => return Ok(LineEdit::Same),
            Err(HashError::Plain) => {}
            Err(why) => return Err(wrong(why)),
        }
        hashed += 1;
        let hash = make(password.as_bytes()).map_err(wrong)?;
        Ok(LineEdit::New(format!("{name}:{hash}")))
    })?;
    Ok((text, hashed))
}

/// Change to a line.
enum LineEdit {
    Same,
    New(String),
    None,
}

/// Rewrites the file by calling `to` for each entry, with the user name and the text after the colon.
fn change(
    file: &str,
    mut to: impl FnMut(&str, &str) -> Result<LineEdit, PasswordLineError>,
) -> Result<String, PasswordFileError> {
    let mut text = String::with_capacity(file.len() + 128);
    for (index, line) in file.split_inclusive('\n').enumerate() {
        let Some(found) = entry(line, index) else {
            text.push_str(line);
            continue;
        };
        let changed = split(found).and_then(|(name, rest)| to(name, rest));
        match changed.map_err(|why| PasswordFileError::Line { line: index + 1, why })? {
            LineEdit::Same => text.push_str(line),
            LineEdit::New(new) => {
                text.push_str(&new);
                text.push('\n');
            }
            LineEdit::None => {}
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::passwords::{HashAlgorithm, Passwords};

    fn hash(password: &[u8]) -> Result<Hash, HashError> {
        Hash::new(HashAlgorithm::Sha512, password, b"0123456789ab")
    }

    #[test]
    fn edits_preserve_other_lines() {
        let one = hash(b"1").unwrap();
        let two = hash(b"2").unwrap();
        let file = format!("# users\r\n\nbob:{one}\r\n# the next one\nalice:{one}");
        let set_bob = set(&file, "bob", &two).unwrap();
        assert_eq!(set_bob, format!("# users\r\n\nbob:{two}\n# the next one\nalice:{one}"));
        let set_carol = set(&file, "carol", &two).unwrap();
        assert_eq!(set_carol, format!("{file}\ncarol:{two}\n"));
        assert_eq!(set("", "carol", &two).unwrap(), format!("carol:{two}\n"));
        let without = remove(&file, "bob").unwrap().unwrap();
        assert_eq!(without, format!("# users\r\n\n# the next one\nalice:{one}"));
        assert_eq!(remove(&file, "carol").unwrap(), None);
    }

    #[test]
    fn hash_plain_only_replaces_plaintext_passwords() {
        let file = format!("# users\na:secret: with a colon \nb:{}\nc:\n", hash(b"x").unwrap());
        let (text, hashed) = hash_plain(&file, hash).unwrap();
        assert_eq!(hashed, 2);
        let passwords = Passwords::parse(text.as_bytes()).unwrap();
        assert!(passwords.verify("a", b"secret: with a colon"));
        assert!(passwords.verify("b", b"x") && passwords.verify("c", b""));
        assert!(text.starts_with("# users\n"));
        assert_eq!(hash_plain(&text, hash).unwrap(), (text, 0));
    }

    #[test]
    fn malformed_line_fails_every_edit() {
        for error in [
            set("a:b\nnothing\n", "c", &hash(b"1").unwrap()).unwrap_err(),
            remove("a:b\nnothing\n", "a").unwrap_err(),
            hash_plain("a:b\nnothing\n", hash).unwrap_err(),
            hash_plain("a:b\nc:$5$x$y\n", hash).unwrap_err(),
        ] {
            assert!(error.to_string().starts_with("line 2: "), "{error}");
        }
    }
}
