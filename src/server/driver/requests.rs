//! Dispatches each client request to the component that serves it.

use bytes::Bytes;
use raft_consensus::Input;
use raft_model::{Configuration, Index};
use raft_wire::{
    AdminRequest, Consistency, IntendedAction, ReplyBody, Request, RequestBody, start_read_reply,
};

use super::Driver;
use super::access::audit_download_chunk;
use super::clients::{ClientRead, RequestError};
use super::consensus::{ClientId, DownloadKind, DriverOutput, Waiter};
use super::service::ClientWatch;
use super::writes::check_term_fence;

/// The maximum number of admin requests per iteration. They are expensive: a page of events is much
/// larger than its request, and listing clients visits every connection.
const MAX_ADMIN_REQUESTS_PER_ITERATION: usize = 16;

impl Driver {
    pub(super) fn handle_request(
        &mut self,
        client: ClientId,
        Request { id, timeout_ms, body }: Request,
    ) {
        self.clients.record_requests(client, 1);
        let waiter =
            Waiter::new(client, id, timeout_ms, self.consensus.now(), self.consensus.limits());
        if let Err(error) =
            self.check_request(client, &body).and_then(|()| self.dispatch(waiter, body))
        {
            self.clients.reject(client, id, &error);
        }
    }

    /// Rejects a request that targets a different state machine, lacks permission, or can't be
    /// served during shutdown.
    fn check_request(&mut self, client: ClientId, body: &RequestBody) -> Result<(), RequestError> {
        self.replica.check_request_target(body)?;
        // Reads are checked when they are served, and writes when they are admitted.
        if matches!(
            body,
            RequestBody::Write(_) | RequestBody::Read { .. } | RequestBody::Scan { .. }
        ) {
            return Ok(());
        }
        self.access.authorize_request(
            &self.consensus,
            &mut self.clients,
            &self.replica,
            client,
            body,
        )?;
        if self.consensus.is_stopping() && is_rejected_during_shutdown(body) {
            return Err(RequestError::Stopping);
        }
        Ok(())
    }

    fn dispatch(&mut self, waiter: Waiter, body: RequestBody) -> Result<(), RequestError> {
        let Driver { consensus, clients, log, replica, members, snapshots, execution, .. } = self;
        let Waiter { client, request_id, .. } = waiter;
        match body {
            RequestBody::Write(command) => {
                let command = check_term_fence(consensus, command)?;
                self.handle_write(waiter, command)?;
            }
            RequestBody::Read { query, .. } if AdminRequest::matches_tag(&query) => {
                self.handle_admin_request(client, request_id, query)?;
            }
            RequestBody::Read { consistency, query } => {
                replica.add_read(
                    consensus,
                    clients,
                    ClientRead::new(waiter, consistency, query),
                )?;
            }
            RequestBody::Scan { consistency, query } => {
                replica.machine().validate_scan(&query)?;
                let mut read = ClientRead::new(waiter, consistency, query);
                read.is_scan = true;
                replica.add_read(consensus, clients, read)?;
            }
            RequestBody::Watch { from: start_index, keys } => {
                self.start_watch(ClientWatch { client, request_id, start_index, keys })?
            }
            RequestBody::Ping => execution.handle_ping(clients, replica, client, request_id),
            RequestBody::Status => {
                let status = Box::new(self.status());
                self.clients.reply_body(client, request_id, ReplyBody::Status(status));
            }
            RequestBody::Transfer(to) => members.start_transfer(consensus, waiter, to),
            RequestBody::ChangeMembers { expected: expected_index, members: new_members } => {
                self.start_membership_change(waiter, expected_index, &new_members);
            }
            RequestBody::TakeSnapshot => snapshots.request_snapshot(consensus, log, waiter)?,
            RequestBody::Snapshots => {
                let retained = snapshots.schedule().retained().to_vec();
                clients.reply_body(client, request_id, ReplyBody::Snapshots(retained));
            }
            RequestBody::SnapshotPiece { snapshot, offset } => {
                snapshots.read_chunk_for_client(
                    consensus,
                    log.files(),
                    replica,
                    waiter,
                    snapshot,
                    offset,
                )?;
                let download = DownloadKind::Snapshot(snapshot.last.index);
                audit_download_chunk(consensus.outbox(), clients, replica, client, download);
            }
            RequestBody::Log(log_request) => {
                if log.handle_fetch(consensus, clients, client, request_id, &log_request)? {
                    audit_download_chunk(
                        consensus.outbox(),
                        clients,
                        replica,
                        client,
                        DownloadKind::Log,
                    );
                }
            }
        }
        Ok(())
    }

    /// Passes a client's membership change to the core.
    fn start_membership_change(
        &mut self,
        waiter: Waiter,
        expected_index: Index,
        new_members: &Configuration,
    ) {
        let Driver { consensus, clients, replica, access, members, .. } = self;
        let client = waiter.client;
        let new_members = new_members.members().to_vec();
        let token = members.register_change(waiter);
        access.track_membership_change(consensus, clients, replica, token, client, &new_members);
        let requester = clients.requester(client, replica.common_state().permissions());
        let author = requester.user().map(str::to_owned);
        let members = new_members;
        consensus.handle(Input::ChangeMembership { token, expected_index, members, author });
    }

    /// Responds to an admin request, which concerns the node itself, or forwards it to the shell.
    fn handle_admin_request(
        &mut self,
        client: ClientId,
        request_id: u64,
        query: Bytes,
    ) -> Result<(), RequestError> {
        let Driver { consensus, clients, log, replica, access, certificates, .. } = self;
        let admin_request = AdminRequest::decode(&query);
        // An admin request arrives as a read, so `check_request` hasn't authorized it.
        let body = RequestBody::Read { consistency: Consistency::Stale, query };
        access.authorize_request(consensus, clients, replica, client, &body)?;
        if consensus.outbox().admin_request_count() >= MAX_ADMIN_REQUESTS_PER_ITERATION {
            return Err(RequestError::TooManyAdminRequests);
        }
        let malformed = |error| RequestError::Malformed { subject: "question", error };
        let response = match admin_request.map_err(malformed)? {
            AdminRequest::CheckPermission(intent) => {
                let denial = access.denial_message(clients, replica, client, &intent)?;
                if let (true, IntendedAction::Write(command)) = (denial.is_empty(), &intent) {
                    certificates.check_command(consensus, clients, replica, client, command)?;
                }
                denial
            }
            AdminRequest::DataAge => {
                replica.data_age(consensus, consensus.arrival_time())?.encode()
            }
            AdminRequest::ClockOffsets => replica.clock_offsets().encode(),
            AdminRequest::AuditReport(records) => {
                access.record_gate_report(consensus.outbox(), clients, replica, client, records);
                Vec::new()
            }
            AdminRequest::Archive => log.handle_archive_request(consensus, None),
            AdminRequest::ArchiverReport(status) => {
                log.handle_archive_request(consensus, Some(status))
            }
            AdminRequest::AnnounceGate(announcement) => {
                let (streams, mut context) = self.streams_and_context();
                streams.handle_gate_announcement(&mut context, client, announcement).encode()
            }
            admin_request => {
                consensus.push_output(DriverOutput::AdminRequest {
                    client,
                    request_id,
                    request: admin_request,
                });
                return Ok(());
            }
        };
        self.send_admin_response(client, request_id, &response);
        Ok(())
    }

    pub(super) fn send_admin_response(
        &mut self,
        client: ClientId,
        request_id: u64,
        response: &[u8],
    ) {
        let applied = self.replica.common_state().applied().index;
        let log_time = self.consensus.raft().log_time();
        let staleness = self.consensus.staleness();
        self.clients.reply(client, |out| {
            let frame = start_read_reply(request_id, applied, log_time, staleness, out);
            out.extend_from_slice(response);
            frame.finish(out);
        });
    }
}

const fn is_rejected_during_shutdown(request: &RequestBody) -> bool {
    matches!(
        request,
        RequestBody::Watch { .. }
            | RequestBody::Transfer(_)
            | RequestBody::ChangeMembers { .. }
            | RequestBody::TakeSnapshot
    )
}
