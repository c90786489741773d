//! Tests of how the blocking, pipelined and async clients handle an ended session. They run against
//! a real store whose log time the test controls.

use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::BytesMut;
use raft_model::{EntryHeader, EntryKind, EntryRef, LogId, LogTime, Term};
use raft_state::kv::{
    Action, Command, ExpiryPolicy, Machine, Operation, Response, TransactionBuilder,
};
use raft_state::machine::custom;
use raft_wire::{ReplyBody, RequestBody};

use super::fake::{FakeNode, Reaction};
use super::support::{FakeNodeExt, LONG_TIMEOUT, reply_to_read};
use crate::session::reopen::is_orphaned_write;
use crate::{AsyncClient, Client, ClientError, Options, Pipeline, Ticket};

pub(super) const SESSION_NAME: &[u8] = b"session";
pub(super) const COUNTER_KEY: &[u8] = b"counter";
const INCREMENT: Operation<'static> = Operation::Increment { key: COUNTER_KEY, by: 1 };
const PUT_SESSION_KEY: Operation<'static> =
    Operation::PutFor { key: b"held", value: b"", lifetime: ExpiryPolicy::Session };

struct TestStore {
    machine: Machine,
    log_time: LogTime,
    /// Whether to drop the next response and expire the session before the retry.
    drop_next_response: bool,
}

impl TestStore {
    fn expire_sessions(&mut self) {
        self.log_time = self.log_time + 2 * self.machine.settings().session_timeout;
    }

    fn increment_count(&self) -> u64 {
        self.machine.get(COUNTER_KEY).map_or(0, |item| item.version)
    }

    fn apply(&mut self, command: &[u8]) -> BytesMut {
        let id = LogId::new(Term(1), self.machine.applied().index.next());
        let mut entry = BytesMut::new();
        EntryHeader { kind: EntryKind::COMMAND, id, time: self.log_time }
            .encode(command, &mut entry);
        let mut response = BytesMut::new();
        self.machine.apply(EntryRef::read(&entry).unwrap(), &mut response).unwrap();
        response
    }

    /// Applies a custom state machine command as an increment.
    fn apply_custom(&mut self, after_name: &[u8]) -> BytesMut {
        let (session, custom_command) = custom::split_command(after_name).unwrap();
        assert_eq!(custom_command, b"command");
        let mut command = Vec::new();
        Command::Change { session, operation: INCREMENT }.encode(&mut command);
        let response = self.apply(&command);
        let is_rejected = matches!(Response::decode(&response), Ok(Response::Refused(_)));
        if is_rejected { response } else { BytesMut::from(&[custom::CUSTOM_TAG][..]) }
    }

    fn handle_request(&mut self, request: &RequestBody) -> Reaction {
        self.log_time.0 += 1;
        let RequestBody::Write(command) = request else {
            return reply_to_read(
                self.log_time.0,
                &Response::Session(self.machine.session(SESSION_NAME)),
            );
        };
        let response = match custom::split_machine_name(command).unwrap() {
            (Some(_), after_name) => self.apply_custom(after_name),
            (None, _) => self.apply(command),
        };
        if take(&mut self.drop_next_response) {
            self.expire_sessions();
            return Reaction::Disconnect;
        }
        Reaction::Reply(ReplyBody::Done { at: self.machine.applied(), answer: response.freeze() })
    }
}

struct TestServer {
    node: FakeNode,
    store: Arc<Mutex<TestStore>>,
}

impl TestServer {
    fn start() -> TestServer {
        let store =
            TestStore { machine: Machine::new(), log_time: LogTime(1), drop_next_response: false };
        let store = Arc::new(Mutex::new(store));
        let node_store = Arc::clone(&store);
        let node = FakeNode::start(move |request| {
            node_store.lock().unwrap().handle_request(&request.body)
        });
        TestServer { node, store }
    }

    fn store(&self) -> MutexGuard<'_, TestStore> {
        self.store.lock().unwrap()
    }
}

pub(super) enum WriteKind {
    Increment,
    PutSessionKey,
    Propose,
}

/// A client with an open session.
pub(super) type Writer = Box<dyn FnMut(WriteKind) -> Result<(), ClientError>>;

fn blocking_writer(options: Options) -> Writer {
    let mut client = Client::new(options);
    client.open_session(SESSION_NAME).unwrap();
    Box::new(move |kind| match kind {
        WriteKind::Increment => client.increment(COUNTER_KEY, 1).map(drop),
        WriteKind::PutSessionKey => {
            client.put_with_expiry(b"held", b"", ExpiryPolicy::Session).map(drop)
        }
        WriteKind::Propose => client.propose_bytes("own", b"command").map(drop),
    })
}

fn pipelined_writer(options: Options) -> Writer {
    let mut pipeline = Pipeline::open(options, SESSION_NAME).unwrap();
    Box::new(move |kind| {
        let submitted_ticket = match kind {
            WriteKind::Increment => pipeline.submit(&INCREMENT),
            WriteKind::PutSessionKey => pipeline.submit(&PUT_SESSION_KEY),
            WriteKind::Propose => pipeline.propose_bytes("own", b"command"),
        };
        let (ticket, outcome) = pipeline.receive_encoded().unwrap().remove(0);
        assert_eq!(Some(ticket), submitted_ticket);
        outcome.map(drop)
    })
}

fn async_writer(options: Options) -> Writer {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = runtime.block_on(async { AsyncClient::new(options) });
    runtime.block_on(client.open_session(SESSION_NAME)).unwrap();
    Box::new(move |kind| match kind {
        WriteKind::Increment => runtime.block_on(client.increment(COUNTER_KEY, 1)).map(drop),
        WriteKind::PutSessionKey => {
            runtime.block_on(client.put_with_expiry(b"held", b"", ExpiryPolicy::Session)).map(drop)
        }
        WriteKind::Propose => runtime.block_on(client.propose_bytes("own", b"command")).map(drop),
    })
}

/// Opens the session with each kind of client.
pub(super) const NEW_WRITERS: [fn(Options) -> Writer; 3] =
    [blocking_writer, pipelined_writer, async_writer];

fn with_each_client(test: impl Fn(&TestServer, Writer)) {
    for new_writer in NEW_WRITERS {
        let server = TestServer::start();
        test(&server, new_writer(server.node.options(LONG_TIMEOUT)));
    }
}

#[test]
fn write_after_session_expiry_takes_effect_once() {
    with_each_client(|server, mut write| {
        for expected_count in 1..=3 {
            server.store().expire_sessions();
            write(WriteKind::Increment).unwrap();
            assert_eq!(server.store().increment_count(), expected_count);
        }
    });
}

#[test]
fn write_with_unknown_outcome_is_not_resent_in_new_session() {
    with_each_client(|server, mut write| {
        server.store().drop_next_response = true;
        assert!(matches!(write(WriteKind::Increment), Err(ClientError::Unknown(_))));
        write(WriteKind::Increment).unwrap();
        assert_eq!(server.store().increment_count(), 2);
    });
}

#[test]
fn session_with_attached_key_is_not_reopened() {
    with_each_client(|server, mut write| {
        server.store().expire_sessions();
        write(WriteKind::PutSessionKey).unwrap();
        server.store().expire_sessions();
        for kind in [WriteKind::Increment, WriteKind::PutSessionKey, WriteKind::Increment] {
            assert!(is_orphaned_write(&write(kind).unwrap_err()));
        }
    });
}

#[test]
fn expiry_is_reported_once_after_a_custom_command() {
    with_each_client(|server, mut write| {
        for expected_count in 1..=3 {
            write(WriteKind::Propose).unwrap();
            server.store().expire_sessions();
            assert!(is_orphaned_write(&write(WriteKind::Propose).unwrap_err()));
            assert_eq!(server.store().increment_count(), expected_count);
        }
    });
}

#[test]
fn session_closed_or_replaced_by_another_client_is_not_reopened() {
    for is_closed in [true, false] {
        with_each_client(|server, mut write| {
            let mut other_client = server.node.client(LONG_TIMEOUT);
            if is_closed {
                assert!(other_client.end_session(SESSION_NAME).unwrap())
            } else {
                other_client.open_session(SESSION_NAME).unwrap()
            }
            assert!(is_orphaned_write(&write(WriteKind::Increment).unwrap_err()));
            server.store().expire_sessions();
            assert!(is_orphaned_write(&write(WriteKind::Increment).unwrap_err()));
        });
    }
}

#[test]
fn expiry_is_reported_if_application_relies_on_the_session() {
    let server = TestServer::start();
    let mut client = server.node.client(LONG_TIMEOUT);
    let session_uses: [fn(&mut Client); 4] = [
        |client| assert!(client.ensure_session(SESSION_NAME, Some(LONG_TIMEOUT)).unwrap()),
        |client| client.open_session_for(SESSION_NAME, Some(LONG_TIMEOUT)).unwrap(),
        |client| client.keep_session_alive().unwrap(),
        |client| {
            let mut inner = TransactionBuilder::default();
            inner.then_do(&Action::Change(PUT_SESSION_KEY));
            let mut outer = TransactionBuilder::default();
            outer.then_do(&Action::Nested(inner.transaction().unwrap()));
            client.transact(&outer.transaction().unwrap()).unwrap();
        },
    ];
    for use_session in session_uses {
        client.open_session(SESSION_NAME).unwrap();
        use_session(&mut client);
        server.store().expire_sessions();
        assert!(is_orphaned_write(&client.increment(COUNTER_KEY, 1).unwrap_err()));
    }
    client.open_session(SESSION_NAME).unwrap();
    server.store().expire_sessions();
    client.increment(COUNTER_KEY, 1).unwrap();
    client.keep_session_alive().unwrap();
}

#[test]
fn end_of_another_session_does_not_prevent_reopening() {
    let server = TestServer::start();
    let mut client = server.node.client(LONG_TIMEOUT);
    client.open_session(SESSION_NAME).unwrap();
    let mut put = TransactionBuilder::default();
    put.then_do(&Action::PutWithSession { key: b"key", value: b"", session: b"ended" });
    assert!(is_orphaned_write(&client.transact(&put.transaction().unwrap()).unwrap_err()));
    server.store().expire_sessions();
    client.increment(COUNTER_KEY, 1).unwrap();
}

#[test]
fn pipeline_without_reopening_reports_expiry() {
    let server = TestServer::start();
    let mut pipeline = Pipeline::open(server.node.options(LONG_TIMEOUT), SESSION_NAME)
        .unwrap()
        .without_reopening();
    server.store().expire_sessions();
    pipeline.submit(&INCREMENT).unwrap();
    let (_, outcome) = pipeline.receive().unwrap().unwrap();
    assert!(is_orphaned_write(&outcome.unwrap_err()));
}

#[test]
fn full_pipeline_keeps_its_tickets_after_reopening() {
    let server = TestServer::start();
    let mut pipeline = Pipeline::open(server.node.options(LONG_TIMEOUT), SESSION_NAME).unwrap();
    for _ in 0..2 {
        server.store().expire_sessions();
        let tickets: Vec<Ticket> = std::iter::from_fn(|| pipeline.submit(&INCREMENT)).collect();
        for expected in tickets {
            let (ticket, outcome) = pipeline.receive().unwrap().unwrap();
            outcome.unwrap();
            assert_eq!(ticket, expected);
        }
    }
    assert_eq!(server.store().increment_count(), 2 * raft_state::kv::SESSION_WINDOW);
}

#[tokio::test]
async fn concurrent_tasks_share_one_reopened_session() {
    const TASK_COUNT: u64 = 50;
    let server = TestServer::start();
    let client = AsyncClient::new(server.node.options(LONG_TIMEOUT));
    client.open_session(SESSION_NAME).await.unwrap();
    server.store().expire_sessions();
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..TASK_COUNT {
        let client = client.clone();
        tasks.spawn(async move { client.increment(COUNTER_KEY, 1).await.unwrap() });
    }
    tasks.join_all().await;
    assert_eq!(server.store().increment_count(), TASK_COUNT);
}
