//! Audit log events: which client was rejected, changed users or members, or read all data.

use log::kv::Value;
use raft_model::events::LogEvent;
use raft_model::log_target::NODE;
use raft_model::{AuditActor, AuditRecord, Index, Time};
use raft_ops::daemon::{log_audit_event, log_rejection};

use super::EventLogger;
use crate::driver::{AuditedChange, ChangeSubject, DownloadKind};

impl EventLogger {
    pub(super) fn log_rejection(&self, record: &AuditRecord) {
        log_rejection(NODE, &self.common_fields(), record);
    }

    pub(super) fn log_admin_change(&self, index: Index, change: &AuditedChange) {
        let event = match change.subject {
            ChangeSubject::Members => LogEvent::MembersChanged,
            ChangeSubject::Permissions => LogEvent::PermissionsChanged,
        };
        let fields = [("change", change.description.as_str().into()), ("index", index.0.into())];
        self.write_audit_event(event, &change.actor, &fields);
    }

    pub(super) fn log_download(&mut self, now: Time, actor: &AuditActor, download: DownloadKind) {
        match download {
            DownloadKind::Snapshot(index) => {
                self.write_audit_event(LogEvent::SnapshotRead, actor, &[("index", index.0.into())]);
            }
            DownloadKind::Log => self.write_audit_event(LogEvent::LogRead, actor, &[]),
            DownloadKind::Keys => self.log_key_read(now, LogEvent::AllKeysRead, actor),
            DownloadKind::Changes => self.log_key_read(now, LogEvent::AllKeysWatched, actor),
        }
    }

    /// Logs a read or watch of all keys. A client may do this many times per second, so the event
    /// is rate-limited.
    fn log_key_read(&mut self, now: Time, event: LogEvent, actor: &AuditActor) {
        // The port differs with each connection.
        let host = actor.address.rsplit_once(':').map_or("", |(host, _)| host);
        let limiter_key = format!("{} {host}", actor.user);
        if let Some(suppressed) = self.key_read_limiter.allow(now, event, &limiter_key) {
            self.write_audit_event(event, actor, &[("repeated", suppressed.into())]);
        }
    }

    fn write_audit_event(&self, event: LogEvent, actor: &AuditActor, fields: &[(&str, Value<'_>)]) {
        log_audit_event(NODE, event, actor, &[&self.common_fields(), fields].concat());
    }

    /// Returns the fields that every event has.
    fn common_fields(&self) -> [(&str, Value<'_>); 2] {
        [("term", self.term.0.into()), ("role", self.role.into())]
    }
}
