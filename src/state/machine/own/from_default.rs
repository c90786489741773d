//! Runs a [`StateMachine`] as a [`Machine`].

use std::cell::LazyCell;

use bytes::BytesMut;
use raft_model::LogTime;

use crate::machine::{Chunks, Context, Error, Machine, StateMachine, encoding};

/// A machine that `Default` makes. It is made when the node first clears it, so no start makes two.
pub struct FromDefault<M>(pub LazyCell<M>);

impl<M: Default> Default for FromDefault<M> {
    fn default() -> FromDefault<M> {
        FromDefault(LazyCell::new(M::default))
    }
}

impl<M: StateMachine> Machine for FromDefault<M> {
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
        out: &mut BytesMut,
    ) -> Result<(), Error> {
        self.0.query(context, query, out)
    }

    fn snapshot(&mut self) -> Result<Chunks, Error> {
        Ok(self.0.snapshot())
    }

    fn clear(&mut self) -> Result<(), Error> {
        // The old machine is dropped before the new one is made.
        *self = FromDefault::default();
        LazyCell::force(&self.0);
        Ok(())
    }

    fn restore(&mut self, context: &Context<'_>, chunk: &[u8]) -> Result<(), Error> {
        self.0.restore(context, chunk)
    }

    fn hash(&mut self) -> Result<u128, Error> {
        encoding::try_hash(&*self.0)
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
}
