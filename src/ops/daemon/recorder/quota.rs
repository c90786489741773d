//! Quotas for the events that clients can cause at will: rejections and bulk reads.
//!
//! Each class of such events may only use part of the recorder's space, so that a flood only evicts
//! events of the same class. The recorder calls [`trim_to_quota`] when its file is full.

use raft_model::events::LogEvent;
use raft_wire::cause_text::is_inbound_rejection;

/// A class of events with its own quota.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum QuotaClass {
    /// Rejections of directly connected clients.
    DirectRejections,
    /// Rejections with a `via` field: a gate or admin acted on behalf of the user, or reported the
    /// rejection. Any client can send such a report.
    ReportedRejections,
    /// Reads and watches of all keys.
    BulkReads,
    /// Downloads of a snapshot or of the log.
    Downloads,
}

impl QuotaClass {
    pub(super) const ALL: [QuotaClass; 4] = [
        QuotaClass::DirectRejections,
        QuotaClass::ReportedRejections,
        QuotaClass::BulkReads,
        QuotaClass::Downloads,
    ];

    /// Classifies a recorded event, given as one JSON line. Returns `None` if no quota applies.
    ///
    /// The line is searched, not parsed. Client-supplied text can't look like a key, since JSON
    /// escapes its quotes.
    pub(super) fn from_line(line: &[u8]) -> Option<QuotaClass> {
        let line = String::from_utf8_lossy(line);
        let (_, rest) = line.split_once(r#","event":""#)?;
        let (event, fields) = rest.split_once('"')?;
        let reason = fields.split_once(r#","reason":""#).map_or("", |(_, reason)| reason);
        match LogEvent::parse(event)? {
            LogEvent::AllKeysRead | LogEvent::AllKeysWatched => return Some(QuotaClass::BulkReads),
            LogEvent::SnapshotRead | LogEvent::LogRead => return Some(QuotaClass::Downloads),
            LogEvent::RequestDenied | LogEvent::LoginFailed => {}
            // A rejected connection is only recorded if its hello names a node. TLS failures aren't
            // recorded.
            LogEvent::ConnectionDropped if is_inbound_rejection(reason) => {}
            _ => return None,
        }
        let is_reported = fields.contains(r#","via":""#);
        Some(if is_reported {
            QuotaClass::ReportedRejections
        } else {
            QuotaClass::DirectRejections
        })
    }
}

/// Returns `lines` without the oldest lines of each class, so that at most `quota_bytes` per class
/// remain. Lines without a class are all kept.
pub(super) fn trim_to_quota(lines: &[u8], quota_bytes: usize) -> Vec<u8> {
    let mut class_bytes = [0; QuotaClass::ALL.len()];
    let mut retained_newest_first = Vec::new();
    for line in lines.split_inclusive(|byte| *byte == b'\n').rev() {
        if let Some(class) = QuotaClass::from_line(line) {
            class_bytes[class as usize] += line.len();
            if class_bytes[class as usize] > quota_bytes {
                continue;
            }
        }
        retained_newest_first.push(line);
    }
    retained_newest_first.into_iter().rev().flatten().copied().collect()
}
