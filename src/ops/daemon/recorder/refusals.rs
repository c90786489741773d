//! Events that clients can cause at will: refusals, and reads of all data.
//!
//! Each kind may take only its *share* of the recorded events, so that a flood pushes out only
//! events of its own kind. The recorder calls [`thin`] when its file is full.

use crate::daemon::audit::REFUSAL_EVENTS;

/// A kind of events with a budget of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Share {
    /// Refusals of clients that have connected themselves.
    Own,
    /// Refusals with a `via`: a gate or an admin has acted for the user, or has reported the refusal. Any client can
    /// make such a report.
    Reported,
    /// Reads and watches of all keys.
    KeyReads,
    /// Downloads of a snapshot or of the log.
    Downloads,
}

impl Share {
    pub(super) const ALL: [Share; 4] =
        [Share::Own, Share::Reported, Share::KeyReads, Share::Downloads];

    /// The share that a recorded event, one line of JSON, counts against. `None` for all other events.
    ///
    /// The line is searched, not parsed. No text of a client can look like a key, since JSON
    /// escapes its quotes.
    pub(super) fn of(line: &[u8]) -> Option<Share> {
        let line = String::from_utf8_lossy(line);
        let (_, from_event) = line.split_once(r#","event":""#)?;
        let (event, details) = from_event.split_once('"')?;
        if event.starts_with("all_keys_") {
            return Some(Share::KeyReads);
        }
        if matches!(event, "snapshot_read" | "log_read") {
            return Some(Share::Downloads);
        }
        // Of refused connections, only a hello that names a node is recorded, and no failure of TLS.
        let is_refused_connection =
            event == "connection_dropped" && details.contains(r#","reason":"refused, "#);
        if !is_refused_connection && !REFUSAL_EVENTS.contains(&event) {
            return None;
        }
        let is_reported = details.contains(r#","via":""#);
        Some(if is_reported { Share::Reported } else { Share::Own })
    }
}

/// Returns these lines without the oldest of each share, so that at most `kept_bytes` of each remain. Lines
/// without a share all stay.
pub(super) fn thin(lines: &[u8], kept_bytes: usize) -> Vec<u8> {
    let mut share_bytes = [0; Share::ALL.len()];
    let mut kept_newest_first = Vec::new();
    for line in lines.split_inclusive(|byte| *byte == b'\n').rev() {
        if let Some(share) = Share::of(line) {
            share_bytes[share as usize] += line.len();
            if share_bytes[share as usize] > kept_bytes {
                continue;
            }
        }
        kept_newest_first.push(line);
    }
    kept_newest_first.into_iter().rev().flatten().copied().collect()
}
