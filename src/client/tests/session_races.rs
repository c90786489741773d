//! Tests of clients that open the same session name at once. They run against a real store, whose
//! reads the test can give the same log time.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::BytesMut;
use raft_model::{EntryHeader, EntryKind, EntryRef, LogId, LogTime, Term};
use raft_state::kv::{Command, CommandRejection, Machine, Response, SessionId};
use raft_wire::{PERMISSION_DENIED, RejectionCode, ReplyBody, RequestBody};

use super::fake::{FakeNode, Reaction};
use super::session_reopen::{COUNTER_KEY, NEW_WRITERS, SESSION_NAME, WriteKind, Writer};
use super::support::{
    FakeNodeExt, LONG_TIMEOUT, SHORT_TIMEOUT, default_reaction, reject, reply_to_read,
    reply_to_write,
};
use crate::session::reopen::is_orphaned_write;
use crate::{AsyncClient, Options};

/// The log time that passes with each request.
const TICK: Duration = Duration::from_millis(1);

/// How *session open* with a nonce begins.
const OPEN_WITH_NONCE: [u8; 2] = [16, 2];

#[derive(Default)]
struct Store {
    machine: Machine,
    log_time: LogTime,
    /// The replies to the next reads, which were computed earlier.
    delayed_replies: VecDeque<Reaction>,
    /// Whether the response to each command's first attempt is lost.
    loses_first_responses: bool,
    /// Whether another client opens the session after a response is lost.
    is_replaced_after_loss: bool,
    /// The rejection of a nonce, if the store imitates a cluster that doesn't support them.
    nonce_rejection: Option<RejectionCode>,
    received_commands: Vec<Vec<u8>>,
}

impl Store {
    fn read(&self) -> Reaction {
        reply_to_read(self.log_time.0, &Response::Session(self.machine.session(SESSION_NAME)))
    }

    /// Serves two clients' next reads now, at the same log time.
    fn read_twice(&mut self) {
        self.log_time = self.log_time + TICK;
        self.delayed_replies.extend([self.read(), self.read()]);
    }

    fn apply_entry(&mut self, kind: EntryKind, payload: &[u8]) -> ReplyBody {
        let id = LogId::new(Term(1), self.machine.applied().index.next());
        let (mut entry, mut response) = (BytesMut::new(), BytesMut::new());
        EntryHeader { kind, id, time: self.log_time }.encode(payload, &mut entry);
        self.machine.apply(EntryRef::read(&entry).unwrap(), &mut response).unwrap();
        ReplyBody::Done { at: id, answer: response.freeze() }
    }

    /// Opens the session as a client without nonces does.
    fn open_plainly(&mut self) {
        let id = SessionId { name: SESSION_NAME, opened_at: self.log_time };
        let mut command = Vec::new();
        Command::OpenSession { id, timeout: None }.encode(&mut command);
        self.apply_entry(EntryKind::COMMAND, &command);
    }

    fn expire_sessions(&mut self) {
        self.log_time = self.log_time + 2 * self.machine.settings().session_timeout;
        self.apply_entry(EntryKind::NOOP, &[]);
    }

    fn handle_request(&mut self, request: &RequestBody) -> Reaction {
        self.log_time = self.log_time + TICK;
        let RequestBody::Write(command) = request else {
            return self.delayed_replies.pop_front().unwrap_or_else(|| self.read());
        };
        let reaction = match self.nonce_rejection {
            Some(code) if command.starts_with(&OPEN_WITH_NONCE) => reject(code),
            _ => Reaction::Reply(self.apply_entry(EntryKind::COMMAND, command)),
        };
        let is_retry = self.received_commands.iter().any(|earlier| earlier[..] == command[..]);
        self.received_commands.push(command.to_vec());
        if is_retry || !self.loses_first_responses {
            return reaction;
        }
        if self.is_replaced_after_loss {
            self.open_plainly();
        }
        Reaction::Disconnect
    }
}

struct Server {
    node: FakeNode,
    store: Arc<Mutex<Store>>,
}

impl Server {
    fn start(store: Store) -> Server {
        let store = Arc::new(Mutex::new(store));
        let node_store = Arc::clone(&store);
        let node = FakeNode::start(move |request| {
            node_store.lock().unwrap().handle_request(&request.body)
        });
        Server { node, store }
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap()
    }

    fn options(&self) -> Options {
        self.node.options(LONG_TIMEOUT)
    }

    fn increment_count(&self) -> u64 {
        self.store().machine.get(COUNTER_KEY).map_or(0, |item| item.version)
    }
}

fn is_acknowledged(write: &mut Writer) -> bool {
    write(WriteKind::Increment).inspect_err(|error| assert!(error.is_session_ended())).is_ok()
}

#[test]
fn later_open_at_the_same_log_time_replaces_the_earlier_one() {
    for loses_first_responses in [false, true] {
        for new_writer in NEW_WRITERS {
            let server = Server::start(Store { loses_first_responses, ..Store::default() });
            server.store().read_twice();
            let mut earlier = new_writer(server.options());
            assert!(is_acknowledged(&mut earlier));
            let mut later = new_writer(server.options());
            assert!(is_acknowledged(&mut later));
            assert_eq!(server.increment_count(), 2);
            assert!(!is_acknowledged(&mut earlier));
            assert!(is_acknowledged(&mut later));
            assert_eq!(server.increment_count(), 3);
        }
    }
}

#[test]
fn open_that_was_overtaken_by_a_later_log_time_still_replaces_the_session() {
    for new_writer in NEW_WRITERS {
        let server = Server::start(Store::default());
        server.store().read_twice();
        let slow_reply = server.store().delayed_replies.drain(..).next().unwrap();
        let mut earlier = new_writer(server.options());
        server.store().delayed_replies.push_back(slow_reply);
        let mut later = new_writer(server.options());
        assert!(is_acknowledged(&mut later));
        assert!(is_orphaned_write(&earlier(WriteKind::Increment).unwrap_err()));
    }
}

#[test]
fn open_replaces_a_session_without_nonce_that_has_the_same_log_time() {
    for new_writer in NEW_WRITERS {
        let server = Server::start(Store::default());
        server.store().read_twice();
        server.store().delayed_replies.pop_front();
        server.store().open_plainly();
        let opened_at = || server.store().machine.session(SESSION_NAME).unwrap().opened_at;
        let earlier_time = opened_at();
        assert!(is_acknowledged(&mut new_writer(server.options())));
        assert!(opened_at() > earlier_time);
    }
}

#[test]
fn only_one_of_two_clients_reopens_an_expired_session() {
    for new_writer in NEW_WRITERS {
        let server = Server::start(Store::default());
        let [mut first, mut second] = [(); 2].map(|()| new_writer(server.options()));
        server.store().expire_sessions();
        server.store().read_twice();
        assert!(is_acknowledged(&mut first));
        assert!(!is_acknowledged(&mut second));
        // The loser stays fenced.
        server.store().expire_sessions();
        assert!(!is_acknowledged(&mut second));
        assert_eq!(server.increment_count(), 1);
    }
}

#[test]
fn retried_open_keeps_its_session() {
    for new_writer in NEW_WRITERS {
        let server = Server::start(Store { loses_first_responses: true, ..Store::default() });
        let mut write = new_writer(server.options());
        let commands = server.store().received_commands.clone();
        assert!(matches!(&commands[..], [first, retry] if first == retry), "{commands:?}");
        assert!(is_acknowledged(&mut write));
        assert_eq!(server.increment_count(), 1);
    }
}

#[test]
fn retried_open_does_not_replace_a_later_session() {
    let store =
        Store { loses_first_responses: true, is_replaced_after_loss: true, ..Store::default() };
    let server = Server::start(store);
    let error = server.node.client(LONG_TIMEOUT).open_session(SESSION_NAME).unwrap_err();
    assert!(error.is_session_ended(), "{error}");
    assert_eq!(server.store().received_commands.len(), 2);
}

#[test]
fn open_that_lost_the_race_fails_at_its_deadline_if_log_time_stands_still() {
    let node = FakeNode::start(|request| match &request.body {
        RequestBody::Write(_) => {
            let in_use = CommandRejection::SessionInUse { opened_at: LogTime(77) };
            reply_to_write(4, &Response::Refused(in_use))
        }
        _ => reply_to_read(77, &Response::Session(None)),
    });
    assert!(node.client(SHORT_TIMEOUT).open_session(SESSION_NAME).is_err());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let open =
        async { AsyncClient::new(node.options(SHORT_TIMEOUT)).open_session(SESSION_NAME).await };
    assert!(runtime.block_on(open).is_err());
}

#[test]
fn denied_open_is_not_repeated_without_a_nonce() {
    let node = FakeNode::start(|request| match &request.body {
        RequestBody::Write(command) if command.starts_with(&OPEN_WITH_NONCE) => {
            let (code, text) = (RejectionCode::Unsupported, PERMISSION_DENIED.to_owned());
            Reaction::Reply(ReplyBody::Refused { code, leader: None, text })
        }
        _ => default_reaction(request),
    });
    let error = node.client(LONG_TIMEOUT).open_session(SESSION_NAME).unwrap_err();
    assert!(error.is_permission_denied(), "{error}");
}

#[test]
fn clients_that_choose_their_numbers_share_a_session() {
    let server = Server::start(Store::default());
    server.store().read_twice();
    let mut clients = [(); 2].map(|()| server.node.client(LONG_TIMEOUT));
    for client in &mut clients {
        client.ensure_session(SESSION_NAME, None).unwrap();
    }
    for (seq, is_reopened) in [(2, false), (3, true)] {
        if is_reopened {
            clients[0].open_session(SESSION_NAME).unwrap();
            assert!(clients[1].ensure_session(SESSION_NAME, None).unwrap());
        }
        for client in &mut clients {
            client.set_next_seq(SESSION_NAME, seq).unwrap();
            client.increment(COUNTER_KEY, 1).unwrap();
        }
        assert_eq!(server.increment_count(), seq - 1);
    }
}

#[test]
fn sessions_open_and_reopen_in_a_cluster_without_nonces() {
    // An old node can't decode the command. A new one rejects it below its feature level.
    for code in [RejectionCode::BadRequest, RejectionCode::Unsupported] {
        for new_writer in NEW_WRITERS {
            let nonce_rejection = Some(code);
            let store = Store { nonce_rejection, loses_first_responses: true, ..Store::default() };
            let server = Server::start(store);
            let mut write = new_writer(server.options());
            assert!(is_acknowledged(&mut write));
            server.store().loses_first_responses = false;
            server.store().expire_sessions();
            assert!(is_acknowledged(&mut write));
            assert_eq!(server.increment_count(), 2);
        }
    }
}
