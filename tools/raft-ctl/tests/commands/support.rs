//! A cluster of one node in this process, with the real store, and functions that run the program
//! against it.

use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_client::tls::{Credentials, Stream};
use raft_commands::redis::typed_scan::TypedScan;
use raft_model::{
    ClusterId, Configuration, EntryHeader, EntryKind, EntryRef, Incarnation, Index, LogId, LogTime,
    MAX_CHUNK_BYTES, Member, MemberInfo, MemberRole, NodeId, SnapshotId, Term,
};
use raft_state::kv::{
    Applied, Event, Inspection, InspectionPosition, Machine, PermissionChange, check_command,
};
use raft_test_cluster::fake;
use raft_wire::RefusalCode::Unsupported;
use raft_wire::{
    Consistency, HelloRefusal, KeptSnapshot, MEMORY_FULL, NodeQuestion, OTHER_MACHINE,
    PERMISSION_DENIED, RefusalCode, ReplyBody, Request, RequestBody, StatusReply, StatusRole,
};
mod process;
use fake::{FakeNode, Reaction};
pub(crate) use process::*;
use raft_test_support::wait;
pub(crate) use wait::wait_until;

/// How a node misbehaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mood {
    Good,
    /// Refuses every connection.
    Unwelcoming(HelloRefusal),
    /// Refuses every request except for its status.
    Refusing(RefusalCode),
    /// Closes the connection at every change.
    Cutting,
    /// Answers this many requests, then closes every connection.
    Dying(u64),
    /// Answers this many requests, then has no space for changes.
    Filling(u64),
    /// Waits for others to form a cluster.
    Forming,
    /// Has no memory for more data.
    WithoutMemory,
    /// Refuses every request except for its status, because the user isn't an admin.
    Forbidding,
    /// Refuses every request except for its status, because it isn't a key-value store.
    OtherMachine,
    /// Knows no leader.
    Leaderless,
    /// Knows no leader, and takes 100 ms for each answer, as over a slow network.
    SlowlyLeaderless,
    /// Follows node 9.
    Following,
    /// Answers requests for its status and nothing else.
    Silent,
}

/// How a node sends the bytes of its snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Giving {
    Whole,
    /// Closes the connection once when this byte is requested.
    CutAt(u64),
    /// Closes the connection whenever this byte or a later one is requested.
    DeadFrom(u64),
    /// Doesn't answer when this byte or a later one is requested.
    SilentFrom(u64),
    /// Has deleted the snapshot when this byte is requested.
    GoneFrom(u64),
    /// Lists the snapshot only from the second request on.
    Late,
    /// Sends a different byte in place of this one.
    WrongAt(u64),
    /// Sends more bytes than the snapshot has.
    TooMuch,
}

type Handler = Box<dyn FnMut(&Request) -> Reaction + Send>;

/// A cluster of one node.
pub(crate) struct FakeCluster {
    pub(crate) port: u16,
    node: FakeNode,
}

struct State {
    id: u16,
    mood: Mood,
    others: Vec<MemberInfo>,
    /// The snapshots of the node, the newest first.
    kept: Vec<KeptSnapshot>,
    /// The bytes of each snapshot.
    files: Vec<Bytes>,
    giving: Giving,
    /// The address, known once the node listens.
    port: Arc<OnceLock<u16>>,
    machine: Machine,
    index: u64,
    /// The changes by the entries. Those of the first entry are no longer remembered.
    events: Vec<u8>,
    /// What the node was told to log.
    levels: String,
}

impl FakeCluster {
    pub(crate) fn start(mood: Mood) -> FakeCluster {
        FakeCluster::keeping(1, mood, Vec::new())
    }

    /// A node that sends the snapshots that it keeps.
    pub(crate) fn giving(
        id: u16,
        mood: Mood,
        files: &[(KeptSnapshot, Bytes)],
        giving: Giving,
    ) -> FakeCluster {
        let (kept, files) = files.iter().cloned().unzip();
        FakeCluster::at(0, State { kept, files, giving, ..State::new(id, mood) })
    }

    /// A new node on this port, which waits until a cluster adds it.
    pub(crate) fn joining(port: u16, id: u16) -> FakeCluster {
        FakeCluster::at(port, State::new(id, Mood::Forming))
    }

    /// The node with this number, which keeps these snapshots, the newest first.
    pub(crate) fn keeping(id: u16, mood: Mood, kept: Vec<KeptSnapshot>) -> FakeCluster {
        FakeCluster::at(0, State { kept, ..State::new(id, mood) })
    }

    /// Node 1 of a cluster that has other members, too.
    pub(crate) fn among(mood: Mood, others: &[MemberInfo]) -> FakeCluster {
        FakeCluster::at(0, State { others: others.to_vec(), ..State::new(1, mood) })
    }

    /// A node that accepts only connections with TLS.
    pub(crate) fn encrypted(credentials: Credentials) -> FakeCluster {
        let accept = move |socket| -> Box<dyn fake::Stream> {
            Box::new(Stream::new(credentials.accept(), socket))
        };
        FakeCluster::serve(State::new(1, Mood::Good), |handler| {
            FakeNode::accepting(0, None, accept, handler)
        })
    }

    fn at(port: u16, state: State) -> FakeCluster {
        let mood = state.mood;
        FakeCluster::serve(state, |handler| match mood {
            Mood::Unwelcoming(code) => FakeNode::refusing(code),
            _ => FakeNode::start_at(port, None, handler),
        })
    }

    fn serve(mut state: State, start: impl FnOnce(Handler) -> FakeNode) -> FakeCluster {
        let port = Arc::clone(&state.port);
        let node = start(Box::new(move |request| state.answer(request)));
        FakeCluster { port: *port.get_or_init(|| node.port()), node }
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// How many requests have arrived.
    pub(crate) fn count(&self) -> usize {
        self.node.count()
    }

    /// How many connections were opened.
    pub(crate) fn connections(&self) -> usize {
        self.node.hellos().len()
    }

    /// The offsets at which bytes of snapshots were requested, in this order.
    pub(crate) fn offsets(&self) -> Vec<u64> {
        let offset = |request: &Request| match request.body {
            RequestBody::SnapshotPiece { offset, .. } => Some(offset),
            _ => None,
        };
        self.node.requests().iter().filter_map(offset).collect()
    }

    /// Runs the program against this cluster.
    pub(crate) fn run(&self, arguments: &[&str]) -> Ran {
        self.run_with_input(arguments, b"")
    }

    /// The same for arguments that are separated by spaces.
    pub(crate) fn ctl(&self, line: &str) -> Ran {
        self.run(&words(line))
    }

    /// The output of a command that must succeed.
    #[track_caller]
    pub(crate) fn out(&self, line: &str) -> String {
        self.ctl(line).exits(0).out
    }

    pub(crate) fn run_with_input(&self, arguments: &[&str], input: &[u8]) -> Ran {
        let mut ran = raft_ctl(&[&["-e", &self.endpoint()], arguments].concat(), input);
        // Removes what differs from run to run.
        let port = self.port.to_string();
        ran.out = ran.out.replace(&port, "PORT");
        ran.err = ran.err.replace(&port, "PORT");
        ran
    }
}

pub(crate) fn member(id: u16) -> Member {
    Member { id: NodeId::new(id).unwrap(), incarnation: Incarnation(u128::from(id)) }
}

/// A voter. [`member`] says which incarnation a node has.
pub(crate) fn voter(id: u16, incarnation: u128, port: u16) -> MemberInfo {
    MemberInfo {
        id: NodeId::new(id).unwrap(),
        incarnation: Some(Incarnation(incarnation)),
        standing: MemberRole::Voter,
        address: format!("127.0.0.1:{port}"),
    }
}

/// A snapshot after an entry of term 4, two hours before the first entry of the node.
pub(crate) fn kept(index: u64, bytes: u64, hash: u128) -> KeptSnapshot {
    let id = SnapshotId { last: LogId::new(Term(4), Index(index)), bytes, hash };
    KeptSnapshot { id, log_time: LogTime(time(0).0 - 7_200_000_000_000) }
}

/// The value of `--endpoints` for these nodes.
pub(crate) fn endpoints(nodes: &[&FakeCluster]) -> String {
    let endpoints: Vec<String> = nodes.iter().map(|node| node.endpoint()).collect();
    endpoints.join(",")
}

/// The log time of an entry: they are a second apart, beginning on a Monday.
pub(crate) fn time(index: u64) -> LogTime {
    LogTime((1_795_439_117 + index) * 1_000_000_000)
}

impl State {
    fn new(id: u16, mood: Mood) -> State {
        State {
            id,
            mood,
            others: Vec::new(),
            kept: Vec::new(),
            files: Vec::new(),
            giving: Giving::Whole,
            port: Arc::default(),
            machine: Machine::new(),
            index: 0,
            events: Vec::new(),
            levels: "info".to_owned(),
        }
    }

    /// Counts a request, if the node answers only so many.
    fn count_down(&mut self, request: &Request) {
        if let Mood::Dying(left @ 1..) | Mood::Filling(left @ 1..) = &mut self.mood
            && request.body != RequestBody::Status
        {
            *left -= 1;
        }
    }

    fn answer(&mut self, request: &Request) -> Reaction {
        let mood = self.mood;
        if mood == Mood::SlowlyLeaderless {
            thread::sleep(Duration::from_millis(100));
        }
        self.count_down(request);
        Reaction::Reply(match (mood, &request.body) {
            (_, RequestBody::Status) => ReplyBody::Status(Box::new(self.status())),
            (Mood::Dying(0), _) => return Reaction::Cut,
            (Mood::Silent, _) => return Reaction::Silence,
            (Mood::Refusing(code), _) => refusal(code),
            (Mood::Following, RequestBody::Write(_)) => self.referral(),
            (Mood::Forbidding, _) => {
                refused(Unsupported, format!("{PERMISSION_DENIED}this needs the permission admin"))
            }
            (Mood::OtherMachine, _) => refused(Unsupported, format!("{OTHER_MACHINE}ledger")),
            (Mood::Forming, _) => refusal(RefusalCode::NotFormed),
            (Mood::WithoutMemory, RequestBody::Write(_)) => {
                refused(RefusalCode::DiskFull, format!("{MEMORY_FULL}nothing was written"))
            }
            (Mood::Cutting, RequestBody::Write(_)) => return Reaction::Cut,
            (Mood::Filling(0), RequestBody::Write(_)) => refusal(RefusalCode::DiskFull),
            (_, RequestBody::Write(command)) => self.write(command),
            (
                _,
                RequestBody::Read { query, consistency } | RequestBody::Scan { query, consistency },
            ) => {
                let is_stale = *consistency == Consistency::Stale;
                let mut out = BytesMut::new();
                if TypedScan::is_kind_of(query) {
                    // Like a node before version 0.6. The tests with real nodes have collections.
                    return Reaction::Reply(refusal(RefusalCode::BadRequest));
                } else if NodeQuestion::is_kind_of(query) {
                    out.extend(self.tell(&NodeQuestion::decode(query).unwrap()).into_bytes());
                } else if Inspection::is_kind_of(query) {
                    let inspection = Inspection::decode(query).unwrap();
                    let mut position = InspectionPosition::default();
                    let page =
                        self.machine.inspect(&inspection, &mut position, usize::MAX / 2, &mut out);
                    assert!(page.is_last);
                } else {
                    self.machine.query(query, &mut out).unwrap();
                }
                ReplyBody::Answer {
                    read_index: Index(self.index),
                    log_time: time(self.index + 1),
                    heard_ago: Some(Duration::from_millis(if is_stale { 1500 } else { 0 })),
                    answer: out.freeze(),
                }
            }
            (_, RequestBody::Watch { from, .. }) if *from == Some(Index(1)) => {
                ReplyBody::Gone { first: Index(2) }
            }
            (_, RequestBody::Watch { .. }) => {
                let events = Bytes::copy_from_slice(&self.events);
                ReplyBody::Events { through: Index(self.index), events }
            }
            (_, RequestBody::Transfer(to)) => ReplyBody::Transferred {
                leader: to.unwrap_or(NodeId::new(2).unwrap()),
                term: Term(8),
            },
            (_, RequestBody::ChangeMembers { expected, .. }) => {
                ReplyBody::Members { index: expected.next() }
            }
            (_, RequestBody::Ping) => ReplyBody::Pong,
            (_, RequestBody::TakeSnapshot) => ReplyBody::Snapshots(self.kept[..1].to_vec()),
            (_, RequestBody::Snapshots) if self.giving == Giving::Late => {
                self.giving = Giving::Whole;
                ReplyBody::Snapshots(Vec::new())
            }
            (_, RequestBody::Snapshots) => ReplyBody::Snapshots(self.kept.clone()),
            (_, RequestBody::Log(_)) => unreachable!("raft-ctl asks for no entries"),
            (_, RequestBody::SnapshotPiece { snapshot, offset }) => {
                return self.give(*snapshot, *offset);
            }
        })
    }

    /// What the node tells about itself.
    fn tell(&mut self, question: &NodeQuestion) -> String {
        match question {
            NodeQuestion::LogLevels { set } => {
                if let Some(levels) = set {
                    self.levels = if levels.is_empty() { "info" } else { levels }.to_owned();
                }
                self.levels.clone()
            }
            NodeQuestion::Clients => {
                "reads=7\nwrites=2\nprocess_resident_memory_bytes=10485760\n\n\
                                      address=10.0.0.9:4711\nuser=ann\nrequests=1234\n\
                                      bytes_in=5000\nbytes_out=6000\n"
                    .to_owned()
            }
            // It knows of no archive. The tests with real nodes have one.
            NodeQuestion::Archive { .. } => String::new(),
            other => panic!("nothing asks {other:?}"),
        }
    }

    fn give(&mut self, snapshot: SnapshotId, offset: u64) -> Reaction {
        let gone = || Reaction::Reply(refusal(RefusalCode::SnapshotGone));
        let Some(place) = self.kept.iter().position(|kept| kept.id == snapshot) else {
            return gone();
        };
        let file = &self.files[place];
        let end = file.len().min(offset as usize + MAX_CHUNK_BYTES);
        let mut chunk = file[offset as usize..end].to_vec();
        match self.giving {
            Giving::CutAt(at) if at < end as u64 => {
                self.giving = Giving::Whole;
                let body = ReplyBody::Piece(chunk.into());
                return Reaction::CutIn(body);
            }
            Giving::DeadFrom(at) if at < end as u64 => return Reaction::Cut,
            Giving::SilentFrom(at) if at < end as u64 => return Reaction::Silence,
            Giving::GoneFrom(at) if at < end as u64 => return gone(),
            Giving::WrongAt(at) if (offset..end as u64).contains(&at) => {
                chunk[(at - offset) as usize] ^= 1;
            }
            Giving::TooMuch => chunk.resize(MAX_CHUNK_BYTES, 0),
            _ => {}
        }
        Reaction::Reply(ReplyBody::Piece(chunk.into()))
    }

    fn write(&mut self, command: &Bytes) -> ReplyBody {
        let kind = match PermissionChange::is_kind_of(command) {
            true => EntryKind::PERMISSIONS,
            false => EntryKind::COMMAND,
        };
        if kind == EntryKind::COMMAND
            && let Err(rejected) = check_command(command, 1 << 20)
        {
            let code = match rejected.is_too_large() {
                true => RefusalCode::TooLarge,
                false => RefusalCode::BadRequest,
            };
            return refused(code, rejected.to_string());
        }
        self.index += 1;
        let id = LogId::new(Term(7), Index(self.index));
        let header = EntryHeader { kind, id, time: time(self.index) };
        let mut entry = BytesMut::new();
        header.encode(command, &mut entry);
        let mut answer = BytesMut::new();
        let applied = self.machine.apply(EntryRef::read(&entry).unwrap(), &mut answer).unwrap();
        let Applied::Answered { id } = applied else { panic!("a command is answered") };
        let mut events = Vec::new();
        Event::add(EntryRef::read(&entry).unwrap(), &answer, &mut events);
        events.iter().for_each(|event| event.encode(&mut self.events));
        ReplyBody::Done { at: id, answer: answer.freeze() }
    }

    /// The refusal of a follower. It names the last of the other members as the leader.
    fn referral(&self) -> ReplyBody {
        let hint = |leader: &MemberInfo| raft_wire::LeaderHint {
            id: leader.id,
            term: Term(7),
            address: leader.address.clone(),
        };
        let leader = self.others.last().map(hint);
        ReplyBody::Refused { code: RefusalCode::NotLeader, leader, text: "node 9 leads".to_owned() }
    }

    fn status(&self) -> StatusReply {
        let own = voter(self.id, self.id.into(), *self.port.get().unwrap());
        let address = own.address.clone();
        let forming = self.mood == Mood::Forming;
        let leads = !matches!(
            self.mood,
            Mood::Refusing(_)
                | Mood::Forming
                | Mood::Leaderless
                | Mood::SlowlyLeaderless
                | Mood::Following
        );
        let index = Index(self.index);
        let node = member(self.id);
        let infos = if forming { Vec::new() } else { [&[own], &self.others[..]].concat() };
        StatusReply {
            node,
            label: char::from(b'@' + self.id as u8).to_string(),
            address,
            cluster: (!forming).then_some(ClusterId(0x6f1d_2c00 << 96)),
            role: match (forming, leads) {
                (true, _) => StatusRole::Forming,
                (false, true) => StatusRole::Leader,
                (false, false) => StatusRole::Candidate,
            },
            leader: match self.mood {
                Mood::Following => NodeId::new(9),
                _ => leads.then_some(node.id),
            },
            last: index,
            durable: index,
            commit: index,
            applied: index,
            applied_time: time(self.index),
            log_time: time(self.index),
            state_hash_index: index,
            keys: self.machine.keys(),
            configuration_index: Index(u64::from(!forming)),
            configuration: Configuration::new(infos),
            ..fake::status()
        }
    }
}

fn refusal(code: RefusalCode) -> ReplyBody {
    refused(code, code.meaning().to_owned())
}

fn refused(code: RefusalCode, text: String) -> ReplyBody {
    ReplyBody::Refused { code, leader: None, text }
}
