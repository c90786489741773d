//! Questions about the node itself. The driver decides who may ask them, and its caller answers.

use bytes::{BufMut, Bytes};

use super::authorize::{AuthorizeError, authorize_intent};
use super::refusal::RequestRefusal;
use super::{ClientId, Driver, DriverOutput};
use crate::wire::{Consistency, Intent, NodeQuestion, RequestBody, open_answer};

/// The most questions that are answered in one turn. A page of events is much longer than the request
/// for it, and a list of clients takes a look at every connection.
const TURN_QUESTIONS: usize = 16;

impl Driver {
    /// The name of the client's user, if it has shown that it is one.
    pub fn user_of(&mut self, client: ClientId) -> Option<String> {
        let requester = self.clients.requester(client, self.replica.machine.common().permissions());
        requester.user().map(str::to_owned)
    }

    pub(super) fn ask_about_node(&mut self, client: ClientId, request: u64, query: Bytes) {
        let question = NodeQuestion::decode(&query);
        let body = RequestBody::Read { consistency: Consistency::Stale, query };
        if let Err(refusal) = self.permit(client, &body) {
            return self.clients.refuse(client, request, &refusal);
        }
        let is_question = |output: &&DriverOutput| matches!(output, DriverOutput::Question { .. });
        if self.outputs.iter().filter(is_question).count() >= TURN_QUESTIONS {
            return self.clients.refuse(client, request, &RequestRefusal::TooManyQuestions);
        }
        match question {
            Ok(NodeQuestion::Permits(intent)) => {
                let answer = self.refusal_for(client, &intent);
                self.answer_about_node(client, request, answer);
            }
            Ok(NodeQuestion::Report(incidents)) => {
                self.note_report(client, incidents);
                self.answer_about_node(client, request, Ok(Vec::new()));
            }
            Ok(NodeQuestion::Archive { report }) => {
                let answer = self.note_archiver(report.map(Into::into));
                self.answer_about_node(client, request, Ok(answer));
            }
            Ok(NodeQuestion::Archiver(status)) => {
                let answer = self.note_archiver(Some(status));
                self.answer_about_node(client, request, Ok(answer));
            }
            Ok(NodeQuestion::Roster(announcement)) => {
                let answer = self.note_gate(client, announcement).encode();
                self.answer_about_node(client, request, Ok(answer));
            }
            Ok(question) => {
                self.outputs.push_back(DriverOutput::Question { client, request, question });
            }
            Err(error) => {
                let refusal = RequestRefusal::Malformed { what: "question", error };
                self.clients.refuse(client, request, &refusal);
            }
        }
    }

    /// The text with which the client would be refused this; empty if it may do it.
    fn refusal_for(
        &mut self,
        client: ClientId,
        intent: &Intent,
    ) -> Result<Vec<u8>, RequestRefusal> {
        let machine = &*self.replica.machine;
        let permissions = machine.common().permissions();
        if self.access.is_ignored || !permissions.is_enabled() {
            return Ok(Vec::new());
        }
        match authorize_intent(&self.clients.requester(client, permissions), intent, machine) {
            Ok(()) => Ok(Vec::new()),
            Err(AuthorizeError::Denied(denial)) => Ok(denial.to_string().into_bytes()),
            Err(AuthorizeError::Malformed(error)) => {
                Err(RequestRefusal::Malformed { what: "command", error })
            }
        }
    }

    /// Sends the answer, or why there is none.
    pub(super) fn answer_about_node(
        &mut self,
        client: ClientId,
        request: u64,
        answer: Result<Vec<u8>, RequestRefusal>,
    ) {
        let applied = self.state().applied().index;
        let log_time = self.raft.log_time();
        let heard_ago = self.heard_ago();
        self.clients.reply(client, |out| match answer {
            Ok(answer) => {
                let frame = open_answer(request, applied, log_time, heard_ago, out);
                out.put_slice(&answer);
                frame.seal(out);
            }
            Err(refusal) => refusal.encode(request, out),
        });
    }
}
