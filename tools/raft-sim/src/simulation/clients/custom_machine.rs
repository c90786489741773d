//! The clients in a world of `simulate`, whose nodes run a program's *own* state machine instead of the store.
//! They send the commands and queries that the program's `CustomWorkload` draws, and record the answers in it. When
//! the world ends, `simulation/custom_machine.rs` compares these answers with a replay of the log.

use raft_client::{ClientError, ClientRequest, RejectionReason};
use raft_model::Index;
use raft_wire::{Consistency, RejectionCode, ReplyBody};

use super::{CallPurpose, SimClient};
use crate::simulation::custom_machine::{CustomWorkload, RecordedResponse, Request};

impl SimClient {
    /// Draws the next request. A client without a session first opens one. The returned purpose comes back to
    /// [`SimClient::handle_custom_result`] with the result.
    pub(super) fn next_custom_request(
        &mut self,
        workload: &mut CustomWorkload,
    ) -> (ClientRequest, CallPurpose) {
        if self.session.is_none() {
            return self.open_session_request();
        }
        let machine_name = workload.machine_name;
        let (request, query) = match (workload.next_request)(&mut self.rng) {
            Request::Command(command) => (self.sequencer.propose(machine_name, &command), None),
            Request::Query(query) => (
                ClientRequest::query_bytes(machine_name, &query, Consistency::Linearizable),
                Some(query),
            ),
        };
        // Some client has already seen this entry, so a linearizable answer must not be older.
        let min_index = workload.responses.keys().next_back().copied().unwrap_or_default();
        (
            request.expect("the workload's request isn't too long"),
            CallPurpose::CustomMachine { query, min_index },
        )
    }

    /// Takes the result of a request at the time `now`, in nanoseconds. `query` is `None` for a command.
    ///
    /// An invalid request, or an answer from before the entry `min_index`, is a finding: it goes to `self.finding`,
    /// and the world ends with that text.
    pub(super) fn handle_custom_result(
        &mut self,
        now: u64,
        query: Option<Vec<u8>>,
        min_index: Index,
        result: Result<ReplyBody, ClientError>,
    ) {
        let (index, response) = match result {
            Ok(ReplyBody::Done { at, answer: response }) => {
                // Only commands count for the check that every client makes progress.
                let now_us = now / 1000;
                self.count_response(now_us);
                (at.index, response)
            }
            Ok(ReplyBody::Answer { read_index, answer: response, .. }) => (read_index, response),
            Err(ClientError::Refused(rejection))
                if matches!(
                    rejection.reason,
                    RejectionReason::Node { code: RejectionCode::BadRequest, .. }
                ) =>
            {
                let kind = if query.is_some() { "query" } else { "command" };
                self.violation =
                    Some(format!("the workload made an invalid {kind}: {}", rejection.reason));
                return;
            }
            // Any other failure leaves no answer to check.
            _ => return self.maybe_end_session(),
        };
        if index < min_index {
            self.violation = Some(format!(
                "a request is answered as of entry {index}, after one as of {min_index}"
            ));
        }
        let workload = self.workload.as_ref().expect("it has made the request");
        workload
            .borrow_mut()
            .responses
            .entry(index)
            .or_default()
            .push(RecordedResponse { query, response });
    }
}
