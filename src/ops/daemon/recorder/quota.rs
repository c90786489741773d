//! Events that clients can cause at will: refusals, and reads of all data.
//!
//! Each kind may take only its *share* of the recorded events, so that a flood pushes out only
//! events of its own kind. The recorder calls [`trim_to_quota`] when its file is full.

use crate::daemon::audit::REJECTION_EVENTS;

/// A kind of events with a budget of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum QuotaClass {
    /// Refusals of clients that have connected themselves.
    DirectRejections,
    /// Refusals with a `via`: a gate or an admin has acted for the user, or has reported the refusal. Any client can
    /// make such a report.
    ReportedRejections,
    /// Reads and watches of all keys.
    KeyReads,
    /// Downloads of a snapshot or of the log.
    Downloads,
}

impl QuotaClass {
    pub(super) const ALL: [QuotaClass; 4] = [
        QuotaClass::DirectRejections,
        QuotaClass::ReportedRejections,
        QuotaClass::KeyReads,
        QuotaClass::Downloads,
    ];

    /// The share that a recorded event, one line of JSON, counts against. `None` for all other events.
    ///
    /// The line is searched, not parsed. No text of a client can look like a key, since JSON
    /// escapes its quotes.
    pub(super) fn from_line(line: &[u8]) -> Option<QuotaClass> {
        let line = String::from_utf8_lossy(line);
        let (_, rest) = line.split_once(r#","event":""#)?;
        let (event, fields) = rest.split_once('"')?;
        if event.starts_with("all_keys_") {
            return Some(QuotaClass::KeyReads);
        }
        if matches!(event, "snapshot_read" | "log_read") {
            return Some(QuotaClass::Downloads);
        }
        // Of refused connections, only a hello that names a node is recorded, and no failure of TLS.
        let is_rejected_connection =
            event == "connection_dropped" && fields.contains(r#","reason":"refused, "#);
        if !is_rejected_connection && !REJECTION_EVENTS.contains(&event) {
            return None;
        }
        let is_reported = fields.contains(r#","via":""#);
        Some(if is_reported {
            QuotaClass::ReportedRejections
        } else {
            QuotaClass::DirectRejections
        })
    }
}

/// Returns these lines without the oldest of each share, so that at most `quota_bytes` of each remain. Lines
/// without a share all stay.
pub(super) fn trim_to_quota(lines: &[u8], quota_bytes: usize) -> Vec<u8> {
    let mut class_bytes = [0; QuotaClass::ALL.len()];
    let mut kept_newest_first = Vec::new();
    for line in lines.split_inclusive(|byte| *byte == b'\n').rev() {
        if let Some(class) = QuotaClass::from_line(line) {
            class_bytes[class as usize] += line.len();
            if class_bytes[class as usize] > quota_bytes {
                continue;
            }
        }
        kept_newest_first.push(line);
    }
    kept_newest_first.into_iter().rev().flatten().copied().collect()
}
