//! A node's active rules, which are replaced as a whole. If a script has an error, its previous version stays active.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
};

use primer::error::TableError;
use tokio::{sync::watch, task::JoinHandle};
use tracing::Instrument;

use super::{
    MappingState, common_scripts,
    ingress::IngressRules,
    instance::RuleInstance,
    library::{ScriptLibrary, VersionSource},
    queued,
    rule_queue::{self, RuleQueue},
};
use crate::{
    load_error::{LoadError, LoadErrors, summarize},
    message::RuleStage,
    ruleset::Ruleset,
};

/// Log message for a change that could not be saved to the script table.
pub(crate) const SAVE_FAILED: &str = "failed to save script change; it is in effect now but will be lost on restart";

/// A requested change to a script.
#[derive(Debug, Clone)]
pub(crate) struct ScriptCandidate {
    pub(crate) name: String,
    pub(crate) request: ScriptRequest,
}

/// What a script should be changed to.
#[derive(Debug, Clone)]
pub(crate) enum ScriptRequest {
    /// New source text, and where it came from.
    Text(String, VersionSource),
    /// An existing version's number and source text.
    Version(u32, String),
    /// New source text from another cluster node.
    Common(String),
    /// Removed by a command, or because the file was deleted.
    Gone,
    /// Removed on another cluster node.
    CommonGone,
}

/// The result of activating a list of candidates.
#[derive(Debug, Default)]
pub(crate) struct ActivationReport {
    /// The loaded scripts and their version numbers.
    pub(crate) loaded: Vec<(String, u32)>,
    pub(crate) removed: Vec<String>,
    pub(crate) failed: Vec<(String, String)>,
    /// The error if a change could not be saved. The change is active in this process but will be lost on restart.
    pub(crate) save_error: Option<TableError>,
}

/// The active rule set, with its scripts and running rules.
#[derive(Debug)]
pub(crate) struct ActiveRules {
    pub(crate) library: ScriptLibrary,
    pub(crate) ruleset: Arc<Ruleset>,
    runners: BTreeMap<String, RuleRunner>,
    /// Instances of current rules, and of removed rules whose last batch is still in progress. A rule that is re-added
    /// during that time keeps its state.
    known: BTreeMap<String, Weak<RuleInstance>>,
}

/// A running `queued` rule.
#[derive(Debug)]
struct RuleRunner {
    place: RuleQueue,
    instance: Arc<RuleInstance>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl ScriptCandidate {
    fn text(&self) -> Option<&str> {
        match &self.request {
            ScriptRequest::Text(text, _) | ScriptRequest::Version(_, text) | ScriptRequest::Common(text) => Some(text),
            ScriptRequest::Gone | ScriptRequest::CommonGone => None,
        }
    }
}

impl ActiveRules {
    pub(crate) fn new(library: ScriptLibrary) -> Self {
        Self { library, ruleset: Arc::default(), runners: BTreeMap::new(), known: BTreeMap::new() }
    }

    /// Loads the stored scripts at startup. Scripts that no longer load are skipped, since they may need functions that
    /// the host application no longer registers.
    pub(crate) fn begin(&mut self, shared: &Arc<MappingState>) {
        let mut sources = self.library.active();
        let mut skipped = BTreeSet::new();
        let ruleset = loop {
            let errors = match load(shared, &sources) {
                Ok(ruleset) => break ruleset,
                Err(errors) => errors,
            };
            let wrong: BTreeSet<String> = errors.0.iter().map(|error| error.file.clone()).collect();
            let before = sources.len();
            for name in wrong {
                if let Some(text) = sources.remove(&name) {
                    let why = format_errors(&errors, &name);
                    let error = summarize(&why);
                    tracing::error!(
                        script = name,
                        error = error.message,
                        hint = error.hint,
                        "failed to load stored script; skipping it"
                    );
                    self.record_file_error(&name, &text, &why);
                    skipped.insert(name);
                }
            }
            if sources.len() == before {
                sources.clear(); // the errors name none of the scripts, so none can be trusted
            }
        };
        self.put(shared, ruleset);
        // In a cluster, a queue may belong to a script that is about to arrive.
        if skipped.is_empty() && shared.node.cluster().is_none() {
            let places: Vec<&RuleQueue> = self.runners.values().map(|runner| &runner.place).collect();
            rule_queue::tidy(&shared.node, &places);
        }
    }

    /// Compiles the active scripts together with the candidates, without activating them.
    ///
    /// # Errors
    /// Returns every error found in a candidate or a running script. A script that was skipped at startup and still
    /// fails is skipped again, so that it doesn't block changes to other scripts.
    pub(crate) fn check(&self, shared: &MappingState, candidates: &[ScriptCandidate]) -> Result<Ruleset, LoadErrors> {
        let is_skipped = |name: &str| {
            candidates.iter().all(|candidate| candidate.name != name)
                && self.ruleset.rules().iter().all(|rule| rule.file() != name)
        };
        let mut sources = self.sources_with(candidates);
        loop {
            let errors = match load(shared, &sources) {
                Ok(ruleset) => return Ok(ruleset),
                Err(errors) => errors,
            };
            let before = sources.len();
            sources.retain(|name, _| !(errors.0.iter().any(|error| error.file == *name) && is_skipped(name)));
            if sources.len() == before {
                return Err(errors);
            }
        }
    }

    /// Activates all candidates that are valid together, and reports the others as failed.
    pub(crate) fn switch(
        &mut self,
        shared: &Arc<MappingState>,
        mut candidates: Vec<ScriptCandidate>,
    ) -> ActivationReport {
        let mut switched = ActivationReport::default();
        let ruleset = loop {
            let errors = match self.check(shared, &candidates) {
                Ok(ruleset) => break Some(ruleset),
                Err(errors) => errors,
            };
            let is_wrong = |candidate: &ScriptCandidate| {
                candidate.text().is_some() && errors.0.iter().any(|error| error.file == candidate.name)
            };
            let (wrong, rest): (Vec<ScriptCandidate>, Vec<ScriptCandidate>) =
                candidates.into_iter().partition(is_wrong);
            candidates = rest;
            for candidate in &wrong {
                self.fail(candidate, format_errors(&errors, &candidate.name), &mut switched);
            }
            if wrong.is_empty() {
                candidates = self.accept_individually(shared, candidates, &mut switched);
                break self.check(shared, &candidates).ok();
            }
        };
        if let Some(ruleset) = ruleset
            && !candidates.is_empty()
        {
            for candidate in candidates {
                self.accept(shared, candidate, &mut switched);
            }
            self.put(shared, ruleset);
        }
        switched
    }

    /// Returns the candidates that are valid when added one at a time. Used when no error names a candidate.
    fn accept_individually(
        &mut self,
        shared: &MappingState,
        candidates: Vec<ScriptCandidate>,
        switched: &mut ActivationReport,
    ) -> Vec<ScriptCandidate> {
        let mut accepted: Vec<ScriptCandidate> = Vec::new();
        for candidate in candidates {
            accepted.push(candidate);
            if let Err(errors) = self.check(shared, &accepted)
                && let Some(candidate) = accepted.pop()
            {
                self.fail(&candidate, errors.to_string(), switched);
            }
        }
        accepted
    }

    fn sources_with(&self, candidates: &[ScriptCandidate]) -> BTreeMap<String, String> {
        let mut sources = self.library.active();
        for candidate in candidates {
            match candidate.text() {
                Some(text) => drop(sources.insert(candidate.name.clone(), text.to_owned())),
                None => drop(sources.remove(&candidate.name)),
            }
        }
        sources
    }

    fn fail(&mut self, candidate: &ScriptCandidate, why: String, switched: &mut ActivationReport) {
        if let ScriptRequest::Text(text, VersionSource::File) = &candidate.request {
            let name = candidate.name.clone();
            let text = text.clone();
            self.record_file_error(&name, &text, &why);
        }
        switched.failed.push((candidate.name.clone(), why));
    }

    fn accept(&mut self, shared: &MappingState, candidate: ScriptCandidate, switched: &mut ActivationReport) {
        // Do this first, so that after a crash the new text is still in the shared table at the next start.
        let sharing = match candidate.request {
            ScriptRequest::Common(_) | ScriptRequest::CommonGone => Ok(()),
            _ => common_scripts::share(&shared.node, &candidate.name, candidate.text()),
        };
        let ScriptCandidate { name, request } = candidate;
        let (number, kept) = match request {
            ScriptRequest::Common(text) => {
                let (number, kept) =
                    self.library.add(&name, &text, VersionSource::Applied, shared.node.backend().clock().unix_ms());
                (Some(number), kept)
            }
            ScriptRequest::Text(text, from) => {
                let (number, kept) = self.library.add(&name, &text, from, shared.node.backend().clock().unix_ms());
                (Some(number), kept)
            }
            ScriptRequest::Version(number, _) => (Some(number), self.library.activate(&name, Some(number))),
            ScriptRequest::Gone | ScriptRequest::CommonGone => (None, self.library.activate(&name, None)),
        };
        match number {
            Some(number) => switched.loaded.push((name, number)),
            None => switched.removed.push(name),
        }
        if let Err(error) = kept.and(sharing) {
            tracing::error!(%error, "{SAVE_FAILED}");
            switched.save_error = Some(error);
        }
    }

    /// Records the error for an unreadable file.
    pub(crate) fn unreadable(&mut self, name: &str, why: &str) {
        self.record_file_error(name, why, why);
    }

    /// Records that a script's file was deleted.
    pub(crate) fn forget_file(&mut self, name: &str) {
        let kept = self.library.forget_file(name);
        self.note(kept);
    }

    /// Replaces the running rules with those of a new set.
    fn put(&mut self, shared: &Arc<MappingState>, ruleset: Ruleset) {
        let ruleset = Arc::new(ruleset);
        let mut instances = Vec::with_capacity(ruleset.rules().len());
        for rule in ruleset.rules() {
            let known = self.known.get(rule.id()).and_then(Weak::upgrade);
            let instance = known.unwrap_or_else(|| Arc::new(RuleInstance::new(&shared.node, rule)));
            instance.replace_rule(rule);
            instances.push(instance);
        }
        instances.iter().for_each(|instance| instance.history.lock().share(instances.len()));
        self.known.retain(|_, instance| instance.strong_count() > 0);
        self.known.extend(instances.iter().map(|instance| (instance.id.to_string(), Arc::downgrade(instance))));
        let mut gone = std::mem::take(&mut self.runners);
        for (rule, instance) in ruleset.rules().iter().zip(&instances) {
            let Some(place) = RuleQueue::of(rule) else { continue };
            let stays = gone.remove(rule.id()).filter(|runner| {
                let stays = runner.place.is_same(&place) && !runner.task.is_finished();
                if !stays {
                    runner.end(shared, Some(&place));
                }
                stays
            });
            let runner = match stays {
                Some(runner) => {
                    if let Err(error) = place.prepare(&shared.node) {
                        tracing::error!(rule = rule.id(), %error, "failed to update rule queue; keeping old settings");
                    }
                    RuleRunner { place, ..runner }
                }
                None => RuleRunner::start(shared, place, Arc::clone(instance)),
            };
            self.runners.insert(rule.id().to_owned(), runner);
        }
        let has_ingress_rules = ruleset.has_ingress();
        *shared.ingress_rules.current.write() = Arc::new(IngressRules { ruleset: Arc::clone(&ruleset), instances });
        shared.ingress_rules.is_any.store(has_ingress_rules, std::sync::atomic::Ordering::Release);
        for runner in gone.into_values() {
            runner.end(shared, None);
        }
        for warning in ruleset.warnings() {
            tracing::warn!(
                script = warning.file,
                line = warning.line,
                warning = warning.message,
                "script loaded with a warning"
            );
        }
        self.ruleset = ruleset;
    }

    /// Restarts rules whose queue was deleted, giving them a new queue.
    pub(crate) fn revive(&mut self, shared: &Arc<MappingState>) {
        let ended: Vec<String> = self
            .runners
            .iter()
            .filter(|(_, runner)| runner.task.is_finished() && !*runner.stop.borrow())
            .map(|(id, _)| id.clone())
            .collect();
        for id in ended {
            if let Some(RuleRunner { place, instance, .. }) = self.runners.remove(&id) {
                self.runners.insert(id, RuleRunner::start(shared, place, instance));
            }
        }
    }

    /// Signals all `queued` rules to stop and returns their tasks.
    pub(crate) fn stop(&mut self) -> Vec<JoinHandle<()>> {
        let runners = std::mem::take(&mut self.runners);
        let stopped = runners.into_values().map(|runner| {
            runner.stop.send_replace(true);
            runner.task
        });
        stopped.collect()
    }

    fn record_file_error(&mut self, name: &str, text: &str, why: &str) {
        let kept = self.library.fail(name, text, VersionSource::File, why);
        self.note(kept);
    }

    fn note(&self, kept: Result<(), TableError>) {
        if let Err(error) = kept {
            tracing::error!(%error, "{SAVE_FAILED}");
        }
    }
}

impl RuleRunner {
    fn start(shared: &Arc<MappingState>, place: RuleQueue, instance: Arc<RuleInstance>) -> Self {
        let (stop, stopped) = watch::channel(false);
        let task = match place.take(&shared.node) {
            Ok(consumer) => {
                let node = shared.node.clone();
                let own = place.clone();
                let rule = queued::run(Arc::clone(shared), Arc::clone(&instance), consumer, stopped);
                let task = async move {
                    let feed = async {
                        match own.feed {
                            Some(feed) => feed.run(&node, &own.queue).await,
                            None => std::future::pending().await,
                        }
                    };
                    tokio::select! {
                        biased;
                        () = rule => {}
                        never = feed => match never {},
                    }
                };
                // Error level keeps the span enabled at every log level.
                let span = tracing::error_span!("rule", rule = &*instance.id);
                primer::frontend::system::spawn_on(&shared.runtime, task.instrument(span))
            }
            Err(error) => {
                let why = format!("failed to consume from queue {:?}: {error}", place.queue);
                let before = instance.last_failure.lock().replace(why.clone());
                if before.as_ref() != Some(&why) {
                    // Log only once, because starting is retried.
                    let rule = &*instance.id;
                    tracing::error!(rule, queue = place.queue, %error, "failed to start rule; retrying");
                }
                primer::frontend::system::spawn_on(&shared.runtime, std::future::ready(()))
            }
        };
        Self { place, instance, stop, task }
    }

    /// Stops the rule. Releases its queue and group, unless the next version uses the same queue and group.
    fn end(&self, shared: &MappingState, next: Option<&RuleQueue>) {
        self.stop.send_replace(true);
        let is_reused = next.is_some_and(|next| next.queue == self.place.queue && next.group == self.place.group);
        if !is_reused {
            self.place.leave(&shared.node);
        }
    }
}

/// Formats one script's errors.
fn format_errors(errors: &LoadErrors, name: &str) -> String {
    let script_errors: Vec<LoadError> = errors.0.iter().filter(|error| error.file == name).cloned().collect();
    LoadErrors(script_errors).to_string()
}

/// Compiles the scripts and checks that each `queued` rule can use its queue.
fn load(shared: &MappingState, sources: &BTreeMap<String, String>) -> Result<Ruleset, LoadErrors> {
    let files: Vec<(&String, &String)> = sources.iter().collect();
    let ruleset = Ruleset::load(&shared.host, &files)?;
    let mut errors = Vec::new();
    for rule in ruleset.rules().iter().filter(|rule| rule.stage() == RuleStage::Queued) {
        if let Some(Err(why)) = RuleQueue::of(rule).map(|place| place.check(&shared.node)) {
            let text = sources.get(rule.file()).map_or("", String::as_str);
            let message = why.context(format!("rule {:?}", rule.id()));
            errors.push(LoadError::at_line(rule.file(), text, rule.line(), message));
        }
    }
    if errors.is_empty() { Ok(ruleset) } else { Err(LoadErrors(errors)) }
}
