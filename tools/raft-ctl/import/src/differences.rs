//! Collects the keys that differ between a source and the cluster, and reports them.

use std::collections::BTreeMap;

use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output;

use super::check::MAX_LISTED_ITEMS;

/// The maximum number of differences that are stored with their keys. Any more are only counted.
const MAX_DIFFERENCES: usize = 100_000;

#[derive(Clone, Copy)]
pub(super) enum MismatchKind {
    Missing,
    Value,
    Ttl,
    /// The source's key has expired, and the cluster's lives on.
    Expired,
}

/// How a key differs between the source and the cluster.
struct KeyDifference {
    /// The position of the key's last record in the source.
    record_number: u64,
    mismatch: MismatchKind,
}

/// A source may have a key twice. Only the later record counts then.
#[derive(Default)]
pub(crate) struct Differences {
    by_key: BTreeMap<Vec<u8>, KeyDifference>,
    /// How many differences there are beyond [`MAX_DIFFERENCES`].
    omitted_count: u64,
}

impl Differences {
    pub(super) fn count(&self) -> u64 {
        self.by_key.len() as u64 + self.omitted_count
    }

    /// Records may be added in any order.
    pub(super) fn add(&mut self, key: &[u8], record_number: u64, mismatch: MismatchKind) {
        self.remove_earlier(key, record_number);
        if self.by_key.len() >= MAX_DIFFERENCES {
            self.omitted_count += 1;
            return;
        }
        self.by_key.entry(key.to_vec()).or_insert(KeyDifference { record_number, mismatch });
    }

    /// Forgets the difference of a record that this later one supersedes.
    pub(super) fn remove_earlier(&mut self, key: &[u8], record_number: u64) {
        if self.by_key.get(key).is_some_and(|earlier| earlier.record_number < record_number) {
            self.by_key.remove(key);
        }
    }

    /// Fails if a comparison has found a difference.
    pub(super) fn ensure_equal(&self, source_name: &str) -> Result<(), CliError> {
        if self.count() == 0 {
            return Ok(());
        }
        let keys_differ = output::pluralize(self.count(), "key differs", "keys differ");
        Err(self
            .to_error(format!("{keys_differ} between {source_name} and the cluster"))
            .hint("an import adds the missing keys, and with --overwrite replaces the others"))
    }

    /// Fails if an import has left keys unchanged because they exist, or if a dry run would.
    pub(super) fn ensure_no_conflicts(&self, dry_run: bool) -> Result<(), CliError> {
        let Some(message) = self.describe_conflicts(dry_run) else { return Ok(()) };
        let outcome = if dry_run { "nothing was written" } else { "all other keys are imported" };
        Err(self.to_error(message).hint(format!("{outcome}; --overwrite replaces existing keys")))
    }

    pub(super) fn describe_conflicts(&self, dry_run: bool) -> Option<String> {
        let keys = output::pluralize(self.count(), "key differs", "keys differ");
        let verb = match self.count() {
            0 => return None,
            _ if dry_run => "would be",
            1 => "was",
            _ => "were",
        };
        Some(format!("{keys} in the cluster, and {verb} left unchanged"))
    }

    /// Returns an error that lists the first keys.
    pub(super) fn to_error(&self, message: String) -> CliError {
        let details =
            self.by_key.iter().take(MAX_LISTED_ITEMS as usize).map(|(key, difference)| {
                let reason = match difference.mismatch {
                    MismatchKind::Missing => "the cluster lacks it",
                    MismatchKind::Value => "its value differs",
                    MismatchKind::Ttl => "its time to live differs",
                    MismatchKind::Expired => "it has expired only in the source",
                };
                format!("{}: {reason}", output::quote_short(key))
            });
        CliError::new(ErrorCode::Differs, message).details(details)
    }
}
