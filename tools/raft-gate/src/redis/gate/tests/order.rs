//! Several clients send random requests for the same keys at once. Meanwhile the cluster refuses some changes,
//! answers get lost, time passes, and other clients disconnect. Whatever happens, there must be an order in which
//! a store that carries out one request after the other gives each client the replies that it got, and leaves the
//! same keys: the test looks for one.

mod search;

use std::collections::HashSet;
use std::ops::Range;

use self::search::{Client, Model, Search};
use super::redis::Dice;
use super::*;

/// The keys that all clients use. A user with few rights may only use those that begin with `bot`.
const KEYS: &[&str] = &["bot/1", "bot/2", "cat"];

/// How many clients get replies that are checked.
const CLIENTS: usize = 3;

/// The beginnings of replies that say that nothing was done.
const REFUSALS: &[&str] = &["-OOM ", "-LOADING ", "-NOTREADY "];

const OK: &str = "+OK\r\n";

type Words = Vec<String>;

/// How the clients reach the cluster.
#[derive(Clone, Copy)]
struct Setting {
    has_two_gates: bool,
    /// Whether the clients have logged in as bot, who may use few keys.
    has_few_rights: bool,
}

#[test]
fn replies_of_one_gate_are_those_of_one_order() {
    check_order(Setting { has_two_gates: false, has_few_rights: false }, 0..500);
}

#[test]
fn replies_of_two_gates_are_those_of_one_order() {
    check_order(Setting { has_two_gates: true, has_few_rights: false }, 500..1000);
}

#[test]
fn replies_to_a_user_with_few_rights_are_those_of_one_order() {
    check_order(Setting { has_two_gates: false, has_few_rights: true }, 1000..1300);
}

#[test]
fn replies_of_two_gates_to_a_user_with_few_rights_are_those_of_one_order() {
    check_order(Setting { has_two_gates: true, has_few_rights: true }, 1300..1600);
}

/// Checks the replies to the requests that each of these seeds gives.
fn check_order(setting: Setting, seeds: Range<u64>) {
    for seed in seeds {
        let mut dice = Dice(seed);
        let requests = (0..CLIENTS).map(|client| random_requests(&mut dice, client));
        let talks = requests.map(|requests| Talk { requests, replies: String::new() }).collect();
        let mut case = Case { seed, talks };
        let mut network = Network::new(setting, dice, &case.talks);
        network.run();
        for (at, talk) in case.talks.iter_mut().enumerate() {
            talk.replies = network.replies(at);
        }
        if !network.may_refuse() {
            let is_refusal = |line: &str| {
                line.starts_with("-UNKNOWN ") || REFUSALS.iter().any(|it| line.starts_with(it))
            };
            let mut lines = case.talks.iter().flat_map(|talk| talk.replies.lines());
            assert!(!lines.any(is_refusal), "something was refused without a reason");
        }
        case.talks.push(network.read_all());
        let mut search = Search {
            talks: &case.talks,
            has_few_rights: setting.has_few_rights,
            tried: HashSet::new(),
        };
        let clients = vec![Client::default(); case.talks.len()];
        assert!(search.finds_order(&Model::new(), &clients), "no order gives these replies");
    }
}

/// What a client sends, and the replies that it gets.
struct Talk {
    requests: Vec<Words>,
    replies: String,
}

/// What one seed leads to. It is printed if the test fails.
struct Case {
    seed: u64,
    talks: Vec<Talk>,
}

impl Drop for Case {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        println!("seed {}", self.seed);
        for (at, talk) in self.talks.iter().enumerate() {
            let name = if at < CLIENTS { "a client" } else { "at the end, another client" };
            println!("{name} sends");
            talk.requests.iter().for_each(|request| println!("    {}", request.join(" ")));
            println!("  and gets");
            talk.replies.lines().for_each(|line| println!("    {line}"));
        }
    }
}

/// A request whose words have no spaces.
fn words(text: &str) -> Words {
    text.split(' ').map(str::to_owned).collect()
}

/// A random command. It writes the given value, which no other request writes, or a common one.
fn command(dice: &mut Dice, own_value: &str) -> Words {
    let (key, other) = (dice.one(KEYS), dice.one(KEYS));
    let value = if dice.below(3) == 0 { own_value } else { dice.one(&["1", "7"]) };
    words(&match dice.below(30) {
        0 | 1 => format!("GET {key}"),
        2 | 3 => format!("SET {key} {value}"),
        4 | 5 => format!("GETSET {key} {value}"),
        6 | 7 => format!("INCR {key}"),
        8 => format!("DEL {key} {other}"),
        9 => format!("APPEND {key} {value}"),
        10 => format!("EXPIRE {key} 1000000"),
        11 => format!("EXPIRE {key} 1000000 NX"),
        12 => format!("PERSIST {key}"),
        13 => format!("MGET {key} {other}"),
        14 => format!("SET {key} {value} NX"),
        15 => format!("SET {key} {value} XX GET"),
        16 => format!("SET {key} {value} KEEPTTL"),
        17 => format!("RENAME {key} {other}"),
        18 => format!("RENAMENX {key} {other}"),
        19 => format!("MSETNX {key} {value} {other} {value}"),
        20 => format!("GETDEL {key}"),
        21 => format!("STRLEN {key}"),
        22 => format!("EXISTS {key} {other}"),
        23 => format!("DELEX {key} IFEQ {value}"),
        24 => format!("RAFT.TOKEN {key} nobody"),
        25 => format!("GETEX {key} EX 1000000"),
        26 => format!("SETRANGE {key} 1 {value}"),
        27 => format!("RPUSH {key} {value}"),
        28 => format!("LPOP {key}"),
        _ => "PING".to_owned(),
    })
}

/// A script of up to three random commands, for [`Lists`].
fn script(dice: &mut Dice, own_value: &str) -> Words {
    let calls: Vec<_> = (0..=dice.below(3)).map(|_| command(dice, own_value).join(",")).collect();
    words(&format!("EVAL {} 0", calls.join("&")))
}

/// What one client sends: three random commands, scripts or transactions.
fn random_requests(dice: &mut Dice, client: usize) -> Vec<Words> {
    let mut all = Vec::new();
    for at in 0..3 {
        let own_value = format!("{client}{at}");
        match dice.below(12) {
            0..=3 => all.push(command(dice, &own_value)),
            4..=6 => all.push(script(dice, &own_value)),
            7 => all.push(words(dice.one(&["SELECT 0", "SELECT 1", "NONSENSE"]))),
            8 | 9 => all.extend(transaction(dice, &own_value)),
            _ => {
                all.push(words(&format!("WATCH {}", dice.one(KEYS))));
                if dice.below(3) == 0 {
                    all.push(command(dice, &own_value));
                }
                all.extend(transaction(dice, &own_value));
            }
        }
    }
    all
}

/// A transaction of up to two random commands. Some are given up or have a mistake.
fn transaction(dice: &mut Dice, own_value: &str) -> Vec<Words> {
    let mut all = vec![words("MULTI")];
    for _ in 0..dice.below(3) {
        let queued = if dice.below(4) == 0 { script } else { command };
        all.push(queued(dice, own_value));
    }
    match dice.below(8) {
        0 => all.push(words("DISCARD")),
        1 => all.extend([words("NONSENSE"), words("EXEC")]),
        _ => all.push(words("EXEC")),
    }
    all
}

/// A client's connection to one of the gates.
struct Connection {
    gate: usize,
    id: ClientId,
    /// What the client still has to send.
    unsent: Vec<u8>,
}

/// Clients, gates and a cluster, and what is under way between them.
struct Network {
    has_few_rights: bool,
    dice: Dice,
    /// The cluster, with the gate that acts now.
    store: Store,
    /// The number of that gate: 0 or 1.
    gate: usize,
    /// The other gate, if there are two.
    other_gate: Option<Gate>,
    /// The clients whose replies are checked, and after them those that disconnect at some time.
    connections: Vec<Connection>,
    /// What the gates have asked the cluster.
    questions: Vec<(usize, Work)>,
    /// What the cluster has answered, and the gates haven't received yet.
    answers: Vec<(usize, Work, Result<ReplyBody, Failure>)>,
    /// Whether the cluster refuses some questions, and some answers get lost.
    has_faults: bool,
    /// When the first request could be sent.
    started: Time,
}

impl Network {
    /// Connects clients that will send these requests, and up to two that will disconnect.
    fn new(setting: Setting, mut dice: Dice, talks: &[Talk]) -> Network {
        let mut store = if setting.has_few_rights { Store::with_users() } else { Store::new() };
        store.local.scripts = Box::new(Lists);
        let mut network = Network {
            has_few_rights: setting.has_few_rights,
            has_faults: dice.below(3) == 0,
            dice,
            started: store.now.time,
            store,
            gate: 0,
            other_gate: setting.has_two_gates.then(|| Store::new().gate),
            connections: Vec::new(),
            questions: Vec::new(),
            answers: Vec::new(),
        };
        let encode = |words: &Words| encode(&words.iter().map(String::as_str).collect::<Vec<_>>());
        for talk in talks {
            network.connect(talk.requests.iter().flat_map(encode).collect());
        }
        for _ in 0..network.dice.below(3) {
            let script = format!("EVAL GET,{}&SET,bot/other,1 0", network.dice.one(KEYS));
            network.connect(requests(&script).repeat(2));
        }
        network
    }

    /// Adds a client that will send this.
    fn connect(&mut self, unsent: Vec<u8>) -> ClientId {
        let gate = self.connections.len() % self.gates();
        self.turn_to(gate);
        let store = &mut self.store;
        let id = if self.has_few_rights { store.logged_in("bot") } else { store.connect() };
        self.connections.push(Connection { gate, id, unsent });
        id
    }

    /// Lets this gate act next.
    fn turn_to(&mut self, gate: usize) {
        if gate != self.gate {
            let other = self.other_gate.as_mut().expect("there are two gates");
            std::mem::swap(&mut self.store.gate, other);
            self.gate = gate;
        }
    }

    fn gates(&self) -> usize {
        1 + usize::from(self.other_gate.is_some())
    }

    /// Lets everything happen in a random order, until nothing is left to do.
    fn run(&mut self) {
        for _ in 0..200_000 {
            let gate = self.dice.below(self.gates());
            self.turn_to(gate);
            // All clients of a gate act as the same user.
            let user = self.store.gate.clients.iter().next().expect("each gate has clients").1.user;
            match self.dice.below(7) {
                0 => self.send_part(),
                1 => {
                    let work = self.store.gate.next_change(user, |_| 0);
                    self.questions.extend(work.map(|work| (gate, work)));
                }
                2 => {
                    let work = self.store.gate.next_read(user);
                    self.questions.extend(work.map(|work| (gate, work)));
                }
                3 => self.answer_any(),
                4 => {
                    if let Some((gate, work, answer)) = take_any(&mut self.dice, &mut self.answers)
                    {
                        self.turn_to(gate);
                        self.store.gate.answered(work, answer, self.store.now);
                    }
                }
                5 => self.disconnect_any(),
                _ => self.pass_time(),
            }
            let is_busy = self.connections.iter().any(|it| !it.unsent.is_empty())
                || !self.questions.is_empty()
                || !self.answers.is_empty();
            if !is_busy && !self.ask_rest() {
                return;
            }
        }
        panic!("the requests are never done");
    }

    /// Lets some client send a part of what it has.
    fn send_part(&mut self) {
        let at = self.dice.below(self.connections.len());
        let Connection { gate, id, ref mut unsent } = self.connections[at];
        if !unsent.is_empty() {
            let part: Vec<u8> = unsent.drain(..=self.dice.below(unsent.len())).collect();
            self.turn_to(gate);
            self.store.gate.clients[id.place].caught_up();
            self.store.give(id, &part);
        }
    }

    /// Lets the cluster answer some question, or fail to.
    fn answer_any(&mut self) {
        let Some((gate, work)) = take_any(&mut self.dice, &mut self.questions) else { return };
        self.turn_to(gate);
        // No two changes have the same time, so watches notice each new lifetime of a key.
        self.store.pass(Duration::from_millis(1));
        self.store.max_calls = 1 + self.dice.below(4);
        let fault = if self.has_faults { self.dice.below(20) } else { 20 };
        let answer = self.store.permit(&work).and_then(|()| match fault {
            0 | 1 => Err(full()),
            2 => Err(unknown()),
            3 => {
                self.store.answer(&work);
                Err(unknown())
            }
            _ => Ok(self.store.answer(&work)),
        });
        self.answers.push((gate, work, answer));
    }

    /// Now and then, one of the clients disconnects whose replies aren't checked.
    fn disconnect_any(&mut self) {
        let leaving = self.connections.len() - CLIENTS;
        if leaving > 0 && self.dice.below(4) == 0 {
            let at = CLIENTS + self.dice.below(leaving);
            let Connection { gate, id, .. } = self.connections.remove(at);
            self.turn_to(gate);
            self.store.gate.disconnect(id.place);
        }
    }

    /// Now and then, lets so much time pass that some requests may time out.
    fn pass_time(&mut self) {
        if self.dice.below(12) == 0 {
            self.store.wait(Duration::from_millis(self.dice.below(400) as u64));
        }
    }

    /// Asks the cluster something that a gate still wants to know. Returns whether there was anything.
    fn ask_rest(&mut self) -> bool {
        (0..self.gates()).any(|gate| {
            self.turn_to(gate);
            self.store.go_on();
            let work = self.store.next_work();
            let has_work = work.is_some();
            self.questions.extend(work.map(|work| (gate, work)));
            has_work
        })
    }

    /// Whether the clients may have been told that something wasn't done, or that this is unknown.
    fn may_refuse(&self) -> bool {
        self.has_faults || self.store.now.time.since(self.started) >= self.store.gate.timeout()
    }

    /// What a client was sent. Nothing more may be under way for it.
    fn replies(&mut self, at: usize) -> String {
        let Connection { gate, id, .. } = self.connections[at];
        self.turn_to(gate);
        let client = &self.store.gate.clients[id.place];
        assert!(client.is_done(), "{client:?}");
        self.store.output(id)
    }

    /// Lets one more client read all keys.
    fn read_all(&mut self) -> Talk {
        let id = self.connect(Vec::new());
        let mut talk = Talk { requests: Vec::new(), replies: String::new() };
        for database in 0..2 {
            let select = format!("SELECT {database}");
            let reads =
                KEYS.iter().flat_map(|key| [format!("GET {key}"), format!("PERSIST {key}")]);
            for request in std::iter::once(select).chain(reads) {
                talk.replies += &self.store.call(id, &request.split(' ').collect::<Vec<_>>());
                talk.requests.push(words(&request));
            }
        }
        talk
    }
}

/// Takes some item, if there is one.
fn take_any<T>(dice: &mut Dice, items: &mut Vec<T>) -> Option<T> {
    if items.is_empty() { None } else { Some(items.swap_remove(dice.below(items.len()))) }
}
