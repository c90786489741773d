//! The audit trail: rejected requests, failed logins, changes to users, roles and membership, and
//! reads of the entire data set.
//!
//! This module attributes each action to a client, and emits a [`NodeEvent`] for the event log. Any
//! user with the `monitor` privilege can read those events, so they never contain keys from the
//! store.

use raft_consensus::{Output, RequestToken};
use raft_model::{AuditActor, AuditKind, AuditRecord, Index, MemberInfo, Time};
use raft_ops::daemon::AuditThrottle;
use raft_state::machine::users::{PermissionChange, Revocation};

use super::AccessControl;
use crate::driver::clients::{ClientIdentity, ClientOrigin, ClientRead, Clients, Requester};
use crate::driver::consensus::{
    AuditedChange, ChangeSubject, ClientId, DownloadKind, NodeEvent, Outbox, RaftHandle, earliest,
};
use crate::driver::replica::Replica;

/// The number of rejected requests and logins.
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
    /// Rate-limits events about this node's own rejections.
    local_throttle: AuditThrottle,
    /// Rate-limits the rejections that gates report. It is separate so that they can't crowd out
    /// the node's own.
    gate_throttle: AuditThrottle,
    /// Changes that were submitted to the consensus core, which hasn't appended or rejected them
    /// yet.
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
    /// Empty if the credentials don't name a user.
    name: String,
    /// Whether the user exists in the cluster.
    exists: bool,
}

/// Rejections.
impl AccessControl {
    pub(crate) const fn metrics(&self) -> &AuditMetrics {
        &self.audit.metrics
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        earliest([self.audit.local_throttle.deadline(), self.audit.gate_throttle.deadline()])
    }

    /// Counts and logs a rejection by this node.
    pub(crate) fn record_rejection(&mut self, outbox: &mut Outbox, record: AuditRecord) {
        self.audit.metrics.local_rejections.record(&record);
        if let Some(record) = self.audit.local_throttle.admit(outbox.now(), record) {
            outbox.emit_event(NodeEvent::ClientRejected(record));
        }
    }

    /// Records the requests that were denied for lack of permission. Returns whether there were
    /// any.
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

    /// Records the rejections that a gate reports for its own clients.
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

    /// Logs summaries of the throttled rejections, once their period has ended or the node is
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

/// Changes to users, roles and membership.
impl AccessControl {
    /// The audit event for a client's user or role change, if it needs one.
    pub(super) fn describe_permission_change(
        &self,
        clients: &Clients,
        replica: &Replica,
        client: ClientId,
        command: &[u8],
    ) -> Option<AuditedChange> {
        let change = PermissionChange::decode(command).ok()?;
        // Don't log a change that the state machine will reject. The leader can predict that,
        // because it has applied all earlier changes. That doesn't hold if it bypasses permission
        // checks, so it then logs every change.
        let may_take_effect =
            self.is_bypassed || replica.common_state().permissions().with_change(&change).is_ok();
        may_take_effect.then(|| AuditedChange {
            subject: ChangeSubject::Permissions,
            actor: resolve_actor(replica, &clients.origin(client)),
            description: describe_permission_change(&change),
        })
    }

    /// Tracks a client's membership change, which is submitted to the core with `token`.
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
        let description = describe_membership_change(&configuration.target_members(), new_members);
        let actor = resolve_actor(replica, &clients.origin(client));
        let change = AuditedChange { subject: ChangeSubject::Members, actor, description };
        self.audit.pending_changes.push((token, change));
    }

    /// Logs a tracked change if the core has appended it.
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
        if let Some(index) = entry_index {
            self.log_change(outbox, index, change);
        }
    }

    /// A change is logged as soon as it is appended. By the time it commits this node may be down,
    /// and no other node knows the client.
    pub(super) fn log_change(&mut self, outbox: &mut Outbox, index: Index, change: AuditedChange) {
        match change.subject {
            ChangeSubject::Members => self.audit.metrics.membership_changes += 1,
            ChangeSubject::Permissions => self.audit.metrics.permission_changes += 1,
        }
        outbox.emit_event(NodeEvent::AdminChange(index, change));
    }
}

/// Audits a chunk of a snapshot or of the log that is sent to a client, if it starts a new
/// download.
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

/// Audits an authorized read if it requests the values of all keys.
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

/// Logs a *download*: a client's read of the entire data set, as keys, changes, a snapshot or the
/// log.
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
        // A gate or an admin is acting on behalf of another user.
        ClientIdentity::OnBehalfOf { user, .. } => AuditActor {
            user: user.clone(),
            via: user_at_address(&connection_user, &address),
            address,
        },
        _ => AuditActor { user: connection_user, address, via: String::new() },
    }
}

/// The connection's own user, even if it acts on behalf of another user.
fn claimed_user(replica: &Replica, identity: &ClientIdentity) -> ClaimedUser {
    let authenticated = identity.authenticated();
    match (
        Requester::new(authenticated, replica.common_state().permissions()).user(),
        authenticated,
    ) {
        (Some(user), _) => ClaimedUser { name: user.to_owned(), exists: true },
        (None, ClientIdentity::User(name)) => ClaimedUser { name: name.clone(), exists: false },
        (None, _) => ClaimedUser { name: String::new(), exists: false },
    }
}

fn user_at_address(user: &str, address: &str) -> String {
    let user = if user.is_empty() { "-" } else { user };
    format!("{user}@{address}")
}

/// Describes a permission change, for example `user_add ann: root, billing`.
pub(super) fn describe_permission_change(change: &PermissionChange<'_>) -> String {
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
        PermissionChange::RevokeCertificates(revocations) => Revocation::describe_all(revocations),
        _ => return text,
    };
    format!("{text}: {detail}")
}

/// Describes a membership change, for example `remove 2; add 4 voter host:port`.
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
