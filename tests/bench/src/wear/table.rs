//! Formats the results as a readable Markdown table.

use std::fmt;

use super::WearReport;
use crate::number::{float, per, short, whole};

const DAY_SECONDS: f64 = 86_400.0;

impl fmt::Display for WearReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| destination | program | msg/s | KiB per message | writes per message | \
             ratio to floor | GB/day | max PUBACK latency (ms) |"
        )?;
        writeln!(f, "|---|---|{}", "---:|".repeat(6))?;
        let floor = self.rows.first().map_or(0.0, super::Wear::bytes_per_message);
        for one in self.rows.iter().filter(|result| result.failure.is_none()) {
            let of_message = |figure: f64| if one.messages == 0 { "-".to_owned() } else { format!("{figure:.2}") };
            let cells = [
                whole(per(float(one.messages), one.seconds)),
                of_message(one.bytes_per_message() / 1024.0),
                of_message(per(float(one.write_requests), float(one.messages))),
                of_message(per(one.bytes_per_message(), floor)),
                format!("{:.3}", per(float(one.written_bytes), one.seconds) * DAY_SECONDS / 1e9),
                short(one.answer_ms_max),
            ];
            writeln!(f, "| {} | {} | {} |", one.title, one.program, cells.join(" | "))?;
        }
        for (one, failure) in self.rows.iter().filter_map(|result| Some((result, result.failure.as_ref()?))) {
            writeln!(f, "\n{} failed in benchmark {}: {failure}", one.program, one.row)?;
        }
        Ok(())
    }
}
