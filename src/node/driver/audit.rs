//! Who has done what: refused requests, failed logins, changes of users, roles and members, and reads of
//! all data.
//!
//! Users with `monitor` read these events, so none of them has a key.

use std::time::Duration;

use super::authorize::{Identity, Requester, without_keys};
use super::clients::{ClientId, ClientRead, Origin};
use super::{Driver, Notice};
use crate::daemon::Throttle;
use crate::machine::users::PermissionChange;
use crate::model::{Actor, Incident, IncidentKind, Index, MemberInfo, Time};
use crate::raft::{Output, Token};
use crate::wire::PERMISSION_DENIED;

/// A change of users, roles or members that a client has asked for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    pub is_of_members: bool,
    pub actor: Actor,
    /// What changes, in words.
    pub text: String,
}

/// What a client fetches, if that may reveal all data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Download {
    /// The snapshot that ends with this entry.
    Snapshot(Index),
    /// Entries of the log.
    Log,
    /// The values of all keys.
    Keys,
    /// The changes of all keys.
    Changes,
}

/// A snapshot or the log is fetched with many requests. Those of one connection within this time are one
/// event.
const DOWNLOAD_PERIOD: Duration = Duration::from_secs(60);

/// How many requests and logins were refused.
#[derive(Debug, Default)]
pub struct RefusalCounts {
    pub requests: u64,
    pub logins: u64,
}

impl RefusalCounts {
    fn add(&mut self, incident: &Incident) {
        let total = match incident.kind {
            IncidentKind::Request => &mut self.requests,
            IncidentKind::Login => &mut self.logins,
        };
        *total = total.saturating_add(incident.count.into());
    }
}

#[derive(Debug, Default)]
pub(super) struct Audit {
    own: Throttle,
    /// Reported refusals must not hide the node's own.
    reported: Throttle,
    /// The changes that the core was asked for, until it makes them entries or refuses them.
    asked: Vec<(Token, Change)>,
}

impl Audit {
    pub(super) fn deadline(&self) -> Option<Time> {
        [&self.own, &self.reported].into_iter().filter_map(Throttle::deadline).min()
    }
}

impl Driver {
    /// Counts and logs a refusal of this node.
    pub(super) fn note_incident(&mut self, incident: Incident) {
        self.figures.own_refusals.add(&incident);
        if let Some(incident) = self.audit.own.admit(self.now, incident) {
            self.notice(Notice::Refused(incident));
        }
    }

    /// Notes the requests that were refused for lack of a permission. Returns whether there were any.
    pub(super) fn note_denials(&mut self) -> bool {
        let denials = std::mem::take(&mut self.clients.denials);
        for (origin, text) in &denials {
            let is_user = self.user_named_by(origin.identity.proved()).1;
            let has_failed =
                !is_user && !matches!(origin.identity, Identity::Unknown | Identity::Node);
            let kind = if has_failed { IncidentKind::Login } else { IncidentKind::Request };
            let reason = without_keys(text.strip_prefix(PERMISSION_DENIED).unwrap_or(text));
            let reason = reason.replace("; nothing was done", "");
            self.note_incident(Incident { kind, actor: self.actor(origin), reason, count: 1 });
        }
        !denials.is_empty()
    }

    /// Notes what a gate says that it has refused its clients.
    pub(super) fn note_report(&mut self, gate: ClientId, incidents: Vec<Incident>) {
        let Origin { identity, address } = self.clients.origin(gate);
        let via = via(&self.user_named_by(identity.proved()).0, &address);
        for mut incident in incidents {
            incident.actor.via.clone_from(&via);
            self.figures.reported_refusals.add(&incident);
            if let Some(incident) = self.audit.reported.admit(self.now, incident) {
                self.notice(Notice::Refused(incident));
            }
        }
    }

    /// Logs the refusals that were held back, if that is due.
    pub(super) fn sum_up_incidents(&mut self) {
        let is_due = |at| at <= self.now || self.stopping.is_stopping();
        let throttles = [&mut self.audit.own, &mut self.audit.reported];
        let due = throttles.into_iter().filter(|it| it.deadline().is_some_and(is_due));
        for incident in due.flat_map(Throttle::take_sums).collect::<Vec<_>>() {
            self.notice(Notice::Refused(incident));
        }
    }

    /// A client's change of users and roles goes to the core with this token.
    pub(super) fn expect_permissions(&mut self, token: Token, client: ClientId, command: &[u8]) {
        let Ok(change) = PermissionChange::decode(command) else { return };
        // The leader has applied all earlier changes, unless it ignores permissions.
        if self.access.is_ignored || self.state().permissions().changed(&change).is_ok() {
            let actor = self.actor(&self.clients.origin(client));
            let change = Change { is_of_members: false, actor, text: describe(&change) };
            self.audit.asked.push((token, change));
        }
    }

    /// A client's wish for these members goes to the core with this token.
    pub(super) fn expect_members(&mut self, token: Token, client: ClientId, wanted: &[MemberInfo]) {
        let text = difference(&self.raft.configuration().1.goal(), wanted);
        let actor = self.actor(&self.clients.origin(client));
        self.audit.asked.push((token, Change { is_of_members: true, actor, text }));
    }

    /// Logs a change as soon as it is an entry. At its commit, this node may be gone, and no other one
    /// knows the client.
    pub(super) fn note_change(&mut self, output: &Output) {
        let (token, index): (_, Option<Index>) = match output {
            Output::Proposed { token: Some(token), header, .. } => (token, Some(header.id.index)),
            Output::Refused { token, .. } | Output::Unchanged { token, .. } => (token, None),
            _ => return,
        };
        let Some(at) = self.audit.asked.iter().position(|(asked, _)| asked == token) else {
            return;
        };
        if let ((_, change), Some(index)) = (self.audit.asked.remove(at), index) {
            match change.is_of_members {
                true => self.figures.member_changes += 1,
                false => self.figures.permission_changes += 1,
            }
            self.notice(Notice::Changed(index, change));
        }
    }

    /// Notes that a client is sent a part of a snapshot or of the log.
    pub(super) fn note_part(&mut self, client: ClientId, download: Download) {
        let Some(last) = self.clients.last_download(client) else { return };
        let continues = |(what, since)| what == download && self.now < since + DOWNLOAD_PERIOD;
        if !last.is_some_and(continues) {
            *last = Some((download, self.now));
            self.note_download(client, download);
        }
    }

    /// Notes a permitted read, if it asks for the values of all keys.
    pub(super) fn note_read(&mut self, read: &ClientRead) {
        if self.replica.machine.reads_all_keys(&read.query) {
            self.note_download(read.client, Download::Keys);
        }
    }

    pub(super) fn note_download(&mut self, client: ClientId, download: Download) {
        let actor = self.actor(&self.clients.origin(client));
        self.notice(Notice::Downloaded(actor, download));
    }

    fn actor(&self, Origin { identity, address }: &Origin) -> Actor {
        let (own, address) = (self.user_named_by(identity.proved()).0, address.clone());
        match identity {
            Identity::OnBehalf { user, .. } => {
                Actor { user: user.clone(), via: via(&own, &address), address }
            }
            _ => Actor { user: own, address, via: String::new() },
        }
    }

    /// The name that a token or certificate stands for, and whether the cluster has that user.
    fn user_named_by(&self, identity: &Identity) -> (String, bool) {
        match (Requester::new(identity, self.state().permissions()).user(), identity) {
            (Some(user), _) => (user.to_owned(), true),
            (None, Identity::User(name)) => (name.clone(), false),
            (None, _) => (String::new(), false),
        }
    }
}

fn via(user: &str, address: &str) -> String {
    format!("{}@{address}", if user.is_empty() { "-" } else { user })
}

/// `user_add ann: root, billing`.
fn describe(change: &PermissionChange<'_>) -> String {
    let detail = match change {
        PermissionChange::SetRole { role, .. } => Some(role.summary()),
        PermissionChange::SetUser { roles, .. } if roles.is_empty() => Some("no roles".to_owned()),
        PermissionChange::SetUser { roles, .. } => {
            Some(Vec::from_iter(roles.iter().copied()).join(", "))
        }
        PermissionChange::AddToken { token, .. } | PermissionChange::RemoveToken { token, .. } => {
            Some(format!("id {}", token.id()))
        }
        _ => None,
    };
    let subject = change.subject().map(|name| format!(" {name}")).unwrap_or_default();
    format!("{}{subject}{}", change.name(), detail.map(|it| format!(": {it}")).unwrap_or_default())
}

/// `remove 2; add 4 voter host:port`.
fn difference(before: &[MemberInfo], after: &[MemberInfo]) -> String {
    let is_same = |a: &MemberInfo, b: &MemberInfo| (a.id, a.incarnation) == (b.id, b.incarnation);
    let removed = before.iter().filter(|old| !after.iter().any(|new| is_same(old, new)));
    let changed = after.iter().filter(|new| !before.contains(new)).map(|new| {
        let verb = if before.iter().any(|old| is_same(old, new)) { "set" } else { "add" };
        let role = format!("{:?}", new.standing).to_lowercase();
        format!("{verb} {} {role} {}", new.id, new.address)
    });
    removed.map(|old| format!("remove {}", old.id)).chain(changed).collect::<Vec<_>>().join("; ")
}
