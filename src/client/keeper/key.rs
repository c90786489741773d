//! The life of one key that is attached to a session of its own.
//!
//! ```text
//! ReadTime ---> Open ---> Put ---> Renew ---> Close ---> Ended
//!    ^           |         |                    ^
//!    '-- the session ended-'                    '-- from any stage: released, lost or failed
//! ```
//!
//! Closing fences the session: no request in it takes effect afterwards, wherever it was delayed.

use std::time::Duration;

use raft_model::{Index, Time, log_target};
use raft_state::kv::{
    Action, Comparand, CompareOp, Condition, ExpiryPolicy, Operation, Response, TransactionBuilder,
};
use raft_wire::ReplyBody;

use crate::blocking::sessions::{extract_closed, extract_opened, extract_session_state};
use crate::lock_queue::{KeyTtl, lock_lost_error};
use crate::request::outcome::response_decoder;
use crate::session::managed::unsent_write_error;
use crate::session::reopen::is_orphaned_write;
use crate::{
    ClientError, ClientRequest, ReadResponse, RejectionReason, Sequencer, Session,
    UnknownOutcomeReason, WriteResponse,
};

/// The minimum time between two requests for a renewal.
const RENEW_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The minimum time between two requests to close a session.
const CLOSE_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// How long to try closing a session. Its TTL is no bound, since log time stops during an outage.
const MAX_CLOSE_TIME: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub(super) struct KeySpec {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    /// It is random, so opening the session needs no nonce.
    pub(super) session_name: Vec<u8>,
    pub(super) ttl: KeyTtl,
    pub(super) kind: KeyKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum KeyKind {
    /// A key that the application has named, and that other calls may write too.
    Ephemeral,
    /// The unique key of a lock's waiter.
    Lock,
    /// Like `Lock`, but the application renews it, and may do so after the local deadline.
    ManualLock,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    ReadTime,
    Open,
    Put,
    Renew,
    /// A manual lock that is no longer renewed. Its key may still exist, and stays until the
    /// application releases it, since that may not have seen the loss yet.
    Lost,
    Close {
        give_up_at: Time,
    },
    Ended,
}

/// The call that a key's handle has made last.
#[derive(Debug)]
enum Call {
    None,
    Pending { deadline: Time },
    Done(Result<(), ClientError>),
}

#[derive(Debug)]
pub(super) struct EphemeralKey {
    pub(super) spec: KeySpec,
    /// The client's call timeout.
    timeout: Duration,
    stage: Stage,
    /// It has a session from the `Open` stage on.
    sequencer: Sequencer,
    /// The put replaces no value that is newer than this.
    unchanged_through: Index,
    /// The entry that wrote the key.
    pub(super) written_at: Index,
    alive_until: Time,
    /// Whether the first call has succeeded.
    is_granted: bool,
    /// Whether renewals are sent without a call.
    is_renewing: bool,
    call: Call,
    /// The number of the request whose outcome counts, and when it was sent.
    pub(super) in_flight: Option<(u64, Time)>,
    /// The earliest time for the next request.
    retry_at: Time,
    /// Why the latest renewal has failed.
    renewal_error: Option<ClientError>,
}

/// Calls and timers.
impl EphemeralKey {
    /// Starts the call that writes the key.
    pub(super) fn new(spec: KeySpec, timeout: Duration, now: Time) -> EphemeralKey {
        // A blocking call keeps a quarter of its time for removing the key after a failure.
        let is_manual = spec.kind == KeyKind::ManualLock;
        let deadline = now + if is_manual { timeout / 4 * 3 } else { timeout };
        EphemeralKey {
            is_renewing: !is_manual,
            spec,
            timeout,
            stage: Stage::ReadTime,
            sequencer: Sequencer::default(),
            unchanged_through: Index::ZERO,
            written_at: Index::ZERO,
            alive_until: Time::ZERO,
            is_granted: false,
            call: Call::Pending { deadline },
            in_flight: None,
            retry_at: now,
            renewal_error: None,
        }
    }

    /// Starts a call that renews the key.
    pub(super) fn renew(&mut self, timeout: Duration, now: Time) {
        if self.stage != Stage::Renew {
            self.call = Call::Done(Err(lock_lost_error()));
            return;
        }
        self.call = Call::Pending { deadline: now + timeout.min(self.step_timeout()) };
        (self.in_flight, self.retry_at) = (None, now);
    }

    pub(super) const fn set_renewing(&mut self, is_renewing: bool) {
        self.is_renewing = is_renewing;
    }

    /// Starts a call that removes the key. The attempts continue after the call has failed.
    pub(super) fn release(&mut self, now: Time) {
        self.close(now);
        self.call = match self.stage {
            Stage::Ended if self.sequencer.session().is_some() => Call::Done(Err(stopped_error())),
            Stage::Ended => Call::Done(Ok(())),
            _ => Call::Pending { deadline: now + self.step_timeout() },
        };
    }

    /// The timeout of the calls after the first. Nothing renews a manual lock while its thread
    /// waits for another call.
    pub(super) fn step_timeout(&self) -> Duration {
        match self.spec.kind {
            KeyKind::ManualLock => self.timeout.min(self.spec.ttl.0 / 3),
            KeyKind::Ephemeral | KeyKind::Lock => self.timeout,
        }
    }

    /// Like `release`, with the time that the first call has left.
    pub(super) fn clean_up(&mut self, now: Time) {
        self.release(now);
        if let Call::Pending { deadline } = &mut self.call {
            (*deadline, self.in_flight, self.retry_at) = (now + self.timeout / 4, None, now);
        }
    }

    pub(super) fn take_result(&mut self) -> Option<Result<(), ClientError>> {
        match std::mem::replace(&mut self.call, Call::None) {
            Call::Done(result) => return Some(result),
            call => self.call = call,
        }
        None
    }

    /// Leaves the key to expire.
    pub(super) const fn detach(&mut self) {
        (self.stage, self.in_flight) = (Stage::Ended, None);
    }

    /// Ends the key, because no more requests can be sent.
    pub(super) fn abort(&mut self) {
        let has_sent_write = self.sequencer.session().is_some();
        self.finish_call(Err(if has_sent_write {
            stopped_error()
        } else {
            ClientError::client_stopped()
        }));
        self.detach();
    }

    /// Gives up a key that was written.
    pub(super) fn lose(&mut self, cause: &str, now: Time) {
        if self.stage != Stage::Renew {
            return;
        }
        if self.is_granted && self.spec.kind == KeyKind::ManualLock {
            (self.stage, self.in_flight) = (Stage::Lost, None);
            return self.finish_call(Err(lock_lost_error()));
        }
        if self.is_granted {
            let key = self.spec.key.escape_ascii();
            log::warn!(target: log_target::CLIENT, "the key \"{key}\" is lost: {cause}");
        }
        self.fail(lock_lost_error(), now);
    }

    /// Until when the key certainly exists, unless a client deletes it. `None` if it is lost.
    pub(super) fn alive_until(&self) -> Option<Time> {
        (self.stage == Stage::Renew).then_some(self.alive_until)
    }

    pub(super) const fn is_new(&self) -> bool {
        matches!(self.stage, Stage::ReadTime)
    }

    pub(super) const fn is_closing(&self) -> bool {
        matches!(self.stage, Stage::Close { .. })
    }

    pub(super) const fn has_ended(&self) -> bool {
        matches!(self.stage, Stage::Ended)
    }

    /// When to call [`EphemeralKey::next_request`].
    pub(super) fn request_due_at(&self) -> Option<Time> {
        match self.stage {
            _ if self.in_flight.is_some() => None,
            Stage::Lost | Stage::Ended => None,
            Stage::Renew if self.call_deadline().is_none() => {
                let due_at = self.spec.ttl.renewal_due_at(self.alive_until);
                self.is_renewing.then_some(due_at.max(self.retry_at))
            }
            _ => Some(self.retry_at),
        }
    }

    /// When to call [`EphemeralKey::handle_timeout`].
    pub(super) fn next_timeout(&self) -> Option<Time> {
        self.loss_deadline().or(self.call_timeout())
    }

    pub(super) fn handle_timeout(&mut self, now: Time) {
        if self.loss_deadline().is_some_and(|deadline| deadline <= now) {
            let cause = match &self.renewal_error {
                Some(error) => format!("its renewal failed: {error}"),
                None => "no renewal was confirmed in time".to_owned(),
            };
            self.lose(&cause, now);
        }
        if self.call_timeout().is_some_and(|deadline| deadline <= now) {
            let error = match self.stage {
                Stage::Close { .. } => ClientError::unknown(
                    UnknownOutcomeReason::TimedOut(self.step_timeout()),
                    Vec::new(),
                ),
                _ => ClientError::rejected(
                    RejectionReason::TimedOut(self.step_timeout()),
                    Vec::new(),
                ),
            };
            self.fail_call(error, now);
        }
    }

    const fn call_deadline(&self) -> Option<Time> {
        let Call::Pending { deadline } = self.call else { return None };
        Some(deadline)
    }

    /// A request in flight ends by the call's deadline too, and with a better error.
    fn call_timeout(&self) -> Option<Time> {
        self.call_deadline().filter(|_| self.in_flight.is_none())
    }

    fn loss_deadline(&self) -> Option<Time> {
        self.alive_until().filter(|_| self.is_granted && self.spec.kind != KeyKind::ManualLock)
    }

    fn finish_call(&mut self, result: Result<(), ClientError>) {
        if self.call_deadline().is_some() {
            self.is_granted |= result.is_ok();
            self.call = Call::Done(result);
        }
    }

    /// Fails the pending call. If that is the first one, the key fails with it.
    fn fail_call(&mut self, error: ClientError, now: Time) {
        if self.is_granted || self.is_closing() {
            return self.finish_call(Err(error));
        }
        self.fail(error, now);
    }

    /// Fails the pending call, and removes the key.
    fn fail(&mut self, error: ClientError, now: Time) {
        let error = match self.stage {
            Stage::ReadTime | Stage::Open => unsent_write_error(error, self.timeout),
            Stage::Renew if !self.is_granted => {
                let text = "the key was written but not renewed in time, so it is being deleted";
                let reason = UnknownOutcomeReason::Node(text.to_owned());
                ClientError::unknown(reason, error.attempts().to_vec())
            }
            _ => error,
        };
        self.finish_call(Err(error));
        self.close(now);
    }

    fn close(&mut self, now: Time) {
        self.stage = match self.stage {
            Stage::Close { .. } | Stage::Ended => return,
            Stage::ReadTime => Stage::Ended,
            _ => Stage::Close { give_up_at: now + MAX_CLOSE_TIME },
        };
        (self.in_flight, self.retry_at) = (None, now);
    }
}

/// Requests and their outcomes.
impl EphemeralKey {
    /// Returns the next request, with its deadline and the timeout that paces its attempts.
    pub(super) fn next_request(
        &mut self,
        now: Time,
    ) -> Result<(ClientRequest, Time, Duration), ClientError> {
        let deadline = self.call_deadline().unwrap_or(now + self.timeout);
        let session = self.sequencer.session();
        let request = match self.stage {
            Stage::ReadTime => Session::state_request(&self.spec.session_name)?,
            Stage::Open => session.expect("the time was read").open()?,
            Stage::Put => self.put_request()?,
            Stage::Renew => {
                // Any command keeps the session alive. This one also checks the key.
                let check = self.require_mod_index(CompareOp::Equal, self.written_at);
                let request = transact(&mut self.sequencer, &check)?;
                // An unresponsive node must be given up while there is time for another attempt.
                return Ok((request, deadline, self.timeout.min(self.spec.ttl.0)));
            }
            Stage::Close { .. } => session.expect("the time was read").close()?,
            Stage::Lost | Stage::Ended => unreachable!("no request is due"),
        };
        Ok((request, deadline, self.timeout))
    }

    /// The put of a cancelled call may arrive after the write of a later call. It must not replace
    /// that value, which the closing of its session would then delete.
    fn put_request(&mut self) -> Result<ClientRequest, ClientError> {
        let (key, value) = (&self.spec.key, &self.spec.value);
        let put = Operation::PutFor { key, value, lifetime: ExpiryPolicy::Session };
        if self.spec.kind != KeyKind::Ephemeral {
            return self.sequencer.write_request(put);
        }
        let mut builder = self.require_mod_index(CompareOp::Less, self.unchanged_through.next());
        transact(&mut self.sequencer, builder.then_do(&Action::Change(put)))
    }

    fn require_mod_index(&self, sign: CompareOp, index: Index) -> TransactionBuilder {
        let mut builder = TransactionBuilder::default();
        builder.require(&Condition {
            key: &self.spec.key,
            sign,
            operand: Comparand::ModIndex(index),
        });
        builder
    }

    pub(super) fn handle_result(&mut self, result: Result<ReplyBody, ClientError>, now: Time) {
        // The guard may already have reported the loss.
        self.handle_timeout(now);
        let Some((_, sent_at)) = self.in_flight.take() else { return };
        self.retry_at = now;
        if let Err(error) = result.and_then(|reply| self.handle_reply(reply, sent_at, now)) {
            self.handle_error(error, sent_at, now);
        }
    }

    fn handle_reply(
        &mut self,
        reply: ReplyBody,
        sent_at: Time,
        now: Time,
    ) -> Result<(), ClientError> {
        match self.stage {
            Stage::ReadTime => {
                let read = ReadResponse::decode(reply, response_decoder(extract_session_state))?;
                let session = Session::new(&self.spec.session_name, read.log_time);
                self.sequencer.set_session(session.with_timeout(Some(self.spec.ttl.0)));
                (self.unchanged_through, self.stage) = (read.read_index, Stage::Open);
            }
            Stage::Open => {
                WriteResponse::decode(reply, response_decoder(extract_opened))?;
                self.stage = Stage::Put;
            }
            Stage::Put => {
                let written = WriteResponse::decode(reply, response_decoder(extract_matched))?;
                self.unchanged_through = written.id.index;
                if written.answer {
                    self.on_written(written.id.index, sent_at, now);
                }
            }
            Stage::Renew => {
                if !WriteResponse::decode(reply, response_decoder(extract_matched))?.answer {
                    return Err(lock_lost_error());
                }
                (self.alive_until, self.renewal_error) = (self.spec.ttl.alive_until(sent_at), None);
                if now < self.alive_until {
                    self.finish_call(Ok(()));
                }
            }
            Stage::Close { .. } => {
                WriteResponse::decode(reply, response_decoder(extract_closed))?;
                self.sequencer.take_session();
                self.stage = Stage::Ended;
                self.finish_call(Ok(()));
            }
            Stage::Lost | Stage::Ended => unreachable!("no request is in flight"),
        }
        Ok(())
    }

    fn on_written(&mut self, index: Index, sent_at: Time, now: Time) {
        (self.stage, self.written_at, self.spec.value) = (Stage::Renew, index, Vec::new());
        self.alive_until = self.spec.ttl.alive_until(sent_at);
        if now < self.spec.ttl.renewal_due_at(self.alive_until) {
            self.finish_call(Ok(()));
        } else {
            // A failover may have used up the TTL, so the call includes the first renewal.
            self.call = Call::Pending { deadline: now + self.timeout };
        }
    }

    pub(super) fn handle_error(&mut self, error: ClientError, sent_at: Time, now: Time) {
        match &mut self.stage {
            // Until it has the key, the session can be evicted, or fall below the watermark.
            Stage::Open if error.is_session_ended() => self.start_over(),
            Stage::Put if is_orphaned_write(&error) => self.start_over(),
            Stage::Renew if error.is_session_ended() => {
                self.lose("it has expired, or was deleted or overwritten", now);
            }
            Stage::Renew => {
                self.retry_at = sent_at + RENEW_RETRY_INTERVAL;
                self.renewal_error = Some(error.duplicate());
                self.fail_call(error, now);
            }
            Stage::Close { give_up_at } => {
                if error.is_shut_out() {
                    *give_up_at = (*give_up_at).min(now + self.spec.ttl.0);
                }
                if *give_up_at <= now {
                    self.stage = Stage::Ended;
                }
                self.retry_at = sent_at + CLOSE_RETRY_INTERVAL;
                self.finish_call(Err(error));
            }
            _ => self.fail(error, now),
        }
    }

    fn start_over(&mut self) {
        self.sequencer.take_session();
        self.stage = Stage::ReadTime;
    }
}

fn transact(
    sequencer: &mut Sequencer,
    builder: &TransactionBuilder,
) -> Result<ClientRequest, ClientError> {
    let transaction = builder.transaction();
    sequencer
        .transact(&transaction.map_err(|error| ClientError::invalid_request(error.to_string()))?)
}

/// Whether a put took place, or the conditions of a transaction held.
const fn extract_matched(response: &Response<'_>) -> Option<bool> {
    match response {
        Response::Put { .. } => Some(true),
        Response::Transacted { matched, .. } => Some(*matched),
        _ => None,
    }
}

fn stopped_error() -> ClientError {
    let text = "the client has stopped trying to remove the key, which may live until its TTL ends";
    ClientError::unknown(UnknownOutcomeReason::Node(text.to_owned()), Vec::new())
}
