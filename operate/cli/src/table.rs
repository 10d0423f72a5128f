//! Plain-text tables for the terminal, with a header and aligned columns sized to their contents.

use std::fmt::Write as _;

pub(crate) use primer_diagnostic::escape::line as plain;
use rustix::termios::tcgetwinsize;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Align {
    Left,
    Right,
}

/// A table with a header. The last column is not padded.
#[derive(Debug)]
pub(crate) struct TextTable {
    columns: Vec<(&'static str, Align)>,
    rows: Vec<Vec<String>>,
}

impl TextTable {
    pub(crate) fn new(columns: &[(&'static str, Align)]) -> Self {
        Self { columns: columns.to_vec(), rows: Vec::new() }
    }

    /// Adds a row, escaping its cells.
    pub(crate) fn row(&mut self, mut row: Vec<String>) {
        for cell in &mut row {
            *cell = plain(cell);
        }
        self.rows.push(row);
    }

    /// Renders the table. Lines longer than `width` are truncated in the last column.
    pub(crate) fn print(&self, width: Option<usize>) -> String {
        let head: Vec<String> = self.columns.iter().map(|(name, _)| (*name).to_owned()).collect();
        let lines: Vec<&Vec<String>> = std::iter::once(&head).chain(&self.rows).collect();
        let width_of = |column: usize| lines.iter().filter_map(|line| line.get(column)).map(|cell| chars(cell)).max();
        let widths: Vec<usize> = (0..self.columns.len()).map(|column| width_of(column).unwrap_or(0)).collect();
        let mut text = String::new();
        for line in lines {
            let mut shown = String::new();
            for (index, (cell, (_, align))) in line.iter().zip(&self.columns).enumerate() {
                let is_last = index + 1 == self.columns.len();
                let pad = widths.get(index).copied().unwrap_or(0).saturating_sub(chars(cell));
                let gap = if index == 0 { "" } else { "  " };
                let _ = match align {
                    Align::Right => write!(shown, "{gap}{:pad$}{cell}", ""),
                    Align::Left if is_last => write!(shown, "{gap}{cell}"),
                    Align::Left => write!(shown, "{gap}{cell}{:pad$}", ""),
                };
            }
            text.push_str(&width.map_or_else(|| shown.clone(), |width| cut(&shown, width)));
            text.truncate(text.trim_end_matches(' ').len());
            text.push('\n');
        }
        text
    }
}

/// Returns the width of the terminal, or `None` if standard output is not a terminal.
pub(crate) fn terminal_width() -> Option<usize> {
    let size = tcgetwinsize(std::io::stdout()).ok()?;
    (size.ws_col > 0).then(|| usize::from(size.ws_col))
}

fn chars(text: &str) -> usize {
    text.chars().count()
}

pub(crate) fn cut(text: &str, width: usize) -> String {
    if chars(text) <= width {
        return text.to_owned();
    }
    let mut shown: String = text.chars().take(width.saturating_sub(1)).collect();
    shown.push('…');
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_long_lines_truncated() {
        let mut table = TextTable::new(&[("NAME", Align::Left), ("N", Align::Right), ("TEXT", Align::Left)]);
        table.row(vec!["a".to_owned(), "12".to_owned(), "short".to_owned()]);
        table.row(vec!["längst".to_owned(), "7".to_owned(), "much too long".to_owned()]);
        assert_eq!(table.print(None), "NAME     N  TEXT\na       12  short\nlängst   7  much too long\n");
        assert_eq!(table.print(Some(18)), "NAME     N  TEXT\na       12  short\nlängst   7  much …\n");
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(plain("a\nb\t\u{1b}[2J\r\u{9b}"), "a\\nb\\t\\u{1b}[2J\\r\\u{9b}");
        assert_eq!(plain("a\u{202e}b"), "a\\u{202e}b");
    }
}
