//! Parses durations for raft.ini and for command lines.

use std::time::Duration;

/// Parses a duration whose units may be as small as `ns`. Case is ignored, so `5M` means minutes. In
/// a sum such as `1M15d`, `M` may be meant as months, and is rejected.
#[must_use]
pub fn parse_precise_duration(text: &str) -> Option<Duration> {
    let text = text.trim();
    // humantime 2.4 panics if several terms add up to exactly 2^64 s, so it gets one at a time.
    let terms =
        text.as_bytes().chunk_by(|a, b| !a.is_ascii_alphabetic() || b.is_ascii_alphabetic());
    terms
        .map(|term| {
            let term = str::from_utf8(term).ok()?;
            let number = term.trim_end_matches(|ch: char| ch.is_ascii_alphabetic());
            let may_mean_months = &term[number.len()..] == "M" && term != text;
            // humantime would read `1 5s` as 15 s.
            if may_mean_months || number.trim().contains(char::is_whitespace) {
                return None;
            }
            humantime::parse_duration(&term.to_ascii_lowercase()).ok()
        })
        .reduce(|sum, term| sum?.checked_add(term?))?
}
