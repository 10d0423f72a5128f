//! Hashing for values that are stored or sent to other nodes. Hash table hashers are unsuitable because they differ
//! between CPUs.

use std::hash::{Hash, Hasher};

use siphasher::sip::SipHasher13;

/// Returns the SipHash-1-3 hash with an all-zero key. The result is the same on 32-bit and 64-bit little-endian CPUs.
#[must_use]
pub fn stable_hash(value: impl Hash) -> u64 {
    let mut hasher = PortableHasher(SipHasher13::new());
    value.hash(&mut hasher);
    hasher.finish()
}

/// A hasher that widens slice lengths and enum discriminants to 64 bits.
struct PortableHasher(SipHasher13);

impl Hasher for PortableHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }

    fn write_usize(&mut self, number: usize) {
        self.write_u64(number as u64);
    }

    fn finish(&self) -> u64 {
        self.0.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This also fails if a new Rust version changes the bytes that it feeds to a hasher.
    #[test]
    fn hash_input_is_platform_independent() {
        let bytes = b"a/b\xFF\x02\0\0\0\0\0\0\0on\x01\0\0\0\0\0\0\0\x01";
        assert_eq!(stable_hash(("a/b", &b"on"[..], Some(true))), SipHasher13::new().hash(bytes));
    }
}
