//! Temporary folder with files, in which tests run the program.

use std::fs;

use primer_harness::{ScratchDir, program};

/// Temporary folder in which the program runs.
pub(crate) struct Folder(ScratchDir);

/// Exit code and output of the program.
pub(crate) struct Said {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Folder {
    pub(crate) fn new(files: &[(&str, &str)]) -> Self {
        let folder = Self(ScratchDir::new("config"));
        for (name, text) in files {
            folder.write(name, text);
        }
        folder
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        self.0.write(name, text);
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.file(name)).expect("a file")
    }

    /// Returns the absolute path of a file, for programs that run in another folder.
    pub(crate) fn path(&self, name: &str) -> String {
        self.0.arg(name)
    }

    /// Runs `primer` in the folder until it exits.
    pub(crate) fn run(&self, line: &str, environment: &[(&str, &str)]) -> Said {
        let output = program::command()
            .args(line.split_whitespace())
            .envs(environment.iter().copied())
            .current_dir(&self.0)
            .output()
            .expect("the program starts");
        Said {
            code: output.status.code(),
            stdout: String::from_utf8(output.stdout).expect("text"),
            stderr: String::from_utf8(output.stderr).expect("text"),
        }
    }
}

impl Said {
    /// Checks that the program succeeded and that stdout contains the texts.
    #[track_caller]
    pub(crate) fn says(&self, texts: &[&str]) {
        assert_eq!(self.code, Some(0), "{}{}", self.stdout, self.stderr);
        self.prints(texts);
    }

    /// Checks that stdout contains the texts.
    #[track_caller]
    pub(crate) fn prints(&self, texts: &[&str]) {
        for text in texts {
            assert!(self.stdout.contains(text), "no {text:?} in {}", self.stdout);
        }
    }

    /// Checks that the program failed and that stderr contains the texts.
    #[track_caller]
    pub(crate) fn refuses(&self, texts: &[&str]) {
        assert!(matches!(self.code, Some(1 | 2)), "{:?}: {}{}", self.code, self.stdout, self.stderr);
        for text in texts {
            assert!(self.stderr.contains(text), "no {text:?} in {}", self.stderr);
        }
    }
}
