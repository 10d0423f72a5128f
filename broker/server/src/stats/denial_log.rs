//! Log of refused client actions. The number of lines per second is limited, so that a device that retries forever does
//! not fill the log.

use parking_lot::Mutex;

use crate::limits::DENIALS_A_SECOND_MAX;

/// Log of refused client actions, with a limited rate.
#[derive(Debug, Default)]
pub(crate) struct Denials(Mutex<Second>);

/// Lines of one second.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Second {
    number: u64,
    told: u32,
    untold: u64,
}

impl Denials {
    /// Calls `write_line`, unless the current second has enough lines. The next line in a later second reports the
    /// number of suppressed lines. Create spans inside `write_line`, so that a suppressed line costs nothing.
    pub(crate) fn log(&self, now_ms: u64, write_line: impl FnOnce()) {
        let (is_told, untold) = self.0.lock().take(now_ms / 1000);
        if untold > 0 {
            tracing::info!(parent: None, count = untold, "suppressed log lines about denied requests");
        }
        if is_told {
            write_line();
        }
    }
}

impl Second {
    /// Counts a refusal. Returns true if the refusal is to be logged, and the number of suppressed lines of an earlier
    /// second.
    fn take(&mut self, number: u64) -> (bool, u64) {
        let mut untold = 0;
        if self.number != number {
            untold = std::mem::replace(self, Self { number, ..Self::default() }).untold;
        }
        let is_told = self.told < DENIALS_A_SECOND_MAX;
        self.told += u32::from(is_told);
        self.untold += u64::from(!is_told);
        (is_told, untold)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_are_told_a_second_and_the_rest_is_counted() {
        let mut second = Second::default();
        let told = (0..100).filter(|_| second.take(7).0).count();
        assert_eq!(told, DENIALS_A_SECOND_MAX as usize);
        assert_eq!(second.take(8), (true, 100 - u64::from(DENIALS_A_SECOND_MAX)));
        assert_eq!(second.take(8), (true, 0));
        assert_eq!(second.take(99), (true, 0));
    }
}
