//! Determines which state machine a request targets.

use raft_state::machine::command::Envelope;
use raft_state::machine::custom::{describe_machine, split_machine_name, split_term_fence};
use raft_state::machine::state::CommonState;
use raft_state::machine::users::PermissionChange;
use raft_wire::{AdminRequest, RequestBody};

use super::Replica;
use crate::driver::clients::RequestError;

impl Replica {
    /// Rejects a request that targets a different state machine.
    pub(crate) fn check_request_target(&self, request: &RequestBody) -> Result<(), RequestError> {
        match request_target(request) {
            RequestTarget::Machine(target_name) if target_name != self.machine_name => {
                let actual = describe_machine(self.machine_name);
                Err(RequestError::WrongMachine { actual, expected: describe_machine(target_name) })
            }
            _ => Ok(()),
        }
    }
}

/// The state machine that a request is for.
enum RequestTarget<'a> {
    /// Every node understands the request.
    AnyMachine,
    /// The state machine with this name. `None` is the key-value store.
    Machine(Option<&'a str>),
}

fn request_target(request: &RequestBody) -> RequestTarget<'_> {
    let payload = match request {
        RequestBody::Write(command)
            if !Envelope::is_session_command(command)
                && !PermissionChange::matches_tag(command) =>
        {
            let (_, command) = split_term_fence(command);
            command
        }
        RequestBody::Read { query, .. }
            if !CommonState::is_common_query(query) && !AdminRequest::matches_tag(query) =>
        {
            query
        }
        RequestBody::Scan { .. } | RequestBody::Watch { .. } => {
            return RequestTarget::Machine(None);
        }
        _ => return RequestTarget::AnyMachine,
    };
    match split_machine_name(payload) {
        Ok((name, _)) => RequestTarget::Machine(name),
        // The request is rejected later, when its content is validated.
        Err(_) => RequestTarget::AnyMachine,
    }
}
