//! Hashes of passwords, and `primer user --file`, which edits a password file.

mod file;
pub(crate) mod prompt;

use std::path::Path;

use anyhow::{Context, bail, ensure};
use clap::{Args, ValueEnum};
use primer_access::{
    limits::{ITERATIONS, ITERATIONS_MAX},
    passwords::{self, Hash, HashError, Kind},
};

/// Hint printed after a change.
const RELOAD: &str = "if the broker is running, apply this change with `primer reload`";

/// Maximum length of a password in bytes: MQTT has two bytes for the length.
const PASSWORD_BYTES_MAX: usize = 65_535;

/// Hash function for passwords.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Function {
    /// Argon2id with 19 MiB and two passes.
    Argon2id,
    /// PBKDF2 with HMAC-SHA-512, for mosquitto 1.6 and later.
    Sha512Pbkdf2,
    /// A single SHA-512, for mosquitto before 1.6. Insecure: weak against offline attacks.
    Sha512,
}

/// Options for the hash of a password.
#[derive(Debug, Args)]
pub(crate) struct Hashing {
    /// Hash function.
    #[arg(long, value_name = "NAME", value_enum, default_value_t = Function::Argon2id)]
    hash_function: Function,
    /// Iterations of sha512-pbkdf2 [default: 210000].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(ITERATIONS_MAX)))]
    iterations: Option<u32>,
}

impl Hashing {
    /// Asks for a password, and returns its hash.
    pub(crate) fn ask(&self) -> anyhow::Result<Hash> {
        let kind = self.kind()?;
        let password = prompt::password()?;
        let length = password.len();
        ensure!(length > 0, "the password is empty");
        ensure!(length <= PASSWORD_BYTES_MAX, "the password has {length} bytes; the maximum is {PASSWORD_BYTES_MAX}");
        hash(kind, &password)
    }

    fn kind(&self) -> anyhow::Result<Kind> {
        Ok(match (self.hash_function, self.iterations) {
            (Function::Sha512Pbkdf2, iterations) => Kind::Pbkdf2 { iterations: iterations.unwrap_or(ITERATIONS) },
            (_, Some(_)) => bail!("--iterations is for --hash-function sha512-pbkdf2"),
            (Function::Argon2id, None) => Kind::DEFAULT,
            (Function::Sha512, None) => Kind::Sha512,
        })
    }
}

/// Returns the names of the users in a file.
pub(crate) fn names(path: &Path) -> anyhow::Result<Vec<String>> {
    let text = file::read(path)?;
    let users = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    Ok(users.filter_map(|line| Some(line.split_once(':')?.0.to_owned())).collect())
}

/// Adds a user to a file, which is created if it is missing.
pub(crate) fn create(path: &Path, user: &str, hashing: &Hashing) -> anyhow::Result<()> {
    ensure!(
        passwords::is_name(user),
        "`{}` is no user name for a password file: no colon, no control character, no # or blank at the start, no \
         blank at the end",
        user.escape_default()
    );
    let before = if path.exists() { file::read(path)? } else { String::new() };
    let is_known = passwords::remove(&before, user).with_context(|| file::at(path))?.is_some();
    ensure!(!is_known, "{} has the user `{user}` already: `primer user passwd` changes the password", path.display());
    let after = passwords::set(&before, user, &hashing.ask()?).with_context(|| file::at(path))?;
    save(path, &after, &format!("the user {user} is created"))
}

/// Changes the password of a user in a file.
pub(crate) fn change(path: &Path, user: &str, hashing: &Hashing) -> anyhow::Result<()> {
    let before = file::read(path)?;
    // Errors in the file are reported before the program asks for a password.
    without(&before, user, path)?;
    let after = passwords::set(&before, user, &hashing.ask()?).with_context(|| file::at(path))?;
    save(path, &after, "the password is changed")
}

/// Removes a user from a file.
pub(crate) fn remove(path: &Path, user: &str) -> anyhow::Result<()> {
    save(path, &without(&file::read(path)?, user, path)?, &format!("the user {user} is deleted"))
}

/// Replaces the plain passwords in a file with their hashes.
pub(crate) fn hash_plain(path: &Path, hashing: &Hashing) -> anyhow::Result<()> {
    let kind = hashing.kind()?;
    let made = passwords::hash_plain(&file::read(path)?, |password| {
        hash(kind, password).map_err(|error| HashError::Failed(error.to_string()))
    });
    let (after, count) = made.with_context(|| file::at(path))?;
    if count == 0 {
        println!("0 passwords hashed");
        return Ok(());
    }
    save(path, &after, &format!("{count} passwords hashed"))
}

/// Returns the text of a file without one of its users.
fn without(text: &str, user: &str, path: &Path) -> anyhow::Result<String> {
    let rest = passwords::remove(text, user).with_context(|| file::at(path))?;
    rest.with_context(|| format!("no user `{user}` in {}", path.display()))
}

fn save(path: &Path, text: &str, done: &str) -> anyhow::Result<()> {
    file::write(path, text)?;
    println!("{done}\n{RELOAD}");
    Ok(())
}

pub(crate) fn hash(kind: Kind, password: &[u8]) -> anyhow::Result<Hash> {
    let mut salt = vec![0; kind.salt_bytes()];
    getrandom::fill(&mut salt).map_err(|_| anyhow::anyhow!("cannot get random bytes for a salt"))?;
    Ok(Hash::new(kind, password, &salt)?)
}
