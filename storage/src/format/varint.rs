//! The primitives used in all row bodies: unsigned LEB128 numbers and length-prefixed bytes.

use primer_sets::Bitmap;

/// Appends a number using seven bits per byte, least significant first.
pub(crate) fn put(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Appends length-prefixed bytes.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Reads encoded numbers and bytes. `None` indicates the end of the input or invalid data, after which all results must
/// be ignored.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VarintReader<'a> {
    rest: &'a [u8],
}

impl<'a> VarintReader<'a> {
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) const fn rest(&self) -> &'a [u8] {
        self.rest
    }

    pub(crate) fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*first)
    }

    pub(crate) fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7F);
            if shift == 63 && bits > 1 {
                return None;
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    pub(crate) fn small(&mut self) -> Option<u32> {
        u32::try_from(self.number()?).ok()
    }

    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = usize::try_from(self.number()?).ok()?;
        self.take(len)
    }

    pub(crate) fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        Some(taken)
    }
}

/// Appends a non-empty bitmap: its first number, its width, and its length-prefixed bits.
pub(crate) fn put_bitmap(out: &mut Vec<u8>, bitmap: &Bitmap) {
    let (first, width, bits) = bitmap.to_parts();
    put(out, first);
    put(out, width);
    put_bytes(out, &bits);
}

impl VarintReader<'_> {
    /// Reads a bitmap written by [`put_bitmap`].
    pub(crate) fn bitmap(&mut self) -> Option<Bitmap> {
        Bitmap::from_parts(self.number()?, self.number()?, self.bytes()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip_and_reject_invalid_input() {
        let numbers = [0, 1, 127, 128, 300, u64::from(u32::MAX), u64::MAX - 1, u64::MAX];
        let mut bytes = Vec::new();
        numbers.iter().for_each(|number| put(&mut bytes, *number));
        put_bytes(&mut bytes, b"abc");
        let mut reader = VarintReader::new(&bytes);
        for number in numbers {
            assert_eq!(reader.number(), Some(number));
        }
        assert_eq!((reader.bytes(), reader.is_empty()), (Some(&b"abc"[..]), true));
        assert_eq!(VarintReader::new(&[0xFF; 10]).number(), None, "more than 64 bits");
        assert_eq!(VarintReader::new(&[0x80]).number(), None, "cut off");
        assert_eq!(VarintReader::new(&[5, 1, 2]).bytes(), None, "shorter than its declared length");
    }
}
