//! An in-process fake of a single-node cluster, backed by the real key-value store, and helpers
//! that run `raft-ctl` against it.

use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_client::tls::{Credentials, TlsStream};
use raft_commands::redis::typed_scan::TypedScan;
use raft_model::{
    ClusterId, Configuration, EntryHeader, EntryKind, EntryRef, Incarnation, Index, LogId, LogTime,
    MAX_CHUNK_BYTES, Member, MemberInfo, MemberRole, NodeId, SnapshotId, Term,
};
use raft_state::kv::{
    ApplyResult, Event, Inspection, InspectionPosition, Machine, PermissionChange, check_command,
};
use raft_test_cluster::fake;
use raft_wire::RejectionCode::Unsupported;
use raft_wire::{
    AdminRequest, CertificateReport, Consistency, DataAge, HelloRejection, MEMORY_FULL,
    PERMISSION_DENIED, RejectionCode, ReplyBody, Request, RequestBody, RetainedSnapshot,
    StatusReply, StatusRole, WRONG_STATE_MACHINE,
};
mod process;
use fake::{FakeNode, Reaction};
pub(crate) use process::*;
use raft_test_support::wait;
pub(crate) use wait::wait_until;

/// How the fake node responds to connections and requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NodeBehavior {
    Healthy,
    /// Rejects every handshake.
    RejectHello(HelloRejection),
    /// Rejects every request except status requests.
    RejectRequests(RejectionCode),
    /// Closes the connection on every write.
    DisconnectOnWrite,
    /// Serves this many requests, then closes every connection.
    DisconnectAfter(u64),
    /// Serves this many requests, then rejects writes because its disk is full.
    DiskFullAfter(u64),
    /// Waits for its peers to bootstrap a cluster.
    Bootstrapping,
    /// Rejects writes because it is out of memory.
    MemoryFull,
    /// Rejects every request except status requests, because the user isn't an admin.
    PermissionDenied,
    /// Rejects every request except status requests, because it isn't a key-value store.
    CustomMachine,
    /// Knows no leader.
    Leaderless,
    /// Knows no leader, and delays each response by 100 ms, like a slow network.
    SlowLeaderless,
    /// Follows node 9.
    Follower,
    /// Responds only to status requests.
    Unresponsive,
    /// Advertises an address of another host, as a node at the end of a tunnel does.
    Tunnelled,
}

/// The fault that the fake node injects when it serves a snapshot. The numbers are byte offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TransferFault {
    None,
    /// Closes the connection once when this byte is requested.
    DisconnectOnceAt(u64),
    /// Closes the connection whenever this byte or a later one is requested.
    DisconnectFrom(u64),
    /// Doesn't respond when this byte or a later one is requested.
    StallFrom(u64),
    /// Reports the snapshot as deleted when this byte or a later one is requested.
    DeletedFrom(u64),
    /// Lists the snapshot only from the second request on.
    ListedLate,
    /// Flips a bit in this byte.
    CorruptAt(u64),
    /// Sends more bytes than the snapshot has.
    ExtraBytes,
}

type RequestHandler = Box<dyn FnMut(&Request) -> Reaction + Send>;

/// A cluster of one node.
pub(crate) struct FakeCluster {
    pub(crate) port: u16,
    node: FakeNode,
}

struct NodeState {
    id: u16,
    behavior: NodeBehavior,
    peers: Vec<MemberInfo>,
    /// The retained snapshots, newest first.
    snapshots: Vec<RetainedSnapshot>,
    /// The contents of each snapshot.
    snapshot_files: Vec<Bytes>,
    transfer_fault: TransferFault,
    /// Set once the node is listening.
    port: Arc<OnceLock<u16>>,
    machine: Machine,
    last_index: u64,
    /// The encoded watch events. Those of the first entry count as compacted.
    events: Vec<u8>,
    /// The log filter, as set by `log-level`.
    log_levels: String,
}

impl FakeCluster {
    pub(crate) fn start(behavior: NodeBehavior) -> FakeCluster {
        FakeCluster::with_snapshots(1, behavior, Vec::new())
    }

    /// Starts a node that serves the contents of these snapshots.
    pub(crate) fn with_snapshot_files(
        id: u16,
        behavior: NodeBehavior,
        snapshot_files: &[(RetainedSnapshot, Bytes)],
        transfer_fault: TransferFault,
    ) -> FakeCluster {
        let (snapshots, snapshot_files) = snapshot_files.iter().cloned().unzip();
        FakeCluster::start_on_port(
            0,
            NodeState { snapshots, snapshot_files, transfer_fault, ..NodeState::new(id, behavior) },
        )
    }

    /// Starts a new node on `port`, which waits to be added to a cluster.
    pub(crate) fn joining(port: u16, id: u16) -> FakeCluster {
        FakeCluster::start_on_port(port, NodeState::new(id, NodeBehavior::Bootstrapping))
    }

    /// Starts a node that lists these snapshots, given newest first.
    pub(crate) fn with_snapshots(
        id: u16,
        behavior: NodeBehavior,
        snapshots: Vec<RetainedSnapshot>,
    ) -> FakeCluster {
        FakeCluster::start_on_port(0, NodeState { snapshots, ..NodeState::new(id, behavior) })
    }

    /// Starts node 1 of a cluster whose other members are `peers`.
    pub(crate) fn with_peers(behavior: NodeBehavior, peers: &[MemberInfo]) -> FakeCluster {
        FakeCluster::start_on_port(
            0,
            NodeState { peers: peers.to_vec(), ..NodeState::new(1, behavior) },
        )
    }

    /// Starts a node that accepts only TLS connections.
    pub(crate) fn with_tls(credentials: Credentials) -> FakeCluster {
        let accept = move |socket| -> Box<dyn fake::AcceptedStream> {
            Box::new(TlsStream::new(credentials.accept(), socket))
        };
        FakeCluster::serve(NodeState::new(1, NodeBehavior::Healthy), |handler| {
            FakeNode::start_with_acceptor(0, None, accept, handler).named("Example")
        })
    }

    fn start_on_port(port: u16, state: NodeState) -> FakeCluster {
        let behavior = state.behavior;
        FakeCluster::serve(state, |handler| match behavior {
            NodeBehavior::RejectHello(code) => FakeNode::rejecting(code),
            _ => FakeNode::start_on_port(port, None, handler),
        })
    }

    fn serve(mut state: NodeState, start: impl FnOnce(RequestHandler) -> FakeNode) -> FakeCluster {
        let port = Arc::clone(&state.port);
        let node = start(Box::new(move |request| state.handle_request(request)));
        FakeCluster { port: *port.get_or_init(|| node.port()), node }
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub(crate) fn request_count(&self) -> usize {
        self.node.request_count()
    }

    /// Returns all requests, in order of arrival.
    pub(crate) fn requests(&self) -> Vec<Request> {
        self.node.requests()
    }

    /// How many connections were opened.
    pub(crate) fn connection_count(&self) -> usize {
        self.node.hellos().len()
    }

    /// Returns the offsets of all snapshot chunk requests, in order of arrival.
    pub(crate) fn requested_offsets(&self) -> Vec<u64> {
        let offset = |request: &Request| match request.body {
            RequestBody::SnapshotPiece { offset, .. } => Some(offset),
            _ => None,
        };
        self.node.requests().iter().filter_map(offset).collect()
    }

    /// Runs `raft-ctl` against this cluster.
    pub(crate) fn run(&self, args: &[&str]) -> ProcessOutput {
        self.run_with_input(args, b"")
    }

    /// Like `run`, with the arguments in one space-separated string.
    pub(crate) fn run_line(&self, line: &str) -> ProcessOutput {
        self.run(&split_args(line))
    }

    /// Like `run_line`, but asserts success and returns standard output.
    #[track_caller]
    pub(crate) fn run_ok(&self, line: &str) -> String {
        self.run_line(line).expect_code(0).stdout
    }

    pub(crate) fn run_with_input(&self, args: &[&str], input: &[u8]) -> ProcessOutput {
        let mut output = raft_ctl(&[&["-e", &self.endpoint()], args].concat(), input);
        // Mask the port, which differs from run to run. Its digits may occur in other numbers too.
        let endpoint = self.endpoint();
        output.stdout = output.stdout.replace(&endpoint, "127.0.0.1:PORT");
        output.stderr = output.stderr.replace(&endpoint, "127.0.0.1:PORT");
        output
    }
}

pub(crate) fn member(id: u16) -> Member {
    Member { id: NodeId::new(id).unwrap(), incarnation: Incarnation(u128::from(id)) }
}

/// Describes a voter. A fake node's actual incarnation equals its id; see [`member`].
pub(crate) fn voter(id: u16, incarnation: u128, port: u16) -> MemberInfo {
    MemberInfo {
        id: NodeId::new(id).unwrap(),
        incarnation: Some(Incarnation(incarnation)),
        standing: MemberRole::Voter,
        address: format!("127.0.0.1:{port}"),
    }
}

/// Describes a snapshot at `index` in term 4, taken two hours before the node's first entry.
pub(crate) fn retained_snapshot(index: u64, bytes: u64, hash: u128) -> RetainedSnapshot {
    let id = SnapshotId { last: LogId::new(Term(4), Index(index)), bytes, hash };
    RetainedSnapshot { id, log_time: LogTime(log_time_at(0).0 - 7_200_000_000_000) }
}

/// The value of `--endpoints` for these nodes.
pub(crate) fn endpoints(nodes: &[&FakeCluster]) -> String {
    let endpoints: Vec<String> = nodes.iter().map(|node| node.endpoint()).collect();
    endpoints.join(",")
}

/// Returns the log time of an entry. Entries are one second apart, starting on a Monday.
pub(crate) fn log_time_at(index: u64) -> LogTime {
    LogTime((1_795_439_117 + index) * 1_000_000_000)
}

impl NodeState {
    fn new(id: u16, behavior: NodeBehavior) -> NodeState {
        NodeState {
            id,
            behavior,
            peers: Vec::new(),
            snapshots: Vec::new(),
            snapshot_files: Vec::new(),
            transfer_fault: TransferFault::None,
            port: Arc::default(),
            machine: Machine::new(),
            last_index: 0,
            events: Vec::new(),
            log_levels: "info".to_owned(),
        }
    }

    /// Counts a request, if the node serves only a limited number of them.
    fn consume_request_budget(&mut self, request: &Request) {
        if let NodeBehavior::DisconnectAfter(remaining @ 1..)
        | NodeBehavior::DiskFullAfter(remaining @ 1..) = &mut self.behavior
            && request.body != RequestBody::Status
        {
            *remaining -= 1;
        }
    }

    fn handle_request(&mut self, request: &Request) -> Reaction {
        let behavior = self.behavior;
        if behavior == NodeBehavior::SlowLeaderless {
            thread::sleep(Duration::from_millis(100));
        }
        self.consume_request_budget(request);
        Reaction::Reply(match (behavior, &request.body) {
            (_, RequestBody::Status) => ReplyBody::Status(Box::new(self.status())),
            (NodeBehavior::DisconnectAfter(0), _) => return Reaction::Disconnect,
            (NodeBehavior::Unresponsive, _) => return Reaction::Ignore,
            (NodeBehavior::RejectRequests(code), _) => rejection(code),
            (NodeBehavior::Follower, RequestBody::Write(_))
            | (NodeBehavior::Leaderless, RequestBody::TakeSnapshot) => self.not_leader_reply(),
            (NodeBehavior::PermissionDenied, _) => rejection_with_text(
                Unsupported,
                format!("{PERMISSION_DENIED}this needs the permission admin"),
            ),
            (NodeBehavior::CustomMachine, _) => {
                rejection_with_text(Unsupported, format!("{WRONG_STATE_MACHINE}ledger"))
            }
            (NodeBehavior::Bootstrapping, _) => rejection(RejectionCode::NotFormed),
            (NodeBehavior::MemoryFull, RequestBody::Write(_)) => rejection_with_text(
                RejectionCode::DiskFull,
                format!("{MEMORY_FULL}nothing was written"),
            ),
            (NodeBehavior::DisconnectOnWrite, RequestBody::Write(_)) => {
                return Reaction::Disconnect;
            }
            (NodeBehavior::DiskFullAfter(0), RequestBody::Write(_)) => {
                rejection(RejectionCode::DiskFull)
            }
            (_, RequestBody::Write(command)) => self.handle_write(command),
            (
                _,
                RequestBody::Read { query, consistency } | RequestBody::Scan { query, consistency },
            ) => self.handle_read(query, *consistency),
            (_, RequestBody::Watch { from, .. }) if *from == Some(Index(1)) => {
                ReplyBody::Gone { first: Index(2) }
            }
            (_, RequestBody::Watch { .. }) => {
                let events = Bytes::copy_from_slice(&self.events);
                ReplyBody::Events { through: Index(self.last_index), events }
            }
            (_, RequestBody::Transfer(to)) => ReplyBody::Transferred {
                leader: to.unwrap_or(NodeId::new(2).unwrap()),
                term: Term(8),
            },
            (_, RequestBody::ChangeMembers { expected, .. }) => {
                ReplyBody::Members { index: expected.next() }
            }
            (_, RequestBody::Ping) => ReplyBody::Pong,
            (_, RequestBody::TakeSnapshot) => ReplyBody::Snapshots(self.snapshots[..1].to_vec()),
            (_, RequestBody::Snapshots) if self.transfer_fault == TransferFault::ListedLate => {
                self.transfer_fault = TransferFault::None;
                ReplyBody::Snapshots(Vec::new())
            }
            (_, RequestBody::Snapshots) => ReplyBody::Snapshots(self.snapshots.clone()),
            (_, RequestBody::Log(_)) => unreachable!("raft-ctl never requests log entries"),
            (_, RequestBody::SnapshotPiece { snapshot, offset }) => {
                return self.handle_chunk_request(*snapshot, *offset);
            }
        })
    }

    fn handle_read(&mut self, query: &Bytes, consistency: Consistency) -> ReplyBody {
        let is_stale = consistency == Consistency::Stale;
        let mut out = BytesMut::new();
        if TypedScan::matches_tag(query) {
            TypedScan::decode(query).unwrap().put_page(&self.machine, 256 << 10, &mut out);
        } else if AdminRequest::decode(query) == Ok(AdminRequest::DataAge) {
            // The fake knows no bound. The tests with real nodes cover that.
            out.extend(DataAge::default().encode());
        } else if let Ok(AdminRequest::Certificates { .. }) = AdminRequest::decode(query) {
            // The tests with real nodes cover certificates.
            out.extend(CertificateReport::default().encode());
        } else if AdminRequest::matches_tag(query) {
            out.extend(
                self.handle_admin_request(&AdminRequest::decode(query).unwrap()).into_bytes(),
            );
        } else if Inspection::matches_tag(query) {
            let inspection = Inspection::decode(query).unwrap();
            let mut position = InspectionPosition::default();
            let page = self.machine.inspect(&inspection, &mut position, usize::MAX / 2, &mut out);
            assert!(page.is_last);
        } else {
            self.machine.query(query, &mut out).unwrap();
        }
        ReplyBody::Answer {
            read_index: Index(self.last_index),
            log_time: log_time_at(self.last_index + 1),
            heard_ago: Some(Duration::from_millis(if is_stale { 1500 } else { 0 })),
            answer: out.freeze(),
        }
    }

    fn handle_admin_request(&mut self, request: &AdminRequest) -> String {
        match request {
            AdminRequest::LogLevels { set } => {
                if let Some(levels) = set {
                    self.log_levels = if levels.is_empty() { "info" } else { levels }.to_owned();
                }
                self.log_levels.clone()
            }
            AdminRequest::Clients => {
                "reads=7\nwrites=2\nprocess_resident_memory_bytes=10485760\n\n\
                                      address=10.0.0.9:4711\nuser=ann\nrequests=1234\n\
                                      bytes_in=5000\nbytes_out=6000\n"
                    .to_owned()
            }
            // The fake has no archive. The tests with real nodes cover that.
            AdminRequest::Archive => String::new(),
            other => panic!("unexpected request {other:?}"),
        }
    }

    fn handle_chunk_request(&mut self, snapshot: SnapshotId, offset: u64) -> Reaction {
        let snapshot_gone = || Reaction::Reply(rejection(RejectionCode::SnapshotGone));
        let Some(position) = self.snapshots.iter().position(|retained| retained.id == snapshot)
        else {
            return snapshot_gone();
        };
        let file = &self.snapshot_files[position];
        let end = file.len().min(offset as usize + MAX_CHUNK_BYTES);
        let mut chunk = file[offset as usize..end].to_vec();
        match self.transfer_fault {
            TransferFault::DisconnectOnceAt(fault_offset) if fault_offset < end as u64 => {
                self.transfer_fault = TransferFault::None;
                let body = ReplyBody::Piece(chunk.into());
                return Reaction::DisconnectMidReply(body);
            }
            TransferFault::DisconnectFrom(fault_offset) if fault_offset < end as u64 => {
                return Reaction::Disconnect;
            }
            TransferFault::StallFrom(fault_offset) if fault_offset < end as u64 => {
                return Reaction::Ignore;
            }
            TransferFault::DeletedFrom(fault_offset) if fault_offset < end as u64 => {
                return snapshot_gone();
            }
            TransferFault::CorruptAt(fault_offset)
                if (offset..end as u64).contains(&fault_offset) =>
            {
                chunk[(fault_offset - offset) as usize] ^= 1;
            }
            TransferFault::ExtraBytes => chunk.resize(MAX_CHUNK_BYTES, 0),
            _ => {}
        }
        Reaction::Reply(ReplyBody::Piece(chunk.into()))
    }

    fn handle_write(&mut self, command: &Bytes) -> ReplyBody {
        let kind = if PermissionChange::matches_tag(command) {
            EntryKind::PERMISSIONS
        } else {
            EntryKind::COMMAND
        };
        if kind == EntryKind::COMMAND
            && let Err(error) = check_command(command, 1 << 20)
        {
            let code = if error.is_too_large() {
                RejectionCode::TooLarge
            } else {
                RejectionCode::BadRequest
            };
            return rejection_with_text(code, error.to_string());
        }
        self.last_index += 1;
        let id = LogId::new(Term(7), Index(self.last_index));
        let header = EntryHeader { kind, id, time: log_time_at(self.last_index) };
        let mut entry = BytesMut::new();
        header.encode(command, &mut entry);
        let mut response = BytesMut::new();
        let result = self.machine.apply(EntryRef::read(&entry).unwrap(), &mut response).unwrap();
        let ApplyResult::Answered { id } = result else {
            panic!("a command always has a response")
        };
        let mut events = Vec::new();
        Event::collect_from_entry(EntryRef::read(&entry).unwrap(), &response, &mut events);
        events.iter().for_each(|event| event.encode(&mut self.events));
        ReplyBody::Done { at: id, answer: response.freeze() }
    }

    /// Builds a follower's rejection, with the last peer as the leader hint.
    fn not_leader_reply(&self) -> ReplyBody {
        let hint = |leader: &MemberInfo| raft_wire::LeaderHint {
            id: leader.id,
            term: Term(7),
            address: leader.address.clone(),
        };
        let leader = self.peers.last().map(hint);
        ReplyBody::Refused {
            code: RejectionCode::NotLeader,
            leader,
            text: "node 9 leads".to_owned(),
        }
    }

    fn status(&self) -> StatusReply {
        let local_member = voter(self.id, self.id.into(), *self.port.get().unwrap());
        let address = match self.behavior {
            // This block is reserved for documentation, and nothing connects to it.
            NodeBehavior::Tunnelled => "192.0.2.1:3111".to_owned(),
            _ => local_member.address.clone(),
        };
        let is_bootstrapping = self.behavior == NodeBehavior::Bootstrapping;
        let is_leader = !matches!(
            self.behavior,
            NodeBehavior::RejectRequests(_)
                | NodeBehavior::Bootstrapping
                | NodeBehavior::Leaderless
                | NodeBehavior::SlowLeaderless
                | NodeBehavior::Follower
        );
        let index = Index(self.last_index);
        let node = member(self.id);
        let members =
            if is_bootstrapping { Vec::new() } else { [&[local_member], &self.peers[..]].concat() };
        StatusReply {
            node,
            // Node 1 is "A", node 2 is "B", and so on.
            label: char::from(b'@' + self.id as u8).to_string(),
            address,
            cluster: (!is_bootstrapping).then_some(ClusterId(0x6f1d_2c00 << 96)),
            role: match (is_bootstrapping, is_leader) {
                (true, _) => StatusRole::Forming,
                (false, true) => StatusRole::Leader,
                (false, false) => StatusRole::Candidate,
            },
            leader: match self.behavior {
                NodeBehavior::Follower => NodeId::new(9),
                _ => is_leader.then_some(node.id),
            },
            last: index,
            durable: index,
            commit: index,
            applied: index,
            applied_time: log_time_at(self.last_index),
            log_time: log_time_at(self.last_index),
            state_hash_index: index,
            keys: self.machine.key_count(),
            configuration_index: Index(u64::from(!is_bootstrapping)),
            configuration: Configuration::new(members),
            ..fake::leader_status()
        }
    }
}

fn rejection(code: RejectionCode) -> ReplyBody {
    rejection_with_text(code, code.meaning().to_owned())
}

fn rejection_with_text(code: RejectionCode, text: String) -> ReplyBody {
    ReplyBody::Refused { code, leader: None, text }
}
