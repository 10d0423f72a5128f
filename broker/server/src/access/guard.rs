//! Access control based on the cluster's [accounts](crate::accounts) or mosquitto-style files, plus a list of
//! additional users, and authorities for everyone else. A listener can have its own files.
//!
//! The files are only read by [`AccessGuard::load`] and the reload functions, so changes have no effect until then. If
//! any file is invalid, a reload changes nothing.

mod realm;

use std::{
    collections::BTreeMap,
    fmt, io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::{Mutex, RwLock};
use primer::{Node, Table};
use primer_access::{AccountSet, AclError, DynamicSecurityError, Issuer, PasswordFileError, ReadCoverage};
use primer_core::address::{Address, rule_topic};
use primer_diagnostic::Hint;
use primer_mqtt::{ReasonCode, auth::scram::Credentials, codec::packet::QoS};

pub(crate) use self::realm::{Fingerprints, Realm};
use super::{
    AuthRequest, Authenticator, Authority, Authorizer, Credential, Identity, OpenAuthorizer, PendingDecision, Scope,
    TopicAction, Verification, is_sys, owns_session,
};

/// Files that define users and their permissions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AccessFiles {
    /// Users and their password hashes, in the format used by mosquitto's tools and `primer user create --file`.
    pub password_file: Option<PathBuf>,
    /// Topics that users may read and write, in mosquitto's format. If neither this nor the dynamic security file is
    /// set, the rules of [`OpenAuthorizer`] apply.
    pub acl_file: Option<PathBuf>,
    /// Users, groups and roles from mosquitto's dynamic security plugin. Takes precedence over the other two files.
    pub dynamic_security_file: Option<PathBuf>,
}

impl AccessFiles {
    /// Returns true if a file that defines users is configured.
    #[must_use]
    pub const fn has_users(&self) -> bool {
        self.password_file.is_some() || self.dynamic_security_file.is_some()
    }

    /// Returns true if a listener with these files accepts anonymous clients, unless its own setting overrides that.
    /// `in_general` is the broker-wide setting: an ACL file alone must not open up a listener.
    #[must_use]
    pub fn allows_anonymous(&self, in_general: bool) -> bool {
        !self.has_users() && (self.acl_file.is_none() || in_general)
    }
}

/// Options for an [`AccessGuard`].
#[derive(Debug, Clone, Default)]
pub struct AccessOptions {
    /// True if anonymous clients may connect. A listener's own setting takes precedence.
    pub allow_anonymous: bool,
    /// Files for all listeners that are not in `realms`.
    pub files: AccessFiles,
    /// Listeners that have their own files, by name. `files`, `users` and `authorities` do not apply to them.
    pub realms: BTreeMap<String, AccessFiles>,
    /// True if this broker's own bridges bypass all rules, as in mosquitto.
    pub exempts_bridges: bool,
    /// True if an operator socket is configured. Other local programs then cannot issue commands, even if the broker
    /// has no users.
    pub has_operators_socket: bool,
    /// Additional users, who can also authenticate with SCRAM-SHA-256. Takes precedence over the password file.
    pub users: Vec<(String, Credentials)>,
    /// True if any client with the same client ID may take over a session, not just the session's user.
    pub shares_sessions: bool,
    /// Authorities for clients without a certificate or a known user name, in the order in which they are consulted.
    pub authorities: Vec<Arc<dyn Authority>>,
}

/// An error in a password or ACL file. The previously loaded files remain in effect.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AccessError {
    /// A file could not be read.
    #[error("failed to read {}", path.display())]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The password file has an invalid line.
    #[error("invalid password file {}", path.display())]
    Passwords {
        /// Path of the file.
        path: PathBuf,
        /// The parse error, with its line number.
        source: PasswordFileError,
    },
    /// The ACL file has an invalid line.
    #[error("invalid ACL file {}", path.display())]
    Acl {
        /// Path of the file.
        path: PathBuf,
        /// The parse error, with its line number.
        source: AclError,
    },
    /// The dynamic security file is invalid.
    #[error("invalid dynamic security file {}", path.display())]
    DynamicSecurity {
        /// Path of the file.
        path: PathBuf,
        /// The parse error.
        source: DynamicSecurityError,
    },
}

impl Hint for AccessError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Read { .. } => None,
            Self::Passwords { source, .. } => source.hint(),
            Self::Acl { source, .. } => source.hint(),
            Self::DynamicSecurity { source, .. } => source.hint(),
        }
    }
}

/// Summary of the loaded files, for the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AccessFileCounts {
    /// Total number of users in all files, or `None` if there is no file.
    pub users: Option<usize>,
    /// Total number of rules in all ACL files, or `None` if there is no file.
    pub rules: Option<usize>,
}

impl fmt::Display for AccessFileCounts {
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

/// An authenticator and authorizer backed by a password file, an ACL file and a list of users. Clones share their
/// state.
#[derive(Debug, Clone)]
pub struct AccessGuard(Arc<GuardState>);

#[derive(Debug)]
struct GuardState {
    present: RwLock<Arc<AccessSnapshot>>,
    /// True if any file has rules. Checked for each burst of publishes, so that no lock is taken when there are no
    /// rules.
    has_rules: AtomicBool,
    /// Value of [`Table::foreign_changes`] when the accounts were last read. The lock is held while `present` is
    /// replaced.
    accounts_read_at: Mutex<u64>,
}

/// The loaded files and their options, replaced atomically.
#[derive(Debug, Clone)]
struct AccessSnapshot {
    options: AccessOptions,
    /// The general realm as defined by the configuration alone.
    configured: Realm,
    general: Realm,
    realms: BTreeMap<String, Realm>,
}

impl AccessGuard {
    /// Loads the files.
    ///
    /// # Errors
    /// Returns an error if a file cannot be read or has an invalid line. The error names the file and the line.
    pub fn load(options: AccessOptions) -> Result<Self, AccessError> {
        let present = AccessSnapshot::read(options)?;
        let has_rules = AtomicBool::new(present.all().any(Realm::has_rules));
        let present = RwLock::new(Arc::new(present));
        Ok(Self(Arc::new(GuardState { present, has_rules, accounts_read_at: Mutex::new(0) })))
    }

    /// Reloads the files. The changes take effect atomically or not at all. Call
    /// [`Broker::access_changed`](crate::Broker::access_changed) afterward, because the broker does not recheck
    /// existing subscriptions automatically.
    ///
    /// # Errors
    /// Same as [`load`](Self::load). The previously loaded files remain in effect.
    pub fn reload(&self) -> Result<AccessFileCounts, AccessError> {
        let options = self.now().options.clone();
        self.reload_with(options)
    }

    /// Reloads the files with new options.
    ///
    /// # Errors
    /// Same as [`load`](Self::load). The previously loaded files remain in effect.
    pub fn reload_with(&self, options: AccessOptions) -> Result<AccessFileCounts, AccessError> {
        let present = AccessSnapshot::read(options)?;
        let _replacing = self.0.accounts_read_at.lock();
        self.replace(present, self.now().general.accounts.clone());
        Ok(self.loaded())
    }

    /// Returns a summary of the loaded files.
    #[must_use]
    pub fn loaded(&self) -> AccessFileCounts {
        self.now().loaded()
    }

    /// Returns true if a command has made login mandatory on listeners without their own settings.
    #[must_use]
    pub fn requires_login(&self) -> bool {
        self.now().general.requires_login()
    }

    /// Returns a warning if a file overrides the cluster's users.
    pub(crate) fn unused_accounts(&self) -> Option<String> {
        let file = self.in_force().users_file.filter(|_| self.accounts().users.users().len() > 0)?;
        Some(format!("users managed with `primer user` are ignored because {} takes precedence", file.display()))
    }

    /// Returns a warning for each configured file that the cluster's accounts override.
    #[must_use]
    pub fn unused_files(&self) -> Vec<String> {
        let AccessSnapshot { configured, general, .. } = &*self.now();
        let unused_users = configured.users_file.as_ref().filter(|_| general.users_file.is_none());
        let unused_rules = configured.rules_file.as_ref().filter(|_| general.rules_file.is_none());
        let warning = |path: &PathBuf, what| format!("{} is ignored because {what} take precedence", path.display());
        let unused_users = unused_users.map(|path| warning(path, "users managed with `primer user`"));
        unused_users
            .into_iter()
            .chain(unused_rules.map(|path| warning(path, "rules managed with `primer acl`")))
            .collect()
    }

    fn replace(&self, mut present: AccessSnapshot, accounts: Option<Arc<AccountSet>>) {
        present.general = present.configured.clone().with_accounts(accounts);
        let mut held = self.0.present.write();
        self.0.has_rules.store(present.all().any(Realm::has_rules), Ordering::Release);
        *held = Arc::new(present);
    }

    fn now(&self) -> Arc<AccessSnapshot> {
        Arc::clone(&self.0.present.read())
    }

    /// Returns the decision of the client's realm, or `None` if no rules apply to the client.
    fn decide<T>(&self, identity: &Identity, ask: impl FnOnce(&Realm) -> Option<T>) -> Option<T> {
        if identity.is_operator || identity.grant.is_none() && !self.restricts_reading() {
            return None;
        }
        let present = self.0.present.read();
        if present.options.exempts_bridges && identity.is_bridge() {
            return None;
        }
        ask(present.realm_of(identity))
    }
}

/// # For the accounts
impl AccessGuard {
    /// Loads the accounts from their table, without reloading the files.
    pub(crate) fn set_accounts(&self, table: &Table) {
        let mut read_at = self.0.accounts_read_at.lock();
        *read_at = table.foreign_changes();
        let accounts = AccountSet::read(&table.entries(""));
        self.replace(AccessSnapshot::clone(&self.now()), Some(Arc::new(accounts)));
    }

    /// Returns true if another node has changed the table since the accounts were read.
    pub(crate) fn is_behind(&self, table: &Table) -> bool {
        *self.0.accounts_read_at.lock() != table.foreign_changes()
    }

    pub(crate) fn accounts(&self) -> Arc<AccountSet> {
        self.now().general.accounts.clone().unwrap_or_default()
    }

    /// Returns the users and rules in effect on listeners without their own files.
    pub(crate) fn in_force(&self) -> Realm {
        self.now().general.clone()
    }

    /// Returns the configured users and rules, whether or not they are in effect.
    pub(crate) fn configured(&self) -> Realm {
        self.now().configured.clone()
    }

    /// Returns true if the user has an account on any listener. Being named in an ACL does not count.
    pub(crate) fn has_account(&self, name: &str) -> bool {
        self.now().all().any(|realm| realm.knows(name))
    }

    /// Returns true if [`AccessOptions::users`] contains the user.
    pub(crate) fn lists_user(&self, name: &str) -> bool {
        self.now().general.users.contains_key(name)
    }

    pub(crate) fn exempts_bridges(&self) -> bool {
        self.now().options.exempts_bridges
    }

    /// Returns true if any program on this machine can administer the broker without logging in.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.now().trusts_loopback()
    }

    /// Returns true if there is a user, or an authority that can verify a login.
    pub(crate) fn can_authenticate(&self) -> bool {
        self.now().can_authenticate()
    }

    pub(crate) fn admits_anonymous(&self) -> bool {
        self.now().allows_anonymous(None, None)
    }

    /// Returns true if anonymous clients are rejected everywhere, including on listeners that have their own access
    /// files.
    pub(crate) fn rejects_anonymous_everywhere(&self) -> bool {
        let present = self.now();
        let mut realms = present.options.realms.keys().map(|listener| Some(listener.as_str())).chain([None]);
        realms.all(|listener| !present.allows_anonymous(listener, None))
    }

    /// Returns true if there is a user or an authority, or if anonymous clients are allowed.
    pub(crate) fn has_logins(&self) -> bool {
        let AccessSnapshot { options, general, realms, .. } = &*self.now();
        general.has_users() || !realms.is_empty() || !options.authorities.is_empty() || options.allow_anonymous
    }

    pub(crate) fn fingerprints(&self) -> Fingerprints {
        let present = self.now();
        let mut all = present.general.fingerprints.clone();
        for (listener, realm) in &present.realms {
            let files = realm.fingerprints.iter();
            all.extend(files.map(|(file, print)| (format!("{file} of the listener {listener}"), print.clone())));
        }
        all
    }
}

impl AccessSnapshot {
    fn read(options: AccessOptions) -> Result<Self, AccessError> {
        let general = Realm::read(&options.files)?.with_logins(&options);
        let read = |(name, files): (&String, &AccessFiles)| Ok((name.clone(), Realm::read(files)?));
        let realms = options.realms.iter().map(read).collect::<Result<_, _>>()?;
        Ok(Self { options, configured: general.clone(), general, realms })
    }

    fn all(&self) -> impl Iterator<Item = &Realm> {
        self.realms.values().chain([&self.general])
    }

    fn realm(&self, listener: &str) -> &Realm {
        self.realms.get(listener).unwrap_or(&self.general)
    }

    /// Returns the realm that a client logged in to, or the general realm if this node has no such listener.
    fn realm_of(&self, identity: &Identity) -> &Realm {
        listener_of(identity).map_or(&self.general, |listener| self.realm(listener))
    }

    fn loaded(&self) -> AccessFileCounts {
        let sum = |count: fn(&Realm) -> Option<usize>| self.all().filter_map(count).reduce(usize::saturating_add);
        AccessFileCounts { users: sum(Realm::users_in_files), rules: sum(Realm::acl_rules) }
    }

    /// Returns true if the broker has no way to distinguish its operator from other local programs.
    fn trusts_loopback(&self) -> bool {
        !self.can_authenticate() && self.allows_anonymous(None, None) && !self.options.has_operators_socket
    }

    fn can_authenticate(&self) -> bool {
        self.all().any(|realm| realm.has_users() || !realm.authorities.is_empty())
    }

    /// Returns true if a client that is not restricted by any rules may issue commands.
    fn may_issue_commands(&self, identity: &Identity, topic: &str) -> bool {
        let is_trusted_program = identity.is_local && identity.proven().is_none() && self.trusts_loopback();
        identity.is_operator || is_trusted_program || self.realm_of(identity).has_write_rule(identity, topic)
    }

    fn allows_anonymous(&self, listener: Option<&str>, by_listener: Option<bool>) -> bool {
        let in_general = self.options.allow_anonymous;
        let own = listener.and_then(|listener| self.options.realms.get(listener));
        let by_realm = own.map(|files| files.allows_anonymous(in_general));
        by_listener.or(by_realm).unwrap_or(in_general && !self.general.requires_login())
    }
}

impl Authenticator for AccessGuard {
    fn authenticate(&self, attempt: &AuthRequest<'_>) -> Result<Verification, ReasonCode> {
        let present = self.now();
        let realm = present.realm(attempt.listener);
        match attempt.username {
            Some(_) if attempt.is_certified => Ok(Verification::Proven),
            Some(username) if realm.requires_authentication(username) => match attempt.password {
                Some(password)
                    if realm.verify_password(username, password) && realm.admits(username, attempt.client_id) =>
                {
                    Ok(Verification::Proven)
                }
                _ => Err(ReasonCode::BAD_USER_NAME_OR_PASSWORD),
            },
            None if attempt.is_operator => Ok(Verification::Claimed),
            _ if present.allows_anonymous(Some(attempt.listener), attempt.allow_anonymous) => Ok(Verification::Claimed),
            _ => Err(ReasonCode::NOT_AUTHORIZED),
        }
    }

    fn consult<'a>(&'a self, node: &'a Node, attempt: &'a AuthRequest<'a>) -> Option<PendingDecision<'a>> {
        let present = self.now();
        let realm = present.realm(attempt.listener);
        let is_own = attempt.username.map_or(attempt.is_operator, |name| attempt.is_certified || realm.knows(name));
        if is_own || realm.authorities.is_empty() {
            return None;
        }
        Some(Box::pin(async move { present.realm(attempt.listener).ask_authorities(node, attempt).await }))
    }

    fn credential(&self, listener: &str, username: Option<&str>, password: &[u8]) -> Credential {
        let present = self.now();
        let realm = present.realm(listener);
        let guard = self.clone();
        let listener: Box<str> = listener.into();
        if let Some(name) = username
            && let Some(version) = realm.password_version(name)
        {
            let secret = realm.account_secret(name);
            let name: Box<str> = name.into();
            return Credential::with_secret(secret, move || {
                guard.now().realm(&listener).password_version(&name).as_ref() == Some(&version)
            });
        }
        if !realm.has_signed(password) {
            return Credential::default();
        }
        let token: Box<[u8]> = password.into();
        Credential::new(move || guard.now().realm(&listener).has_signed(&token))
    }

    fn is_realm(&self, listener: &str) -> bool {
        self.0.present.read().realms.contains_key(listener)
    }

    fn may_stay(&self, identity: &Identity) -> bool {
        let present = self.now();
        let realm = present.realm_of(identity);
        if let Some(grant) = identity.grant.as_ref().filter(|grant| grant.issuer != Issuer::Groups) {
            if grant.issuer == Issuer::Registry {
                return true; // the broker asks the registry as well
            }
            // Ignore the expiry here, so that the session still belongs to its user afterward.
            return realm.authorities.iter().any(|authority| authority.issuer() == grant.issuer)
                && !identity.proven().is_some_and(|user| realm.knows(user));
        }
        match (&identity.username, identity.verification) {
            _ if identity.is_certified || identity.is_operator => true,
            (Some(username), verification) if realm.requires_authentication(username) => {
                verification == Verification::Proven && realm.admits(username, &identity.client_id)
            }
            // A deleted user must not keep the name's permissions, even if the broker admits clients without a login.
            (Some(_), Verification::Proven) if realm.accounts.is_some() => false,
            _ => present.allows_anonymous(listener_of(identity), identity.allow_anonymous),
        }
    }

    fn may_take_over(&self, owner: &Identity, newcomer: &Identity) -> bool {
        let present = self.now();
        // If there are no users, no client can authenticate as a name that was originally verified by password.
        let is_unowned = !present.general.has_users() && !owner.is_certified && owner.grant.is_none();
        present.options.shares_sessions || is_unowned || owns_session(owner, newcomer) || !self.may_stay(owner)
    }

    fn knows_user(&self, name: &str) -> bool {
        self.now().all().any(|realm| realm.names(name))
    }

    fn guard(&self) -> Option<&AccessGuard> {
        Some(self)
    }

    fn is_slow(&self) -> bool {
        self.now().all().any(Realm::has_users)
    }

    fn credentials(&self, username: &str) -> Option<Credentials> {
        self.now().general.users.get(username).cloned()
    }

    fn offers_scram(&self) -> bool {
        !self.now().general.users.is_empty()
    }
}

impl Authorizer for AccessGuard {
    fn explain(&self, identity: &Identity, topic: &str, action: TopicAction) -> String {
        let is_ruled = action == TopicAction::Read || !is_sys(topic);
        let rule = self.now().realm_of(identity).explain(identity, &rule_topic(topic), action);
        match rule {
            Some(rule) if is_ruled => rule,
            None if is_ruled && !self.now().trusts_loopback() => {
                "commands require the operator socket or an ACL rule for $CONTROL/#".to_owned()
            }
            _ => OpenAuthorizer.explain(identity, topic, action),
        }
    }

    fn may_publish(&self, identity: &Identity, topic: &str, qos: QoS, retain: bool) -> bool {
        match self.decide(identity, |realm| realm.may_write(identity, &rule_topic(topic), qos as u8, retain)) {
            Some(may) => may && !is_sys(topic),
            None if Address::of(topic) == Address::Control => self.now().may_issue_commands(identity, topic),
            None => OpenAuthorizer.may_publish(identity, topic, qos, retain),
        }
    }

    fn may_subscribe(&self, identity: &Identity, filter: &str) -> ReadCoverage {
        self.decide(identity, |realm| realm.reading(identity, filter)).unwrap_or(ReadCoverage::All)
    }

    fn may_read(&self, identity: &Identity, topic: &str) -> bool {
        self.decide(identity, |realm| realm.may_read(identity, topic)).unwrap_or(true)
    }

    fn scope(&self, identity: &Identity, filter: &str) -> Option<Scope> {
        self.decide(identity, |realm| realm.scope(identity, filter))
    }

    fn restricts_reading(&self) -> bool {
        self.0.has_rules.load(Ordering::Acquire)
    }
}

/// Returns a client's listener if that listener has its own files.
fn listener_of(identity: &Identity) -> Option<&str> {
    identity.grant.as_ref()?.realm.as_deref()
}

#[cfg(test)]
mod tests;
