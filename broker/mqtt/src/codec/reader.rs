//! Cursor over the bytes of one packet, for the data types of MQTT 5.0, 1.5.
//!
//! It never reads past the end of the packet and never panics: a truncated field is a violation. The version only
//! determines which clauses violations cite.

use super::{
    clause::{self, Clause},
    packet::PacketId,
    varint,
};
use crate::{Version, Violation};
use primer_core::text::is_clean;

/// The unread bytes of a packet or property block.
#[derive(Clone, Copy)]
pub(super) struct PacketReader<'a> {
    rest: &'a [u8],
    version: Version,
}

impl<'a> PacketReader<'a> {
    pub(super) const fn new(bytes: &'a [u8], version: Version) -> Self {
        Self { rest: bytes, version }
    }

    #[inline]
    pub(super) fn take(&mut self, len: usize) -> Result<&'a [u8], Violation> {
        let Some((head, rest)) = self.rest.split_at_checked(len) else {
            return Err(self.truncated_violation());
        };
        self.rest = rest;
        Ok(head)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Violation> {
        let Some((head, rest)) = self.rest.split_first_chunk::<N>() else {
            return Err(self.truncated_violation());
        };
        self.rest = rest;
        Ok(*head)
    }

    #[inline]
    pub(super) fn u8(&mut self) -> Result<u8, Violation> {
        let [byte] = self.array()?;
        Ok(byte)
    }

    #[inline]
    pub(super) fn u16(&mut self) -> Result<u16, Violation> {
        Ok(u16::from_be_bytes(self.array()?))
    }

    #[inline]
    pub(super) fn u32(&mut self) -> Result<u32, Violation> {
        Ok(u32::from_be_bytes(self.array()?))
    }

    /// Reads a variable byte integer, which must be minimally encoded.
    #[inline]
    pub(super) fn varint(&mut self) -> Result<u32, Violation> {
        match varint::read(self.rest) {
            varint::VarintResult::Value { value, len, is_minimal: true } => {
                self.take(len)?;
                Ok(value)
            }
            varint::VarintResult::Value { .. } => {
                Err(clause::VARINT_MINIMAL.malformed(self.version, "variable byte integer is not minimally encoded"))
            }
            varint::VarintResult::Incomplete => Err(self.truncated_violation()),
            varint::VarintResult::TooLong => {
                Err(clause::VARINT.malformed(self.version, "variable byte integer exceeds 4 bytes"))
            }
        }
    }

    /// Reads binary data with a two-byte length prefix.
    #[inline]
    pub(super) fn binary(&mut self) -> Result<&'a [u8], Violation> {
        let len = self.u16()?;
        self.take(usize::from(len))
    }

    /// Reads a UTF-8 string without checking its characters. Callers check topics with functions
    /// that also find wildcards.
    #[inline]
    pub(super) fn utf8(&mut self) -> Result<&'a str, Violation> {
        let bytes = self.binary()?;
        std::str::from_utf8(bytes).map_err(|_| clause::UTF8.malformed(self.version, "string is not valid UTF-8"))
    }

    /// Reads a UTF-8 string, rejecting U+0000, control characters and noncharacters.
    #[inline]
    pub(super) fn string(&mut self) -> Result<&'a str, Violation> {
        let text = self.utf8()?;
        if !is_clean(text) {
            return Err(self.invalid_character_violation(text));
        }
        Ok(text)
    }

    /// Reads a packet identifier. `clause` is the clause that forbids zero in this packet.
    #[inline]
    pub(super) fn packet_id(&mut self, clause: Clause) -> Result<PacketId, Violation> {
        let version = self.version;
        PacketId::new(self.u16()?).ok_or_else(|| clause.protocol(version, "packet identifier must not be 0"))
    }

    /// Checks that no bytes remain.
    #[inline]
    pub(super) fn finish(self) -> Result<(), Violation> {
        if self.rest.is_empty() {
            return Ok(());
        }
        Err(clause::LENGTH.malformed(self.version, "unexpected trailing bytes in packet"))
    }

    #[inline]
    pub(super) const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    #[inline]
    pub(super) const fn rest(&self) -> &'a [u8] {
        self.rest
    }

    #[inline]
    pub(super) const fn version(&self) -> Version {
        self.version
    }

    #[cold]
    fn invalid_character_violation(&self, text: &str) -> Violation {
        if text.contains('\0') {
            return clause::NUL.malformed(self.version, "string contains a null character");
        }
        clause::CHARACTER.malformed(self.version, "string contains a control character or Unicode noncharacter")
    }

    #[cold]
    fn truncated_violation(&self) -> Violation {
        clause::LENGTH.malformed(self.version, "unexpected end of packet")
    }
}
