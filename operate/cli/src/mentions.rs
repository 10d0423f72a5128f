//! Checks that every `primer` command in a hint, an alarm, a help text, the dashboard or the book parses.

use std::{fs, path::Path};

use clap::{
    Command,
    builder::ValueParser,
    error::{ContextKind, ErrorKind},
};

/// Files and directories that are scanned in addition to the Rust sources.
const TEXT_ROOTS: [&str; 5] = ["operate/http/web", "config", "packaging", "README.md", "docs"];

/// Directories that contain tests, build output or third-party code.
const SKIPPED: [&str; 6] = ["tests", "benches", "fuzz", "target", "node_modules", "operate/http/web/lib"];

/// Placeholder for a value that is filled in at run time, such as `{name}` or `$HOST`.
const VARIABLE: &str = "VARIABLE";

/// Separates string literals and doc comments. A command never spans a separator.
const BREAK: char = '\0';

/// A command starting with `primer`, and the line number where it begins.
type Mention = (usize, String);

/// Extracts the string literals and doc comments from a Rust file, preserving line numbers and skipping unit tests.
fn extract_rust_text(source: &str) -> String {
    let mut rest = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let mut prose = String::new();
    while let Some(first) = rest.chars().next() {
        let hashes = rest.strip_prefix('r').map_or(0, |raw| raw.len() - raw.trim_start_matches('#').len());
        let len = if rest.starts_with("//") {
            let comment = rest.lines().next().unwrap();
            prose.push_str(comment.strip_prefix("///").or_else(|| comment.strip_prefix("//!")).unwrap_or_default());
            comment.len()
        } else if first == 'r' && rest[1 + hashes..].starts_with('"') {
            let end = format!("\"{}", "#".repeat(hashes));
            let text = rest[2 + hashes..].split(&end).next().unwrap();
            prose.push_str(text);
            prose.push(BREAK);
            text.len() + 2 * hashes + 3
        } else if first == '"' {
            push_literal(&mut prose, rest)
        } else if let Some(quote) = ["'\"'", "'\\\"'"].into_iter().find(|quote| rest.starts_with(quote)) {
            quote.len()
        } else {
            if first != ' ' {
                prose.push(if first == '\n' { first } else { BREAK });
            }
            first.len_utf8()
        };
        rest = &rest[len..];
    }
    prose
}

/// Appends the content of the string literal at the start of `source`. Returns the length of the literal.
fn push_literal(prose: &mut String, source: &str) -> usize {
    let mut characters = source.char_indices().skip(1);
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => {
                prose.push(BREAK);
                return at + 1;
            }
            '\\' => prose.extend(characters.next().map(|(_, escaped)| if escaped == 'n' { BREAK } else { escaped })),
            other => prose.push(other),
        }
    }
    source.len()
}

/// Returns the commands enclosed by the given delimiters.
fn delimited(text: &str, open: &str, close: char) -> Vec<Mention> {
    let mention = |(at, _): (usize, &str)| {
        let rest = &text[at + open.len()..];
        let rest = rest.strip_prefix("sudo ").unwrap_or(rest);
        let is_command = rest.strip_prefix("primer")?.starts_with([' ', '\n']);
        let (command, _) = rest.split_once(close).filter(|(command, _)| is_command && !command.contains(BREAK))?;
        // A command may wrap across comment lines, and pipes are escaped in Markdown tables.
        let command = command.replace("\n#", "\n").replace("\n *", "\n").replace("\\|", "|");
        Some((1 + text[..at].matches('\n').count(), command.trim_end_matches('\\').to_owned()))
    };
    text.match_indices(open).filter_map(mention).collect()
}

/// Returns the commands in `sh` and `console` code blocks.
fn commands_in_code_blocks(text: &str) -> Vec<Mention> {
    let mut mentions = Vec::new();
    let mut language = "";
    let mut lines = (1..).zip(text.lines().map(str::trim));
    while let Some((number, line)) = lines.next() {
        if let Some(info) = line.strip_prefix("```") {
            language = info;
            continue;
        }
        let mut script = match (language, line.split_once("$ ")) {
            ("sh" | "bash" | "shell", _) => line.to_owned(),
            ("console", Some((prompt, script))) if !prompt.contains(' ') => script.to_owned(),
            _ => continue,
        };
        while script.ends_with('\\') {
            script.pop();
            script.extend(lines.next().map(|(_, line)| line));
        }
        mentions.push((number, script));
    }
    mentions
}

fn mentions(path: &str, content: &str) -> Vec<Mention> {
    let extension = path.rsplit('.').next().unwrap();
    let text = if extension == "rs" { extract_rust_text(content) } else { content.to_owned() };
    let mut all = [delimited(&text, "`", '`'), commands_in_code_blocks(&text)].concat();
    if matches!(extension, "js" | "html") {
        // The dashboard passes commands to its components as plain strings.
        let pairs = [("'", '\''), ("\"", '"'), ("<code>", '<'), ("<pre>", '<')];
        all.extend(pairs.into_iter().flat_map(|(open, close)| delimited(&text, open, close)));
    }
    all
}

/// Splits a shell command line into commands and words, replacing variables with a placeholder.
fn split_commands(script: &str) -> Vec<Vec<String>> {
    let mut commands = vec![Vec::new()];
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut characters = script.chars().chain([' ']).peekable();
    while let Some(character) = characters.next() {
        match character {
            '{' => {
                let mut depth = 1;
                while depth > 0 {
                    depth += characters.next().map_or(-1, |next| i32::from(next == '{') - i32::from(next == '}'));
                }
                word.get_or_insert_default().push_str(VARIABLE);
            }
            '$' if characters.peek() == Some(&'{') => {}
            '$' if quote != Some('\'') && characters.peek().is_some_and(char::is_ascii_uppercase) => {
                word.get_or_insert_default().push_str(VARIABLE);
            }
            _ if quote == Some(character) => quote = None,
            _ if quote.is_some() => word.get_or_insert_default().push(character),
            '\'' | '"' => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            '#' if word.is_none() => break,
            '[' | ']' => {}
            // A pipe inside a word separates alternatives.
            '|' if word.is_some() => word.get_or_insert_default().push(character),
            ' ' | '\n' | '|' | '&' | ';' | '(' | ')' | '<' | '>' => {
                // The `$` of a command substitution stands in for its value, and the `2` in `2>` is not an argument.
                let ended = word.take().filter(|word| character != '>' || word != "2");
                commands.last_mut().unwrap().extend(ended);
                if !character.is_whitespace() {
                    commands.push(Vec::new());
                }
            }
            other => word.get_or_insert_default().push(other),
        }
    }
    commands
}

/// Returns the `primer` invocations in a shell command line, expanding alternatives such as `ls|show`.
fn invocations(script: &str) -> Vec<Vec<String>> {
    let mut all = Vec::new();
    for words in split_commands(script) {
        let words = words.iter().skip_while(|word| *word == "sudo" || word.contains('='));
        let words = Vec::from_iter(words.take_while(|word| !["...", "…"].contains(&word.as_str())));
        if words.first().is_some_and(|program| *program == "primer") {
            let pick = |index| {
                let alternative = move |word: &&String| word.split('|').take(index + 1).last().unwrap().to_owned();
                Vec::from_iter(words.iter().map(alternative))
            };
            all.extend((0..words.iter().map(|word| word.split('|').count()).max().unwrap()).map(pick));
        }
    }
    all
}

/// Makes every option accept any value, so that placeholders such as `TIME` parse.
fn accept_any_value(command: Command) -> Command {
    let command = command.mut_args(|argument| match argument.get_action().takes_values() {
        true => argument.value_parser(ValueParser::string()).env(None),
        false => argument,
    });
    command.mut_subcommands(accept_any_value)
}

/// Returns the parse error for an invocation, if any. Merely omitting required arguments is not an error.
fn problem(program: &mut Command, words: &[String]) -> Option<String> {
    let error = program.try_get_matches_from_mut(words).err()?;
    let culprit = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let is_acceptable = match error.kind() {
        ErrorKind::InvalidSubcommand => !culprit(ContextKind::InvalidSubcommand).contains(char::is_lowercase),
        ErrorKind::UnknownArgument => culprit(ContextKind::InvalidArg).contains(VARIABLE),
        // Any value is accepted, so `InvalidValue` means that the value is missing.
        ErrorKind::InvalidValue
        | ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelp
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        | ErrorKind::DisplayVersion => true,
        _ => false,
    };
    (!is_acceptable).then(|| error.to_string().lines().next().unwrap().to_owned())
}

/// Returns the files to scan under `directory`, relative to `root`.
fn files(root: &Path, directory: &Path) -> Vec<String> {
    let mut all = Vec::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        let relative = path.strip_prefix(root).unwrap();
        if name.starts_with('.') || SKIPPED.iter().any(|skipped| relative.ends_with(skipped)) {
            continue;
        }
        let is_wanted = match relative.extension().is_some_and(|extension| extension == "rs") {
            true => !name.ends_with("tests.rs") && name != "mentions.rs",
            false => TEXT_ROOTS.iter().any(|text| relative.starts_with(text)),
        };
        if entry.file_type().unwrap().is_dir() {
            all.extend(files(root, &path));
        } else if is_wanted {
            all.push(relative.display().to_string());
        }
    }
    all
}

/// Returns the number of invocations in a file, and an error message for each one that fails to parse.
fn check(program: &mut Command, path: &str, content: &str) -> (usize, Vec<String>) {
    let mut count = 0;
    let mut problems = Vec::new();
    for (line, script) in mentions(path, content) {
        for words in invocations(&script) {
            count += 1;
            problems.extend(problem(program, &words).map(|why| format!("{path}:{line}: `{}`: {why}", words.join(" "))));
        }
    }
    (count, problems)
}

#[test]
fn mentioned_commands_parse() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut program = accept_any_value(crate::program());
    let mut minimums = [(".rs", 200, 0), (".md", 300, 0), (".js", 10, 0), (".toml", 3, 0)];
    let mut problems = Vec::new();
    for path in files(&root, &root) {
        let content = fs::read(root.join(&path)).unwrap_or_default();
        let (count, found) = check(&mut program, &path, &String::from_utf8_lossy(&content));
        problems.extend(found);
        minimums.iter_mut().filter(|(suffix, ..)| path.ends_with(suffix)).for_each(|(.., total)| *total += count);
    }
    problems.sort();
    assert!(problems.is_empty(), "{} commands do not parse:\n{}", problems.len(), problems.join("\n"));
    for (suffix, minimum, total) in minimums {
        assert!(total >= minimum, "found only {total} commands in {suffix} files, expected at least {minimum}");
    }
}

#[test]
fn invalid_commands_are_reported_with_file_and_line() {
    let rust = "/// See `primer queue\n/// frob`.\n// `primer frob`\nf('\"', \"`primer queue resume {name}`\");\n\
                f(\"`primer queue ls \\\n --frob`\");";
    let book = "`primer queue ls|frob`, `primer NOUN VERB`, `primer queue get`\n```sh\n\
                echo 1 | primer queue put jobs --ttl TIME \\\n  --frob # comment\n```\n\
                ```console\n$ sudo primer frob > out\nprimer prints this\n```";
    let mut program = accept_any_value(crate::program());
    for (path, content, count, lines) in [
        ("a.rs", rust, 3, &[1, 5][..]),
        ("a.md", book, 6, &[1, 3, 7]),
        ("a.js", "code('primer acl frob'); code(`primer queue show ${name}`);", 2, &[1]),
    ] {
        let (found, problems) = check(&mut program, path, content);
        assert_eq!((found, problems.len()), (count, lines.len()), "{problems:?}");
        for (problem, line) in problems.iter().zip(lines) {
            assert!(problem.starts_with(&format!("{path}:{line}: ")) && problem.contains("frob"), "{problem}");
        }
    }
}
