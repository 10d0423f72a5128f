//! Binary encoding of a shadow, used on disk and between peers. The enclosing store or link record carries the
//! checksum.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | format version, 1 |
//! | rest | protobuf message `ShadowRecord` |
//!
//! | message | fields |
//! |---|---|
//! | `ShadowRecord` | 1 stamps, ascending; 2 updates by node; 3 root register |
//! | `TwinStampRecord` | 1 node (fixed64); 2 cluster time; 3 milliseconds since 1970, if they differ from field 2 |
//! | `NodeNumber` | 1 node (fixed64); 2 number of updates |
//! | `RegisterRecord` | 1 key; 2 `assigned`; 3 leaf as JSON; 4 `opened`; 5 children |
//!
//! A register refers to a stamp by its 1-based position in the list, with 0 meaning none. All leaves written by one
//! update therefore share a single stamp.

use std::collections::BTreeSet;

use primer_core::time::ClusterTime;
use primer_diagnostic::Hint;
use prost::Message;
use serde_json::Value;

use super::{
    document::ShadowDocument,
    json,
    tree::{ShadowStamp, TwinRegister},
};
use crate::limits::SHADOW_LEVELS_MAX;

const FORMAT_VERSION: u8 = 1;

/// An error decoding a stored shadow. Retrying will not help.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ShadowRecordError {
    /// The first byte specifies an unknown format version.
    #[error("unsupported shadow format version {0}")]
    Format(u8),
    /// The data is corrupt.
    #[error("stored shadow is corrupt")]
    Damaged,
}

impl Hint for ShadowRecordError {
    fn hint(&self) -> Option<String> {
        matches!(self, Self::Format(_)).then(|| "use the version of Primer that wrote the shadow".to_owned())
    }
}

impl ShadowDocument {
    /// Decodes the result of [`Self::encode`].
    ///
    /// # Errors
    /// [`ShadowRecordError`] if the format is unknown or the data is corrupt.
    pub fn decode(bytes: &[u8]) -> Result<Self, ShadowRecordError> {
        let (&format, rest) = bytes.split_first().ok_or(ShadowRecordError::Damaged)?;
        if format != FORMAT_VERSION {
            return Err(ShadowRecordError::Format(format));
        }
        let record = ShadowRecord::decode(rest).map_err(|_| ShadowRecordError::Damaged)?;
        let root = record.root.and_then(|root| root.into_register(&record.stamps, SHADOW_LEVELS_MAX + 1));
        let mut root = root.filter(|root| root.assigned.or(root.opened).is_some()).ok_or(ShadowRecordError::Damaged)?;
        root.settle();
        Ok(Self { root, updates: record.updates.iter().map(|count| (count.node, count.number)).collect() })
    }

    /// Encodes the shadow. Equal shadows produce identical bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut stamps = BTreeSet::new();
        collect_stamps(&self.root, &mut stamps);
        let stamps = Vec::from_iter(stamps);
        let record = ShadowRecord {
            stamps: stamps.iter().map(TwinStampRecord::new).collect(),
            updates: self.updates.iter().map(|(&node, &number)| NodeNumber { node, number }).collect(),
            root: Some(RegisterRecord::new("", &self.root, &stamps)),
        };
        [&[FORMAT_VERSION][..], &record.encode_to_vec()].concat()
    }
}

#[derive(Message)]
struct ShadowRecord {
    #[prost(message, repeated, tag = "1")]
    stamps: Vec<TwinStampRecord>,
    #[prost(message, repeated, tag = "2")]
    updates: Vec<NodeNumber>,
    #[prost(message, optional, tag = "3")]
    root: Option<RegisterRecord>,
}

#[derive(Message)]
struct TwinStampRecord {
    #[prost(fixed64, tag = "1")]
    node: u64,
    #[prost(uint64, tag = "2")]
    cluster_ms: u64,
    #[prost(uint64, optional, tag = "3")]
    unix_ms: Option<u64>,
}

#[derive(Message)]
struct NodeNumber {
    #[prost(fixed64, tag = "1")]
    node: u64,
    #[prost(uint64, tag = "2")]
    number: u64,
}

#[derive(Message)]
struct RegisterRecord {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(uint64, tag = "2")]
    assigned: u64,
    #[prost(string, optional, tag = "3")]
    leaf: Option<String>,
    #[prost(uint64, tag = "4")]
    opened: u64,
    #[prost(message, repeated, tag = "5")]
    children: Vec<RegisterRecord>,
}

impl TwinStampRecord {
    fn new(&ShadowStamp { time, node, unix_ms }: &ShadowStamp) -> Self {
        let cluster_ms = time.as_ms();
        Self { node, cluster_ms, unix_ms: (unix_ms != cluster_ms).then_some(unix_ms) }
    }

    fn to_stamp(&self) -> ShadowStamp {
        ShadowStamp {
            time: ClusterTime::from_ms(self.cluster_ms),
            node: self.node,
            unix_ms: self.unix_ms.unwrap_or(self.cluster_ms),
        }
    }
}

impl RegisterRecord {
    fn new(key: &str, register: &TwinRegister, stamps: &[ShadowStamp]) -> Self {
        let position = |stamp: Option<ShadowStamp>| stamps.partition_point(|known| Some(*known) <= stamp) as u64;
        Self {
            key: key.to_owned(),
            assigned: position(register.assigned),
            leaf: register.leaf.as_ref().map(Value::to_string),
            opened: position(register.opened),
            children: register.children.iter().map(|(key, child)| Self::new(key, child, stamps)).collect(),
        }
    }

    fn into_register(self, stamps: &[TwinStampRecord], levels_max: usize) -> Option<TwinRegister> {
        let stamp = |position: u64| {
            let Some(index) = position.checked_sub(1) else { return Some(None) };
            let stamp = stamps.get(usize::try_from(index).ok()?)?;
            Some(Some(stamp.to_stamp()))
        };
        let leaf = match &self.leaf {
            Some(text) => Some(json::parse(serde_json::from_str(text).ok()?, levels_max).ok()?),
            None => None,
        };
        if leaf.as_ref().is_some_and(|leaf| leaf.is_null() || leaf.is_object()) {
            return None;
        }
        let child = |mut child: Self| {
            Some((std::mem::take(&mut child.key), child.into_register(stamps, levels_max.checked_sub(1)?)?))
        };
        let children = self.children.into_iter().map(child).collect::<Option<_>>()?;
        Some(TwinRegister { assigned: stamp(self.assigned)?, leaf, opened: stamp(self.opened)?, children })
    }
}

fn collect_stamps(register: &TwinRegister, stamps: &mut BTreeSet<ShadowStamp>) {
    stamps.extend(register.assigned.into_iter().chain(register.opened));
    for child in register.children.values() {
        collect_stamps(child, stamps);
    }
}
