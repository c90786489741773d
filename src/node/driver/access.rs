//! When a client's request is checked, and by which state.
//!
//! A write is decided by a leader that has applied every change of users and roles in its log. A
//! read is decided when it is answered, by the state that answers it, and so are watches and the
//! requests for logs and snapshots. So after a permission was taken away, no later request succeeds
//! by it, except at a node that hasn't learned of the change yet: there stale reads, watches, and
//! requests for logs and snapshots still do.

use std::sync::Arc;

use bytes::Bytes;

use super::Driver;
use super::authorize::{AuthorizeError, authorize};
use super::clients::{ClientId, ClientRead};
use super::denial::Denial;
use super::refusal::RequestRefusal;
use crate::machine::users::{OWNERS_LEVEL, PermissionChange, Permissions};
use crate::model::{Batch, EntryKind, Index, PermissionEntries};
use crate::wire::{Consistency, RequestBody};

/// The users and roles, as far as the driver has to remember anything about them.
#[derive(Debug, Default)]
pub(super) struct Access {
    /// Whether this node lets everybody do everything, whatever the permissions are.
    pub(super) is_ignored: bool,
    /// Where the log changes them.
    entries: PermissionEntries,
    /// How many changes were proposed and have no entry yet.
    proposed: usize,
    /// Those by which watches and scans were checked last.
    checked: Arc<Permissions>,
}

impl Access {
    /// The entries after `keep` were replaced by these.
    pub(super) fn extended(&mut self, keep: Index, entries: &Batch) {
        self.cut(keep);
        let changes = entries.marks().iter().filter(|mark| mark.kind == EntryKind::PERMISSIONS);
        for entry in changes.filter_map(|mark| entries.entry(mark.id.index)) {
            self.entries.add(entry.id().index, entry.payload());
        }
    }

    /// The log no longer has the entries after `keep`.
    pub(super) fn cut(&mut self, keep: Index) {
        self.entries.cut(keep);
    }

    /// A proposed change has become the entry at `index`.
    pub(super) fn appended(&mut self, index: Index, payload: &[u8]) {
        self.proposed -= 1;
        self.entries.add(index, payload);
    }

    pub(super) const fn refused(&mut self) {
        self.proposed -= 1;
    }

    pub(super) const fn propose(&mut self) {
        self.proposed += 1;
    }

    /// Whether there may be a change that the state machine hasn't applied. `applied` is the last
    /// entry that it has.
    fn is_ahead_of(&self, applied: Index) -> bool {
        self.proposed > 0 || applied < self.entries.last
    }
}

impl Driver {
    /// Lets all clients of this node do everything, whatever the permissions are.
    pub fn ignore_permissions(&mut self) {
        self.access.is_ignored = true;
    }

    /// The log that the node has started with changes users and roles in these entries.
    pub fn permissions_are_in(&mut self, entries: PermissionEntries) {
        self.access.entries = entries;
        // A snapshot may have replaced the end of the log.
        self.access.cut(self.raft.last().index);
    }

    /// Decides whether the client may make this request now.
    pub(super) fn permit(
        &mut self,
        client: ClientId,
        request: &RequestBody,
    ) -> Result<(), RequestRefusal> {
        let machine = self.replica.machine.common();
        let leads = self.raft.leads().or(self.leadership.leads).is_some();
        // The users are still those of before the snapshot. They can't judge what is newer than that.
        let is_about_newer = reads_files(request) || (leads && is_for_leader(request));
        if is_about_newer && self.is_loading_in_place() {
            return Err(RequestRefusal::LoadingSnapshot);
        }
        if self.access.is_ignored || (!leads && is_for_leader(request)) {
            return Ok(());
        }
        let applied = machine.applied().index;
        let may_change = self.access.is_ahead_of(applied) && depends_on_log(request);
        if may_change && is_for_leader(request) {
            return Err(RequestRefusal::PermissionsChanging);
        }
        let may_be_enabled = may_change && applied < self.access.entries.last_enabling;
        if !machine.permissions().is_enabled() && !may_be_enabled {
            return Ok(());
        }
        let requester = self.clients.requester(client, machine.permissions());
        authorize(&requester, request, &*self.replica.machine).map_err(|error| match error {
            AuthorizeError::Malformed(error) => {
                RequestRefusal::Malformed { what: "request", error }
            }
            AuthorizeError::Denied(_) if may_change => RequestRefusal::PermissionsChanging,
            AuthorizeError::Denied(denial) => RequestRefusal::Denied(denial),
        })
    }

    /// The entry for a command that was permitted. While permissions are in force, it names the user.
    pub(super) fn entry_for(
        &mut self,
        client: ClientId,
        command: Bytes,
    ) -> Result<(EntryKind, Bytes), RequestRefusal> {
        let machine = self.replica.machine.common();
        let is_checked = machine.permissions().is_enabled() && !self.access.is_ignored;
        let Some(term) = self.raft.leads().filter(|_| is_checked) else {
            return Ok((EntryKind::COMMAND, command));
        };
        if machine.feature_level() < OWNERS_LEVEL {
            // Entries of earlier leaders may still raise the level, and open sessions with owners.
            let is_known = machine.applied().term == term;
            return if is_known {
                Ok((EntryKind::COMMAND, command))
            } else {
                Err(RequestRefusal::PermissionsChanging)
            };
        }
        let requester = self.clients.requester(client, machine.permissions());
        Ok(match requester.sign(&command) {
            Some(signed) => (EntryKind::USER_COMMAND, signed.encode().into()),
            None => (EntryKind::COMMAND, command),
        })
    }

    /// Decides whether a read may be answered from the present state.
    pub(super) fn permit_read(&mut self, read: &ClientRead) -> Result<(), RequestRefusal> {
        if self.is_loading_in_place() {
            return Err(RequestRefusal::LoadingSnapshot);
        }
        let is_open = !self.state().permissions().is_enabled()
            && !self.access.is_ahead_of(self.state().applied().index);
        if is_open || self.access.is_ignored {
            return Ok(());
        }
        let (consistency, query) = (read.consistency, read.query.clone());
        self.permit(read.client, &RequestBody::Read { consistency, query })
    }

    /// Decides whether the client may send this change of users and roles. Permissions can only be
    /// turned on by a user that has just proved that its token or certificate works.
    pub(super) fn permit_enabling(
        &mut self,
        client: ClientId,
        command: &[u8],
    ) -> Result<(), RequestRefusal> {
        let Ok(PermissionChange::Enable { by }) = PermissionChange::decode(command) else {
            return Ok(());
        };
        let requester = self.clients.requester(client, self.replica.machine.common().permissions());
        // A follower may not know the user yet. The core sends the client to the leader.
        if requester.user() == Some(by) || self.raft.leads().is_none() {
            return Ok(());
        }
        Err(RequestRefusal::Denied(Denial::UnprovenUser { user: by.to_owned() }))
    }

    /// After a change of users and roles, ends the watches and scans that are no longer permitted.
    pub(super) fn review_access(&mut self) {
        let machine = self.replica.machine.common();
        if Arc::ptr_eq(&self.access.checked, machine.permissions()) {
            return;
        }
        self.access.checked = Arc::clone(machine.permissions());
        self.clients.forget_requesters();
        if self.access.is_ignored || !machine.permissions().is_enabled() {
            return;
        }
        let (machine, mut host) = self.streams();
        machine.review(&mut host);
    }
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
