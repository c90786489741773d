//! A key-value server on openraft and raft-log, with one tokio thread and the log's thread.
//!
//! Each write is one entry, and an append completes only after its sync.

mod clients;
mod log;
mod machine;
mod network;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::impls::EmptyNode;
use openraft::{Config, SnapshotPolicy};
use raft_peers::{NODE_IDS, Result, ServerArgs, Store};
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use clients::{GroupResponder, propose_writes, serve_client};
use log::LogStore;
use machine::StateMachine;
use network::{NetworkFactory, serve_peer};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How far a follower may lag. It can't catch up from an empty snapshot.
const RETAINED_ENTRIES: u64 = 50_000;

/// A request frame of the plain protocol.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Put(Bytes);

impl fmt::Display for Put {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("put")
    }
}

openraft::declare_raft_types!(
    pub TypeConfig: D = Put, R = (), Node = EmptyNode, Responder<T> = GroupResponder
);

type Raft = openraft::Raft<TypeConfig, StateMachine>;

async fn start_raft(args: &ServerArgs) -> Result<Raft> {
    let config = Config {
        heartbeat_interval: 500,
        heartbeat_min_interval: Some(500),
        election_timeout_min: 3000,
        election_timeout_max: 6000,
        max_payload_entries: 4096,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(RETAINED_ENTRIES / 10),
        max_in_snapshot_log_to_keep: RETAINED_ENTRIES,
        broadcast_submitted_on_append: Some(false),
        ..Config::default()
    };
    let network = NetworkFactory(args.clone());
    let log = LogStore::open(&args.directory)?;
    let machine = StateMachine::new(Store::from_env());
    Ok(Raft::new(args.id, Arc::new(config.validate()?), network, log, machine).await?)
}

/// Waits for the other nodes, so that the first election succeeds.
async fn bootstrap(raft: &Raft, args: &ServerArgs) -> Result<()> {
    for id in args.other_ids() {
        while TcpStream::connect(args.peer_address(id)).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    raft.initialize(BTreeMap::from(NODE_IDS.map(|id| (id, EmptyNode::default())))).await?;
    Ok(())
}

async fn accept_peers(raft: Raft, listener: TcpListener) {
    loop {
        let (socket, _) = listener.accept().await.expect("failed to accept a peer");
        tokio::spawn(serve_peer(raft.clone(), socket));
    }
}

async fn run(args: ServerArgs) -> Result<()> {
    let raft = start_raft(&args).await?;
    tokio::spawn(accept_peers(raft.clone(), TcpListener::bind(args.peer_address(args.id)).await?));
    if args.id == 1 {
        bootstrap(&raft, &args).await?;
    }
    let (groups, queue) = mpsc::unbounded_channel();
    tokio::spawn(propose_writes(raft, queue));
    let listener = TcpListener::bind(args.client_address).await?;
    loop {
        let (socket, _) = listener.accept().await?;
        tokio::spawn(serve_client(groups.clone(), socket));
    }
}

fn main() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run(ServerArgs::parse()?))
}
