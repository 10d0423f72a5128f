//! Formats the results as a readable Markdown table.

use std::fmt;

use super::CrashTestReport;
use crate::number::{grouped, short, whole};

impl fmt::Display for CrashTestReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| broker | acknowledged | lost | duplicated | out of order | acknowledged/s; CPU s per million | \
             recovery time |"
        )?;
        writeln!(f, "|{}", "---|".repeat(7))?;
        for result in &self.brokers {
            let [acknowledged, lost, doubled, reordered] =
                [result.acknowledged, result.lost, result.doubled, result.reordered].map(grouped);
            let cpu = result.cpu_seconds_per_million.map_or_else(|| "-".to_owned(), short);
            let rate = whole(result.acknowledged_per_second);
            let start = short(result.seconds_to_serve);
            let broker = &result.broker;
            writeln!(
                f,
                "| {broker} | {acknowledged} | {lost} | {doubled} | {reordered} | {rate}; {cpu} | {start} s |"
            )?;
        }
        for one in self.brokers.iter().filter(|result| result.refused > 0) {
            writeln!(f, "\n{} refused {} publishes", one.broker, grouped(one.refused))?;
        }
        for (broker, failure) in
            self.brokers.iter().flat_map(|result| result.failures.iter().map(|why| (&result.broker, why)))
        {
            writeln!(f, "\n{broker} failed: {failure}")?;
        }
        Ok(())
    }
}
