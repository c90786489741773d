//! The events about refusals, which anybody can cause. They get a share of the record, so that no flood
//! pushes out other events.

use crate::daemon::audit::REFUSAL_EVENTS;

/// Whether a line is such an event. No text of a client can look like one, since JSON escapes its quotes.
pub(super) fn is_refusal(line: &[u8]) -> bool {
    let line = String::from_utf8_lossy(line);
    let Some((_, rest)) = line.split_once(r#","event":""#) else { return false };
    let (event, details) = rest.split_once('"').unwrap_or_default();
    REFUSAL_EVENTS.contains(&event)
        || event == "connection_dropped" && details.contains(r#","reason":"refused, "#)
}

/// These lines with only the latest refusals, at most `kept_bytes` of them.
pub(super) fn thin(lines: &[u8], kept_bytes: usize) -> Vec<u8> {
    let mut refusal_bytes = 0;
    let is_kept = |line: &&[u8]| {
        let is_refusal = is_refusal(line);
        refusal_bytes += if is_refusal { line.len() } else { 0 };
        !is_refusal || refusal_bytes <= kept_bytes
    };
    let kept: Vec<_> = lines.split_inclusive(|byte| *byte == b'\n').rev().filter(is_kept).collect();
    kept.into_iter().rev().flatten().copied().collect()
}
