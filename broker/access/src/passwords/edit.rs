//! Changes to the text of a password file. Comments, the order and the lines of other users are preserved.

use super::{Hash, HashError, LineError, PasswordFileError, entry, split};

/// Returns the file with the hash of this user, either in place of the user's existing line or in
/// a new line at the end.
///
/// # Errors
/// The first line that is not an entry. Hashes of other users are not checked.
pub fn set(file: &str, user: &str, hash: &Hash) -> Result<String, PasswordFileError> {
    let mut is_there = false;
    let mut text = change(file, |name, _| {
        if name != user {
            return Ok(Line::Same);
        }
        is_there = true;
        Ok(Line::New(format!("{user}:{hash}")))
    })?;
    if !is_there {
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        text.push_str(&format!("{user}:{hash}\n"));
    }
    Ok(text)
}

/// Returns the file without this user, or `None` if the file does not have the user.
///
/// # Errors
/// Like [`set`].
pub fn remove(file: &str, user: &str) -> Result<Option<String>, PasswordFileError> {
    let mut was_there = false;
    let text = change(file, |name, _| {
        if name != user {
            return Ok(Line::Same);
        }
        was_there = true;
        Ok(Line::None)
    })?;
    Ok(was_there.then_some(text))
}

/// Returns the file with each plain-text password replaced by a hash from `make`, and the number of replaced passwords.
/// A password that begins with `$` but is not a known hash is an error, because it may be the hash of another program.
///
/// # Errors
/// The first line that is invalid, or whose password `make` cannot hash.
pub fn hash_plain(
    file: &str,
    mut make: impl FnMut(&[u8]) -> Result<Hash, HashError>,
) -> Result<(String, usize), PasswordFileError> {
    let mut hashed = 0;
    let text = change(file, |name, password| {
        let wrong = |why| LineError::Hash { name: name.to_owned(), why };
        match Hash::parse(password) {
            Ok(_) => return Ok(Line::Same),
            Err(HashError::Plain) => {}
            Err(why) => return Err(wrong(why)),
        }
        hashed += 1;
        let hash = make(password.as_bytes()).map_err(wrong)?;
        Ok(Line::New(format!("{name}:{hash}")))
    })?;
    Ok((text, hashed))
}

/// Change to a line.
enum Line {
    Same,
    New(String),
    None,
}

/// Returns the file with the changes from `to`, which is called for each entry with the user name
/// and the text after the colon.
fn change(file: &str, mut to: impl FnMut(&str, &str) -> Result<Line, LineError>) -> Result<String, PasswordFileError> {
    let mut text = String::with_capacity(file.len() + 128);
    for (index, line) in file.split_inclusive('\n').enumerate() {
        let Some(found) = entry(line, index) else {
            text.push_str(line);
            continue;
        };
        let changed = split(found).and_then(|(name, rest)| to(name, rest));
        match changed.map_err(|why| PasswordFileError::Line { line: index + 1, why })? {
            Line::Same => text.push_str(line),
            Line::New(new) => {
                text.push_str(&new);
                text.push('\n');
            }
            Line::None => {}
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::passwords::{Kind, Passwords};

    fn hash(password: &[u8]) -> Result<Hash, HashError> {
        Hash::new(Kind::Sha512, password, b"0123456789ab")
    }

    #[test]
    fn all_else_stays_as_it_is() {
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
    fn passwords_are_hashed_and_hashes_stay() {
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
    fn a_line_that_is_no_entry_changes_nothing() {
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
