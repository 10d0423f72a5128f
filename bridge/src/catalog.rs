//! Exposes bridges as definitions that can be managed from a file.

use std::sync::Arc;

use primer::frontend::definitions::{
    Catalog, CatalogChanges, DefinitionAuthor, DefinitionKey, DefinitionKind, Definitions, RedefinedQueue,
    parse_definition,
};
use primer_diagnostic::Diagnostic;
use serde_json::Value;

use crate::{
    definition::BridgeDefinition,
    limits::BRIDGES_MAX,
    outbox,
    plan::BridgePlan,
    registry::{self, BridgeRegistry},
};

/// Required extension for a password file named in a command. Without this restriction, a command could send any file
/// to any address.
const PASSWORD_EXTENSION: &str = "password";

pub(crate) struct BridgeCatalog(pub(crate) Arc<BridgeRegistry>);

/// Validates a definition for this broker.
pub(crate) fn check(
    registry: &BridgeRegistry,
    name: &str,
    definition: &BridgeDefinition,
    author: DefinitionAuthor,
) -> Result<(), Diagnostic> {
    definition.check(name)?;
    if let Some(why) = definition.conflict_with_twins().filter(|_| registry.around.broker.has_twins()) {
        return Err(why);
    }
    for (key, file) in definition.clone().files_mut() {
        if file.is_relative() {
            let path = file.display();
            return Err(format!("{key}: must be an absolute path on the broker's machine, got {path}").into());
        }
        let has_extension = file.extension().is_some_and(|extension| extension == PASSWORD_EXTENSION);
        if key == "password_file" && author == DefinitionAuthor::Client && !has_extension {
            return Err(format!("{key}: file name must end in .{PASSWORD_EXTENSION} when set by a command").into());
        }
    }
    Ok(())
}

impl Catalog for BridgeCatalog {
    fn kinds(&self) -> &'static [DefinitionKind] {
        &[DefinitionKind::Bridge]
    }

    fn list(&self) -> Definitions {
        let all = registry::stored_definitions(self.0.node()).into_iter();
        all.map(|(name, definition)| (DefinitionKind::Bridge.key(&name), definition.to_keys().into())).collect()
    }

    fn resolve(
        &self,
        key: &DefinitionKey,
        wanted: &Value,
        stored: Option<&Value>,
        author: DefinitionAuthor,
    ) -> Result<Value, Diagnostic> {
        let definition: BridgeDefinition = parse_definition(wanted)?;
        let value = Value::from(definition.to_keys());
        if stored != Some(&value) {
            if definition.lacks_secrets() {
                return Err(Diagnostic::new("a secret is still masked as ***").with_hint("provide its real value"));
            }
            check(&self.0, &key.name, &definition, author)?;
        }
        Ok(value)
    }

    fn check(&self, changes: &CatalogChanges) -> Result<(), Diagnostic> {
        let unchanged = self.list().keys().filter(|key| !changes.contains_key(key)).count();
        if unchanged + changes.values().flatten().count() > BRIDGES_MAX {
            return Err(format!("bridge limit reached ({BRIDGES_MAX})").into());
        }
        Ok(())
    }

    fn redefined_queues(&self, changes: &CatalogChanges) -> Result<Vec<RedefinedQueue>, Diagnostic> {
        let mut redefined = Vec::new();
        for (key, value) in changes {
            let Some(value) = value else { continue };
            let plan = BridgePlan::new(&key.name, parse_definition(value)?)?;
            for (name, definition) in outbox::queue_definitions(&self.0.around.broker, &key.name, &plan) {
                redefined.push(RedefinedQueue { key: key.clone(), name, definition });
            }
        }
        Ok(redefined)
    }

    fn store(&self, changes: &CatalogChanges) -> Result<(), Diagnostic> {
        let mut state = self.0.state.lock();
        changes.iter().try_for_each(|(key, value)| {
            let definition: Option<BridgeDefinition> = value.as_ref().map(parse_definition).transpose()?;
            self.0.define(&mut state, &key.name, definition.as_ref())
        })
    }

    fn redact(&self, value: &Value) -> Value {
        let definition = parse_definition::<BridgeDefinition>(value);
        definition.map_or(Value::Null, |definition| definition.without_secrets().to_keys().into())
    }
}
