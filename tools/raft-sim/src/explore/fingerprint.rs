//! Hashes node states and messages so that those whose future behaviour is the same get the same
//! fingerprint.
//!
//! The hash is computed from the `Debug` output of the core, which names every field of its state,
//! so new fields are covered without a change here. The fields in [`ALWAYS_IGNORED_FIELDS`] are
//! skipped by name, so that list and the ones below it must follow any rename. Times are hashed
//! relative to the current time.

use std::fmt::Write;
use std::iter::Peekable;
use std::str::Bytes;
use std::time::Duration;

use raft_model::{AppendEntries, Hash128, LogId, Message, MessageBody, Time};

use super::scope::Scope;
use crate::script::{PendingWrite, ScriptDisk, ScriptHost, StoredEntry};

/// Fields of the core and of messages that affect only log time, logging, and the sequence numbers
/// of later writes and reads. A snapshot transfer's `window` keeps its size, because no node of a
/// scope advertises a limit.
const ALWAYS_IGNORED_FIELDS: &[&str] = &[
    "clock",
    "config",
    "has_unsynced_entries",
    "is_silence_reported",
    "last_seq",
    "last_ticket",
    "last_quorum_contact",
    "levels",
    "rng",
    "reason",
    "round_trip",
    "seq",
    "silences",
    "window",
];

/// Fields that only matter with leases.
const LEASE_FIELDS: &[&str] = &["lease_granted_until", "round_start_times", "node_started_at"];

/// Leader fields that only matter for leadership transfers and membership changes.
const TRANSFER_AND_MEMBERSHIP_FIELDS: &[&str] =
    &["leadership_readiness", "catch_up_round", "has_responded_in_term"];

/// Fields that only matter if clients read.
const READ_FIELDS: &[&str] = &["round"];

/// Fields that only matter if time passes while a node is the leader.
const HEARTBEAT_FIELDS: &[&str] = &["last_advanced_at"];

/// Returns the names of the fields that have no effect in this scope.
pub(super) fn ignored_fields(scope: &Scope) -> Vec<&'static str> {
    let has_changes = scope.max_membership_changes > 0 || scope.setup.contains("members");
    let has_changes = has_changes || scope.max_transfers > 0 || scope.max_stalls > 0;
    let groups = [
        (ALWAYS_IGNORED_FIELDS, true),
        (LEASE_FIELDS, !scope.setup.contains("leases=on") && !scope.has_paused_leader),
        (TRANSFER_AND_MEMBERSHIP_FIELDS, !has_changes),
        (READ_FIELDS, scope.max_reads == 0 && !scope.has_paused_leader),
        (HEARTBEAT_FIELDS, scope.max_heartbeats == 0),
    ];
    groups
        .iter()
        .filter(|(_, is_ignored)| *is_ignored)
        .flat_map(|(names, _)| *names)
        .copied()
        .collect()
}

/// Returns the fingerprint of a node. All of its outputs must have been processed.
pub(super) fn hash_host(host: &ScriptHost, ignored_fields: &[&str]) -> u128 {
    let ScriptHost {
        disk,
        pending_writes,
        file_work,
        state_machine,
        entries,
        base,
        released_through,
        last_read_ranges,
        ..
    } = host;
    let ScriptDisk {
        hard_state,
        base: disk_base,
        entries: disk_entries,
        snapshots,
        partial_snapshot,
        boot,
    } = disk;
    let mut text = String::with_capacity(4096);
    let mut append = |args: std::fmt::Arguments<'_>| {
        text.write_fmt(args).expect("writing to a String cannot fail");
    };
    append(format_args!(
        "{} {:?} {:?} {file_work:?} ",
        host.local_member(),
        host.raft,
        host.pending_reads
    ));
    append(format_args!(
        "{hard_state:?} {disk_base:?} {:?} {boot:?} ",
        entry_digests(disk_entries)
    ));
    for PendingWrite { request, entries } in pending_writes {
        append(format_args!("{request:?} {:?} ", entry_digests(entries)));
    }
    for snapshot in snapshots {
        append(format_args!("{:?} ", snapshot.id));
    }
    append(format_args!(
        "{:?} ",
        partial_snapshot
            .as_ref()
            .map(|partial_snapshot| (partial_snapshot.snapshot, partial_snapshot.bytes.len()))
    ));
    append(format_args!("{:?} {base:?} {:?} ", state_machine.last_applied, entry_digests(entries)));
    append(format_args!("{released_through:?} {last_read_ranges:?}"));
    hash_normalized(&text, ignored_fields, host.now, host.config.election_timeout)
}

/// Returns the fingerprint of arbitrary `Debug` output whose times are from the clock of `host`.
pub(super) fn hash_text(text: &str, ignored_fields: &[&str], host: &ScriptHost) -> u128 {
    hash_normalized(text, ignored_fields, host.now, host.config.election_timeout)
}

pub(super) fn hash_packet(packet: &[Message], ignored_fields: &[&str]) -> u128 {
    let fingerprints = packet.iter().map(|message| hash_message(message, ignored_fields));
    let combine = |hasher: Hash128, fingerprint: u128| hasher.bytes(&fingerprint.to_le_bytes());
    fingerprints.fold(Hash128::new(), combine).finish()
}

fn hash_message(message: &Message, ignored_fields: &[&str]) -> u128 {
    let mut text = format!("{message:?}");
    // The `Debug` output of a batch includes only its first and last entry.
    if let MessageBody::Append(AppendEntries { batch: Some(batch), .. }) = &message.body {
        for entry in batch.iter() {
            let payload_hash = Hash128::new().bytes(entry.payload()).finish();
            write!(text, " {} {payload_hash}", entry.id())
                .expect("writing to a String cannot fail");
        }
    }
    hash_normalized(&text, ignored_fields, Time::ZERO, Duration::ZERO)
}

/// Returns the id and the payload hash of each entry.
fn entry_digests(entries: &[StoredEntry]) -> Vec<(LogId, u128)> {
    let hash = |payload: &[u8]| Hash128::new().bytes(payload).finish();
    entries.iter().map(|entry| (entry.header.id, hash(&entry.payload))).collect()
}

/// Hashes `Debug` output without the ignored fields and log times, and with timestamps made
/// relative to `now`.
fn hash_normalized(
    text: &str,
    ignored_fields: &[&str],
    now: Time,
    election_timeout: Duration,
) -> u128 {
    let mut normalized = Vec::with_capacity(text.len());
    let mut input = text.bytes().peekable();
    let mut token = String::new();
    while let Some(byte) = input.next() {
        if byte == b'"' {
            normalized.extend(input.by_ref().take_while(|byte| *byte != b'"'));
            continue;
        }
        if !byte.is_ascii_alphanumeric() {
            normalized.push(byte);
            continue;
        }
        token.clear();
        token.push(char::from(byte));
        let is_token_byte = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.');
        while let Some(byte) = input.next_if(is_token_byte) {
            token.push(char::from(byte));
        }
        if input.peek() == Some(&b':') && ignored_fields.contains(&token.as_str()) {
            skip_value(&mut input);
        } else if let Some(time) = parse_timestamp(&token) {
            normalized.extend(relative_time(time, now, election_timeout).to_le_bytes());
        } else if !is_log_time(&token) {
            normalized.extend(token.as_bytes());
        }
    }
    Hash128::new().bytes(&normalized).finish()
}

/// Skips the value of a field, up to the comma or bracket after it.
fn skip_value(input: &mut Peekable<Bytes<'_>>) {
    let mut depth = 0_u32;
    while let Some(byte) = input.peek() {
        match byte {
            b'(' | b'[' | b'{' => depth += 1,
            b',' | b')' | b']' | b'}' if depth == 0 => return,
            b')' | b']' | b'}' => depth -= 1,
            _ => {}
        }
        input.next();
    }
}

/// Parses a timestamp into nanoseconds. A timestamp is formatted like a duration in seconds, but is
/// larger than any real duration (see [`ScriptHost::now`]).
fn parse_timestamp(token: &str) -> Option<u64> {
    let seconds = token.strip_suffix('s')?;
    let (integer, fraction) = seconds.split_once('.').unwrap_or((seconds, ""));
    // Clocks start at 10^9 seconds, so a timestamp has at least ten integer digits.
    if integer.len() < 10 {
        return None;
    }
    let nanoseconds = format!("{fraction:0<9}").parse::<u64>().ok()?;
    Some(integer.parse::<u64>().ok()? * 1_000_000_000 + nanoseconds)
}

/// Returns `time - now`, clamped. All times more than an election timeout away are equivalent,
/// because no rule of the core distinguishes them, and because later deadlines are random.
fn relative_time(time: u64, now: Time, election_timeout: Duration) -> i64 {
    let bound = i64::try_from(election_timeout.as_nanos()).unwrap_or(i64::MAX - 1) + 1;
    (time as i64 - now.as_nanos() as i64).clamp(-bound + 1, bound)
}

/// Whether `token` is a log time, such as `t120`.
fn is_log_time(token: &str) -> bool {
    let digits = token.strip_prefix('t');
    digits.is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hashes `text` at `elapsed_nanos` after the time `1000000000s`, with an election timeout of
    /// 100 ns. The field `random` is ignored.
    fn fingerprint_at(text: &str, elapsed_nanos: u64) -> u128 {
        let elapsed_nanos = Time::from_nanos(1_000_000_000_000_000_000 + elapsed_nanos);
        hash_normalized(text, &["random"], elapsed_nanos, Duration::from_nanos(100))
    }

    #[test]
    fn ignored_fields_and_absolute_time_do_not_affect_fingerprint() {
        let first = "A { random: B(1, [2, 3]), term: 4, at: 1000000000.000000007s, log: t5 }";
        let second = "A { random: C, term: 4, at: 1000000000.000000009s, log: t77 }";
        assert_eq!(fingerprint_at(first, 10), fingerprint_at(second, 12));
        assert_ne!(fingerprint_at(first, 10), fingerprint_at(second, 13));
        assert_ne!(
            fingerprint_at(first, 10),
            fingerprint_at(&first.replace("term: 4", "term: 5"), 10)
        );
    }

    #[test]
    fn distant_times_have_same_fingerprint() {
        let text = "1000000000.000001s";
        assert_eq!(fingerprint_at(text, 1100), fingerprint_at(text, 5000));
        assert_ne!(fingerprint_at(text, 1099), fingerprint_at(text, 1100));
        assert_eq!(fingerprint_at(text, 0), fingerprint_at(text, 899));
        assert_ne!(fingerprint_at(text, 899), fingerprint_at(text, 900));
    }

    #[test]
    fn durations_are_hashed_verbatim() {
        assert_ne!(fingerprint_at("took: 40ms", 0), fingerprint_at("took: 41ms", 0));
        assert_ne!(fingerprint_at("took: 1s", 0), fingerprint_at("took: 2s", 0));
        assert_eq!(fingerprint_at("took: 1s", 0), fingerprint_at("took: 1s", 7));
    }
}
