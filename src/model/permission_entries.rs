//! Tracks the log entries that modify users and roles.

use super::Index;

/// Upper bounds on the indexes of the entries that modify users and roles. A node needs them before
/// it has applied those entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PermissionEntries {
    /// No entry after this index modifies users or roles.
    pub last: Index,
    /// No entry after this index enables permissions.
    pub last_enabling: Index,
}

impl PermissionEntries {
    /// The payload prefix of an entry that enables permissions: the command tag of permission
    /// changes, then the code of the enable operation.
    pub const ENABLE_PREFIX: [u8; 2] = [9, 7];

    /// Records that a permissions entry with this payload was appended at `index`.
    pub fn add(&mut self, index: Index, payload: &[u8]) {
        self.last = index;
        if payload.starts_with(&PermissionEntries::ENABLE_PREFIX) {
            self.last_enabling = index;
        }
    }

    /// Merges in the bounds for newly appended entries.
    pub fn append(&mut self, added: PermissionEntries) {
        self.last = self.last.max(added.last);
        self.last_enabling = self.last_enabling.max(added.last_enabling);
    }

    /// Records that the entries after `last_kept` were truncated.
    pub fn truncate(&mut self, last_kept: Index) {
        self.last = self.last.min(last_kept);
        self.last_enabling = self.last_enabling.min(last_kept);
    }
}
