//! Tracing of rule calls. A client waits for the next calls and receives each one's input, steps and results.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use primer_core::topic;
use primer_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::view;
use crate::{
    commands::RuleCall,
    executor::{CallResult, CallTrace},
    message::Msg,
};

/// Maximum number of concurrent traces.
const TRACERS_MAX: usize = 16;

/// A trace's filters and limits.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TraceFilter {
    pub(crate) rule: Option<String>,
    /// Topic filter.
    pub(crate) topic: Option<String>,
    pub(crate) calls_max: usize,
    /// Maximum size of the response in bytes.
    pub(crate) bytes_max: usize,
}

#[derive(Debug)]
struct Tracer {
    wanted: TraceFilter,
    /// Recorded calls, with their total size in bytes.
    seen: Mutex<(Vec<RuleCall>, usize)>,
    is_full: Notify,
}

/// All running traces.
#[derive(Debug, Default)]
pub(crate) struct Tracers {
    all: Mutex<Vec<Arc<Tracer>>>,
    count: AtomicUsize,
}

/// A call to be recorded.
pub(crate) struct TracedCall<'c> {
    pub(crate) rule: Arc<str>,
    pub(crate) message: &'c Msg,
    pub(crate) called: &'c CallResult,
    pub(crate) trace: Option<CallTrace>,
    pub(crate) took: Duration,
}

impl Tracer {
    fn wants(&self, rule: &str, topic: &str) -> bool {
        self.wanted.rule.as_deref().is_none_or(|wanted| wanted == rule)
            && self.wanted.topic.as_deref().is_none_or(|filter| topic::matches(filter, topic))
    }
}

impl Tracers {
    /// Returns true if any running trace matches the call.
    pub(crate) fn wants(&self, rule: &str, topic: &str) -> bool {
        self.count.load(Ordering::Relaxed) > 0 && self.all.lock().iter().any(|tracer| tracer.wants(rule, topic))
    }

    /// Adds a call to all matching traces.
    pub(crate) fn add(&self, traced: &TracedCall<'_>) {
        let TracedCall { rule, message, called, trace, took } = traced;
        let shown = view::call(rule, message, called, trace.as_ref(), *took, view::message);
        let len = serde_json::to_vec(&shown).map_or(0, |json| json.len());
        let topic = &message.content().topic;
        for tracer in self.all.lock().iter().filter(|tracer| tracer.wants(rule, topic)) {
            let (seen, bytes) = &mut *tracer.seen.lock();
            let fits = *bytes + len <= tracer.wanted.bytes_max && seen.len() < tracer.wanted.calls_max;
            if fits {
                seen.push(shown.clone());
                *bytes += len;
            }
            if !fits || seen.len() >= tracer.wanted.calls_max {
                tracer.is_full.notify_one();
            }
        }
    }

    /// Records calls until the trace is full or times out, and returns them.
    pub(crate) async fn watch(&self, wanted: TraceFilter, patience: Duration) -> Result<Vec<RuleCall>, Diagnostic> {
        struct TraceGuard<'t>(&'t Tracers, Arc<Tracer>);
        impl Drop for TraceGuard<'_> {
            fn drop(&mut self) {
                self.0.all.lock().retain(|other| !Arc::ptr_eq(other, &self.1));
                self.0.count.fetch_sub(1, Ordering::Relaxed);
            }
        }
        let tracer = Arc::new(Tracer { wanted, seen: Mutex::default(), is_full: Notify::new() });
        let leaves = {
            let mut all = self.all.lock();
            if all.len() >= TRACERS_MAX {
                return Err(Diagnostic::new(format!("concurrent trace limit reached ({TRACERS_MAX})"))
                    .with_hint("wait for another trace to finish"));
            }
            all.push(Arc::clone(&tracer));
            self.count.fetch_add(1, Ordering::Relaxed);
            TraceGuard(self, Arc::clone(&tracer))
        };
        // The trace ends when it is full, or when the time is up.
        let _ = tokio::time::timeout(patience, tracer.is_full.notified()).await;
        drop(leaves);
        let (seen, _) = std::mem::take(&mut *tracer.seen.lock());
        Ok(seen)
    }
}
