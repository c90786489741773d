//! Compares `MaxMemory` with the memory of the host on which a node starts.

use std::fs;

use super::diagnostics::{Diagnostic, Severity};
use super::load::LoadedConfig;
use super::values::format_size;
use crate::proc_memory::parse_proc_size;

impl LoadedConfig {
    /// Returns a warning if the host runs out of memory before a node reaches its limit.
    pub(super) fn host_memory_warning(&self) -> Option<Diagnostic> {
        let limit = self.max_memory?;
        let total = parse_proc_size(&fs::read_to_string("/proc/meminfo").ok()?, "MemTotal:")?;
        let message = format!(
            "MaxMemory = {}: this host has only {}MiB, so the kernel would kill the node before it \
             rejects writes; lower the value, or leave the key out",
            format_size(limit),
            total >> 20
        );
        let place = self.max_memory_location.clone();
        (limit > total).then_some(Diagnostic { severity: Severity::Warning, place, message })
    }
}
