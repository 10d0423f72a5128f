//! Reads the architecture and required libraries from a binary.

use std::path::Path;

use anyhow::{Context, Result, bail};

/// How many bytes at the start of a binary are searched for libraries.
const SEARCH_BYTES: usize = 1 << 20;

/// A binary to package.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Program {
    /// The Debian architecture name.
    pub(super) architecture: &'static str,
    /// The Debian packages that provide the required libraries.
    pub(super) depends: Vec<String>,
}

impl Program {
    /// Inspects a binary. It doesn't need to be runnable on this machine.
    pub(super) fn read(path: &Path) -> Result<Self> {
        let bytes = std::fs::read(path).with_context(|| format!("failed to read {}", path.display()))?;
        Self::of(&bytes).with_context(|| path.display().to_string())
    }

    fn of(bytes: &[u8]) -> Result<Self> {
        if !bytes.starts_with(b"\x7fELF") {
            bail!("not a Linux executable");
        }
        // e_machine, little-endian for all these architectures (ELF-64 Object File Format, 1.5).
        let architecture = match bytes.get(18..20) {
            Some([62, 0]) => "amd64",
            Some([183, 0]) => "arm64",
            Some([40, 0]) => "armhf",
            other => bail!("unsupported architecture for packaging: {other:?}"),
        };
        // Library names and versions are near the start, where linkers put the data that is read first.
        let bytes = bytes.get(..SEARCH_BYTES).unwrap_or(bytes);
        if find(bytes, b"/ld-linux").next().is_some() && glibc(bytes).is_none() {
            bail!("the binary links to glibc but does not specify a version");
        }
        let mut depends: Vec<String> = glibc(bytes).map(|minor| format!("libc6 (>= 2.{minor})")).into_iter().collect();
        if find(bytes, b"libgcc_s.so.1\0").next().is_some() {
            depends.push("libgcc-s1".to_owned());
        }
        Ok(Self { architecture, depends })
    }
}

/// Returns N for the newest glibc 2.N whose symbols the binary uses, or `None` if it is statically linked.
fn glibc(bytes: &[u8]) -> Option<u32> {
    const VERSION: &[u8] = b"GLIBC_2.";
    let minor = |at: usize| {
        let digits: Vec<u8> = bytes.get(at + VERSION.len()..)?.iter().copied().take_while(u8::is_ascii_digit).collect();
        String::from_utf8(digits).ok()?.parse().ok()
    };
    find(bytes, VERSION).filter_map(minor).max()
}

fn find<'a>(bytes: &'a [u8], word: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
    bytes.windows(word.len()).enumerate().filter(move |(_, window)| *window == word).map(|(at, _)| at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn architecture_and_dependencies_are_read_from_elf() {
        let mut bytes = b"\x7fELF".to_vec();
        bytes.resize(18, 0);
        bytes.extend_from_slice(&[183, 0]);
        assert_eq!(Program::of(&bytes).unwrap(), Program { architecture: "arm64", depends: Vec::new() });
        bytes.extend_from_slice(b"GLIBC_2.9\0GLIBC_2.34\0GLIBC_2.4\0libgcc_s.so.1\0");
        assert_eq!(Program::of(&bytes).unwrap().depends, ["libc6 (>= 2.34)", "libgcc-s1"]);
        assert!(Program::of(b"#!/bin/sh").is_err());
    }
}
