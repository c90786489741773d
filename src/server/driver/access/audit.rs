//! The audit trail: refused requests, failed logins, changes of users, roles and members, and reads
//! of all data.
//!
//! This module finds out which client has done what, and turns it into a [`NodeEvent`] for the log.
//! Any user with the privilege `monitor` can read those events, so none of them names a key of the
//! store.

use raft_consensus::{Output, RequestToken};
use raft_model::{AuditActor, AuditKind, AuditRecord, MemberInfo, Time};
use raft_ops::daemon::AuditThrottle;
use raft_state::machine::users::PermissionChange;

use super::AccessControl;
use crate::driver::clients::{ClientIdentity, ClientOrigin, ClientRead, Clients, Requester};
use crate::driver::consensus::{
    AuditedChange, ChangeSubject, ClientId, DownloadKind, NodeEvent, Outbox, RaftHandle, earliest,
};
use crate::driver::replica::Replica;

/// How many requests and logins were refused.
#[derive(Clone, Debug, Default)]
pub struct RejectionCounts {
    pub requests: u64,
    pub logins: u64,
}

impl RejectionCounts {
    fn record(&mut self, record: &AuditRecord) {
        let total = match record.kind {
            AuditKind::Request => &mut self.requests,
            AuditKind::Login => &mut self.logins,
        };
        *total = total.saturating_add(record.count.into());
    }
}

#[derive(Debug, Default)]
pub(super) struct AuditState {
    /// Limits the rate of events about this node's own refusals.
    local_throttle: AuditThrottle,
    /// Does the same for those that gates report, so that they can't hide the node's own.
    gate_throttle: AuditThrottle,
    /// The changes that the core was asked for, until it makes them entries or refuses them.
    pending_changes: Vec<(RequestToken, AuditedChange)>,
    metrics: AuditMetrics,
}

#[derive(Debug, Default)]
pub(crate) struct AuditMetrics {
    pub(crate) local_rejections: RejectionCounts,
    pub(crate) gate_rejections: RejectionCounts,
    pub(crate) permission_changes: u64,
    pub(crate) membership_changes: u64,
}

/// The user that a client's token or certificate names.
struct ClaimedUser {
    /// Empty if it names none.
    name: String,
    /// Whether the cluster has that user.
    exists: bool,
}

/// Refusals.
impl AccessControl {
    pub(crate) const fn metrics(&self) -> &AuditMetrics {
        &self.audit.metrics
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        earliest([self.audit.local_throttle.deadline(), self.audit.gate_throttle.deadline()])
    }

    /// Counts and logs a refusal of this node.
    pub(crate) fn record_rejection(&mut self, outbox: &mut Outbox, record: AuditRecord) {
        self.audit.metrics.local_rejections.record(&record);
        if let Some(record) = self.audit.local_throttle.admit(outbox.now(), record) {
            outbox.emit_event(NodeEvent::ClientRejected(record));
        }
    }

    /// Notes the requests that were refused for lack of a permission. Returns whether there were any.
    pub(crate) fn record_denials(
        &mut self,
        outbox: &mut Outbox,
        clients: &mut Clients,
        replica: &Replica,
    ) -> bool {
        let denials = clients.take_denials();
        for (origin, denial) in &denials {
            // Credentials that belong to no user are a failed login.
            let has_credentials =
                !matches!(origin.identity, ClientIdentity::Anonymous | ClientIdentity::Node);
            let is_failed_login =
                has_credentials && !claimed_user(replica, &origin.identity).exists;
            let kind = if is_failed_login { AuditKind::Login } else { AuditKind::Request };
            let reason = denial.audit_reason();
            self.record_rejection(
                outbox,
                AuditRecord { kind, actor: resolve_actor(replica, origin), reason, count: 1 },
            );
        }
        !denials.is_empty()
    }

    /// Notes what a gate says that it has refused its clients.
    pub(crate) fn record_gate_report(
        &mut self,
        outbox: &mut Outbox,
        clients: &Clients,
        replica: &Replica,
        gate: ClientId,
        records: Vec<AuditRecord>,
    ) {
        let ClientOrigin { identity, address } = clients.origin(gate);
        let via = user_at_address(&claimed_user(replica, &identity).name, &address);
        for mut record in records {
            record.actor.via.clone_from(&via);
            self.audit.metrics.gate_rejections.record(&record);
            if let Some(record) = self.audit.gate_throttle.admit(outbox.now(), record) {
                outbox.emit_event(NodeEvent::ClientRejected(record));
            }
        }
    }

    /// Logs the sums of the refusals that were held back, if their period has ended or the node is
    /// shutting down.
    pub(crate) fn flush_throttled_rejections(&mut self, consensus: &mut RaftHandle) {
        let mut summaries = Vec::new();
        for throttle in [&mut self.audit.local_throttle, &mut self.audit.gate_throttle] {
            let Some(period_end) = throttle.deadline() else { continue };
            if period_end <= consensus.now() || consensus.is_stopping() {
                summaries.extend(throttle.take_summaries());
            }
        }
        for record in summaries {
            consensus.emit_event(NodeEvent::ClientRejected(record));
        }
    }
}

/// Changes of users, roles and members.
impl AccessControl {
    /// Remembers a client's change of users or roles, which goes to the core with this token.
    pub(super) fn track_permission_change(
        &mut self,
        clients: &Clients,
        replica: &Replica,
        token: RequestToken,
        client: ClientId,
        command: &[u8],
    ) {
        let Ok(change) = PermissionChange::decode(command) else { return };
        // A change that the state machine will refuse isn't logged. The leader can tell that,
        // because it has applied all earlier changes, unless it ignores permissions.
        let may_take_effect =
            self.is_bypassed || replica.state().permissions().with_change(&change).is_ok();
        if may_take_effect {
            self.track_change(
                clients,
                replica,
                token,
                client,
                ChangeSubject::Permissions,
                describe_permission_change(&change),
            );
        }
    }

    /// Remembers a client's request for these members, which goes to the core with this token.
    pub(crate) fn track_membership_change(
        &mut self,
        consensus: &RaftHandle,
        clients: &Clients,
        replica: &Replica,
        token: RequestToken,
        client: ClientId,
        new_members: &[MemberInfo],
    ) {
        let (_, configuration) = consensus.raft().configuration();
        let text = describe_membership_change(&configuration.target_members(), new_members);
        self.track_change(clients, replica, token, client, ChangeSubject::Members, text);
    }

    fn track_change(
        &mut self,
        clients: &Clients,
        replica: &Replica,
        token: RequestToken,
        client: ClientId,
        subject: ChangeSubject,
        description: String,
    ) {
        let actor = resolve_actor(replica, &clients.origin(client));
        self.audit.pending_changes.push((token, AuditedChange { subject, actor, description }));
    }

    /// Logs a requested change as soon as the core has made it an entry. At its commit, this node
    /// may be gone, and no other one knows the client.
    pub(crate) fn audit_consensus_output(&mut self, outbox: &mut Outbox, output: &Output) {
        let (token, entry_index) = match output {
            Output::Proposed { token: Some(token), header, .. } => (token, Some(header.id.index)),
            Output::Rejected { token, .. } | Output::MembershipUnchanged { token, .. } => {
                (token, None)
            }
            _ => return,
        };
        let Some(position) =
            self.audit.pending_changes.iter().position(|(pending_token, _)| pending_token == token)
        else {
            return;
        };
        let (_, change) = self.audit.pending_changes.remove(position);
        let Some(index) = entry_index else { return };
        match change.subject {
            ChangeSubject::Members => self.audit.metrics.membership_changes += 1,
            ChangeSubject::Permissions => self.audit.metrics.permission_changes += 1,
        }
        outbox.emit_event(NodeEvent::AdminChange(index, change));
    }
}

/// Notes that a client is sent a part of a snapshot or of the log.
pub(crate) fn audit_download_chunk(
    outbox: &mut Outbox,
    clients: &mut Clients,
    replica: &Replica,
    client: ClientId,
    download: DownloadKind,
) {
    if clients.record_download(outbox.now(), client, download) {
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
        audit_download(outbox, clients, replica, read.client, DownloadKind::Keys);
    }
}

pub(crate) fn audit_download(
    outbox: &mut Outbox,
    clients: &Clients,
    replica: &Replica,
    client: ClientId,
    download: DownloadKind,
) {
    let actor = resolve_actor(replica, &clients.origin(client));
    outbox.emit_event(NodeEvent::Downloaded(actor, download));
}

fn resolve_actor(replica: &Replica, origin: &ClientOrigin) -> AuditActor {
    let connection_user = claimed_user(replica, &origin.identity).name;
    let address = origin.address.clone();
    match &origin.identity {
        // A gate or an admin acts for another user.
        ClientIdentity::OnBehalfOf { user, .. } => AuditActor {
            user: user.clone(),
            via: user_at_address(&connection_user, &address),
            address,
        },
        _ => AuditActor { user: connection_user, address, via: String::new() },
    }
}

/// The user of the connection itself, even if it acts for another.
fn claimed_user(replica: &Replica, identity: &ClientIdentity) -> ClaimedUser {
    let authenticated = identity.authenticated();
    match (Requester::new(authenticated, replica.state().permissions()).user(), authenticated) {
        (Some(user), _) => ClaimedUser { name: user.to_owned(), exists: true },
        (None, ClientIdentity::User(name)) => ClaimedUser { name: name.clone(), exists: false },
        (None, _) => ClaimedUser { name: String::new(), exists: false },
    }
}

fn user_at_address(user: &str, address: &str) -> String {
    let user = if user.is_empty() { "-" } else { user };
    format!("{user}@{address}")
}

/// For example `user_add ann: root, billing`.
fn describe_permission_change(change: &PermissionChange<'_>) -> String {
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
fn describe_membership_change(before: &[MemberInfo], after: &[MemberInfo]) -> String {
    let is_listed = |member: &MemberInfo, members: &[MemberInfo]| {
        members.iter().any(|other| other.id == member.id && other.incarnation == member.incarnation)
    };
    let mut steps = Vec::new();
    for old in before.iter().filter(|old| !is_listed(old, after)) {
        steps.push(format!("remove {}", old.id));
    }
    for new in after.iter().filter(|new| !before.contains(new)) {
        let verb = if is_listed(new, before) { "set" } else { "add" };
        let role = format!("{:?}", new.standing).to_lowercase();
        steps.push(format!("{verb} {} {role} {}", new.id, new.address));
    }
    steps.join("; ")
}
