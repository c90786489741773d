//! Authorizes a run of one client's writes, and names its user in their entries. The state doesn't
//! change during a run, so a session is checked only at its first write.

use std::sync::Arc;

use raft_model::EntryKind;
use raft_state::machine::command::Envelope;
use raft_state::machine::key::are_equal;
use raft_state::machine::users::{PermissionChange, UserCommand};

use super::rules::authorize_command;
use super::to_request_error;
use crate::driver::clients::{RequestError, Requester};
use crate::driver::service::MachineService;

#[derive(Debug)]
pub(crate) struct RunAuthor {
    requester: Arc<Requester>,
    /// The session of the last permitted command, which is empty if it had none. `None` if the
    /// command wasn't one for the state machine.
    session: Option<Vec<u8>>,
    /// The payload of the last entry. Its first `prefix_len` bytes name the user, if there are any.
    payload: Vec<u8>,
    prefix_len: usize,
}

impl RunAuthor {
    pub(super) const fn new(requester: Arc<Requester>) -> RunAuthor {
        RunAuthor { requester, session: None, payload: Vec::new(), prefix_len: 0 }
    }

    /// The user that the entries name.
    pub(crate) fn user(&self) -> Option<&str> {
        self.requester.user()
    }

    /// Checks whether the user may send a command. `session` is as in the field of that name.
    #[inline]
    pub(crate) fn authorize(
        &mut self,
        command: &[u8],
        session: Option<&[u8]>,
        machine: &dyn MachineService,
    ) -> Result<(), RequestError> {
        if self.session.as_ref().zip(session).is_some_and(|(last, next)| are_equal(last, next)) {
            return machine.authorize_command(&self.requester, command).map_err(to_request_error);
        }
        authorize_command(&self.requester, command, machine).map_err(to_request_error)?;
        let sender = self.requester.attach_user(command);
        let prefix = sender.map(|it| UserCommand::new(it.user, &[], it.opens_shared).encode());
        self.payload = prefix.unwrap_or_default();
        self.prefix_len = self.payload.len();
        self.session = session.map(<[u8]>::to_vec);
        Ok(())
    }

    /// The kind and payload of the entry for the command that was just permitted, if that entry
    /// should name the user.
    #[inline]
    pub(crate) fn attach_user(
        &mut self,
        kind: EntryKind,
        command: &[u8],
    ) -> Option<(EntryKind, &[u8])> {
        if kind != EntryKind::COMMAND || self.prefix_len == 0 {
            return self.attach_admin(kind, command);
        }
        self.payload.truncate(self.prefix_len);
        self.payload.extend_from_slice(command);
        Some((EntryKind::USER_COMMAND, &self.payload[..]))
    }

    /// Handles an admin's commands, whose entries name the user only for readers of the log.
    fn attach_admin(&mut self, kind: EntryKind, command: &[u8]) -> Option<(EntryKind, &[u8])> {
        let user = self.requester.user()?;
        let is_close = || matches!(Envelope::decode(command), Ok(Envelope::Close(_)));
        let (kind, payload) = if kind == EntryKind::PERMISSIONS {
            (kind, PermissionChange::encode_entry(command, user))
        } else if self.requester.is_admin() && is_close() {
            (EntryKind::USER_COMMAND, UserCommand::admin_close(user, command).encode())
        } else {
            return None;
        };
        (self.payload, self.prefix_len, self.session) = (payload, 0, None);
        Some((kind, &self.payload[..]))
    }
}
