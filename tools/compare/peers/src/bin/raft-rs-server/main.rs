//! A key-value server on raft-rs and raft-engine.
//!
//! The writes of one event loop iteration are proposed together, and the leader sends them before
//! it syncs. A follower acknowledges, and the leader counts itself, only after a sync. Applied
//! entries are dropped, and their files recycled.
//!
//! - `PACK=1` puts all writes of an iteration into one entry, as TiKV does.
//! - `INLINE=0` syncs on a log thread instead of the event loop.
//! - `ORDERED=1` stores the keys in a B-tree instead of a hash map.

mod entry_cache;
mod log;
mod network;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mio::event::Event;
use mio::{Events, Token, Waker};
use protobuf::Message as _;
use raft::prelude::{Entry, Message, MessageType};
use raft::{Config, RawNode, StateRole, Storage};
use raft_peers::{
    HEADER_BYTES, REJECTED, Result, ServerArgs, Store, env_flag, measure_frames, split_frames,
};

use entry_cache::EntryCache;
use log::{DiskLog, LogWrite, LogWriter};
use network::{CLIENT_LISTENER, Link, Network, PEER_LISTENER, WAKER};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const TICK_INTERVAL: Duration = Duration::from_millis(50);

/// Requests that were read together from one client, and get their replies together.
struct RequestGroup {
    client: Token,
    count: usize,
    /// The position of the group's last entry in its proposal, counted from 1.
    last_position: u64,
}

/// The writes of one iteration.
#[derive(Default)]
struct Proposal {
    entries: Vec<Entry>,
    packed_requests: Vec<u8>,
    groups: Vec<RequestGroup>,
}

/// A group that waits until the entry at `index` is committed.
struct PendingGroup {
    index: u64,
    term: u64,
    group: RequestGroup,
}

/// A `Ready` whose messages wait until the first `log_writes` writes are durable.
struct UnsyncedReady {
    number: u64,
    log_writes: u64,
    messages: Vec<Message>,
}

struct Server {
    node: RawNode<EntryCache>,
    network: Network,
    log: LogWriter,
    log_writes: u64,
    store: Store,
    should_pack: bool,
    pending: VecDeque<PendingGroup>,
    unsynced: VecDeque<UnsyncedReady>,
    unflushed_clients: Vec<Token>,
}

impl Server {
    fn start(args: &ServerArgs) -> Result<Self> {
        let disk_log = DiskLog::open(&args.directory)?;
        let network = Network::connect(args)?;
        let log = if env_flag("INLINE", true) {
            LogWriter::Inline(disk_log)
        } else {
            LogWriter::spawn(disk_log, Waker::new(network.poll.registry(), WAKER)?)
        };
        let config = Config {
            id: args.id,
            election_tick: 100,
            heartbeat_tick: 1,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: 256,
            check_quorum: true,
            pre_vote: true,
            skip_bcast_commit: true,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut node = RawNode::new(&config, EntryCache::default(), &logger)?;
        if args.id == 1 {
            node.campaign()?;
        }
        Ok(Self {
            node,
            network,
            log,
            log_writes: 0,
            store: Store::from_env(),
            should_pack: env_flag("PACK", false),
            pending: VecDeque::new(),
            unsynced: VecDeque::new(),
            unflushed_clients: Vec::new(),
        })
    }

    fn run(&mut self) -> Result<()> {
        let mut events = Events::with_capacity(1024);
        let mut next_tick = Instant::now();
        loop {
            let timeout = next_tick.saturating_duration_since(Instant::now());
            self.network.poll.poll(&mut events, Some(timeout))?;
            let mut proposal = Proposal::default();
            for event in &events {
                match event.token() {
                    WAKER => {}
                    CLIENT_LISTENER | PEER_LISTENER => self.network.accept(event.token())?,
                    _ => self.handle_socket(event, &mut proposal)?,
                }
            }
            if !proposal.groups.is_empty() {
                self.propose(proposal)?;
            }
            if Instant::now() >= next_tick {
                next_tick = Instant::now() + TICK_INTERVAL;
                self.node.tick();
            }
            self.acknowledge_synced()?;
            while self.node.has_ready() {
                self.handle_ready()?;
                self.acknowledge_synced()?;
            }
        }
    }

    fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    fn handle_socket(&mut self, event: &Event, proposal: &mut Proposal) -> Result<()> {
        let link = &mut self.network.links[event.token().0];
        let Some(Link { connection, is_peer }) = link else { return Ok(()) };
        if event.is_readable() && connection.fill().is_err() {
            *link = None;
            return Ok(());
        }
        let (length, count) = measure_frames(connection.input());
        let frames = &connection.input()[..length];
        if *is_peer {
            for frame in split_frames(Bytes::copy_from_slice(frames)) {
                let body = frame.slice(HEADER_BYTES..);
                self.node.step(Message::parse_from_carllerche_bytes(&body)?)?;
            }
        } else if count > 0 {
            let last_position = if self.should_pack {
                proposal.packed_requests.extend_from_slice(frames);
                1
            } else {
                let requests = split_frames(Bytes::copy_from_slice(frames));
                proposal.entries.extend(requests.map(|data| Entry { data, ..Entry::default() }));
                proposal.entries.len() as u64
            };
            proposal.groups.push(RequestGroup { client: event.token(), count, last_position });
        }
        connection.consume(length);
        connection.flush();
        Ok(())
    }

    fn propose(&mut self, proposal: Proposal) -> Result<()> {
        let Proposal { mut entries, packed_requests, groups } = proposal;
        if !self.is_leader() {
            for group in groups {
                self.network.reply(group.client, REJECTED, group.count);
                self.network.flush(group.client);
            }
            return Ok(());
        }
        if self.should_pack {
            entries.push(Entry { data: packed_requests.into(), ..Entry::default() });
        }
        let raft = &mut self.node.raft;
        for group in groups {
            let index = raft.raft_log.last_index() + group.last_position;
            self.pending.push_back(PendingGroup { index, term: raft.term, group });
        }
        // `RawNode::propose` would broadcast each entry separately.
        let message = Message {
            from: raft.id,
            msg_type: MessageType::MsgPropose,
            entries: entries.into(),
            ..Message::default()
        };
        Ok(raft.step(message)?)
    }

    fn handle_ready(&mut self) -> Result<()> {
        let mut ready = self.node.ready();
        self.network.send(ready.take_messages())?;
        let committed = ready.take_committed_entries();
        // Clients wait for the leader to apply, and the leader waits for a follower to sync. So
        // each does that step first.
        let is_leader = self.is_leader();
        if is_leader {
            self.apply(&committed);
        }
        if ready.must_sync() {
            let write = LogWrite {
                entries: ready.take_entries(),
                hard_state: self.node.raft.hard_state(),
                first_needed: self.node.store().first_index()?,
            };
            self.log.submit(&write)?;
            self.log_writes += 1;
            self.node.mut_store().append(write.entries);
        }
        self.unsynced.push_back(UnsyncedReady {
            number: ready.number(),
            log_writes: self.log_writes,
            messages: ready.take_persisted_messages(),
        });
        self.node.advance_append_async(ready);
        if !is_leader {
            self.acknowledge_synced()?;
            self.apply(&committed);
        }
        if let Some(last) = committed.last() {
            self.node.advance_apply_to(last.index);
            self.compact_cache(last.index);
        }
        Ok(())
    }

    fn acknowledge_synced(&mut self) -> Result<()> {
        while let Some(ready) =
            self.unsynced.pop_front_if(|ready| self.log.has_synced(ready.log_writes))
        {
            self.node.on_persist_ready(ready.number);
            self.network.send(ready.messages)?;
        }
        Ok(())
    }

    fn apply(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.store.apply(&entry.data);
            while let Some(PendingGroup { index, term, group }) =
                self.pending.pop_front_if(|pending| pending.index == entry.index)
            {
                let reply = if term == entry.term { index } else { REJECTED };
                self.network.reply(group.client, reply, group.count);
                self.unflushed_clients.push(group.client);
            }
        }
        for client in self.unflushed_clients.drain(..) {
            self.network.flush(client);
        }
    }

    /// Drops the applied entries that no follower needs.
    fn compact_cache(&mut self, applied: u64) {
        let mut first_needed = applied;
        if self.is_leader() {
            for (_, progress) in self.node.raft.prs().iter() {
                first_needed = first_needed.min(progress.matched);
            }
        }
        self.node.mut_store().compact(first_needed);
    }
}

fn main() -> Result<()> {
    Server::start(&ServerArgs::parse()?)?.run()
}
