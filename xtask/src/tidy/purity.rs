//! Check that most of the cluster's code is pure, so that new decisions do not drift into its drivers (decision 0077).

use super::Finding;
use crate::rust_source::RustSource;

/// Least share of the pure lines, in percent.
const PURE_PERCENT_MIN: usize = 60;

/// The crate without clocks, sockets and locks.
const PURE: &str = "primer/mesh/src/";

/// Everything else that the cluster consists of. The logs count with their whole interface, which a lone node has too.
const DRIVERS: [&str; 9] = [
    "primer/node/src/cluster/",
    "primer/node/src/joining.rs",
    "primer/node/src/log/",
    "primer/node/src/queue/cluster/",
    "broker/server/src/cluster/",
    "broker/server/src/session/state/copy_intake.rs",
    "broker/server/src/session/state/exchanges.rs",
    "broker/server/src/session/state/orphans.rs",
    "broker/server/src/session/state/replicated.rs",
];

/// Files among these that drive no machine: the commands of operators, and the dump of logs.
const NO_DRIVERS: [&str; 3] = ["/commands.rs", "/commands/", "/log/offline.rs"];

/// Lines of the cluster, with their comments and without their tests.
#[derive(Debug, Default)]
pub(super) struct Purity {
    pure: usize,
    drivers: usize,
}

impl Purity {
    pub(super) fn read(&mut self, file: &str, source: &RustSource) {
        let lines = source.lines().filter(|(_, line)| !line.is_test).count();
        let is_driver = DRIVERS.iter().any(|path| file.starts_with(path));
        if file.starts_with(PURE) {
            self.pure += lines;
        } else if is_driver && !NO_DRIVERS.iter().any(|name| file.contains(name)) {
            self.drivers += lines;
        }
    }

    pub(super) fn check(&self) -> Option<Finding> {
        let Self { pure, drivers } = *self;
        let says = format!(
            "the cluster has {pure} pure lines beside {drivers} of drivers, which is less than {PURE_PERCENT_MIN} %: \
             move a decision of a driver into this crate"
        );
        (100 * pure < PURE_PERCENT_MIN * (pure + drivers)).then(|| Finding::new(PURE, 0, says))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_that_outgrows_the_machines_is_found() {
        let mut purity = Purity::default();
        let mut add = |file, lines| {
            purity.read(file, &RustSource::new(&"work();\n".repeat(lines)));
            purity.check().is_some()
        };
        assert!(!add("primer/mesh/src/feed.rs", 70));
        assert!(!add("bridge/src/runner.rs", 1_000), "a bridge is no part of the cluster");
        assert!(!add("primer/node/src/log/driver.rs", 40));
        assert!(add("broker/server/src/cluster/retained.rs", 10));
    }
}
