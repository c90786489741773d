//! A client of a program's own machine, which proposes the commands of a workload in a session.

use raft_node::client::{Ask, Failure, Reason};
use raft_node::wire::{RefusalCode, ReplyBody};

use super::{Client, Purpose};
use crate::world::own::Workload;

impl Client {
    pub(super) fn draw_proposal(&mut self, workload: &Workload) -> (Ask, Purpose) {
        if self.session.is_none() {
            return self.draw_opening();
        }
        let command = workload.draw.borrow_mut()(&mut self.random);
        let ask = self.numbering.propose(workload.machine, &command);
        (ask.expect("the workload's command isn't too long"), Purpose::Proposal)
    }

    pub(super) fn proposed(&mut self, now: u64, result: Result<ReplyBody, Failure>) {
        let Err(failure) = result else { return self.is_answered(now / 1000) };
        if let Failure::Refused(refused) = &failure
            && let Reason::Node { code: RefusalCode::BadRequest, .. } = refused.reason
        {
            self.wrong = Some(format!("the workload made an invalid command: {failure}"));
        }
        self.end_session();
    }
}
