//! Dump compression. It uses gzip, which every system can decompress.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, Read, Write},
    path::Path,
};

use flate2::{Compression, bufread::MultiGzDecoder, write::GzEncoder};

use super::DumpError;

const GZIP: [u8; 2] = [0x1F, 0x8B];

const BUFFER_BYTES: usize = 256 << 10;

/// A dump writer with optional compression.
pub enum MaybeCompressed<W: Write> {
    /// Uncompressed.
    Plain(BufWriter<W>),
    /// Compressed with gzip.
    Gzip(GzEncoder<BufWriter<W>>),
}

impl<W: Write> std::fmt::Debug for MaybeCompressed<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Plain(_) => "Plain",
            Self::Gzip(_) => "Gzip",
        })
    }
}

impl<W: Write> MaybeCompressed<W> {
    /// Wraps `out`, compressing the data if `gzip` is set.
    pub fn new(out: W, gzip: bool) -> Self {
        let out = BufWriter::with_capacity(BUFFER_BYTES, out);
        // Twice as fast as the default level, for a few percent more output: a dump is mostly base64 of compressed
        // data.
        if gzip { Self::Gzip(GzEncoder::new(out, Compression::fast())) } else { Self::Plain(out) }
    }

    /// Flushes any buffered data and returns the underlying writer.
    ///
    /// # Errors
    /// Returns an error if the buffered data cannot be written.
    pub fn finish(self) -> io::Result<W> {
        let out = match self {
            Self::Plain(out) => out,
            Self::Gzip(encoder) => encoder.finish()?,
        };
        out.into_inner().map_err(io::IntoInnerError::into_error)
    }
}

impl<W: Write> Write for MaybeCompressed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(out) => out.write(bytes),
            Self::Gzip(encoder) => encoder.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(out) => out.flush(),
            Self::Gzip(encoder) => encoder.flush(),
        }
    }
}

/// Opens a dump, compressed or not.
pub(super) fn open_file(path: &Path) -> Result<Box<dyn BufRead>, DumpError> {
    File::open(path).and_then(unpack).map_err(|source| DumpError::Read { line: 0, source })
}

/// Returns a reader that decompresses the input if it starts with the gzip magic bytes, and otherwise passes it
/// through.
///
/// # Errors
/// Returns an error if the input cannot be read.
pub fn unpack<'a>(input: impl Read + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, input);
    let is_packed = input.fill_buf()?.starts_with(&GZIP);
    if is_packed {
        return Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, MultiGzDecoder::new(input))));
    }
    Ok(Box::new(input))
}
