//! Which state machine a request is for.

use raft_state::machine::command::Envelope;
use raft_state::machine::own::{describe, split_name, split_term};
use raft_state::machine::state::Common;
use raft_state::machine::users::PermissionChange;
use raft_wire::{NodeQuestion, RequestBody};

use super::Replica;
use crate::driver::clients::RequestRefusal;

impl Replica {
    /// Refuses a request for another machine than this one.
    pub(crate) fn check_addressee(&self, request: &RequestBody) -> Result<(), RequestRefusal> {
        match addressee(request) {
            Addressee::Machine(wanted) if wanted != self.machine_name => {
                let own = describe(self.machine_name);
                Err(RequestRefusal::OtherMachine { own, wanted: describe(wanted) })
            }
            _ => Ok(()),
        }
    }
}

/// The state machine that a request is for.
enum Addressee<'a> {
    /// Every node understands the request.
    AnyMachine,
    /// The machine of this name. `None` is the key-value store.
    Machine(Option<&'a str>),
}

fn addressee(request: &RequestBody) -> Addressee<'_> {
    let named = match request {
        RequestBody::Write(command)
            if !Envelope::is_whole(command) && !PermissionChange::is_kind_of(command) =>
        {
            let (_, command) = split_term(command);
            command
        }
        RequestBody::Read { query, .. }
            if !Common::answers(query) && !NodeQuestion::is_kind_of(query) =>
        {
            query
        }
        RequestBody::Scan { .. } | RequestBody::Watch { .. } => return Addressee::Machine(None),
        _ => return Addressee::AnyMachine,
    };
    match split_name(named) {
        Ok((name, _)) => Addressee::Machine(name),
        // The check of the request's content refuses it.
        Err(_) => Addressee::AnyMachine,
    }
}
