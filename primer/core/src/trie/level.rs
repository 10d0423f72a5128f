//! Compact storage for the text of one filter level. Interpreting the text is up to the nodes.

/// Maximum length in bytes of a level that is stored inline.
const SHORT_BYTES: usize = 22;

/// A level's bytes. Most levels are short enough to be stored inline and compared without a pointer chase.
#[derive(Debug)]
pub(super) enum TrieLevel {
    Short(u8, [u8; SHORT_BYTES]),
    Long(Box<[u8]>),
}

impl TrieLevel {
    pub(super) fn new(text: &str) -> Self {
        let mut bytes = [0; SHORT_BYTES];
        match (u8::try_from(text.len()), bytes.get_mut(..text.len())) {
            (Ok(length), Some(prefix)) => {
                prefix.copy_from_slice(text.as_bytes());
                Self::Short(length, bytes)
            }
            _ => Self::Long(text.as_bytes().into()),
        }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Short(length, bytes) => &bytes[..usize::from(*length)],
            Self::Long(bytes) => bytes,
        }
    }
}
