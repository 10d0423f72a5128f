//! Builder for a property block.
//!
//! The builder does not check whether the properties are allowed in the packet; that is up to the caller.

use super::{Properties, Property};

/// Properties to send, in the order in which they were pushed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PropertiesBuf {
    bytes: Vec<u8>,
}

impl PropertiesBuf {
    /// Creates an empty block without allocating.
    #[must_use]
    pub const fn new() -> Self {
        Self { bytes: Vec::new() }
    }

    /// Appends a property and returns true. Returns false and appends nothing if MQTT cannot encode the property: a
    /// field over 65,535 bytes or a subscription identifier over 268,435,455.
    pub fn push(&mut self, property: &Property<'_>) -> bool {
        property.write(&mut self.bytes)
    }

    /// Clears the block, keeping its allocation.
    pub fn clear(&mut self) {
        self.bytes.clear();
    }

    /// Returns the block in the form used by packets.
    #[must_use]
    pub fn as_properties(&self) -> Properties<'_> {
        Properties { bytes: &self.bytes }
    }

    /// Returns true if the block has no properties.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the length of the block in bytes.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.bytes.len()
    }
}

impl<'a> Extend<Property<'a>> for PropertiesBuf {
    fn extend<I: IntoIterator<Item = Property<'a>>>(&mut self, properties: I) {
        for property in properties {
            self.push(&property);
        }
    }
}
