//! The events about refusals, which anybody can cause, and about reads of all data. They get shares of the
//! record, so that no flood pushes out other events.

use crate::daemon::audit::REFUSAL_EVENTS;

/// The shares, of which none pushes out another.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Share {
    /// What the node has refused a client.
    Own,
    /// What has a `via`. Any client can report that.
    Reported,
    /// Who has read or watched all keys.
    KeyReads,
    /// Who has fetched a snapshot or the log.
    Downloads,
}

impl Share {
    pub(super) const ALL: [Share; 4] =
        [Share::Own, Share::Reported, Share::KeyReads, Share::Downloads];

    /// The share of a line, if it is such an event. No text of a client can look like one, since JSON
    /// escapes its quotes.
    pub(super) fn of(line: &[u8]) -> Option<Share> {
        let line = String::from_utf8_lossy(line);
        let (event, details) = line.split_once(r#","event":""#)?.1.split_once('"')?;
        if event.starts_with("all_keys_") {
            return Some(Share::KeyReads);
        }
        if matches!(event, "snapshot_read" | "log_read") {
            return Some(Share::Downloads);
        }
        // Of refused connections, only a hello that names a node is recorded, and no failure of TLS.
        let is_refusal = REFUSAL_EVENTS.contains(&event)
            || event == "connection_dropped" && details.contains(r#","reason":"refused, "#);
        is_refusal
            .then(|| if details.contains(r#","via":""#) { Share::Reported } else { Share::Own })
    }
}

/// These lines with only the latest refusals, at most `kept_bytes` of each share.
pub(super) fn thin(lines: &[u8], kept_bytes: usize) -> Vec<u8> {
    let mut share_bytes = [0; Share::ALL.len()];
    let is_kept = |line: &&[u8]| {
        Share::of(line).is_none_or(|share| {
            share_bytes[share as usize] += line.len();
            share_bytes[share as usize] <= kept_bytes
        })
    };
    let kept: Vec<_> = lines.split_inclusive(|byte| *byte == b'\n').rev().filter(is_kept).collect();
    kept.into_iter().rev().flatten().copied().collect()
}
