//! Parses durations for raft.ini and for command lines.

use std::time::Duration;

/// Parses a duration whose units may be as small as `ns`. Case is ignored, so `M` means minutes.
#[must_use]
pub fn parse_precise_duration(text: &str) -> Option<Duration> {
    let text = text.trim().to_ascii_lowercase();
    // humantime 2.4 panics if several terms add up to exactly 2^64 s, so it gets one at a time.
    let terms =
        text.as_bytes().chunk_by(|a, b| !a.is_ascii_alphabetic() || b.is_ascii_alphabetic());
    terms
        .map(|term| humantime::parse_duration(str::from_utf8(term).ok()?).ok())
        .reduce(|sum, term| sum?.checked_add(term?))?
}
