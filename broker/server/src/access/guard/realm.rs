//! The users and rules of a realm: either one listener, or all listeners without their own files.
//!
//! A client whose grant has rules is checked against those rules and the ACL file. For any other client, the dynamic
//! security roles apply first, followed by the ACL file. The topic checks return `None` if there are no rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use primer::Node;
use primer_access::{
    AccountSet, Acl, AclClient, AclLine, ClientPermissions, DynamicSecurity, Passwords, ReadCoverage, acl::Access,
    fingerprint, limits::FILE_BYTES_MAX,
};
use primer_mqtt::{ReasonCode, auth::scram::Credentials};

use super::{AccessError, AccessFiles, AccessOptions};
use crate::access::{AuthDecision, AuthRequest, Authority, Identity, Scope, SecretRef, TopicAction};

/// File fingerprints, keyed by display name. `None` means that the file is not configured.
pub(crate) type Fingerprints = BTreeMap<String, Option<String>>;

const PASSWORD_FILE: &str = "password file";
const ACL_FILE: &str = "ACL file";

/// The users and rules in effect. Each has a single source: either the files or the accounts.
#[derive(Debug, Clone)]
pub(crate) struct Realm {
    /// File that the users come from, or `None` if they come from the accounts.
    pub(crate) users_file: Option<PathBuf>,
    /// File that the rules come from, or `None` if they come from the accounts.
    pub(crate) rules_file: Option<PathBuf>,
    acl_file: Option<PathBuf>,
    pub(super) fingerprints: Fingerprints,
    pub(crate) passwords: Option<Arc<Passwords>>,
    pub(crate) acl: Option<Arc<Acl>>,
    /// Dynamic security file as a source of users.
    security: Option<Arc<DynamicSecurity>>,
    /// The same file as a source of rules.
    pub(crate) roles: Option<Arc<DynamicSecurity>>,
    /// The cluster's users and rules. `None` until the first accounts command, and for a listener's own realm.
    pub(super) accounts: Option<Arc<AccountSet>>,
    pub(super) users: BTreeMap<Box<str>, Credentials>,
    pub(crate) authorities: Vec<Arc<dyn Authority>>,
}

impl Realm {
    pub(super) fn read(files: &AccessFiles) -> Result<Self, AccessError> {
        let passwords = files.password_file.as_deref().map(read_passwords).transpose()?;
        let acl = files.acl_file.as_deref().map(read_acl).transpose()?;
        let security = files.dynamic_security_file.as_deref().map(read_security).transpose()?;
        let (passwords, passwords_fingerprint) = passwords.unzip();
        let (acl, acl_fingerprint) = acl.unzip();
        let (security, security_fingerprint) = security.unzip();
        let fingerprints = [
            (PASSWORD_FILE, passwords_fingerprint),
            (ACL_FILE, acl_fingerprint),
            ("dynamic security file", security_fingerprint),
        ];
        Ok(Self {
            users_file: files.dynamic_security_file.clone().or_else(|| files.password_file.clone()),
            rules_file: files.dynamic_security_file.clone().or_else(|| files.acl_file.clone()),
            fingerprints: fingerprints.map(|(name, fingerprint)| (name.to_owned(), fingerprint)).into(),
            passwords,
            acl_file: files.acl_file.clone(),
            acl,
            roles: security.clone(),
            security,
            accounts: None,
            users: BTreeMap::new(),
            authorities: Vec::new(),
        })
    }

    /// Replaces the files with the accounts wherever the cluster requires a login or a rule. A file on a single node
    /// can then never grant access that the cluster has revoked.
    pub(super) fn with_accounts(mut self, accounts: Option<Arc<AccountSet>>) -> Self {
        let Some(accounts) = accounts else { return self };
        if accounts.requires_login || self.users_file.is_none() {
            self.passwords = Some(Arc::clone(&accounts.users));
            self.security = None;
            self.users_file = None;
            self.fingerprints.insert(PASSWORD_FILE.to_owned(), None);
        }
        if accounts.requires_rule {
            self.acl = Some(Arc::clone(&accounts.acl));
            self.roles = None;
            self.rules_file = None;
            self.fingerprints.insert(ACL_FILE.to_owned(), None);
        }
        Self { accounts: Some(accounts), ..self }
    }

    /// Adds the users and authorities that don't come from a file.
    pub(super) fn with_logins(self, options: &AccessOptions) -> Self {
        let listed = options.users.iter().map(|(name, credentials)| (name.as_str().into(), credentials.clone()));
        Self { users: listed.collect(), authorities: options.authorities.clone(), ..self }
    }

    pub(super) fn users_in_files(&self) -> Option<usize> {
        self.users_file.as_ref()?;
        let with_passwords = self.passwords.as_ref().map(|file| file.users().len());
        with_passwords
            .into_iter()
            .chain(self.security.as_deref().map(DynamicSecurity::users))
            .reduce(usize::saturating_add)
    }

    /// Returns the sorted user names, excluding those in a dynamic security file.
    pub(crate) fn user_names(&self) -> Vec<String> {
        let with_hashes = self.passwords.iter().flat_map(|all| all.users()).map(|(name, _)| name);
        let names: BTreeSet<&str> = with_hashes.chain(self.users.keys().map(|name| &**name)).collect();
        names.into_iter().map(str::to_owned).collect()
    }

    pub(super) fn acl_rules(&self) -> Option<usize> {
        self.rules_file.as_ref().and(self.acl.as_deref()).map(Acl::rules)
    }

    pub(crate) const fn has_rules(&self) -> bool {
        self.acl.is_some() || self.roles.is_some()
    }

    /// Returns true if there are users, so that a user name can be verified.
    pub(super) fn has_users(&self) -> bool {
        self.has_configured_users() || self.passwords.as_ref().is_some_and(|users| users.users().len() > 0)
    }

    pub(super) fn has_configured_logins(&self) -> bool {
        self.has_configured_users() || !self.authorities.is_empty()
    }

    /// Returns true if a command has made login mandatory.
    pub(super) fn requires_login(&self) -> bool {
        self.accounts.as_ref().is_some_and(|accounts| accounts.requires_login)
    }

    /// Returns true if a user name must be authenticated. Creating the first account must not lock out an open broker's
    /// clients that send other names.
    pub(super) fn requires_authentication(&self, username: &str) -> bool {
        self.has_configured_logins() || self.requires_login() || self.knows(username)
    }

    /// Returns true if the user exists, regardless of the password.
    pub(crate) fn knows(&self, username: &str) -> bool {
        self.users.contains_key(username)
            || self.passwords.as_ref().is_some_and(|file| file.knows(username))
            || self.dynamic_security_for(username).is_some()
    }

    /// Returns true if the user exists or has ACL rules.
    pub(super) fn names(&self, username: &str) -> bool {
        self.knows(username) || self.acl.as_ref().is_some_and(|acl| acl.names_user(username))
    }

    /// Returns true if the user exists, is not disabled, and may use the client identifier.
    pub(super) fn admits(&self, username: &str, client_id: &str) -> bool {
        self.dynamic_security_for(username)
            .map_or_else(|| self.knows(username), |file| file.admits(username, client_id))
    }

    pub(super) fn verify_password(&self, username: &str, password: &[u8]) -> bool {
        // Run every check for every name, so that timing doesn't reveal which names exist.
        let by_passwords = self.passwords.as_ref().is_some_and(|file| file.verify(username, password));
        let by_security = self.security.as_ref().is_some_and(|file| file.verify(username, password));
        let listed = self.users.get(username);
        let by_list =
            listed.or_else(|| self.users.values().next()).is_some_and(|credentials| credentials.verify(password));
        match (listed, self.dynamic_security_for(username)) {
            (Some(_), _) => by_list,
            (None, Some(_)) => by_security,
            (None, None) => by_passwords,
        }
    }

    /// Returns a string that changes whenever the user's password does, or `None` for an unknown user.
    pub(super) fn password_version(&self, username: &str) -> Option<String> {
        if let Some(listed) = self.users.get(username) {
            return Some(fingerprint(format!("{:?}", listed.stored_key).as_bytes()));
        }
        let hash = match self.dynamic_security_for(username) {
            Some(file) => file.hash_of(username),
            None => self.passwords.as_ref()?.hash_of(username),
        };
        Some(fingerprint(hash?.to_string().as_bytes()))
    }

    /// Returns a reference to the password of a user that is managed with `primer user`.
    ///
    /// Configured users have none, because the same password may be salted differently on each node and at each start.
    pub(super) fn account_secret(&self, username: &str) -> Option<SecretRef> {
        let is_configured = self.users_file.is_some() || self.users.contains_key(username);
        let hash = self.accounts.as_ref().filter(|_| !is_configured)?.users.hash_of(username)?;
        let key = primer_access::accounts::user_key(username);
        Some(SecretRef::new(crate::access::ACCOUNTS_TABLE, &key, hash.to_string().as_bytes()))
    }

    pub(super) fn has_signed(&self, password: &[u8]) -> bool {
        self.authorities.iter().any(|authority| authority.has_signed(password))
    }

    /// Returns true if an accounts rule allows the client to publish, whether or not the cluster requires rules.
    pub(super) fn has_write_rule(&self, identity: &Identity, topic: &str) -> bool {
        self.accounts.as_ref().is_some_and(|accounts| accounts.acl.may_write(client(identity), topic))
    }

    /// Returns the rules that apply to a client, each with its source.
    pub(crate) fn rules_for(&self, identity: &Identity) -> Vec<String> {
        self.acl.iter().flat_map(|acl| acl.lines_for(client(identity))).map(|line| self.cite(line)).collect()
    }

    /// Returns the rule that grants or denies the client access to all of `topic`, with its source.
    pub(crate) fn covering_rule(&self, identity: &Identity, access: Access, topic: &str) -> Option<String> {
        Some(self.cite(self.acl.as_ref()?.covering_line(client(identity), access, topic)?))
    }

    fn cite(&self, line: &AclLine) -> String {
        match (&line.in_file, &self.acl_file) {
            (Some((number, text)), Some(path)) => format!("{}, line {number}: {text}", path.display()),
            _ => format!("ACL rule: {}", line.rule),
        }
    }

    pub(super) async fn ask_authorities(&self, node: &Node, attempt: &AuthRequest<'_>) -> AuthDecision {
        let mut pending = None;
        for authority in &self.authorities {
            match authority.ask(node, attempt).await {
                AuthDecision::NotMine(denial) => pending = pending.or(denial),
                AuthDecision::Yes { user: Some(user), .. } if self.knows(&user) => {
                    return AuthDecision::No((ReasonCode::NOT_AUTHORIZED, "this user must log in with a password"));
                }
                decision => return decision,
            }
        }
        AuthDecision::NotMine(pending)
    }

    pub(super) fn may_write(&self, identity: &Identity, topic: &str, qos: u8, retain: bool) -> Option<bool> {
        let by_acl = || match self.permissions(identity) {
            Some(permissions) => permissions.may_write(topic, qos, retain),
            None => Some(self.acl.as_ref()?.may_write(client(identity), topic)),
        };
        let Some(roles) = self.roles_for(identity) else { return by_acl() };
        roles.may_write(client(identity), topic).or_else(by_acl).or(Some(false))
    }

    pub(super) fn may_read(&self, identity: &Identity, topic: &str) -> Option<bool> {
        let by_acl = || match self.permissions(identity) {
            Some(permissions) => permissions.may_read(topic),
            None => Some(self.acl.as_ref()?.may_read(client(identity), topic)),
        };
        let Some(roles) = self.roles_for(identity) else { return by_acl() };
        roles.may_read(client(identity), topic).or_else(by_acl).or(Some(false))
    }

    pub(super) fn reading(&self, identity: &Identity, filter: &str) -> Option<ReadCoverage> {
        let by_acl = || match self.permissions(identity) {
            Some(permissions) => permissions.reading(filter),
            None => Some(self.acl.as_ref()?.reading(client(identity), filter)),
        };
        let Some(roles) = self.roles_for(identity) else { return by_acl() };
        // The roles may still deny individual topics of a subscription that the ACL file allows.
        let deferred = || Some(by_acl()?.min(ReadCoverage::Some));
        roles.reading(client(identity), filter).or_else(deferred).or(Some(ReadCoverage::None))
    }

    pub(super) fn scope(&self, identity: &Identity, filter: &str) -> Option<Scope> {
        match self.permissions(identity) {
            _ if self.roles_for(identity).is_some() => None,
            Some(permissions) => permissions.scope(filter),
            None => Some(self.acl.as_ref()?.scope(client(identity), filter)),
        }
    }

    /// Returns the rule behind a denial, or `None` if there are no rules.
    pub(super) fn explain(&self, identity: &Identity, topic: &str, action: TopicAction) -> Option<String> {
        if let Some(rule) =
            self.permissions(identity).and_then(|permissions| permissions.explain(topic, action == TopicAction::Write))
        {
            return Some(rule);
        }
        let who = identity.proven().map_or_else(|| "anonymous clients".to_owned(), |user| format!("user {user:?}"));
        let who = match identity.grant.as_ref().filter(|grant| !grant.groups.is_empty()) {
            Some(grant) => format!("{who} (groups: {})", grant.groups.join(", ").escape_debug()),
            None => who,
        };
        let verb = if action == TopicAction::Read { "read" } else { "write" };
        if let Some(path) = self.roles.as_ref().and(self.rules_file.as_ref()) {
            return Some(format!("no role in {} allows {who} to {verb} this topic", path.display()));
        }
        self.acl.as_ref()?;
        Some(self.covering_rule(identity, Access::Deny, topic).unwrap_or_else(|| match &self.rules_file {
            Some(path) => format!("no rule in {} allows {who} to {verb} this topic", path.display()),
            None => format!("no ACL rule allows {who} to {verb} this topic"),
        }))
    }

    fn has_configured_users(&self) -> bool {
        self.users_file.is_some() || !self.users.is_empty()
    }

    /// Returns the dynamic security file if it defines the user.
    fn dynamic_security_for(&self, username: &str) -> Option<&DynamicSecurity> {
        self.security.as_deref().filter(|file| file.knows(username))
    }

    /// Returns the dynamic security file, unless the client's grant carries its own permissions.
    fn roles_for(&self, identity: &Identity) -> Option<&DynamicSecurity> {
        let has_own = identity.grant.as_ref().is_some_and(|grant| grant.is_superuser || grant.restricts());
        self.roles.as_deref().filter(|_| !has_own)
    }

    fn permissions<'r>(&'r self, identity: &'r Identity) -> Option<ClientPermissions<'r>> {
        Some(ClientPermissions { acl: self.acl.as_deref(), client: client(identity), grant: identity.grant.as_ref()? })
    }
}

/// Converts an identity to an ACL client. An unverified user name is treated as absent.
fn client(identity: &Identity) -> AclClient<'_> {
    let groups = identity.grant.as_ref().map_or(&[][..], |grant| &grant.groups);
    AclClient { client_id: &identity.client_id, username: identity.proven(), groups }
}

/// A file's parsed content and its fingerprint.
type Parsed<T> = (Arc<T>, String);

fn read_passwords(path: &Path) -> Result<Parsed<Passwords>, AccessError> {
    let (file, is_public) = read(path)?;
    if is_public {
        let hint = "run `chmod 0600` on the file, or `chmod 0640` if it belongs to the broker's group";
        tracing::warn!(path = %path.display(), hint, "password file is world-readable");
    }
    let content = Passwords::parse(&file).map_err(|source| AccessError::Passwords { path: path.to_owned(), source })?;
    Ok((Arc::new(content), fingerprint(&file)))
}

fn read_acl(path: &Path) -> Result<Parsed<Acl>, AccessError> {
    let (file, _) = read(path)?;
    let content = Acl::parse(&file).map_err(|source| AccessError::Acl { path: path.to_owned(), source })?;
    Ok((Arc::new(content), fingerprint(&file)))
}

fn read_security(path: &Path) -> Result<Parsed<DynamicSecurity>, AccessError> {
    let (file, _) = read(path)?;
    let content = DynamicSecurity::parse(&file)
        .map_err(|source| AccessError::DynamicSecurity { path: path.to_owned(), source })?;
    Ok((Arc::new(content), fingerprint(&file)))
}

/// Reads a file, up to one byte beyond the size limit. Returns its contents and whether it is world-readable.
pub(super) fn read(path: &Path) -> Result<(Vec<u8>, bool), AccessError> {
    use std::os::unix::fs::{FileTypeExt, PermissionsExt};
    let failed = |source| AccessError::Read { path: path.to_owned(), source };
    let kind = std::fs::metadata(path).map_err(failed)?.file_type();
    if kind.is_fifo() || kind.is_socket() {
        return Err(failed(io::Error::other("not a regular file"))); // reading a pipe would block
    }
    let file = File::open(path).map_err(failed)?;
    let is_public = file.metadata().map_err(failed)?.permissions().mode() & 0o004 != 0;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(failed)?;
    Ok((bytes, is_public))
}
