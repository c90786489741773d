//! Compares `MaxMemory` with the memory of the host or cgroup in which a node starts.

use super::diagnostics::{Diagnostic, Severity};
use super::load::LoadedConfig;
use super::values::format_size;
use crate::proc_memory::total_memory;

impl LoadedConfig {
    /// Returns a warning if memory runs out before a node reaches its limit.
    pub(super) fn host_memory_warning(&self) -> Option<Diagnostic> {
        let limit = self.max_memory()?;
        let total = total_memory()?;
        let message = format!(
            "MaxMemory = {}: this host or cgroup has only {}MiB, so the node would run out of \
             memory before it rejects writes; lower the value, or leave the key out",
            format_size(limit),
            total >> 20
        );
        let place = self.max_memory_location.clone();
        (limit > total).then_some(Diagnostic { severity: Severity::Warning, place, message })
    }
}
