//! Handlers for the user and ACL commands. A change is acknowledged once it is durable and in effect on every reachable
//! node.

use std::{path::Path, sync::Arc};

use primer::frontend::{
    cluster::Call,
    command::{self, CommandError, CommandRouter},
    definitions::{DefinitionFiles, DefinitionKind},
    system,
};
use primer_access::{
    Hash,
    accounts::{PRESENT, REQUIRE_LOGIN, REQUIRE_RULE, user_key},
    acl::Access,
};
use primer_core::address::CONTROL;
use primer_diagnostic::{Context as _, Diagnostic};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::effective_rights;
use crate::{
    access::AccessGuard,
    accounts::{TABLE, apply, apply_cluster_changes, catalog, markers, new_node},
    commands::access::{
        AccessChanged, AccountList, AclRule, AclSubject, AddAclRule, CreateUser, DeleteUser, EffectivePermissions,
        GetAccess, GetPermissions, HANDLER, ImportFiles, Preset, RemoveAclRule, Requirement, SetPassword,
        SetPermissions, SetRequirement,
    },
    lifecycle::user_removal,
    session::hub::Hub,
};

const RULES_ARE_OFF: &str =
    "ACL rules are not enforced yet, so all clients can access all topics (hint: run `primer acl require on`)";

/// Context for one command.
struct AccountsContext {
    hub: Arc<Hub>,
    guard: AccessGuard,
}

/// Asks a node to apply and persist the table as soon as an entry has the given value.
#[derive(Clone, Serialize, Deserialize)]
struct AwaitEntry {
    key: String,
    value: Option<String>,
}

impl Call for AwaitEntry {
    const CHANNEL: &'static str = "$cluster/access/await";
    type State = Hub;
    type Reply = ();

    async fn answer(self, hub: &Arc<Hub>) -> Option<Self::Reply> {
        timeout(primer::limits::CALL_TIMEOUT, await_entry(hub, &self)).await.ok()?.ok()
    }
}

/// Registers the commands, unless the host program supplies its own authenticator.
pub(crate) fn serve(hub: &Arc<Hub>) {
    new_node::serve(hub);
    let Some(guard) = hub.access.authenticator.guard().cloned() else { return };
    let backend = hub.plane.node.backend();
    // Opening the table shares it with the cluster.
    let _ = backend.find_shared_table(TABLE);
    backend.channels().serve_call::<AwaitEntry>(hub);
    let weak = Arc::downgrade(hub);
    let context = move || Some(AccountsContext { hub: weak.upgrade()?, guard: guard.clone() });
    let router = CommandRouter::new(context)
        .on(get_access)
        .on(get_permissions)
        .on(import_files)
        .on(create_user)
        .on(set_password)
        .on(set_permissions)
        .on(delete_user)
        .on(add_rule)
        .on(remove_rule)
        .on(set_requirement);
    backend.set_commands(HANDLER, Arc::new(router));
}

async fn await_entry(hub: &Arc<Hub>, AwaitEntry { key, value }: &AwaitEntry) -> Result<(), CommandError> {
    let table = hub.plane.node.shared_table(TABLE);
    let mut changes = table.watch(key);
    while table.get(key).as_deref() != value.as_deref().map(str::as_bytes) {
        changes.next().await;
    }
    apply_cluster_changes(hub);
    user_removal::finish(hub).await;
    command::stored(&hub.plane.node).await?;
    markers::saved(hub).await;
    Ok(())
}

/// A table entry's key and its new value.
type AccountEntry = (String, Option<String>);

impl AccountsContext {
    /// Sets or removes entries on all nodes, in order.
    async fn change(
        &self,
        mut entries: Vec<AccountEntry>,
        warning: Option<String>,
    ) -> Result<AccessChanged, CommandError> {
        let node = &self.hub.plane.node;
        let table = node.shared_table(TABLE);
        for (key, value) in &entries {
            table
                .check(key, value.as_deref().map(str::as_bytes))
                .with_context(|| format!("cannot store \"{key:.60}\""))?;
        }
        for (key, value) in &entries {
            table.set(key, value.as_deref().map(str::as_bytes)).context("failed to store access settings")?;
        }
        apply(&self.hub, &self.guard);
        user_removal::finish(&self.hub).await;
        command::stored(node).await?;
        markers::saved(&self.hub).await;
        // Nodes delete their own discard requests, so they can't wait for one to appear.
        entries.retain(|(key, _)| !key.starts_with(user_removal::PREFIX));
        let missing = match entries.pop() {
            Some((key, value)) => node.backend().call_after_changes(&AwaitEntry { key, value }).await.missing,
            None => Vec::new(),
        };
        Ok(AccessChanged { missing, is_durable: node.backend().storage().is_some(), warning })
    }

    fn check_source(&self, requirement: Requirement) -> Result<(), CommandError> {
        Ok(catalog::check_source(&self.guard, requirement)?)
    }

    fn files(&self) -> DefinitionFiles<'_> {
        self.hub.plane.node.backend().definition_files()
    }

    fn check_user_source(&self, name: &str) -> Result<(), CommandError> {
        if self.guard.lists_user(name) {
            return Err(CommandError::exists(format!("user {name:?} is defined in the configuration"))
                .with_hint("edit `access.users` instead"));
        }
        self.check_source(Requirement::Login)
    }

    fn check_user_exists(&self, name: &str) -> Result<(), CommandError> {
        self.check_user_source(name)?;
        if self.guard.accounts().users.knows(name) {
            return Ok(());
        }
        Err(user_not_found(name))
    }

    /// Returns the rules that grant access to one user by name.
    fn user_grant_rules(&self, name: &str) -> Vec<AclRule> {
        let is_for_user = |rule: &&AclRule| rule.who == AclSubject::User && rule.name.as_deref() == Some(name);
        self.guard.accounts().rules().filter(is_for_user).filter(|rule| rule.access != Access::Deny).cloned().collect()
    }

    fn is_last_administrator(&self, name: &str) -> bool {
        let access = &self.hub.access;
        let is_administrator =
            |user: &str| effective_rights::is_administrator(access, &effective_rights::identity(access, Some(user)));
        is_administrator(name)
            && !self.guard.in_force().user_names().iter().any(|other| other != name && is_administrator(other))
    }

    fn check_capacity(&self, new_users: usize, new_rules: usize) -> Result<(), Diagnostic> {
        let accounts = self.guard.accounts();
        catalog::check_limits(accounts.users.users().len() + new_users, accounts.acl.rules() + new_rules)
    }

    /// Returns the reason why a rule has no effect, if any.
    fn no_effect_reason(&self, rule: &AclRule) -> Option<String> {
        let accounts = self.guard.accounts();
        if let Some(other) = accounts.overriding(rule) {
            return Some(format!("rule has no effect because another rule overrides it: {other}"));
        }
        if !accounts.requires_rule && !rule.topic.starts_with(CONTROL) {
            return Some(RULES_ARE_OFF.to_owned());
        }
        let is_device =
            |name| self.hub.access.devices.service().is_some_and(|service| service.login_for_device(name).is_some());
        match (rule.who, rule.name.as_deref()) {
            (AclSubject::Anonymous, _) if !self.guard.admits_anonymous() => {
                Some("anonymous clients can only connect to listeners with `allow_anonymous = true`".to_owned())
            }
            (AclSubject::User, Some(name)) if name.starts_with("bridge/") => self
                .guard
                .exempts_bridges()
                .then(|| "ACL rules do not apply to bridges unless `access.restrict_bridges` is enabled".to_owned()),
            (AclSubject::User, Some(name)) if !self.guard.in_force().knows(name) && !is_device(name) => {
                Some(format!("user or device {name:?} does not exist yet"))
            }
            _ => None,
        }
    }
}

fn user_not_found(name: &str) -> CommandError {
    CommandError::not_found(format!("user {name:?} not found")).with_hint("run `primer user ls` to list users")
}

fn present(key: impl Into<String>) -> AccountEntry {
    (key.into(), Some(PRESENT.to_owned()))
}

async fn get_access(
    AccountsContext { hub, guard }: AccountsContext,
    _: GetAccess,
) -> Result<AccountList, CommandError> {
    let accounts = guard.accounts();
    let realm = guard.in_force();
    let acl = realm.acl.as_ref().unwrap_or(&accounts.acl);
    let shown = |file: &Path| file.display().to_string();
    Ok(AccountList {
        users: realm.user_names(),
        rules: acl.lines().iter().map(|line| line.rule.clone()).collect(),
        requires_login: accounts.requires_login,
        requires_rule: accounts.requires_rule,
        admits_anonymous: guard.admits_anonymous(),
        users_file: realm.users_file.as_deref().map(shown),
        rules_file: realm.rules_file.as_deref().map(shown),
        exceptions: effective_rights::exceptions(&hub.settings, &guard),
        applies_rules: realm.has_rules(),
    })
}

async fn get_permissions(
    AccountsContext { hub, guard }: AccountsContext,
    request: GetPermissions,
) -> Result<EffectivePermissions, CommandError> {
    effective_rights::of(&hub, &guard, &request)
}

async fn import_files(context: AccountsContext, _: ImportFiles) -> Result<AccessChanged, CommandError> {
    let files = context.guard.configured();
    if files.roles.is_some() {
        return Err("cannot import a dynamic security file: ACL rules do not support role priorities".into());
    }
    if files.passwords.is_none() && files.acl.is_none() {
        return Err(CommandError::invalid("no password file or ACL file to import")
            .with_hint("set `access.password_file` or `access.acl_file`, then run `primer reload`"));
    }
    let lines = files.acl.as_ref().map_or(&[][..], |acl| acl.lines());
    if let Some(line) = lines.iter().find(|line| line.has_literal_placeholder()) {
        return Err(CommandError::invalid(format!("ACL file uses %u or %c outside a `pattern` line: {}", line.rule))
            .with_hint("change `topic` to `pattern` on that line, then run `primer reload`"));
    }
    let accounts = context.guard.accounts();
    // A file that is no longer in use must not bring back an old password.
    let is_new = |name: &str| !(accounts.requires_login && accounts.users.knows(name));
    let users = files.passwords.iter().flat_map(|file| file.users()).filter(|(name, _)| is_new(name));
    let mut entries: Vec<AccountEntry> = users.map(|(name, hash)| (user_key(name), Some(hash.to_string()))).collect();
    context.check_capacity(entries.len(), lines.len())?;
    entries.extend(lines.iter().map(|line| present(line.rule.key())));

    // Write the requirements last, so that no node stops using its files before it has their contents.
    if files.passwords.is_some() && !context.guard.admits_anonymous() {
        entries.push(present(REQUIRE_LOGIN));
    }
    if files.acl.is_some() {
        entries.push(present(REQUIRE_RULE));
    }
    let names = files.passwords.iter().flat_map(|file| file.users()).map(|(name, _)| name);
    let (added, skipped): (Vec<_>, Vec<_>) = names.partition(|name| is_new(name));
    let new_rules = lines.iter().filter(|line| accounts.rules().all(|known| *known != line.rule)).count();
    // An old file may bring back entries that were removed after it was first imported.
    let warning = (accounts.requires_login || accounts.requires_rule).then(|| {
        let new_rules = primer_core::humanize::count_of(new_rules, "rule");
        format!("imported {new_rules} and users {added:?}; kept the passwords of existing users {skipped:?}")
    });
    context.change(entries, warning).await
}

async fn create_user(context: AccountsContext, request: CreateUser) -> Result<AccessChanged, CommandError> {
    let name = request.name.clone();
    catalog::check_username(&name)?;
    context.files().check_secret_unmanaged(&DefinitionKind::User.key(&name))?;
    let mut rules = Vec::new();
    if let Some(preset) = request.permissions {
        context.check_source(Requirement::Rule)?;
        context.files().check_unmanaged(&DefinitionKind::User.key(&name))?;
        rules = rules_of(preset, &name, request.topic.as_deref())?;
    } else if request.topic.is_some() {
        return Err("`topic` requires `permissions`".into());
    }
    let hash = hash_of(request).await?;
    context.check_user_source(&name)?;
    if context.guard.accounts().users.knows(&name) {
        return Err(CommandError::exists(format!("user {name:?} already exists")).with_hint(format!(
            "run `primer user passwd {name}` to change the password, or `primer user update {name}` with \
                 `--permissions` to change the permissions"
        )));
    }
    context.check_capacity(1, rules.len())?;
    let mut entries: Vec<AccountEntry> = rules.iter().map(|rule| present(rule.key())).collect();
    entries.push((user_key(&name), Some(hash.to_string())));

    let realm = context.guard.in_force();
    let warning = if context.guard.admits_anonymous() {
        Some("anonymous clients can still connect (hint: run `primer user require on`)".to_owned())
    } else if !realm.has_rules() {
        Some(RULES_ARE_OFF.to_owned())
    } else if rules.is_empty()
        && realm.rules_for(&effective_rights::identity(&context.hub.access, Some(&name))).is_empty()
    {
        Some(format!(
            "user {name:?} has no permissions yet (hint: run `primer acl create --user {name} readwrite TOPIC`)"
        ))
    } else {
        None
    };
    context.change(entries, warning).await
}

async fn set_password(
    context: AccountsContext,
    SetPassword(request): SetPassword,
) -> Result<AccessChanged, CommandError> {
    if request.permissions.is_some() || request.topic.is_some() {
        return Err(CommandError::invalid("`permissions` and `topic` cannot be changed together with the password")
            .with_hint("use the `setPermissions` command"));
    }
    let name = request.name.clone();
    let hash = hash_of(request).await?;
    context.files().check_secret_unmanaged(&DefinitionKind::User.key(&name))?;
    // A user from a site file can have permissions but no password yet.
    if context.user_grant_rules(&name).is_empty() || context.guard.accounts().users.knows(&name) {
        context.check_user_exists(&name)?;
    } else {
        catalog::check_username(&name)?;
        context.check_user_source(&name)?;
        context.check_capacity(1, 0)?;
    }
    context.change(vec![(user_key(&name), Some(hash.to_string()))], None).await
}

async fn set_permissions(context: AccountsContext, request: SetPermissions) -> Result<AccessChanged, CommandError> {
    let SetPermissions { name, permissions, topic } = request;
    context.check_source(Requirement::Rule)?;
    context.files().check_unmanaged(&DefinitionKind::User.key(&name))?;
    if !context.guard.in_force().knows(&name) {
        return Err(user_not_found(&name));
    }
    let rules = rules_of(permissions, &name, topic.as_deref())?;
    let obsolete = Vec::from_iter(context.user_grant_rules(&name).into_iter().filter(|rule| !rules.contains(rule)));
    context.check_capacity(0, rules.len().saturating_sub(obsolete.len()))?;
    // Add the new rules first, so that no node temporarily denies a topic that both sets allow.
    let added = rules.iter().map(|rule| present(rule.key()));
    let entries = added.chain(obsolete.iter().map(|rule| (rule.key(), None))).collect();
    let removed = Vec::from_iter(obsolete.iter().map(|rule| format!("{} {}", rule.access.name(), rule.topic)));
    let warning = match context.guard.in_force().has_rules() {
        true => (!removed.is_empty()).then(|| format!("removed ACL rules for user {name:?}: {}", removed.join(", "))),
        false => Some(RULES_ARE_OFF.to_owned()),
    };
    context.change(entries, warning).await
}

/// Expands a permission preset into rules for a user.
fn rules_of(preset: Preset, name: &str, topic: Option<&str>) -> Result<Vec<AclRule>, Diagnostic> {
    let rules = preset.rules(name, topic).context("invalid permission preset")?;
    rules.iter().try_for_each(AclRule::check).context("invalid ACL rule")?;
    Ok(rules)
}

async fn delete_user(context: AccountsContext, DeleteUser { name }: DeleteUser) -> Result<AccessChanged, CommandError> {
    context.files().check_unmanaged(&DefinitionKind::User.key(&name))?;
    context.check_user_exists(&name)?;
    // Keep the deny rules: a device or certificate may have the same name, and must not gain access that they deny.
    let grants = context.user_grant_rules(&name);
    let keys = std::iter::once(user_key(&name)).chain(grants.iter().map(AclRule::key));
    // Write the discard requests last, because nodes ignore them while the user exists.
    let discards = user_removal::keys(&context.hub, &name).into_iter().map(present);
    let entries = keys.map(|key| (key, None)).chain(discards).collect();
    let warning = context.is_last_administrator(&name).then(|| {
        format!(
            "user {name:?} was the last administrator (hint: to create a new one, run \
             `primer user create NAME --permissions admin` on the broker's machine)"
        )
    });
    context.change(entries, warning).await
}

async fn add_rule(context: AccountsContext, AddAclRule(rule): AddAclRule) -> Result<AccessChanged, CommandError> {
    rule.check().context("invalid ACL rule")?;
    context.check_source(Requirement::Rule)?;
    if !context.guard.accounts().rules().any(|known| *known == rule) {
        context.files().check_unmanaged(&catalog::rule_definition_key(&rule))?;
    }
    context.check_capacity(0, 1)?;
    // Write the rule even if it already exists, so that it wins over an earlier removal across a partition.
    context.change(vec![present(rule.key())], context.no_effect_reason(&rule)).await
}

async fn remove_rule(
    context: AccountsContext,
    RemoveAclRule(rule): RemoveAclRule,
) -> Result<AccessChanged, CommandError> {
    context.check_source(Requirement::Rule)?;
    if !context.guard.accounts().rules().any(|known| *known == rule) {
        return Err(CommandError::not_found(format!("ACL rule not found: {rule}"))
            .with_hint("run `primer acl ls` to list rules"));
    }
    context.files().check_unmanaged(&catalog::rule_definition_key(&rule))?;
    let changed = context.change(vec![(rule.key(), None)], None).await?;
    Ok(AccessChanged { warning: context.no_effect_reason(&rule), ..changed })
}

async fn set_requirement(context: AccountsContext, request: SetRequirement) -> Result<AccessChanged, CommandError> {
    context.check_source(request.name)?;
    let guard = &context.guard;
    let accounts = guard.accounts();
    let (key, was_on, is_empty) = match request.name {
        Requirement::Login => (REQUIRE_LOGIN, accounts.requires_login, guard.in_force().user_names().is_empty()),
        Requirement::Rule => (REQUIRE_RULE, accounts.requires_rule, accounts.acl.rules() == 0),
    };
    if request.is_on != was_on {
        context.files().check_unmanaged(&catalog::requirement_definition_key(request.name))?;
    }
    // This mistake would bring a running plant to a halt.
    if request.is_on && !was_on && is_empty && guard.in_force().authorities.is_empty() {
        return Err(match request.name {
            Requirement::Login => CommandError::invalid("cannot require a login because no users exist")
                .with_hint("create a user first with `primer user create NAME`"),
            Requirement::Rule => CommandError::invalid("cannot enforce ACL rules because no rules exist")
                .with_hint("add a rule first with `primer acl create --user NAME readwrite TOPIC`"),
        });
    }
    let changed = context.change(vec![(key.to_owned(), request.is_on.then(|| PRESENT.to_owned()))], None).await?;
    let is_in_force = match request.name {
        Requirement::Login => !guard.admits_anonymous(),
        Requirement::Rule => guard.in_force().has_rules(),
    };
    let warning = if is_in_force && !request.is_on {
        Some("requirement is still enforced by the `[access]` section of the configuration")
    } else {
        (was_on == request.is_on).then_some("nothing changed; the requirement already had this value")
    };
    Ok(AccessChanged { warning: warning.map(str::to_owned), ..changed })
}

/// Returns the hash supplied in the request, or computes it on a blocking thread.
async fn hash_of(request: CreateUser) -> Result<Hash, CommandError> {
    let password = match (request.password, request.password_hash) {
        (None, Some(hash)) => {
            return Hash::parse(&hash).map_err(|error| format!("invalid `password_hash`: {error}").into());
        }
        (Some(password), None) if !password.is_empty() => password,
        _ => return Err("exactly one of `password` (non-empty) and `password_hash` is required".into()),
    };
    let hashing = system::spawn_blocking(move || catalog::hash_password(&password));
    Ok(hashing.await.map_err(|_| CommandError::stopping())??)
}
