//! Roles, which grant access rights on key prefixes and cluster-wide privileges.

use std::collections::BTreeMap;

use raft_model::{ByteReader, DecodeError, PutBytes};

use super::range::KeyRange;
use crate::machine::fields::read_bounded_u8;
use crate::machine::key::are_equal;

/// The maximum length of a key prefix in a role, in bytes.
pub const MAX_PREFIX_BYTES: u8 = u8::MAX;

/// The maximum number of key prefixes in a role.
pub const MAX_PREFIXES: u8 = 32;

/// A kind of access to keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum AccessRight {
    /// Read keys, values and changes.
    Read = 1,
    /// Create, change and delete keys.
    Write = 2,
}

/// The feature level that a cluster needs for a role with a [`Privilege`].
pub const PRIVILEGES_FEATURE_LEVEL: u32 = 9;

/// The `admin` bit in the first byte of an encoded role. The other bits are [`Privilege`] flags.
const ADMIN_FLAG: u8 = 1;

/// A cluster-wide permission that is narrower than admin access.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum Privilege {
    /// See the events, clients and load of the nodes, but no keys.
    Monitor = 2,
    /// Take snapshots and read them. They contain all keys.
    Backup = 4,
}

impl Privilege {
    /// All privileges.
    pub const ALL: &[Privilege] = &[Privilege::Monitor, Privilege::Backup];

    /// The name in flags and JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Privilege::Monitor => "monitor",
            Privilege::Backup => "backup",
        }
    }
}

/// What a role permits: reading or writing the keys with some prefixes, monitoring, backups, or everything.
///
/// ```
/// # mod raft_node { pub use raft_state::kv; }
/// use raft_node::kv::{AccessRight, Role};
///
/// let mut billing = Role::default();
/// billing.permit(b"config/", AccessRight::Read).permit(b"billing/", AccessRight::Write);
/// assert!(billing.permits_key(AccessRight::Write, b"billing/7"));
/// assert!(!billing.permits_key(AccessRight::Read, b"billing/7"));
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Role {
    is_admin: bool,
    /// A bit set of privileges.
    privileges: u8,
    /// A bit set of access rights for each key prefix.
    prefixes: BTreeMap<Vec<u8>, u8>,
}

impl Role {
    /// A role that permits everything: all keys, and the members, snapshots, logs and users of the
    /// cluster.
    #[must_use]
    pub const fn admin() -> Role {
        Role { is_admin: true, privileges: 0, prefixes: BTreeMap::new() }
    }

    /// Grants `right` on all keys with `prefix`. The empty prefix matches all keys.
    pub fn permit(&mut self, prefix: &[u8], right: AccessRight) -> &mut Role {
        *self.prefixes.entry(prefix.to_vec()).or_default() |= right as u8;
        self
    }

    /// Grants a privilege.
    pub const fn grant(&mut self, privilege: Privilege) -> &mut Role {
        self.privileges |= privilege as u8;
        self
    }

    /// Whether `privilege` was explicitly granted. An admin needs no grant.
    #[must_use]
    pub const fn has_privilege(&self, privilege: Privilege) -> bool {
        self.privileges & privilege as u8 != 0
    }

    pub(super) fn without_privileges(&self) -> Role {
        Role { privileges: 0, ..self.clone() }
    }

    /// Summarizes the role's permissions without revealing any key prefixes.
    #[doc(hidden)]
    #[must_use]
    pub fn summary(&self) -> String {
        let mut parts = Vec::new();
        if self.is_admin {
            parts.push("admin".to_owned());
        }
        for privilege in Privilege::ALL.iter().filter(|privilege| self.has_privilege(**privilege)) {
            parts.push(privilege.name().to_owned());
        }
        for (verb, right) in [("read", AccessRight::Read), ("write", AccessRight::Write)] {
            parts.push(match self.prefixes(right).count() {
                0 => continue,
                _ if self.prefixes(right).any(<[u8]>::is_empty) => format!("{verb} all keys"),
                1 => format!("{verb} 1 prefix"),
                count => format!("{verb} {count} prefixes"),
            });
        }
        if parts.is_empty() { "nothing".to_owned() } else { parts.join(", ") }
    }

    /// Whether the role permits everything.
    #[must_use]
    pub const fn is_admin(&self) -> bool {
        self.is_admin
    }

    /// The prefixes on which the role grants `right`, in order.
    pub fn prefixes(&self, right: AccessRight) -> impl Iterator<Item = &[u8]> {
        let permitted = self.prefixes.iter().filter(move |(_, rights)| **rights & right as u8 != 0);
        permitted.map(|(prefix, _)| prefix.as_slice())
    }

    /// Whether the role grants `right` on `key`.
    #[must_use]
    #[inline]
    pub fn permits_key(&self, right: AccessRight, key: &[u8]) -> bool {
        let matches =
            |prefix: &[u8]| key.get(..prefix.len()).is_some_and(|start| are_equal(start, prefix));
        self.is_admin || self.prefixes(right).any(matches)
    }

    /// If the role grants `right` on `key`, returns a range that contains `key` and is permitted in
    /// full.
    #[must_use]
    pub fn permitted_range(&self, right: AccessRight, key: &[u8]) -> Option<KeyRange> {
        if self.is_admin {
            return Some(KeyRange::all());
        }
        self.prefixes(right).find(|prefix| key.starts_with(prefix)).map(KeyRange::prefix)
    }

    /// Whether the role grants `right` on all keys of a range. A single prefix must cover the whole
    /// range.
    #[must_use]
    pub fn permits_range(&self, right: AccessRight, keys: &KeyRange) -> bool {
        self.is_admin || self.prefixes(right).any(|prefix| KeyRange::prefix(prefix).covers(keys))
    }

    /// Appends the encoding to `out`. docs/specs/state-machine.md describes it byte by byte.
    ///
    /// # Panics
    ///
    /// Panics if there are more than 255 prefixes, or a prefix is longer than 255 bytes.
    pub(crate) fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(u8::from(self.is_admin) | self.privileges);
        out.put_u8(u8::try_from(self.prefixes.len()).expect("a role has at most 255 prefixes"));
        for (prefix, rights) in &self.prefixes {
            out.put_short_bytes(prefix);
            out.put_u8(*rights);
        }
    }

    pub(crate) fn decode(reader: &mut ByteReader<'_>) -> Result<Role, DecodeError> {
        let flags = reader.u8("admin")?;
        // The privilege bits share a byte with the admin flag, which older versions read as a
        // boolean.
        let is_admin = flags & ADMIN_FLAG != 0;
        let privileges = flags & !ADMIN_FLAG;
        if privileges & !(Privilege::Monitor as u8 | Privilege::Backup as u8) != 0 {
            return Err(reader.invalid("admin", 1, u64::from(flags)));
        }
        let mut role = Role { is_admin, privileges, prefixes: BTreeMap::new() };
        let count = read_bounded_u8(MAX_PREFIXES, "prefixes", reader)?;
        for _ in 0..count {
            let prefix = reader.short_bytes("prefix", MAX_PREFIX_BYTES)?;
            // Prefixes must be sorted and unique. The error has no numeric value to report, hence
            // the 0.
            if role.prefixes.last_key_value().is_some_and(|(last, _)| &last[..] >= prefix) {
                return Err(reader.invalid("prefix", prefix.len(), 0));
            }
            let rights = reader.u8("rights")?;
            if !(1..=AccessRight::Read as u8 | AccessRight::Write as u8).contains(&rights) {
                return Err(reader.invalid("rights", 1, u64::from(rights)));
            }
            role.prefixes.insert(prefix.to_vec(), rights);
        }
        Ok(role)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_prefix_must_cover_all_keys_of_a_range() {
        let mut role = Role::default();
        role.permit(b"a/", AccessRight::Read)
            .permit(b"b/", AccessRight::Read)
            .permit(b"b/", AccessRight::Write);
        let permits = |right, keys: KeyRange| role.permits_range(right, &keys);
        assert!(permits(AccessRight::Read, KeyRange::prefix(b"a/")));
        assert!(permits(AccessRight::Read, KeyRange::between(b"a/3", b"a0")));
        assert!(permits(AccessRight::Write, KeyRange::key(b"b/")));
        assert!(!permits(AccessRight::Write, KeyRange::key(b"a/")));
        assert!(!permits(AccessRight::Read, KeyRange::between(b"a/3", b"a00")));
        assert!(!permits(AccessRight::Read, KeyRange::between(b"a/", b"b/1")));
        assert!(!permits(AccessRight::Read, KeyRange::between(b"a/", b"")));
        assert!(!permits(AccessRight::Read, KeyRange::all()));
        assert!(Role::admin().permits_range(AccessRight::Write, &KeyRange::all()));
    }

    #[test]
    fn privileges_share_a_byte_with_admin_flag() {
        let role_with = |privilege| Role::default().grant(privilege).clone();
        for (role, flags) in [
            (Role::default(), 0),
            (Role::admin(), 1),
            (role_with(Privilege::Monitor), 2),
            (role_with(Privilege::Backup), 4),
        ] {
            let mut bytes = Vec::new();
            role.encode(&mut bytes);
            assert_eq!(bytes, [flags, 0]);
            assert_eq!(Role::decode(&mut ByteReader::new(&bytes)), Ok(role));
        }
        assert!(Role::decode(&mut ByteReader::new(&[8, 0])).is_err());
    }

    #[test]
    fn empty_prefix_matches_all_keys() {
        let mut role = Role::default();
        role.permit(b"", AccessRight::Read);
        assert!(role.permits_range(AccessRight::Read, &KeyRange::all()));
        assert!(
            role.permits_key(AccessRight::Read, b"\xff")
                && !role.permits_key(AccessRight::Write, b"k")
        );
    }
}
