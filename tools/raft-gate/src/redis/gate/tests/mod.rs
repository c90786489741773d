//! The gate with a store in memory in place of a cluster.

mod commands;
mod limits;
mod operators;
mod order;
mod pipelines;
mod redis;
mod scripts;
mod tracking;
mod transactions;
mod users;
mod waiting;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_client::{Access, Doubt, Failure, Reason, Refused, Unknown};
use raft_commands::lua::Interpreter;
use raft_commands::redis::{Halt, Invocation, Local, Reply, Scripts};
use raft_model::{EntryKind, LogTime, Time};
use raft_state::kv::{Command, TransactionBuilder};
use raft_wire::{RefusalCode, ReplyBody};

use super::{Batch, ClientId, Gate, Kind, Now, Settings, UserId, Work};

/// Stands in for Lua where thousands of scripts run. A script is commands with `&` between them and commas
/// between their words, and returns their replies.
struct Lists;

impl Scripts for Lists {
    fn run(
        &mut self,
        script: &Invocation<'_>,
        call: &mut dyn FnMut(&[Bytes]) -> Result<Reply, Halt>,
    ) -> Result<Reply, Halt> {
        let replies = script.text.split(|byte| *byte == b'&').map(|command| {
            call(&Vec::from_iter(command.split(|byte| *byte == b',').map(Bytes::copy_from_slice)))
        });
        replies.collect::<Result<_, _>>().map(Reply::Array)
    }
}

/// The gate, and the store that answers it at once.
struct Store {
    gate: Gate,
    local: Local,
    /// How many calls of a batch are executed at most.
    max_calls: usize,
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
            sentinel: Default::default(),
            etcd: None,
        };
        let gate = Gate { next_client: 1, ..Gate::new(settings, now) };
        let mut local = Local::new(Box::new(Interpreter::new()));
        local.log_time = LogTime(now.time.as_nanos());
        Store { gate, local, max_calls: usize::MAX, once: BTreeMap::new(), now }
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
        self.local.pass(time);
        self.now.time = self.now.time + time;
        self.now.wall += time.as_millis() as i64;
    }

    /// Lets time pass, and then lets the gate handle its timeouts and timers.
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

    /// Like `read`, but the gate doesn't learn that the replies were written, so the pipeline goes on.
    fn output(&mut self, client: ClientId) -> String {
        String::from_utf8_lossy(&self.gate.clients[client.place].output.split()).into_owned()
    }

    /// Sends a command, and returns its reply.
    fn call(&mut self, client: ClientId, words: &[&str]) -> String {
        self.send(client, &encode(words))
    }

    /// Delivers bytes from a client and begins its requests. The store answers nothing yet.
    fn give(&mut self, client: ClientId, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            self.gate.receive(client.place, &mut bytes, &mut [0; 1 << 12], self.now).unwrap();
            self.gate.serve(client.place, self.now);
            self.go_on();
        }
    }

    /// Gives a client one turn with these bytes.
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
            let work = self.gate.next_change(user, |_| 0).or_else(|| self.gate.next_read(user));
            work.inspect(|work| assert_eq!(work.user(), user))
        })
    }

    /// Gives a turn to each client that the gate has woken.
    fn go_on(&mut self) {
        while let Some(client) = self.gate.woken.pop() {
            if self.gate.client(client).is_some() {
                self.gate.serve(client.place, self.now);
            }
        }
    }

    /// Carries out a piece of work in the store, and returns what a node would answer.
    fn answer(&mut self, work: &Work) -> ReplyBody {
        let permissions = self.local.machine.permissions();
        let user = self.gate.users.get_mut(work.user()).filter(|_| permissions.is_enabled());
        self.local.environment.roles = user.and_then(|user| permissions.roles_of(&user.name));
        let answer = match work {
            Work::Batch(batch @ Batch { once: Some(number), .. }) => {
                if !self.once.contains_key(number) {
                    let answer = self.commit(batch);
                    self.once.insert(number.clone(), answer);
                }
                return self.once[number].clone();
            }
            Work::Batch(batch @ Batch { kind: Kind::Direct | Kind::Executed, .. }) => {
                return self.commit(batch);
            }
            Work::Batch(batch) => self.local.read(&self.first_calls(batch)),
            Work::Logins(logins) => {
                let mut query = Vec::new();
                let mut answer = BytesMut::new();
                logins.query.encode(&mut query);
                self.local.machine.query(&query, &mut answer).unwrap();
                answer.freeze()
            }
        };
        let read_index = self.local.machine.applied().index;
        let log_time = self.local.log_time;
        ReplyBody::Answer { read_index, log_time, heard_ago: Some(Duration::ZERO), answer }
    }

    fn first_calls(&self, batch: &Batch) -> raft_commands::redis::Batch {
        let mut first = batch.calls.clone();
        first.calls.truncate(self.max_calls);
        first
    }

    fn commit(&mut self, batch: &Batch) -> ReplyBody {
        if batch.kind == Kind::Direct {
            return self.transact(&batch.transaction);
        }
        let (at, answer) = self.local.execute(None, &self.first_calls(batch));
        ReplyBody::Done { at, answer }
    }

    fn transact(&mut self, transaction: &TransactionBuilder) -> ReplyBody {
        let mut command = Vec::new();
        let transaction = transaction.transaction().unwrap();
        Command::Transact { session: None, transaction }.encode(&mut command);
        let (at, answer) = self.local.apply(EntryKind::COMMAND, &command);
        ReplyBody::Done { at, answer }
    }

    /// Answers all questions, and returns their kinds.
    fn kinds(&mut self) -> Vec<Kind> {
        let mut kinds = Vec::new();
        while let Some(Work::Batch(batch)) = self.next_work() {
            kinds.push(batch.kind);
            self.complete(Work::Batch(batch));
            self.go_on();
        }
        kinds
    }
}

/// Sends each of these requests, and compares the replies, in which spaces stand for the ends of lines.
#[track_caller]
fn check(store: &mut Store, client: ClientId, cases: &[(&str, &str)]) {
    for (command, expected) in cases {
        let found = store.send(client, &requests(command)).trim_end().replace("\r\n", " ");
        assert_eq!(found, *expected, "{command}");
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
