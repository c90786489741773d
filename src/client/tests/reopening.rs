//! All three clients when their session ends, against a real store whose log time the test moves.

use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::BytesMut;
use raft_model::{EntryHeader, EntryKind, EntryRef, LogId, LogTime, Term};
use raft_state::kv::{Action, Answer, Command, Lifetime, Machine, Operation, TransactionBuilder};
use raft_state::machine::own;
use raft_wire::{ReplyBody, RequestBody};

use super::fake::{FakeNode, Reaction};
use super::parts::{FakeNodeExt, LONG, seen};
use crate::reopening::is_left_out;
use crate::{AsyncClient, Client, Failure, Options, Pipeline, Ticket};

const NAME: &[u8] = b"session";
const COUNTER: &[u8] = b"counter";
const INCREMENT: Operation<'static> = Operation::Increment { key: COUNTER, by: 1 };
const HOLD: Operation<'static> =
    Operation::PutFor { key: b"held", value: b"", lifetime: Lifetime::Session };

struct Store {
    machine: Machine,
    time: LogTime,
    /// Loses the next answer, and lets the session expire before the retry.
    loses_answer: bool,
}

impl Store {
    fn expire(&mut self) {
        self.time = self.time + 2 * self.machine.settings().session_timeout;
    }

    fn count(&self) -> u64 {
        self.machine.get(COUNTER).map_or(0, |item| item.version)
    }

    fn apply(&mut self, command: &[u8]) -> BytesMut {
        let id = LogId::new(Term(1), self.machine.applied().index.next());
        let mut entry = BytesMut::new();
        EntryHeader { kind: EntryKind::COMMAND, id, time: self.time }.encode(command, &mut entry);
        let mut answer = BytesMut::new();
        self.machine.apply(EntryRef::read(&entry).unwrap(), &mut answer).unwrap();
        answer
    }

    /// Applies the command of a program's own machine as an increment.
    fn apply_own(&mut self, after_name: &[u8]) -> BytesMut {
        let (session, own_command) = own::split_command(after_name).unwrap();
        assert_eq!(own_command, b"command");
        let mut command = Vec::new();
        Command::Change { session, operation: INCREMENT }.encode(&mut command);
        let answer = self.apply(&command);
        let is_refused = matches!(Answer::decode(&answer), Ok(Answer::Refused(_)));
        if is_refused { answer } else { BytesMut::from(&[own::OWN][..]) }
    }

    fn react(&mut self, request: &RequestBody) -> Reaction {
        self.time.0 += 1;
        let RequestBody::Write(command) = request else {
            return seen(self.time.0, &Answer::Session(self.machine.session(NAME)));
        };
        let answer = match own::split_name(command).unwrap() {
            (Some(_), after_name) => self.apply_own(after_name),
            (None, _) => self.apply(command),
        };
        if take(&mut self.loses_answer) {
            self.expire();
            return Reaction::Cut;
        }
        Reaction::Reply(ReplyBody::Done { at: self.machine.applied(), answer: answer.freeze() })
    }
}

struct Server {
    node: FakeNode,
    store: Arc<Mutex<Store>>,
}

impl Server {
    fn start() -> Server {
        let store = Store { machine: Machine::new(), time: LogTime(1), loses_answer: false };
        let store = Arc::new(Mutex::new(store));
        let served = Arc::clone(&store);
        let node = FakeNode::start(move |request| served.lock().unwrap().react(&request.body));
        Server { node, store }
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap()
    }
}

enum Change {
    Increment,
    Hold,
    Propose,
}

/// A client with an open session.
type Writer = Box<dyn FnMut(Change) -> Result<(), Failure>>;

fn blocking(options: Options) -> Writer {
    let mut client = Client::new(options);
    client.open_session(NAME).unwrap();
    Box::new(move |change| match change {
        Change::Increment => client.increment(COUNTER, 1).map(drop),
        Change::Hold => client.put_for(b"held", b"", Lifetime::Session).map(drop),
        Change::Propose => client.propose_bytes("own", b"command").map(drop),
    })
}

fn pipelined(options: Options) -> Writer {
    let mut pipeline = Pipeline::open(options, NAME).unwrap();
    Box::new(move |change| {
        let submitted = match change {
            Change::Increment => pipeline.submit(&INCREMENT),
            Change::Hold => pipeline.submit(&HOLD),
            Change::Propose => pipeline.propose_bytes("own", b"command"),
        };
        let (ticket, outcome) = pipeline.receive_encoded().unwrap().remove(0);
        assert_eq!(Some(ticket), submitted);
        outcome.map(drop)
    })
}

fn asynchronous(options: Options) -> Writer {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = runtime.block_on(async { AsyncClient::new(options) });
    runtime.block_on(client.open_session(NAME)).unwrap();
    Box::new(move |change| match change {
        Change::Increment => runtime.block_on(client.increment(COUNTER, 1)).map(drop),
        Change::Hold => runtime.block_on(client.put_for(b"held", b"", Lifetime::Session)).map(drop),
        Change::Propose => runtime.block_on(client.propose_bytes("own", b"command")).map(drop),
    })
}

fn with_each_client(test: impl Fn(&Server, Writer)) {
    for open in [blocking, pipelined, asynchronous] {
        let server = Server::start();
        test(&server, open(server.node.options(LONG)));
    }
}

#[test]
fn a_change_after_the_expiry_takes_effect_once() {
    with_each_client(|server, mut write| {
        for count in 1..=3 {
            server.store().expire();
            write(Change::Increment).unwrap();
            assert_eq!(server.store().count(), count);
        }
    });
}

#[test]
fn a_change_that_may_have_taken_effect_is_not_sent_in_the_successor() {
    with_each_client(|server, mut write| {
        server.store().loses_answer = true;
        assert!(matches!(write(Change::Increment), Err(Failure::Unknown(_))));
        write(Change::Increment).unwrap();
        assert_eq!(server.store().count(), 2);
    });
}

#[test]
fn a_session_that_had_a_key_ends_for_good() {
    with_each_client(|server, mut write| {
        server.store().expire();
        write(Change::Hold).unwrap();
        server.store().expire();
        for change in [Change::Increment, Change::Hold, Change::Increment] {
            assert!(is_left_out(&write(change).unwrap_err()));
        }
    });
}

#[test]
fn the_end_is_reported_once_if_a_machine_may_have_acted_on_it() {
    with_each_client(|server, mut write| {
        for count in 1..=3 {
            write(Change::Propose).unwrap();
            server.store().expire();
            assert!(is_left_out(&write(Change::Propose).unwrap_err()));
            assert_eq!(server.store().count(), count);
        }
    });
}

#[test]
fn a_session_that_another_client_has_closed_or_replaced_ends_for_good() {
    for is_closed in [true, false] {
        with_each_client(|server, mut write| {
            let mut other = server.node.client(LONG);
            match is_closed {
                true => assert!(other.end_session(NAME).unwrap()),
                false => other.open_session(NAME).unwrap(),
            }
            assert!(is_left_out(&write(Change::Increment).unwrap_err()));
            server.store().expire();
            assert!(is_left_out(&write(Change::Increment).unwrap_err()));
        });
    }
}

#[test]
fn a_program_that_relies_on_its_session_learns_of_the_end() {
    let server = Server::start();
    let mut client = server.node.client(LONG);
    let reliances: [fn(&mut Client); 4] = [
        |client| assert!(client.ensure_session(NAME, Some(LONG)).unwrap()),
        |client| client.open_session_for(NAME, Some(LONG)).unwrap(),
        |client| client.keep_session().unwrap(),
        |client| {
            let mut inner = TransactionBuilder::default();
            inner.then_do(&Action::Change(HOLD));
            let mut outer = TransactionBuilder::default();
            outer.then_do(&Action::Nested(inner.transaction().unwrap()));
            client.transact(&outer.transaction().unwrap()).unwrap();
        },
    ];
    for rely in reliances {
        client.open_session(NAME).unwrap();
        rely(&mut client);
        server.store().expire();
        assert!(is_left_out(&client.increment(COUNTER, 1).unwrap_err()));
    }
    client.open_session(NAME).unwrap();
    server.store().expire();
    client.increment(COUNTER, 1).unwrap();
    client.keep_session().unwrap();
}

#[test]
fn the_end_of_another_session_does_not_keep_the_own_from_being_reopened() {
    let server = Server::start();
    let mut client = server.node.client(LONG);
    client.open_session(NAME).unwrap();
    let mut put = TransactionBuilder::default();
    put.then_do(&Action::PutWithSession { key: b"key", value: b"", session: b"ended" });
    assert!(is_left_out(&client.transact(&put.transaction().unwrap()).unwrap_err()));
    server.store().expire();
    client.increment(COUNTER, 1).unwrap();
}

#[test]
fn the_pipeline_of_an_import_is_not_reopened() {
    let server = Server::start();
    let mut pipeline = Pipeline::open(server.node.options(LONG), NAME).unwrap().without_reopening();
    server.store().expire();
    pipeline.submit(&INCREMENT).unwrap();
    let (_, outcome) = pipeline.receive().unwrap().unwrap();
    assert!(is_left_out(&outcome.unwrap_err()));
}

#[test]
fn a_full_pipeline_keeps_its_tickets_in_the_successor() {
    let server = Server::start();
    let mut pipeline = Pipeline::open(server.node.options(LONG), NAME).unwrap();
    for _ in 0..2 {
        server.store().expire();
        let tickets: Vec<Ticket> = std::iter::from_fn(|| pipeline.submit(&INCREMENT)).collect();
        for expected in tickets {
            let (ticket, outcome) = pipeline.receive().unwrap().unwrap();
            outcome.unwrap();
            assert_eq!(ticket, expected);
        }
    }
    assert_eq!(server.store().count(), 2 * raft_state::kv::SESSION_WINDOW);
}

#[tokio::test]
async fn concurrent_tasks_share_one_successor() {
    const TASKS: u64 = 50;
    let server = Server::start();
    let client = AsyncClient::new(server.node.options(LONG));
    client.open_session(NAME).await.unwrap();
    server.store().expire();
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..TASKS {
        let client = client.clone();
        tasks.spawn(async move { client.increment(COUNTER, 1).await.unwrap() });
    }
    tasks.join_all().await;
    assert_eq!(server.store().count(), TASKS);
}
