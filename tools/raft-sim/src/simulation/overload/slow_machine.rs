//! The state machine of an overload whose bottleneck is the state machine. It has no state: the
//! executor thread charges the time for each entry (see `host/jobs.rs`).

use std::iter;

use raft_server::MachineType;
use raft_state::machine::custom::StateMachineAdapter;
use raft_state::machine::{BytesMut, Context, Error, SnapshotChunks, StateMachine};

use crate::simulation::scenario::SLOW_MACHINE_NAME;

#[derive(Default)]
struct SlowMachine;

pub(crate) fn open() -> MachineType {
    MachineType::custom(StateMachineAdapter::<SlowMachine>::default())
}

impl StateMachine for SlowMachine {
    const NAME: &'static str = SLOW_MACHINE_NAME;

    type Command<'a> = ();

    fn decode(_: &[u8]) -> Result<(), Error> {
        Ok(())
    }

    fn apply(&mut self, _: &Context<'_>, (): (), _: &mut BytesMut) {}

    fn query(&self, _: &Context<'_>, _: &[u8], _: &mut BytesMut) -> Result<(), Error> {
        Ok(())
    }

    fn snapshot(&self) -> SnapshotChunks {
        Box::new(iter::empty())
    }

    fn restore(&mut self, _: &Context<'_>, _: &[u8]) -> Result<(), Error> {
        Ok(())
    }
}
