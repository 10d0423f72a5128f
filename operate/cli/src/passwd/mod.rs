//! Password hashing, and the `--file` option of `primer user`, which edits a password file.

mod file;
pub(crate) mod prompt;

use std::path::Path;

use anyhow::{Context, bail, ensure};
use clap::{Args, ValueEnum};
use primer_access::{
    limits::{ITERATIONS, ITERATIONS_MAX},
    passwords::{self, Hash, HashAlgorithm, HashError},
};
use primer_diagnostic::Diagnostic;

/// Hint printed after a change.
const RELOAD: &str = "hint: if the broker is running, apply this change with `primer reload`";

/// Maximum length of a password in bytes: MQTT has two bytes for the length.
const PASSWORD_BYTES_MAX: usize = 65_535;

/// Hash function for passwords.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Function {
    /// Argon2id with 19 MiB of memory and two iterations.
    Argon2id,
    /// PBKDF2 with HMAC-SHA-512, for mosquitto 1.6 and later.
    Sha512Pbkdf2,
    /// Single-round SHA-512, for mosquitto before 1.6. Vulnerable to offline attacks.
    Sha512,
}

/// Options for the hash of a password.
#[derive(Debug, Args)]
pub(crate) struct HashArgs {
    /// Password hashing algorithm.
    #[arg(long, value_name = "NAME", value_enum, default_value_t = Function::Argon2id)]
    hash_function: Function,
    /// Number of iterations for sha512-pbkdf2 [default: 210000].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(ITERATIONS_MAX)))]
    iterations: Option<u32>,
}

impl HashArgs {
    /// Asks for a password, and returns its hash.
    pub(crate) fn ask(&self) -> anyhow::Result<Hash> {
        let kind = self.kind()?;
        let password = prompt::password()?;
        let length = password.len();
        ensure!(length > 0, "password must not be empty");
        ensure!(length <= PASSWORD_BYTES_MAX, "password must be at most {PASSWORD_BYTES_MAX} bytes, got {length}");
        hash(kind, &password)
    }

    fn kind(&self) -> anyhow::Result<HashAlgorithm> {
        Ok(match (self.hash_function, self.iterations) {
            (Function::Sha512Pbkdf2, iterations) => {
                HashAlgorithm::Pbkdf2 { iterations: iterations.unwrap_or(ITERATIONS) }
            }
            (_, Some(_)) => bail!("`--iterations` requires `--hash-function sha512-pbkdf2`"),
            (Function::Argon2id, None) => HashAlgorithm::DEFAULT,
            (Function::Sha512, None) => HashAlgorithm::Sha512,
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
pub(crate) fn create(path: &Path, user: &str, hashing: &HashArgs) -> anyhow::Result<()> {
    ensure!(
        passwords::is_name(user),
        "invalid username {user:?}: must not be empty, contain colons or control characters, start with \"#\", or \
         start or end with a space"
    );
    let before = if path.exists() { file::read(path)? } else { String::new() };
    let is_known = passwords::remove(&before, user).with_context(|| file::at(path))?.is_some();
    ensure!(
        !is_known,
        Diagnostic::new(format!("user {user:?} already exists in {}", path.display()))
            .with_hint(format!("to change the password, run `primer user passwd {user} --file {}`", path.display()))
    );
    let after = passwords::set(&before, user, &hashing.ask()?).with_context(|| file::at(path))?;
    save(path, &after, &format!("created user {user:?}"))
}

/// Changes the password of a user in a file.
pub(crate) fn change(path: &Path, user: &str, hashing: &HashArgs) -> anyhow::Result<()> {
    let before = file::read(path)?;
    // Report errors in the file before prompting for a password.
    without(&before, user, path)?;
    let after = passwords::set(&before, user, &hashing.ask()?).with_context(|| file::at(path))?;
    save(path, &after, "changed password")
}

/// Removes a user from a file.
pub(crate) fn remove(path: &Path, user: &str) -> anyhow::Result<()> {
    save(path, &without(&file::read(path)?, user, path)?, &format!("deleted user {user:?}"))
}

/// Replaces the plain passwords in a file with their hashes.
pub(crate) fn hash_plain(path: &Path, hashing: &HashArgs) -> anyhow::Result<()> {
    let kind = hashing.kind()?;
    let hashed = passwords::hash_plain(&file::read(path)?, |password| {
        hash(kind, password).map_err(|error| HashError::Failed(error.to_string()))
    });
    let (after, count) = hashed.with_context(|| file::at(path))?;
    if count == 0 {
        println!("0 passwords hashed");
        return Ok(());
    }
    save(path, &after, &format!("{count} passwords hashed"))
}

/// Returns the text of a file without one of its users.
fn without(text: &str, user: &str, path: &Path) -> anyhow::Result<String> {
    let rest = passwords::remove(text, user).with_context(|| file::at(path))?;
    rest.with_context(|| format!("user {user:?} not found in {}", path.display()))
}

fn save(path: &Path, text: &str, done: &str) -> anyhow::Result<()> {
    file::write(path, text)?;
    println!("{done}\n{RELOAD}");
    Ok(())
}

pub(crate) fn hash(kind: HashAlgorithm, password: &[u8]) -> anyhow::Result<Hash> {
    let mut salt = vec![0; kind.salt_bytes()];
    getrandom::fill(&mut salt).map_err(|_| anyhow::anyhow!("failed to generate a random salt"))?;
    Ok(Hash::new(kind, password, &salt)?)
}
