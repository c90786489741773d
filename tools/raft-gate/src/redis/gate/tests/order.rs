//! A randomized test that the gate's replies are serializable.
//!
//! Several clients concurrently send random requests for the same keys. Meanwhile the cluster
//! rejects some writes, responses get lost, time passes, and other clients disconnect. The test
//! then searches for a serial order of the requests in which a reference model gives each client
//! the replies that it received, and ends up with the same keys.

mod search;

use std::collections::HashSet;
use std::ops::Range;

use self::search::{ModelClient, OrderSearch, ReferenceModel};
use super::differential::TestRng;
use super::*;

/// The keys that all clients use. The restricted user may only use those that start with `bot`.
const KEYS: &[&str] = &["bot/1", "bot/2", "cat"];

/// The number of clients whose replies are checked.
const CHECKED_CLIENT_COUNT: usize = 3;

/// The prefixes of replies that mean that the command had no effect.
const REJECTION_PREFIXES: &[&str] = &["-OOM ", "-LOADING ", "-NOTREADY "];

const OK: &str = "+OK\r\n";

type Argv = Vec<String>;

/// How the clients reach the cluster.
#[derive(Clone, Copy)]
struct TestConfig {
    has_two_gates: bool,
    /// Whether the clients log in as `bot`, who may access only some keys.
    is_restricted: bool,
}

#[test]
fn one_gate_is_serializable() {
    check_serializable(TestConfig { has_two_gates: false, is_restricted: false }, 0..500);
}

#[test]
fn two_gates_are_serializable() {
    check_serializable(TestConfig { has_two_gates: true, is_restricted: false }, 500..1000);
}

#[test]
fn one_gate_is_serializable_for_restricted_user() {
    check_serializable(TestConfig { has_two_gates: false, is_restricted: true }, 1000..1300);
}

#[test]
fn two_gates_are_serializable_for_restricted_user() {
    check_serializable(TestConfig { has_two_gates: true, is_restricted: true }, 1300..1600);
}

/// Runs and checks one random workload per seed.
fn check_serializable(config: TestConfig, seeds: Range<u64>) {
    for seed in seeds {
        let mut rng = TestRng(seed);
        let requests = (0..CHECKED_CLIENT_COUNT).map(|client| random_requests(&mut rng, client));
        let transcripts =
            requests.map(|requests| Transcript { requests, replies: String::new() }).collect();
        let mut case = TestCase { seed, transcripts };
        let mut network = Network::new(config, rng, &case.transcripts);
        network.run();
        for (index, transcript) in case.transcripts.iter_mut().enumerate() {
            transcript.replies = network.take_replies(index);
        }
        if !network.may_have_failures() {
            let is_failure = |line: &str| {
                line.starts_with("-UNKNOWN ")
                    || REJECTION_PREFIXES.iter().any(|prefix| line.starts_with(prefix))
            };
            let mut lines =
                case.transcripts.iter().flat_map(|transcript| transcript.replies.lines());
            assert!(!lines.any(is_failure), "a request failed without a fault or timeout");
        }
        case.transcripts.push(network.read_all_keys());
        let mut search = OrderSearch {
            transcripts: &case.transcripts,
            is_restricted: config.is_restricted,
            visited: HashSet::new(),
        };
        let clients = vec![ModelClient::default(); case.transcripts.len()];
        assert!(
            search.has_valid_order(&ReferenceModel::new(), &clients),
            "no serial order explains these replies"
        );
    }
}

/// What a client sends, and the replies that it gets.
struct Transcript {
    requests: Vec<Argv>,
    replies: String,
}

/// The transcripts of one seed, which are printed if the test fails.
struct TestCase {
    seed: u64,
    transcripts: Vec<Transcript>,
}

impl Drop for TestCase {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        println!("seed {}", self.seed);
        for (index, transcript) in self.transcripts.iter().enumerate() {
            let name = if index < CHECKED_CLIENT_COUNT {
                "a client"
            } else {
                "at the end, another client"
            };
            println!("{name} sends");
            transcript.requests.iter().for_each(|request| println!("    {}", request.join(" ")));
            println!("  and gets");
            transcript.replies.lines().for_each(|line| println!("    {line}"));
        }
    }
}

fn split_args(text: &str) -> Argv {
    text.split(' ').map(str::to_owned).collect()
}

/// A random command. A write uses either `unique_value`, which no other request writes, or a common
/// value.
fn random_command(rng: &mut TestRng, unique_value: &str) -> Argv {
    let (key, other_key) = (rng.choose(KEYS), rng.choose(KEYS));
    let value = if rng.below(3) == 0 { unique_value } else { rng.choose(&["1", "7"]) };
    split_args(&match rng.below(30) {
        0 | 1 => format!("GET {key}"),
        2 | 3 => format!("SET {key} {value}"),
        4 | 5 => format!("GETSET {key} {value}"),
        6 | 7 => format!("INCR {key}"),
        8 => format!("DEL {key} {other_key}"),
        9 => format!("APPEND {key} {value}"),
        10 => format!("EXPIRE {key} 1000000"),
        11 => format!("EXPIRE {key} 1000000 NX"),
        12 => format!("PERSIST {key}"),
        13 => format!("MGET {key} {other_key}"),
        14 => format!("SET {key} {value} NX"),
        15 => format!("SET {key} {value} XX GET"),
        16 => format!("SET {key} {value} KEEPTTL"),
        17 => format!("RENAME {key} {other_key}"),
        18 => format!("RENAMENX {key} {other_key}"),
        19 => format!("MSETNX {key} {value} {other_key} {value}"),
        20 => format!("GETDEL {key}"),
        21 => format!("STRLEN {key}"),
        22 => format!("EXISTS {key} {other_key}"),
        23 => format!("DELEX {key} IFEQ {value}"),
        24 => format!("RAFT.TOKEN {key} nobody"),
        25 => format!("GETEX {key} EX 1000000"),
        26 => format!("SETRANGE {key} 1 {value}"),
        27 => format!("RPUSH {key} {value}"),
        28 => format!("LPOP {key}"),
        _ => "PING".to_owned(),
    })
}

/// A script of up to three random commands, for [`FakeScriptEngine`].
fn random_script(rng: &mut TestRng, unique_value: &str) -> Argv {
    let calls: Vec<_> =
        (0..=rng.below(3)).map(|_| random_command(rng, unique_value).join(",")).collect();
    split_args(&format!("EVAL {} 0", calls.join("&")))
}

/// What one client sends: three random commands, scripts or transactions.
fn random_requests(rng: &mut TestRng, client_index: usize) -> Vec<Argv> {
    let mut pipeline = Vec::new();
    for index in 0..3 {
        let unique_value = format!("{client_index}{index}");
        match rng.below(12) {
            0..=3 => pipeline.push(random_command(rng, &unique_value)),
            4..=6 => pipeline.push(random_script(rng, &unique_value)),
            7 => pipeline.push(split_args(rng.choose(&["SELECT 0", "SELECT 1", "NONSENSE"]))),
            8 | 9 => pipeline.extend(random_transaction(rng, &unique_value)),
            _ => {
                pipeline.push(split_args(&format!("WATCH {}", rng.choose(KEYS))));
                if rng.below(3) == 0 {
                    pipeline.push(random_command(rng, &unique_value));
                }
                pipeline.extend(random_transaction(rng, &unique_value));
            }
        }
    }
    pipeline
}

/// A transaction of up to two random commands. Some transactions are discarded or contain an
/// invalid command.
fn random_transaction(rng: &mut TestRng, unique_value: &str) -> Vec<Argv> {
    let mut pipeline = vec![split_args("MULTI")];
    for _ in 0..rng.below(3) {
        let generate = if rng.below(4) == 0 { random_script } else { random_command };
        pipeline.push(generate(rng, unique_value));
    }
    match rng.below(8) {
        0 => pipeline.push(split_args("DISCARD")),
        1 => pipeline.extend([split_args("NONSENSE"), split_args("EXEC")]),
        _ => pipeline.push(split_args("EXEC")),
    }
    pipeline
}

/// A client's connection to one of the gates.
struct Connection {
    gate: usize,
    id: ClientId,
    /// What the client still has to send.
    unsent: Vec<u8>,
}

/// Clients, gates and a cluster, and the messages in flight between them.
struct Network {
    is_restricted: bool,
    rng: TestRng,
    /// The cluster, with the active gate.
    harness: Harness,
    /// The index of the active gate: 0 or 1.
    active_gate: usize,
    /// The other gate, if there are two.
    other_gate: Option<Gate>,
    /// The clients whose replies are checked, and after them those that disconnect at some time.
    connections: Vec<Connection>,
    /// The requests that the gates have sent to the cluster, each with its gate's index.
    pending_work: Vec<(usize, WorkItem)>,
    /// The responses that the gates haven't received yet.
    pending_responses: Vec<(usize, WorkItem, Result<ReplyBody, ClientError>)>,
    /// Whether the cluster rejects some requests, and some responses get lost.
    has_faults: bool,
    /// When the first request could be sent.
    started_at: Time,
}

impl Network {
    /// Connects clients that will send these requests, and up to two that will disconnect.
    fn new(config: TestConfig, mut rng: TestRng, transcripts: &[Transcript]) -> Network {
        let mut harness = if config.is_restricted { Harness::with_users() } else { Harness::new() };
        harness.node.script_engine = Box::new(FakeScriptEngine);
        let mut network = Network {
            is_restricted: config.is_restricted,
            has_faults: rng.below(3) == 0,
            rng,
            started_at: harness.now.time,
            harness,
            active_gate: 0,
            other_gate: config.has_two_gates.then(|| Harness::new().gate),
            connections: Vec::new(),
            pending_work: Vec::new(),
            pending_responses: Vec::new(),
        };
        let encode =
            |args: &Argv| encode_request(&args.iter().map(String::as_str).collect::<Vec<_>>());
        for transcript in transcripts {
            network.connect(transcript.requests.iter().flat_map(encode).collect());
        }
        for _ in 0..network.rng.below(3) {
            let script = format!("EVAL GET,{}&SET,bot/other,1 0", network.rng.choose(KEYS));
            network.connect(encode_pipeline(&script).repeat(2));
        }
        network
    }

    /// Adds a client that will send the bytes in `unsent`.
    fn connect(&mut self, unsent: Vec<u8>) -> ClientId {
        let gate = self.connections.len() % self.gate_count();
        self.activate_gate(gate);
        let harness = &mut self.harness;
        let id = if self.is_restricted { harness.connect_as("bot") } else { harness.connect() };
        self.connections.push(Connection { gate, id, unsent });
        id
    }

    /// Swaps the given gate into the harness.
    fn activate_gate(&mut self, gate: usize) {
        if gate != self.active_gate {
            let other = self.other_gate.as_mut().expect("there are two gates");
            std::mem::swap(&mut self.harness.gate, other);
            self.active_gate = gate;
        }
    }

    fn gate_count(&self) -> usize {
        1 + usize::from(self.other_gate.is_some())
    }

    /// Runs events in random order, until nothing is left to do.
    fn run(&mut self) {
        for _ in 0..200_000 {
            let gate = self.rng.below(self.gate_count());
            self.activate_gate(gate);
            // All clients of a gate act as the same user.
            let user =
                self.harness.gate.clients.iter().next().expect("each gate has clients").1.user;
            match self.rng.below(7) {
                0 => self.send_random_chunk(),
                1 => {
                    let work = self.harness.gate.poll_write(user, |_| Some(0));
                    self.pending_work.extend(work.map(|work| (gate, work)));
                }
                2 => {
                    let work = self.harness.gate.poll_read(user);
                    self.pending_work.extend(work.map(|work| (gate, work)));
                }
                3 => self.execute_random_work(),
                4 => {
                    if let Some((gate, work, response)) =
                        take_random(&mut self.rng, &mut self.pending_responses)
                    {
                        self.activate_gate(gate);
                        self.harness.gate.handle_response(work, response, self.harness.now);
                    }
                }
                5 => self.maybe_disconnect(),
                _ => self.maybe_advance_time(),
            }
            let is_busy = self.connections.iter().any(|connection| !connection.unsent.is_empty())
                || !self.pending_work.is_empty()
                || !self.pending_responses.is_empty();
            if !is_busy && !self.poll_remaining_work() {
                return;
            }
        }
        panic!("the requests never completed");
    }

    /// Makes a random client send a random prefix of its remaining bytes.
    fn send_random_chunk(&mut self) {
        let index = self.rng.below(self.connections.len());
        let Connection { gate, id, ref mut unsent } = self.connections[index];
        if !unsent.is_empty() {
            let chunk: Vec<u8> = unsent.drain(..=self.rng.below(unsent.len())).collect();
            self.activate_gate(gate);
            self.harness.gate.clients[id.slot].on_caught_up();
            self.harness.feed(id, &chunk);
        }
    }

    /// Makes the cluster execute a random pending request, or injects a fault.
    fn execute_random_work(&mut self) {
        let Some((gate, work)) = take_random(&mut self.rng, &mut self.pending_work) else { return };
        self.activate_gate(gate);
        // No two writes have the same timestamp, so `WATCH` detects every TTL update.
        self.harness.advance_clock(Duration::from_millis(1));
        self.harness.max_calls_per_batch = 1 + self.rng.below(4);
        // 0 and 1 reject the request, 2 loses it, and 3 loses its response. Other values inject no
        // fault.
        let fault = if self.has_faults { self.rng.below(20) } else { 20 };
        let response = self.harness.authorize(&work).and_then(|()| match fault {
            0 | 1 => Err(memory_full_error()),
            2 => Err(unknown_outcome_error()),
            3 => {
                self.harness.execute(&work);
                Err(unknown_outcome_error())
            }
            _ => Ok(self.harness.execute(&work)),
        });
        self.pending_responses.push((gate, work, response));
    }

    /// Occasionally disconnects one of the unchecked clients.
    fn maybe_disconnect(&mut self) {
        let unchecked_count = self.connections.len() - CHECKED_CLIENT_COUNT;
        if unchecked_count > 0 && self.rng.below(4) == 0 {
            let index = CHECKED_CLIENT_COUNT + self.rng.below(unchecked_count);
            let Connection { gate, id, .. } = self.connections.remove(index);
            self.activate_gate(gate);
            self.harness.gate.disconnect(id.slot);
        }
    }

    /// Occasionally advances time far enough that some requests may time out.
    fn maybe_advance_time(&mut self) {
        if self.rng.below(12) == 0 {
            self.harness.advance_time(Duration::from_millis(self.rng.below(400) as u64));
        }
    }

    /// Sends one work item that a gate still has queued. Returns whether there was one.
    fn poll_remaining_work(&mut self) -> bool {
        (0..self.gate_count()).any(|gate| {
            self.activate_gate(gate);
            // This ends the wait for a commit group.
            self.harness.advance_time(Duration::from_millis(2));
            self.harness.serve_woken();
            let work = self.harness.next_work();
            let has_work = work.is_some();
            self.pending_work.extend(work.map(|work| (gate, work)));
            has_work
        })
    }

    /// Whether clients may legitimately have received a rejection or an unknown outcome.
    fn may_have_failures(&self) -> bool {
        self.has_faults
            || self.harness.now.time.since(self.started_at) >= self.harness.gate.timeout()
    }

    /// Takes the replies that a client has received. It must have nothing in progress.
    fn take_replies(&mut self, index: usize) -> String {
        let Connection { gate, id, .. } = self.connections[index];
        self.activate_gate(gate);
        let client = &self.harness.gate.clients[id.slot];
        assert!(client.is_drained(), "{client:?}");
        self.harness.take_output(id)
    }

    /// Connects one more client, which reads all keys.
    fn read_all_keys(&mut self) -> Transcript {
        let id = self.connect(Vec::new());
        let mut transcript = Transcript { requests: Vec::new(), replies: String::new() };
        for database in 0..2 {
            let select = format!("SELECT {database}");
            let reads =
                KEYS.iter().flat_map(|key| [format!("GET {key}"), format!("PERSIST {key}")]);
            for request in std::iter::once(select).chain(reads) {
                transcript.replies +=
                    &self.harness.call(id, &request.split(' ').collect::<Vec<_>>());
                transcript.requests.push(split_args(&request));
            }
        }
        transcript
    }
}

fn take_random<T>(rng: &mut TestRng, items: &mut Vec<T>) -> Option<T> {
    if items.is_empty() { None } else { Some(items.swap_remove(rng.below(items.len()))) }
}
