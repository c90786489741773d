//! Adapts a [`StateMachine`], which is infallible and in memory, to the more general [`Machine`]
//! trait.

use std::cell::LazyCell;

use bytes::BytesMut;
use raft_model::LogTime;

use super::VerifiedSnapshots;
use crate::machine::{Context, Error, Machine, SnapshotChunks, StateMachine, default_hash};

/// Wraps a state machine that is created by `Default`. Creation is deferred until the node first
/// clears it, so that startup never creates two instances.
pub struct StateMachineAdapter<M>(pub LazyCell<M>);

impl<M: Default> Default for StateMachineAdapter<M> {
    fn default() -> StateMachineAdapter<M> {
        StateMachineAdapter(LazyCell::new(M::default))
    }
}

impl<M: StateMachine> Machine for StateMachineAdapter<M> {
    const NAME: &'static str = M::NAME;
    type Command<'a> = M::Command<'a>;

    fn decode(command: &[u8]) -> Result<M::Command<'_>, Error> {
        M::decode(command)
    }

    fn apply(
        &mut self,
        context: &Context<'_>,
        command: M::Command<'_>,
        reply: &mut BytesMut,
    ) -> Result<(), Error> {
        self.0.apply(context, command, reply);
        Ok(())
    }

    fn query(
        &mut self,
        context: &Context<'_>,
        query: &[u8],
        reply: &mut BytesMut,
    ) -> Result<(), Error> {
        self.0.query(context, query, reply)
    }

    fn snapshot(&mut self) -> Result<SnapshotChunks, Error> {
        Ok(self.0.snapshot())
    }

    fn clear(&mut self) -> Result<(), Error> {
        // Drop the old state machine before creating the new one.
        *self = StateMachineAdapter::default();
        LazyCell::force(&self.0);
        Ok(())
    }

    fn restore(&mut self, context: &Context<'_>, chunk: &[u8]) -> Result<(), Error> {
        self.0.restore(context, chunk)
    }

    fn hash(&mut self) -> Result<u128, Error> {
        default_hash::try_hash(&*self.0)
    }

    fn bytes(&self) -> u64 {
        self.0.bytes()
    }

    fn grows(command: &M::Command<'_>) -> bool {
        M::grows(command)
    }

    fn deadline(&mut self) -> Result<Option<LogTime>, Error> {
        Ok(self.0.deadline())
    }

    fn expire(&mut self, context: &Context<'_>) -> Result<(), Error> {
        self.0.expire(context);
        Ok(())
    }

    fn end_session(&mut self, context: &Context<'_>, name: &[u8]) -> Result<(), Error> {
        self.0.end_session(context, name);
        Ok(())
    }

    fn as_verified(&mut self) -> Option<&mut dyn VerifiedSnapshots> {
        Some(M::AS_VERIFIED?(&mut self.0))
    }

    fn trial_instance() -> Option<StateMachineAdapter<M>> {
        M::AS_VERIFIED.map(|_| StateMachineAdapter::default())
    }
}
