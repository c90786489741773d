//! Permission checks and the audit trail. Ensures that revoked permissions can't be used.
//!
//! A write is authorized by a leader that has applied every user and role change in its log. A read
//! is authorized when it is served, against the state that serves it; so are watches and requests
//! for logs and snapshots. Once a permission is revoked, no later request can therefore use it. The
//! exception is a node that hasn't learned of the change yet, where stale reads, watches, and
//! requests for logs and snapshots still succeed.

mod anonymous_admin;
mod audit;
mod required;
mod rules;
mod run_author;

use std::sync::Arc;

use bytes::Bytes;
use raft_model::events::HealthCode;
use raft_model::{Batch, EntryKind, Index, PermissionEntries};
use raft_state::machine::users::{PermissionChange, Permissions};
use raft_wire::{Consistency, IntendedAction, RequestBody};

pub(crate) use self::anonymous_admin::anonymous_admin_reason;
use self::audit::AuditState;
pub(crate) use self::audit::{RejectionCounts, audit_download, audit_download_chunk, audit_read};
use self::required::{closed_error, is_served_while_closed};
pub use self::rules::authorize;
use self::rules::authorize_intent;
pub(crate) use self::run_author::RunAuthor;
use super::clients::{AuthorizeError, ClientRead, Clients, Denial, RequestError};
use super::consensus::{ClientId, HealthProblem, Outbox, RaftHandle};
use super::replica::Replica;

/// The driver's state for authorization and auditing. The users and roles themselves are replicated
/// state.
#[derive(Debug, Default)]
pub(crate) struct AccessControl {
    /// Whether this node skips all permission checks (`--ignore-permissions`).
    is_bypassed: bool,
    /// Whether permissions must always be on (`RequirePermissions`).
    is_required: bool,
    /// The last log entries that change users and roles.
    permission_entries: PermissionEntries,
    /// The permissions that open watches and scans were last checked against.
    checked_permissions: Arc<Permissions>,
    audit: AuditState,
    /// A warning if the node's certificate expires soon.
    certificate_expiry_warning: Option<String>,
    /// The error, if any, from reloading the changed `[Tls]` files.
    certificate_reload_error: Option<String>,
}

/// Tracking permission changes in the log.
impl AccessControl {
    /// Records the permission changes that were found in the log at startup.
    pub(crate) fn init_from_log(&mut self, consensus: &RaftHandle, entries: PermissionEntries) {
        self.permission_entries = entries;
        // A snapshot may have replaced the end of the log.
        self.truncate(consensus.raft().last_log_id().index);
    }

    /// Records that the log entries after `last_kept` were replaced with `entries`.
    pub(crate) fn truncate_and_append(&mut self, last_kept: Index, entries: &Batch) {
        self.truncate(last_kept);
        let changes = entries.metadata().iter().filter(|meta| meta.kind == EntryKind::PERMISSIONS);
        for entry in changes.filter_map(|meta| entries.entry(meta.id.index)) {
            self.permission_entries.add(entry.id().index, entry.payload());
        }
    }

    /// Records that the log entries after `last_kept` were removed.
    pub(crate) fn truncate(&mut self, last_kept: Index) {
        self.permission_entries.truncate(last_kept);
    }

    /// Records a client's change of users or roles, which this leader has appended at `index`.
    pub(crate) fn on_change_appended(
        &mut self,
        outbox: &mut Outbox,
        clients: &Clients,
        replica: &Replica,
        client: ClientId,
        index: Index,
        command: &[u8],
    ) {
        self.permission_entries.add(index, command);
        if let Some(change) = self.describe_permission_change(clients, replica, client, command) {
            self.log_change(outbox, index, change);
        }
    }

    /// No entry after this index changes users or roles.
    pub(crate) const fn last_change(&self) -> Index {
        self.permission_entries.last
    }

    /// Whether a permission change may be pending beyond the state machine's `applied` index.
    pub(crate) fn has_unapplied_changes(&self, applied: Index) -> bool {
        applied < self.permission_entries.last
    }
}

/// Authorization.
impl AccessControl {
    /// Whether permissions are enabled or required, or may be enabled by unapplied state.
    fn needs_authorization(&self, replica: &Replica) -> bool {
        let state = replica.common_state();
        state.permissions().is_enabled()
            || self.is_required
            || self.has_unapplied_changes(state.applied().index)
            || replica.is_loading_in_place()
    }

    /// Checks whether the client may make this request now.
    pub(crate) fn authorize_request(
        &self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        replica: &Replica,
        client: ClientId,
        request: &RequestBody,
    ) -> Result<(), RequestError> {
        if !self.is_enforced(consensus, replica, request)? {
            return Ok(());
        }
        let requester = clients.requester(client, replica.common_state().permissions());
        if self.is_closed(replica) && !is_served_while_closed(&requester, request) {
            return Err(closed_error(consensus, replica));
        }
        let may_be_stale = self.may_be_stale(replica, request);
        authorize(&requester, request, replica.machine()).map_err(|error| match error {
            AuthorizeError::Denied(_)
                if may_be_stale && replica.needs_leader_to_apply(consensus) =>
            {
                RequestError::PermissionsNeedLeader
            }
            AuthorizeError::Denied(_) if may_be_stale => RequestError::PermissionsChanging,
            error => to_request_error(error),
        })
    }

    /// The author of the client's next writes, or `None` if it needs no permission for them.
    #[inline]
    pub(crate) fn run_author(
        &self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        replica: &Replica,
        client: ClientId,
    ) -> Result<Option<RunAuthor>, RequestError> {
        static ANY_WRITE: RequestBody = RequestBody::Write(Bytes::new());
        if !self.is_enforced(consensus, replica, &ANY_WRITE)? {
            return Ok(None);
        }
        let permissions = replica.common_state().permissions();
        Ok(Some(RunAuthor::new(clients.requester(client, permissions))))
    }

    /// Whether a request of this kind needs permission here. Fails if that can't be decided now.
    #[inline]
    fn is_enforced(
        &self,
        consensus: &RaftHandle,
        replica: &Replica,
        request: &RequestBody,
    ) -> Result<bool, RequestError> {
        if !self.needs_authorization(replica) {
            return Ok(false);
        }
        let state = replica.common_state();
        // The core's role, or the driver's copy of it, which lags until the core's outputs are
        // processed.
        let is_leader = consensus.raft().leadership_term().or(consensus.leader_term()).is_some();
        // A node that loads a snapshot *in place* has dropped its data, but keeps its old
        // permissions until the load completes. They can't authorize access to newer state.
        let needs_newer_state = reads_files(request) || (is_leader && is_leader_only(request));
        if needs_newer_state && replica.is_loading_in_place() {
            return Err(RequestError::LoadingSnapshot);
        }
        // A follower only redirects a leader-only request, and the leader authorizes it.
        if self.is_bypassed || (!is_leader && is_leader_only(request)) {
            return Ok(false);
        }
        let may_be_stale = self.may_be_stale(replica, request);
        // The files already have the entries after a revocation that the node has yet to replay.
        let is_replaying_changes = reads_files(request)
            && state.applied().index < self.permission_entries.last
            && self.permission_entries.last <= consensus.raft().commit_index();
        if is_replaying_changes || may_be_stale && is_leader_only(request) {
            return Err(RequestError::PermissionsChanging);
        }
        if self.is_closed(replica) {
            let error = closed_error(consensus, replica);
            return if is_leader_only(request) { Err(error) } else { Ok(true) };
        }
        // Enforce permissions as soon as the log may hold an unapplied entry that enables them.
        let may_be_enabled =
            may_be_stale && state.applied().index < self.permission_entries.last_enabling;
        Ok(state.permissions().is_enabled() || may_be_enabled)
    }

    fn may_be_stale(&self, replica: &Replica, request: &RequestBody) -> bool {
        self.has_unapplied_changes(replica.common_state().applied().index)
            && can_see_stale_permissions(request)
    }

    /// Returns the read, unless it is rejected, or parked until its client has read earlier
    /// replies.
    pub(crate) fn admit_read(
        &self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        replica: &Replica,
        read: ClientRead,
    ) -> Option<ClientRead> {
        let read = clients.admit_read(read)?;
        self.check_read(consensus, clients, replica, read)
    }

    /// Returns the read, unless it is rejected.
    pub(crate) fn check_read(
        &self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        replica: &Replica,
        read: ClientRead,
    ) -> Option<ClientRead> {
        if let Err(error) = self.authorize_read(consensus, clients, replica, &read) {
            clients.reject_read(&read, &error);
            return None;
        }
        Some(read)
    }

    /// Checks whether a read may be served from the current state.
    fn authorize_read(
        &self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        replica: &Replica,
        read: &ClientRead,
    ) -> Result<(), RequestError> {
        if replica.is_loading_in_place() {
            return Err(RequestError::LoadingSnapshot);
        }
        let is_unrestricted = !replica.common_state().permissions().is_enabled()
            && !self.is_required
            && !self.has_unapplied_changes(replica.common_state().applied().index);
        if is_unrestricted || self.is_bypassed {
            return Ok(());
        }
        let (consistency, query) = (read.consistency, read.query.clone());
        self.authorize_request(
            consensus,
            clients,
            replica,
            read.client,
            &RequestBody::Read { consistency, query },
        )
    }

    /// The message with which `intent` would be denied. It is empty if the client is authorized.
    pub(crate) fn denial_message(
        &self,
        clients: &mut Clients,
        replica: &Replica,
        client: ClientId,
        intent: &IntendedAction,
    ) -> Result<Vec<u8>, RequestError> {
        if let IntendedAction::Write(command) = intent
            && is_enabling_without_tls(clients, client, command)
        {
            return Ok(Denial::EnablingWithoutTls.to_string().into_bytes());
        }
        let machine = replica.machine();
        let permissions = machine.common().permissions();
        if self.is_bypassed || !permissions.is_enabled() {
            return Ok(Vec::new());
        }
        match authorize_intent(&clients.requester(client, permissions), intent, machine) {
            Ok(()) => Ok(Vec::new()),
            Err(AuthorizeError::Denied(denial)) => Ok(denial.to_string().into_bytes()),
            Err(AuthorizeError::Malformed(error)) => {
                Err(RequestError::Malformed { subject: "command", error })
            }
        }
    }

    /// Picks up any change to users and roles. Returns whether watches and scans must be rechecked.
    pub(crate) fn refresh_permissions(&mut self, clients: &mut Clients, replica: &Replica) -> bool {
        let permissions = replica.common_state().permissions();
        if Arc::ptr_eq(&self.checked_permissions, permissions) {
            return false;
        }
        self.checked_permissions = Arc::clone(permissions);
        clients.clear_requester_cache();
        !self.is_bypassed && permissions.is_enabled()
    }
}

/// Operator settings and health.
impl AccessControl {
    pub(crate) const fn ignore_permissions(&mut self) {
        self.is_bypassed = true;
    }

    pub(crate) const fn is_bypassed(&self) -> bool {
        self.is_bypassed
    }

    pub(crate) fn set_certificate_expiry_warning(&mut self, message: Option<String>) {
        self.certificate_expiry_warning = message;
    }

    pub(crate) fn set_certificate_reload_error(&mut self, message: Option<String>) {
        self.certificate_reload_error = message;
    }

    pub(crate) fn health_problems(&self) -> [Option<HealthProblem>; 3] {
        let warning = "all its clients may do everything, because it was started with \
                       --ignore-permissions: restart it without";
        [
            self.is_bypassed.then(|| (HealthCode::PermissionsIgnored, warning.to_owned())),
            self.certificate_expiry_warning
                .clone()
                .map(|message| (HealthCode::CertificateEnds, message)),
            self.certificate_reload_error
                .clone()
                .map(|message| (HealthCode::CertificatesNotLoaded, message)),
        ]
    }
}

fn is_enabling_without_tls(clients: &Clients, client: ClientId, command: &[u8]) -> bool {
    clients.is_exposed(client)
        && matches!(PermissionChange::decode(command), Ok(PermissionChange::Enable { .. }))
}

/// Checks that a command that enables permissions comes over TLS where that is needed, and from the
/// user that it names, which proves that this user's token or certificate works. Other commands pass.
pub(crate) fn authorize_enabling(
    consensus: &RaftHandle,
    clients: &mut Clients,
    replica: &Replica,
    client: ClientId,
    command: &[u8],
) -> Result<(), RequestError> {
    if is_enabling_without_tls(clients, client, command) {
        return Err(RequestError::Denied(Denial::EnablingWithoutTls));
    }
    let Ok(PermissionChange::Enable { by: user }) = PermissionChange::decode(command) else {
        return Ok(());
    };
    let requester = clients.requester(client, replica.common_state().permissions());
    // A follower may not know the user yet. The core redirects the client to the leader.
    if requester.user() == Some(user) || consensus.raft().leadership_term().is_none() {
        return Ok(());
    }
    Err(RequestError::Denied(Denial::UnverifiedUser { user: user.to_owned() }))
}

fn to_request_error(error: AuthorizeError) -> RequestError {
    match error {
        AuthorizeError::Malformed(error) => RequestError::Malformed { subject: "request", error },
        AuthorizeError::Denied(denial) => RequestError::Denied(denial),
    }
}

const fn reads_files(request: &RequestBody) -> bool {
    matches!(
        request,
        RequestBody::Log(_) | RequestBody::Snapshots | RequestBody::SnapshotPiece { .. }
    )
}

/// Whether only the leader executes the request. Other nodes redirect it to the leader, which may
/// know of a permission that they haven't received yet.
const fn is_leader_only(request: &RequestBody) -> bool {
    match request {
        RequestBody::Write(_)
        | RequestBody::Transfer(_)
        | RequestBody::TakeSnapshot
        | RequestBody::ChangeMembers { .. } => true,
        RequestBody::Ping
        | RequestBody::Status
        | RequestBody::Read { .. }
        | RequestBody::Scan { .. }
        | RequestBody::Watch { .. }
        | RequestBody::Log(_)
        | RequestBody::Snapshots
        | RequestBody::SnapshotPiece { .. } => false,
    }
}

/// Whether the request is authorized against a state that may lag behind this node's log. `Ping`
/// and `Status` need no permission, and a leader-confirmed read has already waited for every
/// acknowledged write.
const fn can_see_stale_permissions(request: &RequestBody) -> bool {
    match request {
        RequestBody::Ping | RequestBody::Status => false,
        RequestBody::Read { consistency, .. } | RequestBody::Scan { consistency, .. } => {
            matches!(consistency, Consistency::Stale)
        }
        RequestBody::Write(_)
        | RequestBody::Watch { .. }
        | RequestBody::Log(_)
        | RequestBody::Snapshots
        | RequestBody::SnapshotPiece { .. }
        | RequestBody::Transfer(_)
        | RequestBody::TakeSnapshot
        | RequestBody::ChangeMembers { .. } => true,
    }
}
