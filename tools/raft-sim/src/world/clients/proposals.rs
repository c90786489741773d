//! The clients in a world of `simulate`, whose nodes run a program's *own* state machine instead of the store.
//! They send the commands and queries that the program's `Workload` draws, and record the answers in it. When
//! the world ends, `world/own.rs` compares these answers with a replay of the log.

use raft_client::{Ask, Failure, Reason};
use raft_model::Index;
use raft_wire::{Consistency, RefusalCode, ReplyBody};

use super::{Client, Purpose};
use crate::world::own::{RecordedAnswer, Request, Workload};

impl Client {
    /// Draws the next request. A client without a session first opens one. The returned purpose comes back to
    /// [`Client::handle_own_result`] with the result.
    pub(super) fn draw_own(&mut self, workload: &mut Workload) -> (Ask, Purpose) {
        if self.session.is_none() {
            return self.draw_opening();
        }
        let machine = workload.machine;
        let (ask, query) = match (workload.draw)(&mut self.random) {
            Request::Command(command) => (self.numbering.propose(machine, &command), None),
            Request::Query(query) => {
                (Ask::query_bytes(machine, &query, Consistency::Linearizable), Some(query))
            }
        };
        // Some client has already seen this entry, so a linearizable answer must not be older.
        let since = workload.answers.keys().next_back().copied().unwrap_or_default();
        (ask.expect("the workload's request isn't too long"), Purpose::Own { query, since })
    }

    /// Takes the result of a request at the time `now`, in nanoseconds. `query` is `None` for a command.
    ///
    /// An invalid request, or an answer from before the entry `since`, is a finding: it goes to `self.finding`,
    /// and the world ends with that text.
    pub(super) fn handle_own_result(
        &mut self,
        now: u64,
        query: Option<Vec<u8>>,
        since: Index,
        result: Result<ReplyBody, Failure>,
    ) {
        let (index, answer) = match result {
            Ok(ReplyBody::Done { at, answer }) => {
                // Only commands count for the check that every client makes progress.
                let now_us = now / 1000;
                self.count_answer(now_us);
                (at.index, answer)
            }
            Ok(ReplyBody::Answer { read_index, answer, .. }) => (read_index, answer),
            Err(Failure::Refused(refused))
                if matches!(refused.reason, Reason::Node { code: RefusalCode::BadRequest, .. }) =>
            {
                let what = if query.is_some() { "query" } else { "command" };
                self.finding =
                    Some(format!("the workload made an invalid {what}: {}", refused.reason));
                return;
            }
            // Any other failure leaves no answer to check.
            _ => return self.maybe_end_session(),
        };
        if index < since {
            self.finding =
                Some(format!("a request is answered as of entry {index}, after one as of {since}"));
        }
        let workload = self.workload.as_ref().expect("it has made the request");
        workload
            .borrow_mut()
            .answers
            .entry(index)
            .or_default()
            .push(RecordedAnswer { query, answer });
    }
}
