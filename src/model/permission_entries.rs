//! Where the log changes users and roles.

use super::Index;

/// The entries of a log that change users and roles, as far as a node has to know them before it has
/// applied them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PermissionEntries {
    /// No later entry changes users and roles.
    pub last: Index,
    /// No later entry turns permissions on.
    pub last_enabling: Index,
}

impl PermissionEntries {
    /// How the payload of such an entry begins if it turns permissions on.
    pub const ENABLE_PREFIX: [u8; 2] = [9, 7];

    /// The log has got such an entry, with this payload, at its end.
    pub fn add(&mut self, index: Index, payload: &[u8]) {
        self.last = index;
        if payload.starts_with(&PermissionEntries::ENABLE_PREFIX) {
            self.last_enabling = index;
        }
    }

    /// The log has got more entries at its end, with these among them.
    pub fn append(&mut self, added: PermissionEntries) {
        self.last = self.last.max(added.last);
        self.last_enabling = self.last_enabling.max(added.last_enabling);
    }

    /// The log no longer has the entries after `last_kept`.
    pub fn truncate(&mut self, last_kept: Index) {
        self.last = self.last.min(last_kept);
        self.last_enabling = self.last_enabling.min(last_kept);
    }
}
