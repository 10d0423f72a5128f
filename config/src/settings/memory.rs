//! Divides `node.memory_limit` among the parts of the process (docs/design/operation.md#memory).

use primer_broker::options::MEMORY_PER_BUDGET_BYTE;
use primer_core::quantity::size_text;
use primer_diagnostic::Diagnostic;

use super::{MergedConfig, to_u32, to_usize};
use crate::{Machine, problem::Problems, schema::tables::ConfigTables, values::optional};

/// Cap on the default `node.memory_limit`. A 32-bit process has 3 GiB of address space, regardless of installed memory.
const DEFAULT_BYTES_MAX: u64 = if cfg!(target_pointer_width = "32") { 1 << 30 } else { 1 << 62 };

/// Lowest limit that leaves enough for the overhead that doesn't scale: threads, the store and a password check.
const LIMIT_BYTES_MIN: u64 = 64 << 20;

/// Default for `mqtt.max_packet_size`, and the memory needed per byte of it. A message in transit has about five
/// copies: the input, the message, the store record, the output and the frame for another node.
const PACKET_BYTES: u64 = 16 << 20;
const MEMORY_PER_PACKET_BYTE: u64 = 16;

/// Default for `rules.memory_limit`, and the memory needed per byte of it.
const RULE_BYTES: u64 = 32 << 20;
const MEMORY_PER_RULE_BYTE: u64 = 8;

/// The effective memory settings, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct MemoryLimits {
    process: u64,
    packet: u64,
    rule: u64,
}

impl MemoryLimits {
    pub(super) fn of(tables: &ConfigTables, machine: &dyn Machine) -> Self {
        let default = || DEFAULT_BYTES_MAX.min(machine.memory_bytes() / 2);
        let process = optional(&tables.node.memory_limit).unwrap_or_else(default);
        Self {
            process,
            packet: optional(&tables.mqtt.max_packet_size)
                .unwrap_or(PACKET_BYTES.min(process / MEMORY_PER_PACKET_BYTE)),
            rule: optional(&tables.rules.memory_limit).unwrap_or(RULE_BYTES.min(process / MEMORY_PER_RULE_BYTE)),
        }
    }

    /// Returns the limit for messages, sessions and subscriptions.
    pub(super) fn budget_bytes(self) -> usize {
        to_usize(self.process) / MEMORY_PER_BUDGET_BYTE
    }

    pub(super) fn packet_bytes(self) -> u32 {
        to_u32(self.packet)
    }

    pub(super) fn rule_bytes(self) -> usize {
        to_usize(self.rule)
    }

    /// Warns about settings that could let the process exceed its limit.
    pub(super) fn check(self, loaded: MergedConfig<'_>, problems: &mut Problems) {
        let limit = size_text(self.process);
        if self.process < LIMIT_BYTES_MIN {
            let warning = Diagnostic::new(format!("{limit} is too low, and the process may use more memory than that"));
            let hint = format!("set `node.memory_limit` to at least {}", size_text(LIMIT_BYTES_MIN));
            loaded.warn(problems, "node.memory_limit", warning.with_hint(hint));
        }
        for (key, bytes, factor) in [
            ("mqtt.max_packet_size", self.packet, MEMORY_PER_PACKET_BYTE),
            ("rules.memory_limit", self.rule, MEMORY_PER_RULE_BYTE),
        ] {
            if bytes * factor > self.process {
                let warning = format!("{} is too large for a memory limit of {limit}", size_text(bytes));
                let (lower, higher) = (size_text(self.process / factor), size_text(bytes * factor));
                let hint = format!("lower it to {lower}, or raise `node.memory_limit` to {higher}");
                loaded.warn(problems, key, Diagnostic::new(warning).with_hint(hint));
            }
        }
    }
}
