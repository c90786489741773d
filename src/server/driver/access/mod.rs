//! Permissions and the audit trail. It guards against requests by rights that were taken away.
//!
//! A write is decided by a leader that has applied every change of users and roles in its log. A
//! read is decided when it is answered, by the state that answers it, and so are watches and the
//! requests for logs and snapshots. So after a permission was taken away, no later request succeeds
//! by it, except at a node that hasn't learned of the change yet: there stale reads, watches, and
//! requests for logs and snapshots still do.

mod audit;
mod rules;

use std::sync::Arc;

use bytes::Bytes;
use raft_model::{Batch, EntryHeader, EntryKind, Index, PermissionEntries};
use raft_state::machine::users::{OWNERS_LEVEL, PermissionChange, Permissions};
use raft_wire::{Consistency, Intent, RequestBody};

use self::audit::Audit;
pub(crate) use self::audit::{RefusalCounts, audit_download, audit_download_part, audit_read};
pub use self::rules::authorize;
use self::rules::authorize_intent;
use super::clients::{AuthorizeError, ClientRead, Clients, Denial, RequestRefusal};
use super::core::{ClientId, Core, Problem};
use super::replica::Replica;

/// The users and roles, as far as the driver has to remember anything about them.
#[derive(Debug, Default)]
pub(crate) struct Access {
    /// Whether this node lets everybody do everything, whatever the permissions are.
    is_ignored: bool,
    /// Where the log changes them.
    entries: PermissionEntries,
    /// How many changes were proposed and have no entry yet.
    proposed: usize,
    /// Those by which watches and scans were checked last.
    checked: Arc<Permissions>,
    audit: Audit,
    /// What to say about the end of the node's certificate, if it is near.
    certificate_ends: Option<String>,
    /// Why the changed files of `[Tls]` can't be loaded, if they can't.
    certificates_not_loaded: Option<String>,
}

/// Following the log.
impl Access {
    /// The log that the node has started with changes users and roles in these entries.
    pub(crate) fn start_with(&mut self, core: &Core, entries: PermissionEntries) {
        self.entries = entries;
        // A snapshot may have replaced the end of the log.
        self.truncate(core.raft().last().index);
    }

    /// The entries after `keep` were replaced by these.
    pub(crate) fn truncate_and_append(&mut self, keep: Index, entries: &Batch) {
        self.truncate(keep);
        let changes = entries.marks().iter().filter(|mark| mark.kind == EntryKind::PERMISSIONS);
        for entry in changes.filter_map(|mark| entries.entry(mark.id.index)) {
            self.entries.add(entry.id().index, entry.payload());
        }
    }

    /// The log no longer has the entries after `keep`.
    pub(crate) fn truncate(&mut self, keep: Index) {
        self.entries.cut(keep);
    }

    /// This leader has made an entry.
    pub(crate) fn append(&mut self, header: EntryHeader, payload: &[u8]) {
        self.truncate(header.id.index.previous());
        if header.kind == EntryKind::PERMISSIONS {
            self.proposed -= 1;
            self.entries.add(header.id.index, payload);
        }
    }

    /// The core has refused a client's command.
    pub(crate) fn refused(&mut self, command: &[u8]) {
        if PermissionChange::is_kind_of(command) {
            self.proposed -= 1;
        }
    }

    /// Whether there may be a change that the state machine hasn't applied. `applied` is the last
    /// entry that it has.
    fn is_ahead_of(&self, applied: Index) -> bool {
        self.proposed > 0 || applied < self.entries.last
    }
}

/// Deciding.
impl Access {
    /// Decides whether the client may make this request now.
    pub(crate) fn permit(
        &self,
        core: &Core,
        clients: &mut Clients,
        replica: &Replica,
        client: ClientId,
        request: &RequestBody,
    ) -> Result<(), RequestRefusal> {
        let state = replica.state();
        let leads = core.raft().leads().or(core.leading_term()).is_some();
        // The users are still those of before the snapshot. They can't judge what is newer than that.
        let is_about_newer = reads_files(request) || (leads && is_for_leader(request));
        if is_about_newer && replica.is_loading_in_place() {
            return Err(RequestRefusal::LoadingSnapshot);
        }
        if self.is_ignored || (!leads && is_for_leader(request)) {
            return Ok(());
        }
        let applied = state.applied().index;
        let may_change = self.is_ahead_of(applied) && depends_on_log(request);
        if may_change && is_for_leader(request) {
            return Err(RequestRefusal::PermissionsChanging);
        }
        let may_be_enabled = may_change && applied < self.entries.last_enabling;
        if !state.permissions().is_enabled() && !may_be_enabled {
            return Ok(());
        }
        let requester = clients.requester(client, state.permissions());
        authorize(&requester, request, replica.machine()).map_err(|error| match error {
            AuthorizeError::Malformed(error) => {
                RequestRefusal::Malformed { what: "request", error }
            }
            AuthorizeError::Denied(_) if may_change => RequestRefusal::PermissionsChanging,
            AuthorizeError::Denied(denial) => RequestRefusal::Denied(denial),
        })
    }

    /// The entry for a command that was permitted. While permissions are in force, it names the user.
    pub(crate) fn entry_for(
        &self,
        core: &Core,
        clients: &mut Clients,
        replica: &Replica,
        client: ClientId,
        command: Bytes,
    ) -> Result<(EntryKind, Bytes), RequestRefusal> {
        let state = replica.state();
        let is_checked = state.permissions().is_enabled() && !self.is_ignored;
        let Some(term) = core.raft().leads().filter(|_| is_checked) else {
            return Ok((EntryKind::COMMAND, command));
        };
        if state.feature_level() < OWNERS_LEVEL {
            // Entries of earlier leaders may still raise the level, and open sessions with owners.
            let is_known = state.applied().term == term;
            return if is_known {
                Ok((EntryKind::COMMAND, command))
            } else {
                Err(RequestRefusal::PermissionsChanging)
            };
        }
        let requester = clients.requester(client, state.permissions());
        Ok(match requester.sign(&command) {
            Some(signed) => (EntryKind::USER_COMMAND, signed.encode().into()),
            None => (EntryKind::COMMAND, command),
        })
    }

    /// Notes a change of users and roles that the caller proposes next, unless it is refused.
    pub(crate) fn admit_change(
        &mut self,
        core: &Core,
        clients: &mut Clients,
        replica: &Replica,
        client: ClientId,
        command: &[u8],
    ) -> Result<(), RequestRefusal> {
        permit_enabling(core, clients, replica, client, command)?;
        self.proposed += 1;
        self.note_permission_request(clients, replica, core.next_proposal_token(), client, command);
        Ok(())
    }

    /// Returns the read, unless it is refused, or has to wait until its client has taken earlier replies.
    pub(crate) fn admit_read(
        &self,
        core: &Core,
        clients: &mut Clients,
        replica: &Replica,
        read: ClientRead,
    ) -> Option<ClientRead> {
        let read = clients.admit(read)?;
        if let Err(refusal) = self.permit_read(core, clients, replica, &read) {
            clients.refuse_read(&read, &refusal);
            return None;
        }
        Some(read)
    }

    /// Decides whether a read may be answered from the present state.
    fn permit_read(
        &self,
        core: &Core,
        clients: &mut Clients,
        replica: &Replica,
        read: &ClientRead,
    ) -> Result<(), RequestRefusal> {
        if replica.is_loading_in_place() {
            return Err(RequestRefusal::LoadingSnapshot);
        }
        let is_open = !replica.state().permissions().is_enabled()
            && !self.is_ahead_of(replica.state().applied().index);
        if is_open || self.is_ignored {
            return Ok(());
        }
        let (consistency, query) = (read.consistency, read.query.clone());
        self.permit(core, clients, replica, read.client, &RequestBody::Read { consistency, query })
    }

    /// The text with which the client would be refused this; empty if it may do it.
    pub(crate) fn denial_text(
        &self,
        clients: &mut Clients,
        replica: &Replica,
        client: ClientId,
        intent: &Intent,
    ) -> Result<Vec<u8>, RequestRefusal> {
        let machine = replica.machine();
        let permissions = machine.common().permissions();
        if self.is_ignored || !permissions.is_enabled() {
            return Ok(Vec::new());
        }
        match authorize_intent(&clients.requester(client, permissions), intent, machine) {
            Ok(()) => Ok(Vec::new()),
            Err(AuthorizeError::Denied(denial)) => Ok(denial.to_string().into_bytes()),
            Err(AuthorizeError::Malformed(error)) => {
                Err(RequestRefusal::Malformed { what: "command", error })
            }
        }
    }

    /// Notices a change of users and roles. Returns whether watches and scans must be checked again.
    pub(crate) fn review(&mut self, clients: &mut Clients, replica: &Replica) -> bool {
        let permissions = replica.state().permissions();
        if Arc::ptr_eq(&self.checked, permissions) {
            return false;
        }
        self.checked = Arc::clone(permissions);
        clients.forget_requesters();
        !self.is_ignored && permissions.is_enabled()
    }
}

/// What the operator has set up.
impl Access {
    pub(crate) const fn ignore_permissions(&mut self) {
        self.is_ignored = true;
    }

    pub(crate) const fn is_ignored(&self) -> bool {
        self.is_ignored
    }

    pub(crate) fn note_certificate_end(&mut self, text: Option<String>) {
        self.certificate_ends = text;
    }

    pub(crate) fn note_certificate_failure(&mut self, text: Option<String>) {
        self.certificates_not_loaded = text;
    }

    pub(crate) fn problems(&self) -> [Option<Problem>; 3] {
        let ignored = "all its clients may do everything, because it was started with \
                       --ignore-permissions: restart it without";
        [
            self.is_ignored.then(|| ("permissions_ignored", ignored.to_owned())),
            self.certificate_ends.clone().map(|text| ("certificate_ends", text)),
            self.certificates_not_loaded.clone().map(|text| ("certificates_not_loaded", text)),
        ]
    }
}

/// Decides whether the client may send this change of users and roles. Permissions can only be
/// turned on by a user that has just proved that its token or certificate works.
fn permit_enabling(
    core: &Core,
    clients: &mut Clients,
    replica: &Replica,
    client: ClientId,
    command: &[u8],
) -> Result<(), RequestRefusal> {
    let Ok(PermissionChange::Enable { by }) = PermissionChange::decode(command) else {
        return Ok(());
    };
    let requester = clients.requester(client, replica.state().permissions());
    // A follower may not know the user yet. The core sends the client to the leader.
    if requester.user() == Some(by) || core.raft().leads().is_none() {
        return Ok(());
    }
    Err(RequestRefusal::Denied(Denial::UnprovenUser { user: by.to_owned() }))
}

const fn reads_files(request: &RequestBody) -> bool {
    matches!(
        request,
        RequestBody::Log(_) | RequestBody::Snapshots | RequestBody::SnapshotPiece { .. }
    )
}

/// Whether only a leader carries out the request. Every other node refuses it and names the leader,
/// which may know of a permission that the node hasn't heard of yet.
const fn is_for_leader(request: &RequestBody) -> bool {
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

/// Whether the request is decided by a state that may lag behind this node's log. `Ping` and
/// `Status` are open to all, and a confirmed read has waited for everything that was acknowledged.
const fn depends_on_log(request: &RequestBody) -> bool {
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
