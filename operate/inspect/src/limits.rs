//! Limits on the work that inspection causes. The thresholds of alarms and the sizes of lists are next to their code.

use std::time::Duration;

/// Interval at which the alarm topics are updated.
pub(crate) const ALARM_INTERVAL: Duration = Duration::from_secs(5);

/// Number of sessions or queues scanned before yielding to other tasks.
pub(crate) const SCAN_SLICE: usize = 256;

/// Maximum number of a session's filters that a diagnosis examines.
pub(crate) const FILTERS_MAX: usize = 1_000;
