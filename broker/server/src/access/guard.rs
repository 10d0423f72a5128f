//! Access control with a password file, an ACL file, a list of users, and authorities for all other users.
//!
//! The files are read only by [`Guard::load`] and the reload functions, so changes to a file have no effect until then.
//! A reload with a faulty file changes nothing.

use std::{
    collections::BTreeMap,
    fmt,
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::{Mutex, RwLock};
use primer::Node;
use primer_access::{
    Acl, AclError, Client, Issuer, PasswordFileError, Passwords, Reading, Rights, Scratch, limits::FILE_BYTES_MAX,
};
use primer_core::address::rule_topic;
use primer_mqtt::{ReasonCode, auth::scram::Credentials, codec::packet::QoS};

use super::{
    Action, Asking, Attempt, Authenticator, Authority, Decider, Identity, Open, Ruling, Scope, Standing, is_its, is_sys,
};

/// Options of a [`Guard`].
#[derive(Debug, Clone, Default)]
pub struct AccessOptions {
    /// True if clients without a user name may connect. The setting of a listener takes precedence.
    pub allow_anonymous: bool,
    /// Users and their password hashes, in the format of mosquitto's tools and `primer passwd`.
    pub password_file: Option<PathBuf>,
    /// Topics that users may read and write, in mosquitto's format. `None` applies the rules of [`Open`].
    pub acl_file: Option<PathBuf>,
    /// Further users, who can also authenticate with SCRAM-SHA-256. Takes precedence over the password file.
    pub users: Vec<(String, Credentials)>,
    /// True if every client with the right client identifier may take over a session, and not only its user.
    pub shares_sessions: bool,
    /// Authorities for clients without a certificate or a known user name, in the order in which they are asked.
    pub authorities: Vec<Arc<dyn Authority>>,
}

/// Error in a password or ACL file. The files that were loaded before stay in effect.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AccessError {
    /// A file cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// Error from the operating system.
        source: io::Error,
    },
    /// The password file has a faulty line.
    #[error("the password file {}", path.display())]
    Passwords {
        /// Path of the file.
        path: PathBuf,
        /// Fault, with its line number.
        source: PasswordFileError,
    },
    /// The ACL file has a faulty line.
    #[error("the ACL file {}", path.display())]
    Acl {
        /// Path of the file.
        path: PathBuf,
        /// Fault, with its line number.
        source: AclError,
    },
}

/// Summary of the loaded files, for the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Loaded {
    /// Number of users in the password file; `None` without a file.
    pub users: Option<usize>,
    /// Number of rules in the ACL file; `None` without a file.
    pub rules: Option<usize>,
}

impl fmt::Display for Loaded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.users {
            Some(users) => write!(f, "{users} users, ")?,
            None => write!(f, "no password file, ")?,
        }
        match self.rules {
            Some(rules) => write!(f, "{rules} ACL rules"),
            None => write!(f, "no ACL file"),
        }
    }
}

/// Authenticator and decider with a password file, an ACL file and a list of users. Clones share their state.
#[derive(Debug, Clone)]
pub struct Guard(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    present: RwLock<Arc<Present>>,
    /// Reusable memory for password checks, one entry per simultaneous check.
    scratches: Mutex<Vec<Scratch>>,
    /// True if there is an ACL file. Read for each burst of publishes, so that no lock is taken without an ACL.
    has_acl: AtomicBool,
}

/// Loaded files and their options, replaced as a whole.
#[derive(Debug)]
struct Present {
    options: AccessOptions,
    users: BTreeMap<Box<str>, Credentials>,
    passwords: Option<Passwords>,
    acl: Option<Acl>,
}

impl Guard {
    /// Reads the files.
    ///
    /// # Errors
    /// A file cannot be read or has a faulty line. The error names the file and the line.
    pub fn load(options: AccessOptions) -> Result<Self, AccessError> {
        let present = Present::read(options)?;
        let has_acl = AtomicBool::new(present.acl.is_some());
        let present = RwLock::new(Arc::new(present));
        Ok(Self(Arc::new(Shared { present, scratches: Mutex::default(), has_acl })))
    }

    /// Reads the files again. All changes take effect together, or none. Call
    /// [`Broker::access_changed`](crate::Broker::access_changed) afterwards, because the broker does not check existing
    /// subscriptions again by itself.
    ///
    /// # Errors
    /// As for [`load`](Self::load). The files that were loaded before stay in effect.
    pub fn reload(&self) -> Result<Loaded, AccessError> {
        let options = self.now().options.clone();
        self.reload_with(options)
    }

    /// Reads the files again, with other options.
    ///
    /// # Errors
    /// As for [`load`](Self::load). The files that were loaded before stay in effect.
    pub fn reload_with(&self, options: AccessOptions) -> Result<Loaded, AccessError> {
        let present = Arc::new(Present::read(options)?);
        let loaded = present.loaded();
        let mut held = self.0.present.write();
        self.0.has_acl.store(present.acl.is_some(), Ordering::Release);
        *held = present;
        Ok(loaded)
    }

    /// Returns a summary of the loaded files.
    #[must_use]
    pub fn loaded(&self) -> Loaded {
        self.now().loaded()
    }

    fn is_right(&self, present: &Present, username: &str, password: &[u8]) -> bool {
        let mut scratch = self.0.scratches.lock().pop().unwrap_or_default();
        let is_right = present.is_right(username, password, &mut scratch);
        self.0.scratches.lock().push(scratch);
        is_right
    }

    fn now(&self) -> Arc<Present> {
        Arc::clone(&self.0.present.read())
    }

    /// Returns the decision of the ACL; `None` without an ACL, and for operators, who are exempt from it.
    fn by_acl<T>(&self, identity: &Identity, ask: impl FnOnce(&Acl) -> T) -> Option<T> {
        if identity.is_operator || !self.0.has_acl.load(Ordering::Acquire) {
            return None;
        }
        self.0.present.read().acl.as_ref().map(ask)
    }

    /// Returns the decision of the client's grant together with the ACL, or else of the ACL alone.
    fn decide<T>(
        &self,
        identity: &Identity,
        with_grant: impl FnOnce(Rights<'_>) -> Option<T>,
        without: impl FnOnce(&Acl) -> T,
    ) -> Option<T> {
        let Some(grant) = &identity.grant else { return self.by_acl(identity, without) };
        with_grant(Rights { acl: self.0.present.read().acl.as_ref(), client: client(identity), grant })
    }
}

impl Present {
    fn read(options: AccessOptions) -> Result<Self, AccessError> {
        let passwords = options.password_file.as_deref().map(read_passwords).transpose()?;
        let acl = options.acl_file.as_deref().map(read_acl).transpose()?;
        let listed = options.users.iter().map(|(name, credentials)| (name.as_str().into(), credentials.clone()));
        let users = listed.collect();
        Ok(Self { options, users, passwords, acl })
    }

    fn loaded(&self) -> Loaded {
        Loaded {
            users: self.passwords.as_ref().map(|passwords| passwords.users().len()),
            rules: self.acl.as_ref().map(Acl::rules),
        }
    }

    /// Returns true if the user exists, regardless of the password.
    fn knows(&self, username: &str) -> bool {
        self.users.contains_key(username) || self.passwords.as_ref().is_some_and(|file| file.knows(username))
    }

    fn allows_anonymous(&self, by_listener: Option<bool>) -> bool {
        by_listener.unwrap_or(self.options.allow_anonymous)
    }

    /// Returns true if there are users, so that a user name can be verified.
    fn has_users(&self) -> bool {
        self.passwords.is_some() || !self.users.is_empty()
    }

    /// Returns true if a user name needs a proof.
    fn checks_names(&self) -> bool {
        self.has_users() || !self.options.authorities.is_empty()
    }

    async fn ask_authorities(&self, node: &Node, attempt: &Attempt<'_>) -> Ruling {
        let mut pending = None;
        for authority in &self.options.authorities {
            match authority.ask(node, attempt).await {
                Ruling::NotMine(denial) => pending = pending.or(denial),
                Ruling::Yes { user: Some(user), .. } if self.knows(&user) => {
                    return Ruling::No((ReasonCode::NOT_AUTHORIZED, "the user has to log in with a password"));
                }
                ruling => return ruling,
            }
        }
        Ruling::NotMine(pending)
    }

    fn is_right(&self, username: &str, password: &[u8], scratch: &mut Scratch) -> bool {
        // Each name takes the time of both checks, so that clients cannot find out which names exist.
        let by_file = self.passwords.as_ref().is_some_and(|file| file.verify_in(username, password, scratch));
        let listed = self.users.get(username);
        let by_list = listed.or_else(|| self.users.values().next()).is_some_and(|one| one.verify(password));
        if listed.is_some() { by_list } else { by_file }
    }
}

impl Authenticator for Guard {
    fn authenticate(&self, attempt: &Attempt<'_>) -> Result<Standing, ReasonCode> {
        let present = self.now();
        match attempt.username {
            Some(_) if attempt.is_certified => Ok(Standing::Proven),
            Some(username) if present.checks_names() => match attempt.password {
                Some(password) if self.is_right(&present, username, password) => Ok(Standing::Proven),
                _ => Err(ReasonCode::BAD_USER_NAME_OR_PASSWORD),
            },
            None if attempt.is_operator => Ok(Standing::Claimed),
            _ if present.allows_anonymous(attempt.allow_anonymous) => Ok(Standing::Claimed),
            _ => Err(ReasonCode::NOT_AUTHORIZED),
        }
    }

    fn consult<'a>(&'a self, node: &'a Node, attempt: &'a Attempt<'a>) -> Option<Asking<'a>> {
        let present = self.now();
        let is_own = attempt.username.map_or(attempt.is_operator, |name| attempt.is_certified || present.knows(name));
        if is_own || present.options.authorities.is_empty() {
            return None;
        }
        Some(Box::pin(async move { present.ask_authorities(node, attempt).await }))
    }

    fn may_stay(&self, identity: &Identity) -> bool {
        let present = self.now();
        if let Some(grant) = identity.grant.as_ref().filter(|grant| grant.issuer != Issuer::Groups) {
            if grant.issuer == Issuer::Registry {
                return true; // the broker asks the registry as well
            }
            // The expiry does not count here, so that the session still belongs to its user afterwards.
            return present.options.authorities.iter().any(|authority| authority.issuer() == grant.issuer)
                && !identity.proven().is_some_and(|user| present.knows(user));
        }
        match (&identity.username, identity.standing) {
            _ if identity.is_certified || identity.is_operator => true,
            // A new hash may belong to the same password, so a client that has proven its password stays.
            (Some(username), standing) if present.checks_names() => {
                standing == Standing::Proven && present.knows(username)
            }
            _ => present.allows_anonymous(identity.allow_anonymous),
        }
    }

    fn may_take_over(&self, owner: &Identity, newcomer: &Identity) -> bool {
        let present = self.now();
        // Without users, no client can prove a name that was proven by a password.
        let is_nobodys = !present.has_users() && !owner.is_certified && owner.grant.is_none();
        present.options.shares_sessions || is_nobodys || is_its(owner, newcomer) || !self.may_stay(owner)
    }

    fn knows_user(&self, name: &str) -> bool {
        let present = self.now();
        present.knows(name) || present.acl.as_ref().is_some_and(|acl| acl.names_user(name))
    }

    fn is_slow(&self) -> bool {
        self.now().has_users()
    }

    fn credentials(&self, username: &str) -> Option<Credentials> {
        self.now().users.get(username).cloned()
    }

    fn offers_scram(&self) -> bool {
        !self.now().users.is_empty()
    }
}

impl Decider for Guard {
    fn explain(&self, identity: &Identity, topic: &str, action: Action) -> String {
        let present = self.now();
        let by_grant = identity.grant.as_ref().filter(|_| action == Action::Read || !is_sys(topic)).and_then(|grant| {
            let rights = Rights { acl: present.acl.as_ref(), client: client(identity), grant };
            rights.explain(&rule_topic(topic), action == Action::Write)
        });
        if let Some(rule) = by_grant {
            return rule;
        }
        let file = present.acl.as_ref().zip(present.options.acl_file.as_deref());
        let Some((acl, path)) = file.filter(|_| action == Action::Read || !is_sys(topic)) else {
            return Open.explain(identity, topic, action);
        };
        let who = identity
            .proven()
            .map_or_else(|| "a client without a proven user".to_owned(), |user| format!("the user {user}"));
        let who = match identity.grant.as_ref().filter(|grant| !grant.groups.is_empty()) {
            Some(grant) => format!("{who} (groups: {})", grant.groups.join(", ").escape_debug()),
            None => who,
        };
        match acl.denying_line(client(identity), &rule_topic(topic)) {
            Some((line, text)) => format!("{}, line {line}: {text}", path.display()),
            None => format!(
                "no line of {} lets {who} {} it",
                path.display(),
                if action == Action::Read { "read" } else { "write" }
            ),
        }
    }

    fn may_publish(&self, identity: &Identity, topic: &str, qos: QoS, retain: bool) -> bool {
        let ask = |acl: &Acl| !is_sys(topic) && acl.may_write(client(identity), &rule_topic(topic));
        let with_grant =
            |rights: Rights<'_>| Some(rights.may_write(&rule_topic(topic), qos as u8, retain)? && !is_sys(topic));
        self.decide(identity, with_grant, ask).unwrap_or_else(|| Open.may_publish(identity, topic, qos, retain))
    }

    fn may_subscribe(&self, identity: &Identity, filter: &str) -> Reading {
        self.decide(identity, |rights| rights.reading(filter), |acl| acl.reading(client(identity), filter))
            .unwrap_or(Reading::All)
    }

    fn may_read(&self, identity: &Identity, topic: &str) -> bool {
        self.decide(identity, |rights| rights.may_read(topic), |acl| acl.may_read(client(identity), topic))
            .unwrap_or(true)
    }

    fn scope(&self, identity: &Identity, filter: &str) -> Option<Scope> {
        self.decide(identity, |rights| rights.scope(filter), |acl| acl.scope(client(identity), filter))
    }

    fn restricts_reading(&self) -> bool {
        self.0.has_acl.load(Ordering::Acquire)
    }
}

/// Converts an identity for the ACL. An unverified user name counts as none.
fn client(identity: &Identity) -> Client<'_> {
    let groups = identity.grant.as_ref().map_or(&[][..], |grant| &grant.groups);
    Client { client_id: &identity.client_id, username: identity.proven(), groups }
}

fn read_passwords(path: &Path) -> Result<Passwords, AccessError> {
    let (file, is_public) = read(path)?;
    if is_public {
        let advice =
            "anybody on this machine can read the password hashes: chmod 0600, or 0640 with the broker's group";
        tracing::warn!(file = %path.display(), "{advice}");
    }
    Passwords::parse(&file).map_err(|source| AccessError::Passwords { path: path.to_owned(), source })
}

fn read_acl(path: &Path) -> Result<Acl, AccessError> {
    let (file, _) = read(path)?;
    Acl::parse(&file).map_err(|source| AccessError::Acl { path: path.to_owned(), source })
}

/// Reads a file up to one byte beyond the size limit. Returns its contents, and true if every local user can read it.
fn read(path: &Path) -> Result<(Vec<u8>, bool), AccessError> {
    use std::os::unix::fs::{FileTypeExt, PermissionsExt};
    let failed = |source| AccessError::Read { path: path.to_owned(), source };
    let kind = std::fs::metadata(path).map_err(failed)?.file_type();
    if kind.is_fifo() || kind.is_socket() {
        return Err(failed(io::Error::other("it is no regular file"))); // reading a pipe would block
    }
    let file = File::open(path).map_err(failed)?;
    let is_public = file.metadata().map_err(failed)?.permissions().mode() & 0o004 != 0;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(failed)?;
    Ok((bytes, is_public))
}

#[cfg(test)]
mod tests;
