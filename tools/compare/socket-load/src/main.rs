//! A load generator for servers that speak the Redis or ZooKeeper protocol. It validates every
//! reply.
//!
//! The output is what `measurement.py` expects: one line when the measurement starts, and one with
//! the results when it ends. The program then waits until stdin is closed.

mod clients;
mod plan;
mod prompts;
mod protocol;
mod resp;
mod zookeeper;

use std::io;
use std::time::Duration;

use clients::{ClientPool, RunStats};
use plan::{LoadPlan, ServerKind};
use protocol::Protocol;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const WARM_UP: Duration = Duration::from_millis(200);

fn main() -> Result<()> {
    let plan = LoadPlan::from_args()?;
    prompts::start(&plan.prompted_ports)?;
    match plan.server {
        ServerKind::Redis => measure(&plan, resp::Resp::new(&plan, resp::Durability::Reply)?),
        ServerKind::Valkey => measure(&plan, resp::Resp::new(&plan, resp::Durability::WaitAof)?),
        ServerKind::ZooKeeper => measure(&plan, zookeeper::ZooKeeper),
    }
}

fn measure(plan: &LoadPlan, protocol: impl Protocol) -> Result<()> {
    let mut clients = ClientPool::connect(plan, protocol)?;
    if !plan.is_fill() {
        clients.run(WARM_UP)?;
    }
    println!("measuring");
    let stats = clients.run(plan.duration)?;
    println!("{}", format_report(stats));
    clients.finish()?;
    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(())
}

/// Formats the results as JSON. The percentiles are for reads if there were any, and otherwise for
/// writes.
fn format_report(RunStats { reads, writes, elapsed }: RunStats) -> String {
    let ops = reads.len() + writes.len();
    let rate = ops as f64 / elapsed.as_secs_f64();
    let mut latencies = if reads.is_empty() { writes } else { reads };
    latencies.sort_unstable();
    let percentile = |percent: usize| latencies[(latencies.len() - 1) * percent / 100].as_micros();
    let p50 = percentile(50);
    let p99 = percentile(99);
    format!(r#"{{"ops": {ops}, "ops_per_second": {rate}, "p50_us": {p50}, "p99_us": {p99}}}"#)
}
