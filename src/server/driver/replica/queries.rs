//! Answers a query from the present state.

use bytes::BytesMut;
use raft_model::Malformed;
use raft_state::machine::Error;
use raft_state::machine::users::{PRIVILEGES_LEVEL, Permissions, UserQuery};
use raft_wire::open_answer;

use super::Replica;
use crate::driver::clients::{ClientRead, Clients, RequestRefusal};
use crate::driver::core::Core;

impl Replica {
    /// Whether the executor answers a query.
    pub(crate) fn is_executed_read(&self, query: &[u8]) -> bool {
        self.machine
            .executor()
            .is_some_and(|executor| executor.executes(query) || executor.is_slow(query))
    }

    /// Sends the answer of a job, or else asks the state machine. Returns the length of the reply.
    pub(crate) fn reply_to_query(
        &self,
        core: &Core,
        clients: &mut Clients,
        read: &ClientRead,
        job_answer: Option<Result<BytesMut, Error>>,
        max_bytes: usize,
    ) -> usize {
        let log_time = read.log_time.expect("the read is being answered");
        let supports = clients.level_if_older(read.client);
        let machine = self.machine();
        // The state machine may have applied more than the index that the read waited for.
        let read_index = machine.common().applied().index;
        let permissions = machine.common().permissions();
        let asker = (permissions.is_enabled() || UserQuery::is_kind_of(&read.query))
            .then(|| clients.requester(read.client, permissions));
        let user = asker.as_ref().and_then(|asker| asker.user());
        let heard_ago = core.heard_ago();
        let mut length = 0;
        let mut is_answered = false;
        clients.reply(read.client, |out| {
            let start = out.len();
            let frame = open_answer(read.request, read_index, log_time, heard_ago, out);
            let begin = out.len();
            let is_older = supports.is_some_and(|level| level < PRIVILEGES_LEVEL);
            let answered = if let Some(answer) = job_answer {
                answer.map(|answer| out.extend_from_slice(&answer))
            } else if is_older && Permissions::is_query(&read.query) {
                permissions.unprivileged().encode_answer(out);
                Ok(())
            } else {
                machine.query(user, &read.query, out)
            };
            let is_too_new = |level| level < machine.level_of_answer(&out[begin..]);
            match answered {
                Ok(()) if supports.is_some_and(is_too_new) => {
                    out.truncate(start);
                    RequestRefusal::AnswerTooNew.encode(read.request, out);
                }
                // These answers are short enough to be made first. The buffer must not keep their memory.
                Ok(()) if out.len() - begin > max_bytes => {
                    *out = BytesMut::from(&out[..start]);
                    RequestRefusal::NoMemoryForNow.encode(read.request, out);
                }
                Ok(()) => {
                    frame.seal(out);
                    is_answered = true;
                }
                Err(error) => {
                    out.truncate(start);
                    refusal_of_query(error).encode(read.request, out);
                }
            }
            length = out.len() - start;
        });
        if is_answered {
            clients.count_answered_read(core.now(), read);
        }
        length
    }
}

/// The refusal of a query for which the state machine has returned this error.
fn refusal_of_query(error: Error) -> RequestRefusal {
    match error.downcast::<Malformed>() {
        Ok(error) => RequestRefusal::Malformed { what: "query", error: *error },
        Err(error) => RequestRefusal::QueryFailed(error.to_string()),
    }
}
