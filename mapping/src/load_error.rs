//! Errors in rule files, shown with the affected line.

use primer_diagnostic::Diagnostic;
use rhai::Position;

/// An error in a rule file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadError {
    /// Name of the rule file.
    pub file: String,
    /// 1-based line number, or 0 if the error applies to the whole file.
    pub line: usize,
    /// 1-based column number, or 0 if the error applies to the whole line.
    pub column: usize,
    /// A one-sentence description of the error.
    pub message: String,
    /// How to fix the error. `Display` prints it below the source line.
    pub hint: Option<String>,
    /// Source text of the affected line.
    pub text: String,
}

/// Maximum number of bytes of a source line to show.
const TEXT_BYTES_MAX: usize = 240;

impl LoadError {
    pub(crate) fn new(file: &str, script: &str, at: Position, error: impl Into<Diagnostic>) -> Self {
        let Diagnostic { message, hint } = error.into();
        let line = at.line().unwrap_or(0);
        let text = line.checked_sub(1).and_then(|index| script.lines().nth(index)).unwrap_or_default();
        Self {
            file: file.to_owned(),
            line,
            column: at.position().unwrap_or(0),
            message,
            hint,
            text: text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned(),
        }
    }
}

impl LoadError {
    /// Creates an error that applies to a whole line.
    pub(crate) fn at_line(file: &str, script: &str, line: usize, error: impl Into<Diagnostic>) -> Self {
        let at = Position::new(u16::try_from(line).unwrap_or(u16::MAX), 0);
        Self::new(file, script, at, error)
    }
}

impl std::error::Error for LoadError {}

impl std::fmt::Display for LoadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.write_with_source(f)?;
        self.hint.iter().try_for_each(|hint| write!(f, "\nhint: {hint}"))
    }
}

impl LoadError {
    fn write_with_source(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { file, line, column, message, text, .. } = self;
        match (line, column) {
            (0, _) => return write!(f, "{file}: {message}"),
            (_, 0) => writeln!(f, "{file}:{line}: {message}")?,
            _ => writeln!(f, "{file}:{line}:{column}: {message}")?,
        }
        let margin = " ".repeat(line.to_string().len());
        write!(f, "{margin} |\n{line} | {text}\n{margin} |")?;
        if *column > 0 {
            // Keep tabs, so that the caret lines up in any terminal.
            let before = text.chars().take(column - 1).map(|c| if c == '\t' { c } else { ' ' });
            write!(f, " {}^", before.collect::<String>())?;
        }
        Ok(())
    }
}

/// Condenses formatted load errors to one line for the log, without the source excerpts.
pub(crate) fn summarize(report: &str) -> Diagnostic {
    let is_excerpt = |line: &str| line.trim_start_matches(|c: char| c == ' ' || c.is_ascii_digit()).starts_with('|');
    let lines = report.lines().filter(|line| !line.is_empty() && !is_excerpt(line));
    let (hints, messages): (Vec<&str>, Vec<&str>) = lines.partition(|line| line.starts_with("hint: "));
    let hints = Vec::from_iter(hints.iter().filter_map(|line| line.strip_prefix("hint: ")));
    Diagnostic { message: messages.join("; "), hint: (!hints.is_empty()).then(|| hints.join("; ")) }
}

/// All errors found across all files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadErrors(pub Vec<LoadError>);

impl std::error::Error for LoadErrors {}

impl std::fmt::Display for LoadErrors {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (at, error) in self.0.iter().enumerate() {
            if at > 0 {
                f.write_str("\n\n")?;
            }
            write!(f, "{error}")?;
        }
        Ok(())
    }
}
