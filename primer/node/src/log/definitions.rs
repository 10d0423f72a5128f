//! The catalog of stored log definitions.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use primer_diagnostic::Diagnostic;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{
    definition::LogDefinition,
    error::LogError,
    host::LogHost,
    limits::{DECISION_S, RETRY},
};
use crate::commands::{
    Catalog, CatalogChanges, CatalogFuture, CommandError, DefinitionAuthor, DefinitionKey, DefinitionKind, Definitions,
    non_default_settings, parse_definition,
};

pub(crate) struct LogCatalog(pub(crate) Arc<LogHost>);

impl LogCatalog {
    /// Returns all definitions, including those that are still waiting for the voters.
    fn definitions(&self) -> BTreeMap<String, Arc<LogDefinition>> {
        let logs = self.0.logs();
        let pending = logs.defined.lock().clone();
        logs.all().iter().map(|log| (log.name(), log.definition())).chain(pending).collect()
    }
}

impl Catalog for LogCatalog {
    fn kinds(&self) -> &'static [DefinitionKind] {
        &[DefinitionKind::Log]
    }

    fn list(&self) -> Definitions {
        let all = self.definitions().into_iter();
        all.map(|(name, definition)| (DefinitionKind::Log.key(&name), non_default_settings(&*definition))).collect()
    }

    fn resolve(
        &self,
        key: &DefinitionKey,
        wanted: &Value,
        _: Option<&Value>,
        _: DefinitionAuthor,
    ) -> Result<Value, Diagnostic> {
        let definition: LogDefinition = parse_definition(wanted)?;
        definition.check(&key.name).map_err(LogError::from)?;
        Ok(non_default_settings(&definition))
    }

    fn store(&self, changes: &CatalogChanges) -> Result<(), Diagnostic> {
        let stored = self.definitions();
        for (DefinitionKey { name, .. }, value) in changes {
            let definition = match (value, stored.get(name)) {
                (Some(value), _) => parse_definition(value)?,
                (None, Some(stored)) => LogDefinition { bind: Vec::new(), ..LogDefinition::clone(stored) },
                (None, None) => continue,
            };
            self.0.define_log(name, definition)?;
        }
        Ok(())
    }

    fn check_cluster<'c>(&'c self, changes: &'c CatalogChanges) -> CatalogFuture<'c> {
        Box::pin(async move {
            for (key, value) in changes {
                let exists = self.0.logs().all().iter().any(|log| log.name() == key.name);
                let Some(value) = value.as_ref().filter(|_| exists) else { continue };
                let checked = self.0.log(&key.name)?.check_redefine(&parse_definition(value)?).await;
                checked.map_err(|error| Diagnostic::from(error).context(key))?;
            }
            Ok(())
        })
    }

    fn flush<'c>(&'c self, changes: &'c CatalogChanges) -> CatalogFuture<'c> {
        Box::pin(async move {
            let deadline = Instant::now() + Duration::from_secs(DECISION_S.into());
            for (key, value) in changes {
                while self.0.logs().defined.lock().contains_key(&key.name) {
                    if Instant::now() >= deadline {
                        return Err(CommandError::unavailable(format!("{key} is still waiting for a quorum of nodes"))
                            .with_hint("check `primer cluster status`; this node keeps trying until it is restarted"));
                    }
                    sleep(RETRY).await;
                }
                if value.is_some() && self.list().get(key) != value.as_ref() {
                    return Err(
                        CommandError::invalid(format!("failed to apply {key}")).with_hint("see the broker's log")
                    );
                }
            }
            Ok(())
        })
    }
}
