//! An operator who transfers the leadership during an overload.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use raft_client::ClientRequest;
use raft_model::{NodeId, Time};

use super::promises::MAX_WAIT;
use super::{LoadContext, LoadSource};
use crate::simulation::Simulation;
use crate::simulation::clients::connection::Timer;
use crate::simulation::clients::dispatchers::SharedDispatcher;
use crate::simulation::invariants::CheckError;
use crate::simulation::network::SocketOwner;
use crate::simulation::random::Random;

/// The default of `raft-ctl`.
const TIMEOUT: Duration = Duration::from_secs(5);

struct Operator {
    shared: SharedDispatcher,
    outcome: Rc<RefCell<Option<Result<(), CheckError>>>>,
}

impl LoadSource for Operator {
    fn run(&mut self, context: &mut LoadContext<'_>) -> Option<u64> {
        self.shared.run_iteration(context.network, context.leader.clone(), context.now);
        if let Some((_, result)) = self.shared.dispatcher.take_completed() {
            *self.outcome.borrow_mut() = Some(result.map(drop).map_err(|error| error.to_string()));
        }
        self.shared.dispatcher.next_deadline().map(Time::as_nanos)
    }
}

impl Simulation {
    /// How long the slowest node needs for the entries that the fastest one has applied.
    fn apply_backlog(&self) -> Duration {
        let applied = || self.observed.iter().map(|observed| observed.applied.index.0);
        let entries = applied().max().unwrap_or_default() - applied().min().unwrap_or_default();
        let entry_time = self.scenario.flows.as_ref().and_then(|plan| plan.conditions.entry_time);
        entry_time.unwrap_or_default() * entries as u32
    }

    /// Transfers the leadership to a follower that the seed chooses, or else to any.
    pub(super) fn check_transfer(&mut self) -> Result<(), CheckError> {
        let (mut rng, index) =
            (Random::stream(self.scenario.seed, "operator"), self.load.sources.len());
        let leader = self.leader_raft().and_then(|raft| raft.term_and_leader().1);
        let next = |leader: NodeId| leader.number() % self.scenario.initial_nodes as u16 + 1;
        let target = leader.filter(|_| rng.flip_coin()).and_then(|it| NodeId::new(next(it.id)));
        let mut shared = SharedDispatcher::new(&self.scenario, SocketOwner::Load(index), &mut rng);
        // A follower must first apply its backlog, for which the leader leaves it most of the time.
        let timeout = TIMEOUT.max(3 * self.scenario.election_timeout) + 2 * self.apply_backlog();
        shared.dispatcher.submit(
            ClientRequest::transfer(target),
            0,
            Time::from_nanos(self.now),
            timeout,
        );
        let outcome = Rc::default();
        let operator = Operator { shared, outcome: Rc::clone(&outcome) };
        self.load.sources.push((Box::new(operator), Timer::default()));
        self.schedule_load_source(index, self.now);
        self.run_until(MAX_WAIT, |_| outcome.borrow().is_some());
        let outcome = outcome.take().unwrap_or_else(|| Err("it has no outcome".to_owned()));
        outcome.map_err(|error| format!("the transfer to {target:?} fails: {error}"))
    }
}
