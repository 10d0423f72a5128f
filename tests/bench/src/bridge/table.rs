//! Formats the results as a readable Markdown table.

use std::fmt;

use super::{BridgeReport, BridgeResult, BridgeRow};
use crate::number::{float, grouped, per, short, whole};

impl fmt::Display for BridgeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| load | edge | accepted | lost | duplicated | out of order | seconds | msg/s; CPU s per million | \
             first edge : this edge |"
        )?;
        writeln!(f, "|{}", "---|".repeat(9))?;
        for row in &self.rows {
            for (at, one) in row.brokers.iter().enumerate().filter(|(_, result)| result.failure.is_none()) {
                let counts = [one.accepted, one.lost, one.doubled, one.reordered].map(grouped).join(" | ");
                let first = row.brokers.first().filter(|_| at > 0);
                let (result, ratio) = match row.row {
                    BridgeRow::Sensors => (written(one), None),
                    _ => (speed(one), first.and_then(|first| ratio(first, one))),
                };
                let title = row.row.title();
                let seconds = short(one.seconds);
                let ratio = ratio.unwrap_or_default();
                writeln!(f, "| {title} | {} | {counts} | {seconds} | {result} | {ratio} |", one.broker)?;
            }
        }
        for row in &self.rows {
            for (broker, failure) in
                row.brokers.iter().filter_map(|result| Some((&result.broker, result.failure.as_ref()?)))
            {
                writeln!(f, "\n{}: {broker} failed: {failure}", row.row.title())?;
            }
        }
        Ok(())
    }
}

fn speed(one: &BridgeResult) -> String {
    format!("{}; {}", whole(one.rate), one.cpu_seconds_per_million.map_or_else(|| "-".to_owned(), short))
}

fn written(one: &BridgeResult) -> String {
    let Some(bytes) = one.written_bytes else { return "writes not measured (TMPDIR is not on a disk)".to_owned() };
    let megabytes_a_day = per(float(bytes), one.seconds) * 86_400.0 / 1e6;
    format!("{} B written, {} MB/day", grouped(bytes), short(megabytes_a_day))
}

fn ratio(first: &BridgeResult, other: &BridgeResult) -> Option<String> {
    let cpu = match first.cpu_seconds_per_million.zip(other.cpu_seconds_per_million) {
        Some((first, other)) if other >= first => format!("1/{}", short(per(other, first))),
        Some((first, other)) => short(per(first, other)),
        None => "-".to_owned(),
    };
    (first.rate > 0.0 && other.rate > 0.0).then(|| format!("{} x; {cpu}", short(first.rate / other.rate)))
}
