//! Compares one key of the source with the cluster's: its type, value and TTL.

use std::time::Instant;

use raft_client::{Client, ClientError, InspectedKey, KeyExpiry, RejectedError, RejectionReason};
use raft_commands::etcd::lease_session_name;
use raft_commands::redis::typed_scan::{
    RecordContent, ResumePosition, ScanDetail, TypedPage, TypedRecord, TypedScan,
};
use raft_state::kv::{MAX_TIME_TO_LIVE, Scan};

use super::fingerprint::ValueFingerprint;
use super::guard::WriteGuard;
use super::lookup::{self, LookupMode};
use super::source::{ImportRecord, RecordExpiry, now_ms};

/// How much two expiry times may differ. The cluster starts a TTL only when it receives the write.
const EXPIRY_TOLERANCE_MS: i64 = 60_000;

/// A batch is full once its values reach this size.
const BATCH_VALUE_BYTES: u64 = 1 << 20;

/// How many times reading a collection is attempted if nodes fail during the read.
const MAX_COLLECTION_READ_ATTEMPTS: usize = 3;

/// What the cluster should have for one key.
pub(super) struct ExpectedKey {
    /// The 1-based position of the key's last record in the source. A large collection spans
    /// several records.
    pub(super) record_number: u64,
    pub(super) key: Vec<u8>,
    pub(super) expiry: RecordExpiry,
    pub(super) fingerprint: ValueFingerprint,
}

/// Turns a source's records into batches of keys, each of which takes one lookup.
#[derive(Default)]
pub(super) struct ExpectedKeyBatcher {
    batch: Vec<ExpectedKey>,
    batch_bytes: u64,
    record_count: u64,
    /// The fingerprint of the current key's records so far.
    fingerprint: ValueFingerprint,
}

impl ExpectedKeyBatcher {
    /// Adds the next record, and returns whether the batch is full.
    pub(super) fn add(&mut self, record: ImportRecord) -> bool {
        self.record_count += 1;
        self.batch_bytes += record.value_bytes();
        self.fingerprint = self.fingerprint.with_value(&record.value);
        if record.is_last_of_key() {
            let ImportRecord { key, expiry, .. } = record;
            let (record_number, fingerprint) = (self.record_count, self.fingerprint);
            self.batch.push(ExpectedKey { record_number, key, expiry, fingerprint });
        }
        // The first parts of a large collection may fill a batch that has no key yet.
        self.batch.len() == lookup::MAX_KEYS_PER_LOOKUP
            || (self.batch_bytes >= BATCH_VALUE_BYTES && !self.batch.is_empty())
    }

    pub(super) fn take(&mut self) -> Vec<ExpectedKey> {
        self.batch_bytes = 0;
        std::mem::take(&mut self.batch)
    }
}

/// What the cluster has for one key.
pub(super) struct ActualKey {
    pub(super) key: InspectedKey,
    /// Unix time in milliseconds, or `None` if the key has no TTL.
    expires_at_ms: Option<i64>,
}

impl ActualKey {
    /// Looks up at most [`lookup::MAX_KEYS_PER_LOOKUP`] keys.
    pub(super) fn look_up<'a>(
        client: &mut Client,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Vec<Option<ActualKey>>, ClientError> {
        let lookup = lookup::inspect_keys(client, keys, LookupMode::WithValues)?;
        // Expiry times are in log time. Convert them all to Unix time now: reading collections is
        // slow, so `lookup.log_time` would be outdated afterwards.
        let to_actual = |key: InspectedKey| {
            let expires_at_ms = match key.life {
                KeyExpiry::Until(expiry) => Some(lookup::to_unix_ms(expiry, lookup.log_time)),
                _ => None,
            };
            ActualKey { key, expires_at_ms }
        };
        Ok(lookup.keys.into_iter().map(|key| key.map(to_actual)).collect())
    }

    /// Returns a fingerprint that equals `expected` only if the type and the value do.
    pub(super) fn fingerprint(
        &self,
        client: &mut Client,
        expected: ValueFingerprint,
        guard: &WriteGuard,
    ) -> Result<ValueFingerprint, ClientError> {
        let value = self.key.value.as_deref().unwrap_or_default();
        let as_string = ValueFingerprint::from_string(value);
        // A lookup shows a collection as an empty string.
        let needs_type = match expected {
            ValueFingerprint::Collection(..) => value.is_empty(),
            _ => value.is_empty() && expected == as_string && !guard.owns(&self.key),
        };
        if needs_type { read_fingerprint(client, &self.key.key) } else { Ok(as_string) }
    }

    /// Whether the key matches the source: it is permanent, has the same lease, or expires at about
    /// the same time.
    pub(super) fn matches_expiry(&self, expected: RecordExpiry) -> bool {
        match (expected, &self.key.life) {
            (RecordExpiry::Permanent, KeyExpiry::Permanent) => true,
            (RecordExpiry::Lease(id), KeyExpiry::WithSession(name)) => {
                *name == lease_session_name(id)
            }
            // An export gives the key of a session an expiry time, which each renewal outdates.
            (RecordExpiry::At(_), KeyExpiry::WithSession(_)) => true,
            _ => self.matches_expiry_time(expected),
        }
    }

    fn matches_expiry_time(&self, expected: RecordExpiry) -> bool {
        let Some(ttl) = expected.ttl() else { return false };
        let Some(actual_ms) = self.expires_at_ms else { return false };
        let excess_ms = actual_ms - (now_ms() + ttl.as_millis() as i64);
        // In these cases the expiry time depends on when the key was written: a longer TTL was
        // clamped to the maximum, or the operator has given the TTL.
        let may_be_earlier = ttl == MAX_TIME_TO_LIVE || matches!(expected, RecordExpiry::Chosen(_));
        excess_ms <= EXPIRY_TOLERANCE_MS && (may_be_earlier || excess_ms >= -EXPIRY_TOLERANCE_MS)
    }
}

/// Reads a key of any type from the cluster, with all its elements.
fn read_fingerprint(client: &mut Client, key: &[u8]) -> Result<ValueFingerprint, ClientError> {
    // The first key with this prefix is the key itself, unless it was deleted meanwhile.
    let scan = Scan { prefix: key, limit: 1, ..Scan::ALL };
    let query =
        TypedScan { scan, detail: ScanDetail::Full, resume: ResumePosition::default() }.encode();
    let started_at = Instant::now();
    'attempts: for _ in 0..MAX_COLLECTION_READ_ATTEMPTS {
        let mut fingerprint = ValueFingerprint::Absent;
        for page in client.encoded_pages(query.clone(), TypedPage::decode)? {
            let Ok(page) = page else { continue 'attempts };
            let records = page.answer.records.iter().filter(|record| record.key == key);
            fingerprint = records.fold(fingerprint, fold_record);
        }
        return Ok(fingerprint);
    }
    let reason = RejectionReason::TimedOut(started_at.elapsed());
    Err(ClientError::Refused(Box::new(RejectedError { reason, tried: Vec::new() })))
}

fn fold_record(fingerprint: ValueFingerprint, record: &TypedRecord) -> ValueFingerprint {
    match &record.content {
        RecordContent::CollectionChunk(part) => {
            fingerprint.with_part(part.kind, part.offset, &part.elements)
        }
        RecordContent::Value(value) => ValueFingerprint::from_string(value),
        // Only a scan without values returns this.
        RecordContent::Length(_) => fingerprint,
    }
}
