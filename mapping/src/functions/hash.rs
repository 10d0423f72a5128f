//! Script functions for checksums and hashes. The results are stable across machines and versions.

use rhai::{Dynamic, INT, Module, NativeCallContext, plugin::*};
use sha2::{Digest, Sha256};

use super::{NativeResult, encoding::hex_of, with_bytes};

pub(super) fn module() -> Module {
    exported_module!(hash_functions)
}

/// Returns the 64-bit FNV-1a hash of the bytes (draft-eastlake-fnv).
pub(crate) fn fnv(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

#[export_module]
#[expect(unreachable_pub, reason = "the macro only registers pub items")]
mod hash_functions {
    /// Returns the SHA-256 hash of a string or blob, in hexadecimal.
    #[rhai_fn(return_raw)]
    pub fn sha256(ctx: NativeCallContext, data: Dynamic) -> NativeResult<String> {
        with_bytes(&ctx, &data, |bytes| hex_of(&Sha256::digest(bytes)))
    }

    /// Returns the CRC-32 of a string or blob, as used by Ethernet and zip.
    #[rhai_fn(return_raw)]
    pub fn crc32(ctx: NativeCallContext, data: Dynamic) -> NativeResult<INT> {
        with_bytes(&ctx, &data, |bytes| INT::from(crc32fast::hash(bytes)))
    }

    /// Returns the 64-bit FNV-1a hash of a string or blob, for partitioning and sampling. Not cryptographically secure.
    #[rhai_fn(return_raw)]
    pub fn hash64(ctx: NativeCallContext, data: Dynamic) -> NativeResult<INT> {
        with_bytes(&ctx, &data, |bytes| INT::from_ne_bytes(fnv(bytes).to_ne_bytes()))
    }
}
