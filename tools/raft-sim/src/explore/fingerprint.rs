//! Recognises nodes and messages that can't be told apart by anything that may follow.
//!
//! The `Debug` output of the core names every field of its state, so a field that is added later
//! counts without a change here. What is left out is listed in [`IGNORED`]. Times count by their
//! distance from now.

use std::fmt::Write;
use std::iter::Peekable;
use std::str::Bytes;
use std::time::Duration;

use raft_model::{Append, Body, Hash128, LogId, Message, Time};

use super::scope::Scope;
use crate::script::{Disk, Host, PendingWrite, Stored};

/// Fields of the core and of messages that influence nothing but log time, log lines, and the
/// numbers of later writes and reads.
const IGNORED: &[&str] = &[
    "clock",
    "config",
    "is_silence_reported",
    "last_seq",
    "last_ticket",
    "led_until",
    "levels",
    "random",
    "reason",
    "round_trip",
    "seq",
];

/// Fields that only matter with leases.
const OF_LEASES: &[&str] = &["granted_until", "rounds", "started"];

/// Fields of a leader that only matter if leadership is transferred or members change.
const OF_CHANGES: &[&str] = &["fitness", "lap", "was_heard"];

/// Fields that only matter if clients read.
const OF_READS: &[&str] = &["round"];

/// Fields that only matter if time passes while a node leads.
const OF_HEARTBEATS: &[&str] = &["moved"];

/// The names of the fields that matter to nothing in this scope.
pub(super) fn ignored(scope: &Scope) -> Vec<&'static str> {
    let has_changes = scope.changes > 0 || scope.setup.contains("members");
    let has_changes = has_changes || scope.transfers > 0 || scope.stalls > 0;
    let groups = [
        (IGNORED, true),
        (OF_LEASES, !scope.setup.contains("leases=on")),
        (OF_CHANGES, !has_changes),
        (OF_READS, scope.reads == 0),
        (OF_HEARTBEATS, scope.heartbeats == 0),
    ];
    groups.iter().filter(|(_, ignored)| *ignored).flat_map(|(names, _)| *names).copied().collect()
}

/// The fingerprint of a node, whose outputs were all carried out.
pub(super) fn of_host(host: &Host, ignored: &[&str]) -> u128 {
    let Host { disk, writes, files, machine, entries, base, released, last_read, .. } = host;
    let Disk { hard_state, base: disk_base, entries: disk_entries, snapshots, part, boot } = disk;
    let mut text = String::with_capacity(4096);
    let mut add = |part: std::fmt::Arguments<'_>| {
        text.write_fmt(part).expect("a string takes everything");
    };
    add(format_args!("{} {:?} {:?} {files:?} ", host.me(), host.raft, host.reads));
    add(format_args!("{hard_state:?} {disk_base:?} {:?} {boot:?} ", contents(disk_entries)));
    for PendingWrite { write, entries } in writes {
        add(format_args!("{write:?} {:?} ", contents(entries)));
    }
    for snapshot in snapshots {
        add(format_args!("{:?} ", snapshot.id));
    }
    add(format_args!("{:?} ", part.as_ref().map(|part| (part.snapshot, part.bytes.len()))));
    add(format_args!("{:?} {base:?} {:?} ", machine.last, contents(entries)));
    add(format_args!("{released:?} {last_read:?}"));
    fingerprint(&text, ignored, host.now, host.config.election_timeout)
}

/// The fingerprint of other `Debug` output, whose times are by the clock of `host`.
pub(super) fn of_text(text: &str, ignored: &[&str], host: &Host) -> u128 {
    fingerprint(text, ignored, host.now, host.config.election_timeout)
}

pub(super) fn of_packet(packet: &[Message], ignored: &[&str]) -> u128 {
    let prints = packet.iter().map(|message| of_message(message, ignored));
    let add = |hash: Hash128, print: u128| hash.bytes(&print.to_le_bytes());
    prints.fold(Hash128::new(), add).finish()
}

fn of_message(message: &Message, ignored: &[&str]) -> u128 {
    let mut text = format!("{message:?}");
    // A batch only shows its first and its last entry.
    if let Body::Append(Append { batch: Some(batch), .. }) = &message.body {
        for entry in batch.iter() {
            let content = Hash128::new().bytes(entry.payload()).finish();
            write!(text, " {} {content}", entry.id()).expect("a string takes everything");
        }
    }
    fingerprint(&text, ignored, Time::ZERO, Duration::ZERO)
}

/// The id of each entry, and the hash of its payload.
fn contents(entries: &[Stored]) -> Vec<(LogId, u128)> {
    let hash = |payload: &[u8]| Hash128::new().bytes(payload).finish();
    entries.iter().map(|entry| (entry.header.id, hash(&entry.payload))).collect()
}

fn fingerprint(text: &str, ignored: &[&str], now: Time, election_timeout: Duration) -> u128 {
    let mut kept = Vec::with_capacity(text.len());
    let mut rest = text.bytes().peekable();
    let mut word = String::new();
    while let Some(byte) = rest.next() {
        if byte == b'"' {
            kept.extend(rest.by_ref().take_while(|byte| *byte != b'"'));
            continue;
        }
        if !byte.is_ascii_alphanumeric() {
            kept.push(byte);
            continue;
        }
        word.clear();
        word.push(char::from(byte));
        let belongs = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.');
        while let Some(byte) = rest.next_if(belongs) {
            word.push(char::from(byte));
        }
        if rest.peek() == Some(&b':') && ignored.contains(&word.as_str()) {
            skip_value(&mut rest);
        } else if let Some(time) = time(&word) {
            kept.extend(distance(time, now, election_timeout).to_le_bytes());
        } else if !is_log_time(&word) {
            kept.extend(word.as_bytes());
        }
    }
    Hash128::new().bytes(&kept).finish()
}

/// Skips the value of a field, up to the comma or bracket after it.
fn skip_value(rest: &mut Peekable<Bytes<'_>>) {
    let mut depth = 0_u32;
    while let Some(byte) = rest.peek() {
        match byte {
            b'(' | b'[' | b'{' => depth += 1,
            b',' | b')' | b']' | b'}' if depth == 0 => return,
            b')' | b']' | b'}' => depth -= 1,
            _ => {}
        }
        rest.next();
    }
}

/// Reads a point in time, in nanoseconds. It is shown like a duration in seconds, but one that is
/// longer than any (see [`Host::now`]).
fn time(word: &str) -> Option<u64> {
    let seconds = word.strip_suffix('s')?;
    let (whole, fraction) = seconds.split_once('.').unwrap_or((seconds, ""));
    if whole.len() < 10 {
        return None;
    }
    let nanoseconds = format!("{fraction:0<9}").parse::<u64>().ok()?;
    Some(whole.parse::<u64>().ok()? * 1_000_000_000 + nanoseconds)
}

/// The time from or until now. All times more than an election timeout away are alike, because no
/// rule of the core distinguishes them, and because later deadlines are drawn at random.
fn distance(time: u64, now: Time, election_timeout: Duration) -> i64 {
    let most = i64::try_from(election_timeout.as_nanos()).unwrap_or(i64::MAX - 1) + 1;
    (time as i64 - now.as_nanos() as i64).clamp(-most + 1, most)
}

/// Whether this is a log time, such as `t120`.
fn is_log_time(word: &str) -> bool {
    let digits = word.strip_prefix('t');
    digits.is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn print(text: &str, now: u64) -> u128 {
        let now = Time::from_nanos(1_000_000_000_000_000_000 + now);
        fingerprint(text, &["random"], now, Duration::from_nanos(100))
    }

    #[test]
    fn ignored_fields_and_the_time_of_day_make_no_difference() {
        let one = "A { random: B(1, [2, 3]), term: 4, at: 1000000000.000000007s, log: t5 }";
        let other = "A { random: C, term: 4, at: 1000000000.000000009s, log: t77 }";
        assert_eq!(print(one, 10), print(other, 12));
        assert_ne!(print(one, 10), print(other, 13));
        assert_ne!(print(one, 10), print(&one.replace("term: 4", "term: 5"), 10));
    }

    #[test]
    fn times_that_are_far_away_are_alike() {
        let text = "1000000000.000001s";
        assert_eq!(print(text, 1100), print(text, 5000));
        assert_ne!(print(text, 1099), print(text, 1100));
        assert_eq!(print(text, 0), print(text, 899));
        assert_ne!(print(text, 899), print(text, 900));
    }

    #[test]
    fn durations_count_as_they_are() {
        assert_ne!(print("took: 40ms", 0), print("took: 41ms", 0));
        assert_ne!(print("took: 1s", 0), print("took: 2s", 0));
        assert_eq!(print("took: 1s", 0), print("took: 1s", 7));
    }
}
