//! Passes each request of a client to the part that serves it.

use std::time::Duration;

use bytes::Bytes;
use raft_consensus::Input;
use raft_wire::{Consistency, NodeQuestion, ReplyBody, Request, RequestBody, open_answer};

use super::Driver;
use super::access::audit_download_part;
use super::clients::{ClientRead, RequestRefusal};
use super::core::{ClientId, Download, DriverOutput, Waiter};
use super::service::Watch;
use super::writes::check_term;

/// The longest timeout that a request can set.
const MAX_TIMEOUT: Duration = Duration::from_secs(3600);

/// The most questions that are answered in one turn. A page of events is much longer than the request
/// for it, and a list of clients takes a look at every connection.
const TURN_QUESTIONS: usize = 16;

impl Driver {
    pub(super) fn request(&mut self, client: ClientId, Request { id, timeout_ms, body }: Request) {
        self.clients.count_request(client);
        let timeout = match timeout_ms {
            0 => self.core.limits().request_timeout,
            given => Duration::from_millis(u64::from(given)).min(MAX_TIMEOUT),
        };
        let since = self.core.now();
        let waiter = Waiter { client, request: id, since, deadline: since + timeout };
        if let Err(refusal) =
            self.check_request(client, &body).and_then(|()| self.dispatch(waiter, body))
        {
            self.clients.refuse(client, id, &refusal);
        }
    }

    fn check_request(
        &mut self,
        client: ClientId,
        body: &RequestBody,
    ) -> Result<(), RequestRefusal> {
        self.replica.check_addressee(body)?;
        // A read is checked when it is answered, and a write when it is its turn.
        if matches!(
            body,
            RequestBody::Write(_) | RequestBody::Read { .. } | RequestBody::Scan { .. }
        ) {
            return Ok(());
        }
        self.access.permit(&self.core, &mut self.clients, &self.replica, client, body)?;
        if self.core.is_stopping() && is_refused_during_shutdown(body) {
            return Err(RequestRefusal::Stopping);
        }
        Ok(())
    }

    fn dispatch(&mut self, waiter: Waiter, body: RequestBody) -> Result<(), RequestRefusal> {
        let Driver { core, clients, log, replica, access, members, snapshots, execution, .. } =
            self;
        let Waiter { client, request, .. } = waiter;
        match body {
            RequestBody::Write(command) => {
                let command = check_term(core, command)?;
                self.write(waiter, command)?;
            }
            RequestBody::Read { query, .. } if NodeQuestion::is_kind_of(&query) => {
                self.ask_about_node(client, request, query)?;
            }
            RequestBody::Read { consistency, query } => {
                replica.add_read(core, clients, ClientRead::new(waiter, consistency, query))?;
            }
            RequestBody::Scan { consistency, query } => {
                replica.machine().check_scan(&query)?;
                let read = ClientRead::new(waiter, consistency, query);
                replica.add_read(core, clients, ClientRead { is_scan: true, ..read })?;
            }
            RequestBody::Watch { from, keys } => {
                self.watch(Watch { client, request, from, keys })?
            }
            RequestBody::Ping => execution.pong(clients, replica, client, request),
            RequestBody::Status => {
                let status = Box::new(self.status());
                self.clients.reply_body(client, request, ReplyBody::Status(status));
            }
            RequestBody::Transfer(to) => members.transfer(core, waiter, to),
            RequestBody::ChangeMembers { expected, members: wanted } => {
                let wanted = wanted.members().to_vec();
                let token = members.await_change(waiter);
                access.note_membership_request(core, clients, replica, token, client, &wanted);
                core.handle(Input::ChangeMembers { token, expected, members: wanted });
            }
            RequestBody::TakeSnapshot => snapshots.take_for_client(core, log, waiter)?,
            RequestBody::Snapshots => {
                let kept = snapshots.schedule().kept().to_vec();
                clients.reply_body(client, request, ReplyBody::Snapshots(kept));
            }
            RequestBody::SnapshotPiece { snapshot, offset } => {
                snapshots.read_chunk_for_client(
                    core,
                    log.files(),
                    replica,
                    waiter,
                    snapshot,
                    offset,
                )?;
                let download = Download::Snapshot(snapshot.last.index);
                audit_download_part(core.outbox(), clients, replica, client, download);
            }
            RequestBody::Log(question) => {
                if log.read_for_client(core, clients, client, request, &question)? {
                    audit_download_part(core.outbox(), clients, replica, client, Download::Log);
                }
            }
        }
        Ok(())
    }

    /// Answers a question about the node itself, or passes it on to the shell.
    fn ask_about_node(
        &mut self,
        client: ClientId,
        request: u64,
        query: Bytes,
    ) -> Result<(), RequestRefusal> {
        let Driver { core, clients, log, replica, access, .. } = self;
        let question = NodeQuestion::decode(&query);
        let body = RequestBody::Read { consistency: Consistency::Stale, query };
        access.permit(core, clients, replica, client, &body)?;
        if core.outbox().open_questions() >= TURN_QUESTIONS {
            return Err(RequestRefusal::TooManyQuestions);
        }
        let malformed = |error| RequestRefusal::Malformed { what: "question", error };
        let answer = match question.map_err(malformed)? {
            NodeQuestion::Permits(intent) => {
                access.denial_text(clients, replica, client, &intent)?
            }
            NodeQuestion::Report(incidents) => {
                access.note_report(core.outbox(), clients, replica, client, incidents);
                Vec::new()
            }
            NodeQuestion::Archive { report } => log.note_archiver(core, report.map(Into::into)),
            NodeQuestion::Archiver(status) => log.note_archiver(core, Some(status)),
            NodeQuestion::Roster(announcement) => {
                let (streams, mut host) = self.streams();
                streams.roster(&mut host, client, announcement).encode()
            }
            question => {
                core.output(DriverOutput::Question { client, request, question });
                return Ok(());
            }
        };
        self.answer_about_node(client, request, &answer);
        Ok(())
    }

    pub(super) fn answer_about_node(&mut self, client: ClientId, request: u64, answer: &[u8]) {
        let applied = self.replica.state().applied().index;
        let log_time = self.core.raft().log_time();
        let heard_ago = self.core.heard_ago();
        self.clients.reply(client, |out| {
            let frame = open_answer(request, applied, log_time, heard_ago, out);
            out.extend_from_slice(answer);
            frame.seal(out);
        });
    }
}

const fn is_refused_during_shutdown(request: &RequestBody) -> bool {
    matches!(
        request,
        RequestBody::Watch { .. }
            | RequestBody::Transfer(_)
            | RequestBody::ChangeMembers { .. }
            | RequestBody::TakeSnapshot
    )
}
