//! The log events of the audit trail: which client was refused, has changed users or members, or
//! has read all data.

use log::Level::Info;
use log::kv::Value;
use raft_model::{Actor, Incident, Index, Time};
use raft_ops::daemon::{log_action, log_incident};

use super::{Journal, NODE};
use crate::driver::{AuditedChange, ChangeSubject, Download};

impl Journal {
    pub(super) fn refusal(&self, incident: &Incident) {
        log_incident(NODE, &self.context(), incident);
    }

    pub(super) fn change(&self, index: Index, change: &AuditedChange) {
        let event = match change.subject {
            ChangeSubject::Members => "members_changed",
            ChangeSubject::Permissions => "permissions_changed",
        };
        let details = [("change", change.text.as_str().into()), ("index", index.0.into())];
        self.action(event, &change.actor, &details);
    }

    pub(super) fn download(&mut self, now: Time, actor: &Actor, download: Download) {
        match download {
            Download::Snapshot(index) => {
                self.action("snapshot_read", actor, &[("index", index.0.into())]);
            }
            Download::Log => self.action("log_read", actor, &[]),
            Download::Keys => self.key_read(now, "all_keys_read", actor),
            Download::Changes => self.key_read(now, "all_keys_watched", actor),
        }
    }

    /// A program may read all keys many times a second, so these events are limited in rate.
    fn key_read(&mut self, now: Time, event: &'static str, actor: &Actor) {
        // The port differs with each connection.
        let host = actor.address.rsplit_once(':').map_or("", |(host, _)| host);
        let series = format!("{} {host}", actor.user);
        if let Some(suppressed) = self.key_reads.allow(now, event, &series) {
            self.action(event, actor, &[("repeated", suppressed.into())]);
        }
    }

    fn action(&self, event: &str, actor: &Actor, details: &[(&str, Value<'_>)]) {
        log_action(NODE, Info, event, actor, &[&self.context(), details].concat());
    }

    /// The details that every event has.
    fn context(&self) -> [(&str, Value<'_>); 2] {
        [("term", self.term.0.into()), ("role", self.role.into())]
    }
}
