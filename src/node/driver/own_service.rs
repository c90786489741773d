//! Adapts a program's own [`StateMachine`] to the [`Service`] that the driver runs.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::BytesMut;

use super::authorize::{AuthorizeError, Requester};
use super::refusal::RequestRefusal;
use super::service::{Growth, MachineType, Served, Service, Streams, Usage};
use super::{Halt, Limits};
use crate::daemon;
use crate::machine::apply::Applied;
use crate::machine::command::{Envelope, bounded};
use crate::machine::encoding::Unencodable;
use crate::machine::fields::MAX_COMMAND_BYTES;
use crate::machine::own::Own;
use crate::machine::snapshot::Image;
use crate::machine::state::{Common, Replicated};
use crate::machine::users::{Right, is_name};
use crate::machine::{Error, Native, StateMachine};
use crate::model::{EntryRef, Index, LogTime};
use crate::wire::RequestBody;

impl MachineType {
    /// The type of a program's own machine.
    ///
    /// # Panics
    ///
    /// If it has a name that no machine can have.
    #[must_use]
    pub fn of<M: StateMachine>() -> MachineType {
        assert!(
            is_name(M::NAME),
            "a machine's NAME has 1 to 58 of a-z, 0-9, - and _: {:?}",
            M::NAME
        );
        MachineType::new::<Own<M>>()
    }
}

struct OwnService<M> {
    state: Replicated<Own<M>>,
    /// The answer to the last entry.
    answer: BytesMut,
}

/// `panic!` gives a `String` or a `&str`.
fn panic_message(payload: &(dyn Any + Send)) -> &str {
    if let Some(message) = payload.downcast_ref::<String>() {
        return message;
    }
    payload.downcast_ref::<&str>().copied().unwrap_or("no message")
}

impl<M: StateMachine> Served for Own<M> {
    fn serve(state: Replicated<Own<M>>) -> Box<dyn Service> {
        Box::new(OwnService { state, answer: BytesMut::new() })
    }
}

/// Such a machine has neither scans nor watches.
impl<M> Streams for OwnService<M> {}

impl<M: StateMachine> Service for OwnService<M> {
    fn machine_type(&self) -> MachineType {
        MachineType::new::<Own<M>>()
    }

    fn as_any(&self) -> &dyn Any {
        let own: &Own<M> = &self.state.machine;
        &own.machine
    }

    fn common(&self) -> &Common {
        &self.state
    }

    fn state_hash(&self) -> u128 {
        self.state.state_hash()
    }

    fn try_state_hash(&mut self) -> Result<u128, Error> {
        self.state.try_state_hash()
    }

    fn image(&self, hash: u128) -> Image {
        self.state.image_of(hash)
    }

    fn due(&self) -> Option<LogTime> {
        self.state.due()
    }

    fn usage(&self) -> Usage {
        Usage { bytes: self.state.machine.bytes(), ..Usage::default() }
    }

    fn check(&self, command: &[u8], _: &Limits) -> Result<u32, RequestRefusal> {
        bounded("the command", command.len(), MAX_COMMAND_BYTES as u64)?;
        match Replicated::<Own<M>>::decode(command) {
            Ok(decoded) => Ok(decoded.envelope.feature_level()),
            Err(error) => Err(RequestRefusal::CommandFailed(error.to_string())),
        }
    }

    fn growth(&self, command: &[u8]) -> Option<Growth> {
        Own::<M>::may_grow(command).then(Growth::default)
    }

    /// For permissions, the whole machine counts as one key, which is its name.
    fn authorize(
        &self,
        requester: &Requester,
        request: &RequestBody,
    ) -> Result<(), AuthorizeError> {
        let RequestBody::Write(command) = request else {
            return requester.key(Right::Read, M::NAME.as_bytes());
        };
        // Even a command that only closes a session needs this right, since that can change the
        // machine.
        requester.key(Right::Write, M::NAME.as_bytes())?;
        match Envelope::of(command)?.session_name() {
            Some(name) => requester.session_name(name, &self.state),
            None => Ok(()),
        }
    }

    fn apply(&mut self, entry: EntryRef<'_>) -> Result<(Applied, usize), Halt> {
        self.answer.clear();
        let apply = AssertUnwindSafe(|| self.state.apply(entry, &mut self.answer));
        // If panics abort, nothing is caught here. `applying` then lets the panic hook name the entry.
        match daemon::applying(entry.id(), || catch_unwind(apply)) {
            Ok(Ok(applied)) => Ok((applied, self.state.steps)),
            Ok(Err(error)) if error.is::<Unencodable>() => Err(Halt::Panic(error.to_string())),
            // The entry needs a newer version of the program.
            Ok(Err(error)) => Err(Halt::Newer(error.to_string())),
            Err(payload) => {
                let message = panic_message(&*payload);
                Err(Halt::Panic(format!("{message}; {}", daemon::panicked_at(entry.id()))))
            }
        }
    }

    fn answer(&self) -> &[u8] {
        &self.answer
    }

    fn query(&self, user: Option<&str>, query: &[u8], out: &mut BytesMut) -> Result<(), Error> {
        self.state.query_as(user, query, out)
    }

    fn install(&mut self, loaded: &mut dyn Any) {
        std::mem::swap(self, loaded.downcast_mut().expect("it is of the same type"));
    }

    fn continue_at(mut self: Box<Self>, index: Index) -> Box<dyn Service> {
        self.state.common.applied.index = index;
        self
    }
}
