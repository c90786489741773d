//! A hiqlite cache node with an on-disk log, used by library.py.
//!
//! `hiqlite-node ID SYNC PORT...` takes two ports per node. It prints `ready`, then reads one
//! [`LoadPlan`] per line from stdin, runs it and prints the result. The writes originate in the
//! leader's process, which is hiqlite's fastest path.

#[path = "../../write_load.rs"]
mod write_load;

use std::time::{Duration, Instant};
use std::{env, io};

use hiqlite::{CacheVariants, Client, LogSync, Node, NodeConfig};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use write_load::{LoadPlan, Result, next_key, open_loop, writes_per_second};

const HOST: &str = "127.0.0.1";
const SECRET: &str = "only-for-a-benchmark";
/// With 256-byte values, this roughly matches the 64 MiB of log between snapshots of `raft`.
/// hiqlite's default of 10,000 would slow it down.
const ENTRIES_PER_SNAPSHOT: u64 = 250_000;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
struct Cache;

impl CacheVariants for Cache {
    fn hiqlite_cache_index(&self) -> usize {
        0
    }

    fn hiqlite_cache_variants() -> &'static [(usize, &'static str)] {
        &[(0, "Cache")]
    }
}

fn main() -> Result<()> {
    let config = config_from_args()?;
    let runtime = Runtime::new()?;
    let startup = async { tokio::time::timeout(START_TIMEOUT, start(config)).await };
    let client = runtime.block_on(startup)??;
    println!("ready");
    for line in io::stdin().lines() {
        let plan = LoadPlan::parse(&line?)?;
        let metrics = runtime.block_on(client.metrics_cache())?;
        if !metrics.state.is_leader() {
            return Err("this node is not the leader".into());
        }
        if let Some(rate) = plan.rate {
            let clients = vec![client.clone(); plan.in_flight];
            let write = |client: &mut Client| runtime.block_on(put(client, plan));
            println!("{}", open_loop(rate, plan.duration, clients, write)?);
        } else {
            println!("{}", runtime.block_on(closed_loop(&client, plan))?);
        }
    }
    Ok(())
}

fn config_from_args() -> Result<NodeConfig> {
    let args: Vec<String> = env::args().skip(1).collect();
    let [id, sync, ports @ ..] = &args[..] else {
        return Err("expected ID SYNC PORT...".into());
    };
    let nodes = (1..).zip(ports.chunks_exact(2)).map(|(id, ports)| Node {
        id,
        addr_raft: format!("{HOST}:{}", ports[0]),
        addr_api: format!("{HOST}:{}", ports[1]),
    });
    Ok(NodeConfig {
        node_id: id.parse()?,
        nodes: nodes.collect(),
        listen_addr_api: HOST.into(),
        listen_addr_raft: HOST.into(),
        data_dir: format!("data-{id}").into(),
        wal_sync: LogSync::try_from(sync.as_str())?,
        raft_config: NodeConfig::default_raft_config(ENTRIES_PER_SNAPSHOT),
        secret_raft: SECRET.into(),
        secret_api: SECRET.into(),
        ..NodeConfig::default()
    })
}

/// Starts the node and waits until all nodes are voters. Node 1 starts as the only voter, and would
/// otherwise commit without replication.
async fn start(config: NodeConfig) -> Result<Client> {
    let node_count = config.nodes.len();
    let client = hiqlite::start_node_with_cache::<Cache>(config).await?;
    while client.metrics_cache().await?.membership_config.voter_ids().count() < node_count {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(client)
}

async fn put(client: &Client, plan: LoadPlan) -> Result<()> {
    Ok(client.put_bytes(Cache, next_key(), plan.value(), None).await?)
}

/// Keeps a fixed number of writes in flight, and returns the writes per second.
async fn closed_loop(client: &Client, plan: LoadPlan) -> Result<f64> {
    let start = Instant::now();
    let writers = (0..plan.in_flight).map(|_| run_writer(client.clone(), plan, start));
    let writes = JoinSet::from_iter(writers).join_all().await;
    Ok(writes_per_second(writes.into_iter().sum::<Result<_>>()?, start))
}

async fn run_writer(client: Client, plan: LoadPlan, start: Instant) -> Result<u32> {
    let mut writes = 0;
    while start.elapsed() < plan.duration {
        put(&client, plan).await?;
        writes += 1;
    }
    Ok(writes)
}
