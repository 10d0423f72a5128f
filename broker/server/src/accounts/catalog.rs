//! Exposes users, ACL rules and requirements as definitions that can be managed from a file.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use primer::frontend::{
    definitions::{
        Catalog, CatalogChanges, CatalogFuture, DefinitionAuthor, DefinitionKey, DefinitionKind, Definitions,
        parse_definition,
    },
    system,
};
use primer_access::{
    AclRule, AclSubject, Hash, HashAlgorithm, Permissions,
    accounts::{PRESENT, REQUIRE_LOGIN, REQUIRE_RULE, user_key},
    passwords,
};
use primer_diagnostic::{Context, Diagnostic};
use serde_json::{Value, json};

use super::{TABLE, apply, apply_cluster_changes, markers};
use crate::{
    access::AccessGuard,
    commands::access::Requirement,
    limits::{MANAGED_RULES_MAX, MANAGED_USERS_MAX, USER_NAME_BYTES_MAX},
    session::hub::Hub,
};

const PASSWORD: &str = "password";
const PASSWORD_HASH: &str = "password_hash";

/// One catalog covers all four kinds, so that a rule can move from a user to a group without a gap.
pub(crate) struct AccountCatalog {
    pub(crate) hub: Arc<Hub>,
    pub(crate) guard: AccessGuard,
}

/// Returns the definition that contains a rule.
pub(crate) fn rule_definition_key(rule: &AclRule) -> DefinitionKey {
    let name = rule.name.as_deref().unwrap_or_default();
    match rule.who {
        AclSubject::User => DefinitionKind::User.key(name),
        AclSubject::Group => DefinitionKind::Group.key(name),
        AclSubject::Anonymous | AclSubject::Everybody => DefinitionKind::Acl.key(rule.who.name()),
    }
}

pub(crate) fn requirement_definition_key(requirement: Requirement) -> DefinitionKey {
    DefinitionKind::Requirement.key(match requirement {
        Requirement::Login => "login",
        Requirement::Rule => "acl",
    })
}

/// Rejects a change to users or rules that would have no effect because this node reads them from mosquitto-style
/// files.
pub(crate) fn check_source(guard: &AccessGuard, requirement: Requirement) -> Result<(), Diagnostic> {
    let realm = guard.in_force();
    let (file, what) = match requirement {
        Requirement::Login => (realm.users_file, "users"),
        Requirement::Rule => (realm.rules_file, "ACL rules"),
    };
    let Some(file) = file else { return Ok(()) };
    Err(Diagnostic::new(format!("cannot change {what} because this node loads them from {}", file.display()))
        .with_hint("edit the file and run `primer reload`, or import it with `primer acl import`"))
}

pub(crate) fn check_username(name: &str) -> Result<(), Diagnostic> {
    if passwords::is_name(name) && name.len() <= USER_NAME_BYTES_MAX {
        return Ok(());
    }
    Err(Diagnostic::new(format!("invalid username {name:?}")).with_hint(format!(
        "a username must be 1 to {USER_NAME_BYTES_MAX} bytes long, must not contain colons or control characters, and \
         must not start with # or start or end with a space"
    )))
}

/// Checks the total numbers of users and ACL rules.
pub(crate) fn check_limits(users: usize, rules: usize) -> Result<(), Diagnostic> {
    if users > MANAGED_USERS_MAX {
        return Err(Diagnostic::new(format!("user limit reached ({MANAGED_USERS_MAX})"))
            .with_hint("register devices with `primer device create ID` instead of creating a user for each"));
    }
    if rules > MANAGED_RULES_MAX {
        return Err(Diagnostic::new(format!("ACL rule limit reached ({MANAGED_RULES_MAX})"))
            .with_hint("replace per-user rules with a single rule that uses the %u placeholder"));
    }
    Ok(())
}

/// Hashes a password with a random salt. Takes tens of milliseconds.
pub(crate) fn hash_password(password: &str) -> Result<Hash, Diagnostic> {
    let mut salt = vec![0; HashAlgorithm::DEFAULT.salt_bytes()];
    system::fill_secret(&mut salt).map_err(|_| "failed to get random bytes from the operating system")?;
    Hash::new(HashAlgorithm::DEFAULT, password.as_bytes(), &salt).context("failed to hash password")
}

/// Returns the rules in the definition of a user, a group, everybody or anonymous clients.
fn rules_of(key: &DefinitionKey, value: &Value) -> Result<Vec<AclRule>, Diagnostic> {
    let (who, name) = match (key.kind, key.name.as_str()) {
        (DefinitionKind::User, name) => (AclSubject::User, Some(name)),
        (DefinitionKind::Group, name) => (AclSubject::Group, Some(name)),
        (_, "everybody") => (AclSubject::Everybody, None),
        (_, "anonymous") => (AclSubject::Anonymous, None),
        _ => return Err("name must be `everybody` or `anonymous`".into()),
    };
    let mut value = value.clone();
    if let Some(fields) = value.as_object_mut().filter(|_| who == AclSubject::User) {
        fields.retain(|name, _| name != PASSWORD && name != PASSWORD_HASH);
    }
    parse_definition::<Permissions>(&value)?.rules(who, name).map_err(|error| error.to_string().into())
}

/// Returns a user's password hash. The stored hash is kept if it matches, or if the definition sets no password.
fn resolve_hash(wanted: &Value, stored: Option<&Value>) -> Result<Option<Hash>, Diagnostic> {
    let stored = stored.and_then(|stored| Hash::parse(stored[PASSWORD_HASH].as_str()?).ok());
    match (&wanted[PASSWORD], &wanted[PASSWORD_HASH]) {
        (Value::Null, Value::Null) => Ok(stored),
        (Value::Null, Value::String(hash)) => Hash::parse(hash).context("invalid `password_hash`").map(Some),
        (Value::String(password), Value::Null) if !password.is_empty() => {
            stored.filter(|hash| hash.verify(password.as_bytes())).map_or_else(|| hash_password(password), Ok).map(Some)
        }
        _ => Err("specify either `password` or `password_hash`, as a non-empty string".into()),
    }
}

/// Returns the table entries that store a definition.
fn table_entries_for(key: &DefinitionKey, value: Option<&Value>) -> Result<BTreeMap<String, String>, Diagnostic> {
    let Some(value) = value else { return Ok(BTreeMap::new()) };
    if key.kind == DefinitionKind::Requirement {
        let entry = if *key == requirement_definition_key(Requirement::Login) { REQUIRE_LOGIN } else { REQUIRE_RULE };
        return Ok((*value == true).then(|| (entry.to_owned(), PRESENT.to_owned())).into_iter().collect());
    }
    let rules = rules_of(key, value)?.into_iter().map(|rule| (rule.key(), PRESENT.to_owned()));
    let hash = value[PASSWORD_HASH].as_str().map(|hash| (user_key(&key.name), hash.to_owned()));
    Ok(rules.chain(hash).collect())
}

impl AccountCatalog {
    /// Returns the table entries to set or remove, in the order in which other nodes should see them.
    fn edits(&self, changes: &CatalogChanges) -> Result<Vec<(String, Option<String>)>, Diagnostic> {
        let stored = self.list();
        let mut edits = Vec::new();
        for (key, value) in changes {
            let before = table_entries_for(key, stored.get(key))?;
            let after = table_entries_for(key, value.as_ref())?;
            for entry in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
                if before.get(entry) != after.get(entry) {
                    edits.push((entry.clone(), after.get(entry).cloned()));
                }
            }
        }
        // Apply additions before removals, and start enforcement last, so that no node temporarily denies something
        // that both the old and new definitions allow.
        let is_requirement = |entry: &str| [REQUIRE_LOGIN, REQUIRE_RULE].contains(&entry);
        edits.sort_by_key(|(entry, value)| (value.is_none() != is_requirement(entry), is_requirement(entry)));
        Ok(edits)
    }
}

impl Catalog for AccountCatalog {
    fn kinds(&self) -> &'static [DefinitionKind] {
        &[DefinitionKind::Requirement, DefinitionKind::User, DefinitionKind::Group, DefinitionKind::Acl]
    }

    fn list(&self) -> Definitions {
        apply_cluster_changes(&self.hub);
        let accounts = self.guard.accounts();
        let mut rules: BTreeMap<DefinitionKey, Vec<AclRule>> = BTreeMap::new();
        accounts.rules().for_each(|rule| rules.entry(rule_definition_key(rule)).or_default().push(rule.clone()));
        let mut all: Definitions =
            rules.into_iter().map(|(key, subject_rules)| (key, json!(Permissions::of(&subject_rules)))).collect();
        for (name, hash) in accounts.users.users() {
            all.entry(DefinitionKind::User.key(name)).or_default()[PASSWORD_HASH] = hash.to_string().into();
        }
        all.insert(requirement_definition_key(Requirement::Login), accounts.requires_login.into());
        all.insert(requirement_definition_key(Requirement::Rule), accounts.requires_rule.into());
        all
    }

    fn resolve(
        &self,
        key: &DefinitionKey,
        wanted: &Value,
        stored: Option<&Value>,
        author: DefinitionAuthor,
    ) -> Result<Value, Diagnostic> {
        // The configuration is checked against itself, because a reload may be removing the mosquitto-style files.
        let check_source =
            |what| if author == DefinitionAuthor::Client { check_source(&self.guard, what) } else { Ok(()) };
        if key.kind == DefinitionKind::Requirement {
            let requirement = [Requirement::Login, Requirement::Rule]
                .into_iter()
                .find(|candidate| requirement_definition_key(*candidate) == *key);
            let requirement = requirement.ok_or("name must be `login` or `acl`")?;
            if stored != Some(wanted) {
                check_source(requirement)?;
            }
            return wanted.as_bool().map(Value::from).ok_or_else(|| "must be true or false".into());
        }
        let rules = rules_of(key, wanted)?;
        if !rules.is_empty() {
            check_source(Requirement::Rule)?;
        }
        let mut value = json!(Permissions::of(&rules));
        if let Some(hash) = resolve_hash(wanted, stored)? {
            check_username(&key.name)?;
            check_source(Requirement::Login)?;
            if self.guard.lists_user(&key.name) && author == DefinitionAuthor::Client {
                return Err(
                    Diagnostic::new("user is already defined in `access.users`").with_hint("remove one of them")
                );
            }
            value[PASSWORD_HASH] = hash.to_string().into();
        } else if rules.is_empty() {
            return Err(Diagnostic::new("must contain a password or at least one permission")
                .with_hint("set `password`, `permissions`, `read`, `write`, `readwrite` or `deny`"));
        }
        Ok(value)
    }

    fn check(&self, changes: &CatalogChanges) -> Result<(), Diagnostic> {
        let table = self.hub.plane.node.shared_table(TABLE);
        let mut entries = BTreeSet::from_iter(table.entries("").into_iter().map(|(entry, _)| entry));
        for (entry, value) in self.edits(changes)? {
            let value = value.as_deref().map(str::as_bytes);
            table.check(&entry, value).with_context(|| format!("cannot store \"{entry:.60}\""))?;
            if value.is_some() {
                entries.insert(entry)
            } else {
                entries.remove(&entry)
            };
        }
        let count = |prefix| entries.iter().filter(|entry| entry.starts_with(prefix)).count();
        check_limits(count(primer_access::accounts::USER), count(primer_access::accounts::RULE))
    }

    fn store(&self, changes: &CatalogChanges) -> Result<(), Diagnostic> {
        let table = self.hub.plane.node.shared_table(TABLE);
        let set =
            |(entry, value): &(String, Option<String>)| table.set(entry, value.as_deref().map(str::as_bytes)).map(drop);
        let stored = self.edits(changes)?.iter().try_for_each(set);
        apply(&self.hub, &self.guard);
        stored.context("failed to store access settings")
    }

    fn flush<'c>(&'c self, _: &'c CatalogChanges) -> CatalogFuture<'c> {
        Box::pin(async {
            markers::saved(&self.hub).await;
            Ok(())
        })
    }
}
