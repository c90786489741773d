//! The audit trail: refused requests, failed logins, changes of users, roles and members, and reads
//! of all data.
//!
//! This module finds out which client has done what, and turns it into a [`Notice`] for the log.
//! Any user with the privilege `monitor` can read those events, so none of them names a key of the
//! store.

use raft_consensus::{Output, Token};
use raft_model::{Actor, Incident, IncidentKind, MemberInfo, Time};
use raft_ops::daemon::Throttle;
use raft_state::machine::users::PermissionChange;

use super::Access;
use crate::driver::clients::{ClientRead, Clients, Identity, Origin, Requester};
use crate::driver::core::{
    AuditedChange, ChangeSubject, ClientId, Core, Download, Notice, Outbox, earliest,
};
use crate::driver::replica::Replica;

/// How many requests and logins were refused.
#[derive(Clone, Debug, Default)]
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
    /// Limits the rate of events about this node's own refusals.
    own: Throttle,
    /// Does the same for those that gates report, so that they can't hide the node's own.
    reported: Throttle,
    /// The changes that the core was asked for, until it makes them entries or refuses them.
    requested: Vec<(Token, AuditedChange)>,
    figures: AuditFigures,
}

#[derive(Debug, Default)]
pub(crate) struct AuditFigures {
    pub(crate) own_refusals: RefusalCounts,
    pub(crate) reported_refusals: RefusalCounts,
    pub(crate) permission_changes: u64,
    pub(crate) member_changes: u64,
}

/// The user that a client's token or certificate names.
struct NamedUser {
    /// Empty if it names none.
    name: String,
    /// Whether the cluster has that user.
    exists: bool,
}

/// Refusals.
impl Access {
    pub(crate) const fn figures(&self) -> &AuditFigures {
        &self.audit.figures
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        earliest([self.audit.own.deadline(), self.audit.reported.deadline()])
    }

    /// Counts and logs a refusal of this node.
    pub(crate) fn note_incident(&mut self, outbox: &mut Outbox, incident: Incident) {
        self.audit.figures.own_refusals.add(&incident);
        if let Some(incident) = self.audit.own.admit(outbox.now(), incident) {
            outbox.notice(Notice::Refused(incident));
        }
    }

    /// Notes the requests that were refused for lack of a permission. Returns whether there were any.
    pub(crate) fn note_denials(
        &mut self,
        outbox: &mut Outbox,
        clients: &mut Clients,
        replica: &Replica,
    ) -> bool {
        let denials = clients.take_denials();
        for (origin, denial) in &denials {
            // Credentials that belong to no user are a failed login.
            let has_credentials = !matches!(origin.identity, Identity::Unknown | Identity::Node);
            let is_failed_login = has_credentials && !named_user(replica, &origin.identity).exists;
            let kind = if is_failed_login { IncidentKind::Login } else { IncidentKind::Request };
            let reason = denial.audit_reason();
            self.note_incident(
                outbox,
                Incident { kind, actor: actor(replica, origin), reason, count: 1 },
            );
        }
        !denials.is_empty()
    }

    /// Notes what a gate says that it has refused its clients.
    pub(crate) fn note_report(
        &mut self,
        outbox: &mut Outbox,
        clients: &Clients,
        replica: &Replica,
        gate: ClientId,
        incidents: Vec<Incident>,
    ) {
        let Origin { identity, address } = clients.origin(gate);
        let via = user_at_address(&named_user(replica, &identity).name, &address);
        for mut incident in incidents {
            incident.actor.via.clone_from(&via);
            self.audit.figures.reported_refusals.add(&incident);
            if let Some(incident) = self.audit.reported.admit(outbox.now(), incident) {
                outbox.notice(Notice::Refused(incident));
            }
        }
    }

    /// Logs the sums of the refusals that were held back, if their period has ended or the node is
    /// shutting down.
    pub(crate) fn log_throttled_refusals(&mut self, core: &mut Core) {
        let mut sums = Vec::new();
        for throttle in [&mut self.audit.own, &mut self.audit.reported] {
            let Some(period_end) = throttle.deadline() else { continue };
            if period_end <= core.now() || core.is_stopping() {
                sums.extend(throttle.take_sums());
            }
        }
        for incident in sums {
            core.notice(Notice::Refused(incident));
        }
    }
}

/// Changes of users, roles and members.
impl Access {
    /// Remembers a client's change of users or roles, which goes to the core with this token.
    pub(super) fn note_permission_request(
        &mut self,
        clients: &Clients,
        replica: &Replica,
        token: Token,
        client: ClientId,
        command: &[u8],
    ) {
        let Ok(change) = PermissionChange::decode(command) else { return };
        // A change that the state machine will refuse isn't logged. The leader can tell that,
        // because it has applied all earlier changes, unless it ignores permissions.
        let may_take_effect =
            self.is_ignored || replica.state().permissions().changed(&change).is_ok();
        if may_take_effect {
            self.remember_request(
                clients,
                replica,
                token,
                client,
                ChangeSubject::Permissions,
                describe_permissions(&change),
            );
        }
    }

    /// Remembers a client's request for these members, which goes to the core with this token.
    pub(crate) fn note_membership_request(
        &mut self,
        core: &Core,
        clients: &Clients,
        replica: &Replica,
        token: Token,
        client: ClientId,
        wanted: &[MemberInfo],
    ) {
        let (_, configuration) = core.raft().configuration();
        let text = describe_membership(&configuration.goal(), wanted);
        self.remember_request(clients, replica, token, client, ChangeSubject::Members, text);
    }

    fn remember_request(
        &mut self,
        clients: &Clients,
        replica: &Replica,
        token: Token,
        client: ClientId,
        subject: ChangeSubject,
        text: String,
    ) {
        let actor = actor(replica, &clients.origin(client));
        self.audit.requested.push((token, AuditedChange { subject, actor, text }));
    }

    /// Logs a requested change as soon as the core has made it an entry. At its commit, this node
    /// may be gone, and no other one knows the client.
    pub(crate) fn note_change(&mut self, outbox: &mut Outbox, output: &Output) {
        let (token, entry_index) = match output {
            Output::Proposed { token: Some(token), header, .. } => (token, Some(header.id.index)),
            Output::Refused { token, .. } | Output::Unchanged { token, .. } => (token, None),
            _ => return,
        };
        let Some(position) =
            self.audit.requested.iter().position(|(requested, _)| requested == token)
        else {
            return;
        };
        let (_, change) = self.audit.requested.remove(position);
        let Some(index) = entry_index else { return };
        match change.subject {
            ChangeSubject::Members => self.audit.figures.member_changes += 1,
            ChangeSubject::Permissions => self.audit.figures.permission_changes += 1,
        }
        outbox.notice(Notice::Changed(index, change));
    }
}

/// Notes that a client is sent a part of a snapshot or of the log.
pub(crate) fn audit_download_part(
    outbox: &mut Outbox,
    clients: &mut Clients,
    replica: &Replica,
    client: ClientId,
    download: Download,
) {
    if clients.begin_download(outbox.now(), client, download) {
        audit_download(outbox, clients, replica, client, download);
    }
}

/// Notes a permitted read, if it asks for the values of all keys.
pub(crate) fn audit_read(
    outbox: &mut Outbox,
    clients: &Clients,
    replica: &Replica,
    read: &ClientRead,
) {
    if replica.machine().reads_all_keys(&read.query) {
        audit_download(outbox, clients, replica, read.client, Download::Keys);
    }
}

pub(crate) fn audit_download(
    outbox: &mut Outbox,
    clients: &Clients,
    replica: &Replica,
    client: ClientId,
    download: Download,
) {
    let actor = actor(replica, &clients.origin(client));
    outbox.notice(Notice::Downloaded(actor, download));
}

fn actor(replica: &Replica, origin: &Origin) -> Actor {
    let own_name = named_user(replica, &origin.identity).name;
    let address = origin.address.clone();
    match &origin.identity {
        // A gate or an admin acts for another user.
        Identity::OnBehalf { user, .. } => {
            Actor { user: user.clone(), via: user_at_address(&own_name, &address), address }
        }
        _ => Actor { user: own_name, address, via: String::new() },
    }
}

/// The user of the connection itself, even if it acts for another.
fn named_user(replica: &Replica, identity: &Identity) -> NamedUser {
    let proved = identity.proved();
    match (Requester::new(proved, replica.state().permissions()).user(), proved) {
        (Some(user), _) => NamedUser { name: user.to_owned(), exists: true },
        (None, Identity::User(name)) => NamedUser { name: name.clone(), exists: false },
        (None, _) => NamedUser { name: String::new(), exists: false },
    }
}

fn user_at_address(user: &str, address: &str) -> String {
    let user = if user.is_empty() { "-" } else { user };
    format!("{user}@{address}")
}

/// For example `user_add ann: root, billing`.
fn describe_permissions(change: &PermissionChange<'_>) -> String {
    let mut text = change.name().to_owned();
    if let Some(subject) = change.subject() {
        text += &format!(" {subject}");
    }
    let detail = match change {
        PermissionChange::SetRole { role, .. } => role.summary(),
        PermissionChange::SetUser { roles, .. } if roles.is_empty() => "no roles".to_owned(),
        PermissionChange::SetUser { roles, .. } => Vec::from_iter(roles.iter().copied()).join(", "),
        PermissionChange::AddToken { token, .. } | PermissionChange::RemoveToken { token, .. } => {
            format!("id {}", token.id())
        }
        _ => return text,
    };
    format!("{text}: {detail}")
}

/// For example `remove 2; add 4 voter host:port`.
fn describe_membership(before: &[MemberInfo], after: &[MemberInfo]) -> String {
    let is_among = |member: &MemberInfo, members: &[MemberInfo]| {
        members.iter().any(|other| other.id == member.id && other.incarnation == member.incarnation)
    };
    let mut steps = Vec::new();
    for old in before.iter().filter(|old| !is_among(old, after)) {
        steps.push(format!("remove {}", old.id));
    }
    for new in after.iter().filter(|new| !before.contains(new)) {
        let verb = if is_among(new, before) { "set" } else { "add" };
        let role = format!("{:?}", new.standing).to_lowercase();
        steps.push(format!("{verb} {} {role} {}", new.id, new.address));
    }
    steps.join("; ")
}
