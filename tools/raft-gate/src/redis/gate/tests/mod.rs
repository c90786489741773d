//! The gate with a store in memory in place of a cluster.

mod commands;
mod limits;
mod order;
mod pipelines;
mod programs;
mod redis;
mod scripts;
mod users;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_node::client::{Access, Doubt, Failure, Reason, Refused, Unknown};
use raft_node::kv::{Command, Machine, Query, TransactionBuilder};
use raft_node::model::{EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, Term, Time};
use raft_node::wire::{RefusalCode, ReplyBody};

use super::{ClientId, Gate, Now, Settings, UserId, Work};

/// The gate, and the store that answers it at once.
struct Store {
    gate: Gate,
    machine: Machine,
    /// The answers to the numbers that clients have chosen.
    once: BTreeMap<(Bytes, u64), ReplyBody>,
    now: Now,
}

impl Store {
    fn new() -> Store {
        let now = Now { time: Time::from_nanos(1_000_000_000), wall: 1_700_000_000_000 };
        let settings = Settings {
            timeout: Duration::from_secs(3),
            max_value_bytes: Some(1 << 20),
            max_held_bytes: 512 << 20,
            allows_flush: true,
            requires_login: false,
            access: Access::new(),
            port: 6379,
            etcd: None,
        };
        let (gate, machine) = (Gate::new(settings, now.time), Machine::new());
        Store { gate, machine, once: BTreeMap::new(), now }
    }

    fn with_client() -> (Store, ClientId) {
        let mut store = Store::new();
        let client = store.connect();
        (store, client)
    }

    fn connect(&mut self) -> ClientId {
        self.gate.connect("test".to_owned())
    }

    /// Lets time pass, also in the log.
    fn pass(&mut self, time: Duration) {
        self.now.time = self.now.time + time;
        self.now.wall += time.as_millis() as i64;
    }

    /// The same, and the gate gives up what has waited for too long.
    fn wait(&mut self, time: Duration) {
        self.pass(time);
        self.gate.expire(self.now);
    }

    /// Sends bytes as a client does, and returns the replies after all is done.
    fn send(&mut self, client: ClientId, bytes: &[u8]) -> String {
        self.give(client, bytes);
        self.replies(client)
    }

    /// Answers all questions, and returns the replies that a client has got.
    fn replies(&mut self, client: ClientId) -> String {
        while self.step() {}
        self.read(client)
    }

    /// The replies that a client has got so far.
    fn read(&mut self, client: ClientId) -> String {
        self.gate.clients[client.place].caught_up();
        self.output(client)
    }

    /// The same, but the gate doesn't learn that they were written.
    fn output(&mut self, client: ClientId) -> String {
        String::from_utf8_lossy(&self.gate.clients[client.place].output.split()).into_owned()
    }

    /// Sends a command, and returns its reply.
    fn call(&mut self, client: ClientId, words: &[&str]) -> String {
        self.send(client, &encode(words))
    }

    fn give(&mut self, client: ClientId, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            self.gate.receive(client.place, &mut bytes, &mut [0; 1 << 12], self.now).unwrap();
            self.gate.serve(client.place, self.now);
            self.go_on();
        }
    }

    /// Gives a client one turn with these bytes, and runs no program.
    fn turn(&mut self, client: ClientId, mut bytes: &[u8]) {
        self.gate.clients[client.place].input.fill(&mut bytes, &mut [0; 1 << 16]).unwrap();
        self.gate.serve(client.place, self.now);
    }

    /// Answers this question now.
    fn complete(&mut self, work: Work) {
        let answer = self.answer(&work);
        self.gate.answered(work, Ok(answer), self.now);
    }

    /// Answers one question of the gate. Returns whether there was one.
    fn step(&mut self) -> bool {
        self.go_on();
        let Some(work) = self.next_work() else { return false };
        let result = self.permit(&work).map(|()| self.answer(&work));
        self.gate.answered(work, result, self.now);
        self.go_on();
        true
    }

    /// The next question of any user.
    fn next_work(&mut self) -> Option<Work> {
        let users = [vec![UserId::GATE], self.gate.users.waiting(UserId::GATE)].concat();
        users.into_iter().find_map(|user| {
            let work = self.gate.next_change(user, false).or_else(|| self.gate.next_read(user));
            work.inspect(|work| assert_eq!(work.user(), user))
        })
    }

    /// Runs programs, and lets connections go on.
    fn go_on(&mut self) {
        while self.gate.run_program(self.now) || !self.gate.woken.is_empty() {
            while let Some(client) = self.gate.woken.pop() {
                if self.gate.client(client).is_some() {
                    self.gate.serve(client.place, self.now);
                }
            }
        }
    }

    fn answer(&mut self, work: &Work) -> ReplyBody {
        let mut query = Vec::new();
        match work {
            Work::Changes(batch) => return self.transact(&batch.transaction),
            Work::Lookups(batch) => batch.next().encode(&mut query),
            Work::Once(once) => {
                let number = (once.session.clone(), once.number);
                if !self.once.contains_key(&number) {
                    let answer = self.transact(&once.transaction);
                    self.once.insert(number.clone(), answer);
                }
                return self.once[&number].clone();
            }
            Work::Page(page) => Query::Scan(page.scan()).encode(&mut query),
            Work::Logins(logins) => logins.query.encode(&mut query),
        }
        // Nodes show no key whose time has come.
        self.apply(EntryKind::NOOP, &[]);
        let mut answer = BytesMut::new();
        self.machine.query(&query, &mut answer).unwrap();
        ReplyBody::Answer {
            read_index: self.machine.applied().index,
            log_time: self.machine.log_time(),
            heard_ago: Some(Duration::ZERO),
            answer: answer.freeze(),
        }
    }

    fn transact(&mut self, transaction: &TransactionBuilder) -> ReplyBody {
        let mut command = Vec::new();
        let transaction = transaction.transaction().unwrap();
        Command::Transact { session: None, transaction }.encode(&mut command);
        let (at, answer) = self.apply(EntryKind::COMMAND, &command);
        ReplyBody::Done { at, answer }
    }

    fn apply(&mut self, kind: EntryKind, payload: &[u8]) -> (LogId, Bytes) {
        let index = Index(self.machine.applied().index.0 + 1);
        let id = LogId::new(Term(1), index);
        let time = LogTime(self.now.time.as_nanos());
        let mut entry = BytesMut::new();
        EntryHeader { kind, id, time }.encode(payload, &mut entry);
        let mut answer = BytesMut::new();
        self.machine.apply(EntryRef::read(&entry).unwrap(), &mut answer).unwrap();
        (id, answer.freeze())
    }
}

/// A request as clients encode it.
fn encode(words: &[&str]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend(format!("${}\r\n{word}\r\n", word.len()).bytes());
    }
    bytes
}

/// Requests whose words have no spaces, with semicolons between them.
fn requests(text: &str) -> Vec<u8> {
    text.split("; ").flat_map(|words| encode(&words.split(' ').collect::<Vec<_>>())).collect()
}

/// The first words of a command, and many more.
fn with_many<'a>(first: &[&'a str], many: &'a [String]) -> Vec<&'a str> {
    first.iter().copied().chain(many.iter().map(String::as_str)).collect()
}

fn refused(reason: Reason) -> Failure {
    Failure::Refused(Box::new(Refused { reason, tried: Vec::new() }))
}

fn denied(text: &str) -> Failure {
    refused(Reason::Node { code: RefusalCode::Unsupported, text: text.to_owned() })
}

/// The cluster has no memory for more data.
fn full() -> Failure {
    let text = "no memory is left for more data: x; nothing was written".to_owned();
    refused(Reason::Node { code: RefusalCode::DiskFull, text })
}

/// The answer of the cluster was lost.
fn unknown() -> Failure {
    let doubt = Doubt::TimedOut(Duration::from_secs(3));
    Failure::Unknown(Box::new(Unknown { doubt, tried: Vec::new() }))
}
