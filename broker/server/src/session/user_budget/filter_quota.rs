//! Per-user quotas on the two kinds of topic filter that are expensive for everyone else.
//!
//! A *complex* filter is a shared subscription to topics, or has many `+` levels. Only such filters let one session
//! match the same message thousands of times. A *long* filter takes far more memory and disk space than any real one.

use std::collections::BTreeMap;

use primer_core::address::{FilterAddress, FilterDialect, SHARE};
use primer_diagnostic::Diagnostic;

use crate::limits::{
    GUARANTEED_SUBSCRIPTIONS, LONG_FILTERS_MAX, ORDINARY_FILTER_BYTES_MAX, ORDINARY_FILTER_WILDCARDS_MAX,
};

/// The complex and long filters across all of one user's sessions.
#[derive(Debug, Default)]
pub(crate) struct FilterUsage {
    /// Number of sessions that subscribe to each complex filter.
    complex: BTreeMap<Box<str>, usize>,
    /// Sum of the values in `complex`.
    complex_subscriptions: usize,
    long_subscriptions: usize,
}

/// A subscription that a session does not have yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewFilter<'a> {
    /// The filter, including any share prefix.
    pub(crate) whole: &'a str,
    /// True if the client may read every topic that the filter matches.
    pub(crate) is_fully_readable: bool,
    pub(crate) session_subscriptions: usize,
}

impl FilterUsage {
    pub(super) fn check(&self, new: NewFilter<'_>, complex_max: usize) -> Result<(), Diagnostic> {
        if is_long(new.whole) && self.long_subscriptions >= LONG_FILTERS_MAX {
            let message = format!(
                "limit of {LONG_FILTERS_MAX} topic filters longer than {ORDINARY_FILTER_BYTES_MAX} bytes reached"
            );
            return Err(Diagnostic::new(message).with_hint("use shorter topic filters"));
        }
        // A new share group is never guaranteed, or a client could create any number by opening more sessions.
        let is_new_group = new.whole.starts_with(SHARE) && !self.complex.contains_key(new.whole);
        if !is_complex(new.whole) || new.session_subscriptions < GUARANTEED_SUBSCRIPTIONS && !is_new_group {
            return Ok(());
        }
        // Another member adds no work to a share group, unless routing has to skip it because it may not read a topic.
        let fits = if new.is_fully_readable {
            self.complex.len() < complex_max || self.complex.contains_key(new.whole)
        } else {
            self.complex_subscriptions < complex_max
        };
        if fits {
            return Ok(());
        }
        Err(Diagnostic::new(format!("limit of {complex_max} shared or multi-wildcard topic filters reached"))
            .with_hint("unsubscribe from unused filters, or increase `sessions.max_complex_filters`"))
    }

    pub(super) fn add(&mut self, whole: &str) {
        self.long_subscriptions += usize::from(is_long(whole));
        if is_complex(whole) {
            *self.complex.entry(whole.into()).or_default() += 1;
            self.complex_subscriptions += 1;
        }
    }

    pub(super) fn remove(&mut self, whole: &str) {
        self.long_subscriptions = self.long_subscriptions.saturating_sub(is_long(whole).into());
        if let Some(sessions) = self.complex.get_mut(whole) {
            *sessions -= 1;
            self.complex_subscriptions -= 1;
            if *sessions == 0 {
                self.complex.remove(whole);
            }
        }
    }
}

/// Returns true if a filter counts toward either quota.
pub(super) fn is_counted(whole: &str) -> bool {
    is_long(whole) || is_complex(whole)
}

const fn is_long(whole: &str) -> bool {
    whole.len() > ORDINARY_FILTER_BYTES_MAX
}

fn is_complex(whole: &str) -> bool {
    // Queues and logs have their own limits on groups and consumers.
    (whole.starts_with(SHARE) || whole.matches('+').count() > ORDINARY_FILTER_WILDCARDS_MAX)
        && matches!(FilterAddress::of(whole, FilterDialect::Standard), None | Some(FilterAddress::Shared))
}
