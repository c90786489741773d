//! Authorizes a run of one client's writes. The state doesn't change during a run, so a session is
//! checked only at its first write.

use std::sync::Arc;

use raft_state::machine::command::Envelope;
use raft_state::machine::key::are_equal;
use raft_state::machine::users::UserCommand;

use super::rules::authorize_command;
use crate::driver::clients::Requester;
use crate::driver::service::MachineService;

#[derive(Debug)]
pub(crate) struct RunAuthor {
    requester: Arc<Requester>,
    /// The session of the last permitted command. It is empty if that had none.
    session: Option<Vec<u8>>,
    /// The payload of the last entry. Its first `prefix_len` bytes depend only on the session.
    payload: Vec<u8>,
    prefix_len: usize,
}

impl RunAuthor {
    pub(crate) const fn new(requester: Arc<Requester>) -> RunAuthor {
        RunAuthor { requester, session: None, payload: Vec::new(), prefix_len: 0 }
    }

    pub(crate) fn user(&self) -> Option<&str> {
        self.requester.user()
    }

    /// Whether the user may send a valid command, which is numbered in `session`.
    pub(crate) fn permits(
        &mut self,
        command: &[u8],
        session: Option<&[u8]>,
        machine: &dyn MachineService,
    ) -> bool {
        // An admin's close doesn't name its user.
        if Envelope::is_session_command(command) {
            return false;
        }
        let session = session.unwrap_or_default();
        if self.session.as_ref().is_some_and(|checked| are_equal(checked, session)) {
            return machine.authorize_command(&self.requester, command).is_ok();
        }
        let is_permitted = authorize_command(&self.requester, command, machine).is_ok();
        let Some(sender) = self.requester.attach_user(command).filter(|_| is_permitted) else {
            return false;
        };
        self.payload = UserCommand::new(sender.user, &[], sender.opens_shared).encode();
        self.prefix_len = self.payload.len();
        self.session = Some(session.to_vec());
        true
    }

    /// Encodes the command that was just permitted as a [`UserCommand`].
    #[inline]
    pub(crate) fn entry_payload(&mut self, command: &[u8]) -> &[u8] {
        self.payload.truncate(self.prefix_len);
        self.payload.extend_from_slice(command);
        &self.payload
    }
}
