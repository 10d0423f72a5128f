//! Formats the results as a readable Markdown table.

use std::fmt;

use super::Survivals;
use crate::number::{grouped, short, whole};

impl fmt::Display for Survivals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| broker | acknowledged | lost | duplicated | out of order | acknowledged/s; CPU s per million | \
             recovery time |"
        )?;
        writeln!(f, "|{}", "---|".repeat(7))?;
        for one in &self.brokers {
            let [acknowledged, lost, doubled, reordered] =
                [one.acknowledged, one.lost, one.doubled, one.reordered].map(grouped);
            let cpu = one.cpu_seconds_per_million.map_or_else(|| "-".to_owned(), short);
            let rate = whole(one.acknowledged_per_second);
            let start = short(one.seconds_to_serve);
            let broker = &one.broker;
            writeln!(
                f,
                "| {broker} | {acknowledged} | {lost} | {doubled} | {reordered} | {rate}; {cpu} | {start} s |"
            )?;
        }
        for one in self.brokers.iter().filter(|one| one.refused > 0) {
            writeln!(f, "\n{} refused {} publishes", one.broker, grouped(one.refused))?;
        }
        for (broker, failure) in self.brokers.iter().flat_map(|one| one.failures.iter().map(|why| (&one.broker, why))) {
            writeln!(f, "\n{broker} failed: {failure}")?;
        }
        Ok(())
    }
}
