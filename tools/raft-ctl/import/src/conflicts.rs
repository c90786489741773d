//! Decides what an import without `--overwrite` does with a key that the cluster may have already.
//! A *conflict* is an existing key that `--overwrite` would change.

use raft_client::{Client, ClientError, ClientSetup};
use raft_ctl_core::output;

use super::differences::{Differences, MismatchKind};
use super::fingerprint::ValueFingerprint;
use super::guard::{KeyState, WriteGuard};
use super::key_comparison::{ActualKey, ExpectedKey, ExpectedKeyBatcher};
use super::redis::postpone_expiry;
use super::source::{ImportRecord, RecordExpiry};

pub(super) enum Verdict {
    /// The key is absent or the import's own. It may be written while it stays in this state.
    Writable(KeyState),
    Equal,
    /// Only the TTL differs, by the postponement of a `--follow` that was killed.
    Postponed(KeyState),
    Conflict(MismatchKind),
}

pub(super) fn judge(
    client: &mut Client,
    guard: &WriteGuard,
    expected: &ExpectedKey,
    actual: Option<&ActualKey>,
) -> Result<Verdict, ClientError> {
    let Some(actual) = actual else { return Ok(Verdict::Writable(KeyState::ABSENT)) };
    if guard.owns(&actual.key) {
        return Ok(Verdict::Writable(KeyState::of(&actual.key)));
    }
    // A source may omit the value of an expired key.
    let is_expired = expected.expiry.is_expired();
    if !is_expired {
        match actual.fingerprint(client, expected.fingerprint, guard)? {
            ValueFingerprint::Absent => return Ok(Verdict::Writable(KeyState::ABSENT)),
            fingerprint if fingerprint == expected.fingerprint => {}
            _ => return Ok(Verdict::Conflict(MismatchKind::Value)),
        }
    }
    Ok(match expected.expiry {
        expiry if actual.matches_expiry(expiry) => Verdict::Equal,
        RecordExpiry::At(expires_at_ms)
            if guard.expects_postponed_ttls
                && actual.matches_expiry(RecordExpiry::At(postpone_expiry(expires_at_ms))) =>
        {
            Verdict::Postponed(KeyState::of(&actual.key))
        }
        _ if is_expired => Verdict::Conflict(MismatchKind::Expired),
        _ => Verdict::Conflict(MismatchKind::Ttl),
    })
}

/// The end of the line that reports an import, if it found equal keys.
pub(super) fn describe_equal_keys(count: u64) -> String {
    if count == 0 {
        return String::new();
    }
    format!("; the cluster had {} already", output::pluralize(count, "key", "keys"))
}

/// Finds the conflicts that an import would have, for `--dry-run`.
pub(super) struct ConflictFinder<'a> {
    client: Client,
    guard: &'a WriteGuard,
    batcher: ExpectedKeyBatcher,
    conflicts: Differences,
}

impl ConflictFinder<'_> {
    pub(super) fn new(setup: ClientSetup, guard: &WriteGuard) -> ConflictFinder<'_> {
        ConflictFinder {
            client: Client::from_setup(setup),
            guard,
            batcher: ExpectedKeyBatcher::default(),
            conflicts: Differences::default(),
        }
    }

    pub(super) fn add(&mut self, record: ImportRecord) -> Result<(), ClientError> {
        if !self.guard.overwrites && self.batcher.add(record) { self.check_batch() } else { Ok(()) }
    }

    pub(super) fn finish(mut self) -> Result<Differences, ClientError> {
        self.check_batch()?;
        Ok(self.conflicts)
    }

    fn check_batch(&mut self) -> Result<(), ClientError> {
        let batch = self.batcher.take();
        if batch.is_empty() {
            return Ok(());
        }
        let keys = batch.iter().map(|expected| &expected.key[..]);
        for (expected, actual) in batch.iter().zip(ActualKey::look_up(&mut self.client, keys)?) {
            let ExpectedKey { key, record_number, .. } = expected;
            match judge(&mut self.client, self.guard, expected, actual.as_ref())? {
                Verdict::Conflict(mismatch) => self.conflicts.add(key, *record_number, mismatch),
                _ => self.conflicts.remove_earlier(key, *record_number),
            }
        }
        Ok(())
    }
}
