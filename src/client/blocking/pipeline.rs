//! Pipelined writes: many writes are in flight at a time, and each is applied exactly once.

use std::mem::take;
use std::thread;
use std::time::Duration;

use raft_model::DecodeError;
use raft_state::kv::{Command, Operation, SessionHeader, Transaction};
#[cfg(feature = "serde")]
use raft_state::machine::SerdeMachine;

use super::custom_machine::decode_reply_bytes;
#[cfg(feature = "serde")]
use super::custom_machine::{from_cbor, to_cbor};
use crate::dispatcher::OrphanedWrite;
use crate::options::SLOW_CALL_THRESHOLD;
use crate::request::outcome::{ResponseDecoder, response_decoder};
use crate::request::tracker::RequestTracker;
use crate::session::Session;
use crate::session::reopen::SessionDependency;
use crate::{Client, ClientError, ClientRequest, ClientSetup, Options, WriteResponse, WriteResult};

/// The limit on the total size of in-flight writes; the last write may exceed it. A node stops
/// reading while its replies are unread, so everything in flight must fit into the buffers between
/// client and node.
const MAX_IN_FLIGHT_BYTES: usize = 1 << 20;

/// Sends many writes over one connection without waiting for each response.
///
/// A pipeline has its own session. When the leader fails, the pipeline resends all unacknowledged
/// writes to the next leader, and each is still applied exactly once. Concurrent writes may take
/// effect in any order. An expired session is replaced as described for [`Client::open_session`].
///
/// ```
/// # use raft_test_cluster::lone_node;
/// use raft_node::client::{Endpoint, Options, Pipeline};
/// use raft_node::kv::Operation;
///
/// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
/// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
/// let options = Options::new(vec![endpoint]);
/// let mut pipeline = Pipeline::open(options, b"loader-1")?;
/// for number in 0..1000 {
///     let (key, value) = (format!("key:{number}"), number.to_string());
///     let put = Operation::Put { key: key.as_bytes(), value: value.as_bytes() };
///     while pipeline.submit(&put).is_none() {
///         let (ticket, result) = pipeline.receive()?.expect("it is full");
///         println!("{ticket:?}: entry {}", result?.id);
///     }
/// }
/// while let Some((ticket, result)) = pipeline.receive()? {
///     println!("{ticket:?}: entry {}", result?.id);
/// }
/// pipeline.close()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Pipeline {
    /// The client's dispatcher queues, sends and retries the requests, and identifies each by a
    /// *tag*. Here the tag is the write's sequence number.
    client: Client,
    session: Session,
}

/// The sequence number of a submitted write. Tickets increase in submission order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

/// The ticket of a write, with its outcome.
pub type PipelineResponse<T = WriteResult> = (Ticket, Result<WriteResponse<T>, ClientError>);

impl Pipeline {
    /// Connects to the leader and opens the session `name`. This replaces any open session with the
    /// same name, so each pipeline needs its own name.
    pub fn open(options: Options, name: &[u8]) -> Result<Pipeline, ClientError> {
        Pipeline::open_with(options.into(), name)
    }

    /// Like [`Pipeline::open`], with a [`ClientAuth`](crate::ClientAuth).
    pub fn open_with(setup: ClientSetup, name: &[u8]) -> Result<Pipeline, ClientError> {
        let mut client = Client::from_setup(setup);
        let session = client.open_new_session(name, None)?;
        Ok(Pipeline { client, session })
    }

    /// Disables the automatic reopening of the session. For an import, an ended session may mean
    /// that its earlier writes are gone.
    #[doc(hidden)]
    #[must_use]
    pub const fn without_reopening(mut self) -> Pipeline {
        self.client.reopen_state.disable();
        self
    }

    /// The number of writes in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.client.dispatcher.pending_tags().len() + self.client.dispatcher.orphaned_writes.len()
    }

    /// Submits a write, which is sent by the next [`Pipeline::receive`] or [`Pipeline::flush`].
    /// Returns `None` if the pipeline is full; call [`Pipeline::receive`] first.
    #[must_use = "`None` means that the pipeline is full, and that the write was discarded"]
    pub fn submit(&mut self, operation: &Operation<'_>) -> Option<Ticket> {
        self.submit_with(SessionDependency::from_operation(operation), |session| {
            ClientRequest::command(&Command::Change { session, operation: *operation })
        })
    }

    /// Like [`Pipeline::submit`], with a command of the state machine `M`. [`Pipeline::receive_reply`]
    /// returns its outcome.
    #[cfg(feature = "serde")]
    #[must_use = "`None` means that the pipeline is full, and that the write was discarded"]
    pub fn propose<M: SerdeMachine>(&mut self, command: &M::Command) -> Option<Ticket> {
        self.submit_with(SessionDependency::None, |session| {
            ClientRequest::propose(session, M::NAME, &to_cbor(command)?)
        })
    }

    /// Like `propose`, for a state machine with its own encoding. [`Pipeline::receive_bytes`]
    /// returns the outcome.
    #[must_use = "`None` means that the pipeline is full, and that the write was discarded"]
    pub fn propose_bytes(&mut self, machine: &str, command: &[u8]) -> Option<Ticket> {
        self.submit_with(SessionDependency::Opaque, |session| {
            ClientRequest::propose(session, machine, command)
        })
    }

    /// Like [`Pipeline::submit`], with an encoded batch of Redis commands.
    #[doc(hidden)]
    pub fn execute(&mut self, batch: &[u8]) -> Option<Ticket> {
        self.submit_with(SessionDependency::None, |session| ClientRequest::execute(session, batch))
    }

    /// Like [`Pipeline::submit`], with a transaction.
    #[doc(hidden)]
    pub fn transact(&mut self, transaction: Transaction<'_>) -> Option<Ticket> {
        self.submit_with(SessionDependency::from_transaction(&transaction), |session| {
            ClientRequest::command(&Command::Transact { session, transaction })
        })
    }

    /// Queues a request with the next sequence number. `dependency` is the state that the write
    /// ties to the lifetime of its session.
    fn submit_with(
        &mut self,
        dependency: SessionDependency,
        make_request: impl FnOnce(Option<SessionHeader<'_>>) -> Result<ClientRequest, ClientError>,
    ) -> Option<Ticket> {
        if !self.has_capacity() {
            return None;
        }
        let lowest_seq = self.lowest_pending_seq();
        let seq = self.session.take_seq();
        let dispatcher = &mut self.client.dispatcher;
        match make_request(Some(self.session.header(seq, lowest_seq))) {
            Ok(request) => {
                let mut tracker = RequestTracker::pipelined(request, &dispatcher.options);
                tracker.session_dependency = Some(dependency);
                self.client.reopen_state.add_dependency(dependency);
                dispatcher.enqueue(tracker, seq);
            }
            Err(error) => dispatcher.completed.push_back((seq, Err(error))),
        }
        Some(Ticket(seq))
    }

    /// The lowest sequence number whose outcome the session must still cache.
    fn lowest_pending_seq(&self) -> u64 {
        self.client.dispatcher.pending_tags().next().copied().unwrap_or(self.session.next_seq())
    }

    /// Whether another write can be submitted without first receiving an outcome.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        let dispatcher = &self.client.dispatcher;
        // Orphaned writes, which were rejected because their session ended, must be resent first.
        dispatcher.orphaned_writes.is_empty()
            && dispatcher.pending_bytes < MAX_IN_FLIGHT_BYTES
            && self.session.has_capacity(self.lowest_pending_seq())
    }

    /// Sends the submitted writes with one system call. If the node doesn't read them, this returns
    /// after [`Options::timeout`]. Once an overloaded leader has rejected writes, some may wait for
    /// [`Pipeline::receive`].
    pub fn flush(&mut self) {
        let deadline = self.client.clock.now() + self.client.options().timeout;
        self.client.advance(deadline);
        self.client.flush(deadline);
    }

    /// Sends the submitted writes and waits for the next outcome. Outcomes are returned in arrival
    /// order. Returns `None` if nothing is in flight.
    ///
    /// # Errors
    ///
    /// If no outcome arrived within [`Options::timeout`]. [`ClientError::Refused`] means that none
    /// of the in-flight writes has been applied so far, and [`ClientError::Unknown`] that some may
    /// have been. All of them stay in flight, so call this again to keep trying.
    pub fn receive(&mut self) -> Result<Option<PipelineResponse>, ClientError> {
        self.receive_with(decode_write_result)
    }

    /// Like [`Pipeline::receive`], with the reply of the state machine `M`.
    #[cfg(feature = "serde")]
    pub fn receive_reply<M: SerdeMachine>(
        &mut self,
    ) -> Result<Option<PipelineResponse<M::Reply>>, ClientError> {
        self.receive_with(from_cbor)
    }

    /// Like [`Pipeline::receive`], with the reply of a state machine that has its own encoding.
    pub fn receive_bytes(&mut self) -> Result<Option<PipelineResponse<Vec<u8>>>, ClientError> {
        self.receive_with(decode_reply_bytes)
    }

    /// Like [`Pipeline::receive`], but returns all outcomes that have arrived, without decoding the
    /// responses.
    #[doc(hidden)]
    pub fn receive_encoded(&mut self) -> Result<Vec<PipelineResponse<Vec<u8>>>, ClientError> {
        let copy_bytes: ResponseDecoder<Vec<u8>> = |response| Ok(response.to_vec());
        let first = self.receive_with(copy_bytes)?;
        Ok(first
            .into_iter()
            .chain(std::iter::from_fn(|| self.try_receive_with(copy_bytes)))
            .collect())
    }

    fn receive_with<T>(
        &mut self,
        decode: ResponseDecoder<T>,
    ) -> Result<Option<PipelineResponse<T>>, ClientError> {
        if let Some(response) = self.try_receive_with(decode) {
            return Ok(Some(response));
        }
        let clock = self.client.clock;
        let timeout = self.client.options().timeout;
        let deadline = clock.now() + timeout;
        // `flush` also reads replies, so all remaining writes may already have been rejected
        // because their session ended. No further reply would then arrive.
        self.resend_orphaned_writes(timeout);
        if let Some(response) = self.try_receive_with(decode) {
            return Ok(Some(response));
        }
        // When to log, once, that finding a node is slow.
        let mut log_slow_at = Some(clock.now() + SLOW_CALL_THRESHOLD);
        while self.in_flight() > 0 && clock.now() < deadline {
            let is_searching = self.client.dispatcher.connection.is_none();
            if is_searching && log_slow_at.is_some_and(|log_slow_at| clock.now() >= log_slow_at) {
                log_slow_at = None;
                self.client.options().log_slow_call();
            }
            let remaining = deadline.since(clock.now());
            // Resend nothing shortly before the deadline: if the rejection arrived too late, the
            // outcome would be unknown.
            let resend_cutoff = timeout / 20;
            if remaining > resend_cutoff {
                self.client.send(deadline);
            } else if !self.client.dispatcher.is_waiting() {
                thread::sleep(remaining);
            }
            self.client.wait(deadline);
            self.resend_orphaned_writes(deadline.since(clock.now()));
            if let Some(response) = self.try_receive_with(decode) {
                return Ok(Some(response));
            }
        }
        match self.client.dispatcher.take_stall_error() {
            Some(error) => Err(error),
            None => Ok(None),
        }
    }

    /// Resends the writes that were rejected because their session ended, once no other write is
    /// pending. If no successor session can be opened within `timeout`, the rejections become the
    /// final outcomes.
    fn resend_orphaned_writes(&mut self, timeout: Duration) {
        let dispatcher = &mut self.client.dispatcher;
        if dispatcher.orphaned_writes.is_empty() || dispatcher.pending_tags().len() > 0 {
            return;
        }
        let mut writes = take(&mut dispatcher.orphaned_writes);
        writes.sort_by_key(|write| write.tag);
        for write in &writes {
            self.client.reopen_state.remove_dependency(write.dependency);
        }
        // Move the outcomes aside, or the client would mistake them for those of its own requests.
        let outcomes = take(&mut dispatcher.completed);
        let successor =
            self.client.with_time_limit(timeout, |client| Ok(client.reopen_session(&self.session)));
        let dispatcher = &mut self.client.dispatcher;
        dispatcher.completed = outcomes;
        let Ok(Some(successor)) = successor else {
            let rejections = writes.into_iter().map(|write| (write.tag, Err(write.error)));
            return dispatcher.completed.extend(rejections);
        };
        self.session = successor;
        let lowest_seq = writes[0].tag;
        for OrphanedWrite { tag: seq, request, dependency, .. } in writes {
            let request = request.with_session(&self.session.header(seq, lowest_seq));
            self.client.reopen_state.add_dependency(dependency);
            dispatcher.enqueue(RequestTracker::pipelined(request, &dispatcher.options), seq);
        }
    }

    /// Returns an outcome that has already arrived, without waiting.
    pub fn try_receive(&mut self) -> Option<PipelineResponse> {
        self.try_receive_with(decode_write_result)
    }

    fn try_receive_with<T>(&mut self, decode: ResponseDecoder<T>) -> Option<PipelineResponse<T>> {
        let (seq, result) = self.client.dispatcher.take_completed()?;
        Some((Ticket(seq), result.and_then(|reply| WriteResponse::decode(reply, decode))))
    }

    /// Waits for all in-flight writes to complete, then closes the session.
    ///
    /// # Errors
    ///
    /// The error of the first in-flight write that was rejected or has an unknown outcome. To
    /// identify that write, receive all outcomes first. If [`Pipeline::receive`] fails, its error
    /// is returned immediately, and the session stays open until it expires.
    pub fn close(mut self) -> Result<(), ClientError> {
        let mut overall_result = Ok(());
        // The response may come from a custom state machine or from the key-value store.
        let check_response: ResponseDecoder<()> = |response| {
            if decode_reply_bytes(response).is_err() {
                decode_write_result(response)?;
            }
            Ok(())
        };
        while let Some((_, result)) = self.receive_with(check_response)? {
            overall_result = overall_result.and(result.map(|_| ()));
        }
        self.client.sequencer.set_session(self.session);
        overall_result.and(self.client.close_session())
    }
}

fn decode_write_result(bytes: &[u8]) -> Result<WriteResult, DecodeError> {
    response_decoder(WriteResult::from_response)(bytes)
}
