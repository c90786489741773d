//! A trivial custom state machine and its load generator, used by library.py.
//!
//! `own_machine load ENDPOINT PLAN` runs one measurement and prints its result. Any other arguments
//! start a node.

mod write_load;

use std::process::ExitCode;
use std::time::Instant;
use std::{env, iter};

use raft_node::client::{Endpoint, Options, Pipeline};
use raft_node::machine::{BytesMut, Chunks, Context, StateMachine};
use write_load::{LoadPlan, Result, next_key, open_loop, run_in_threads, writes_per_second};

/// The number of connections over which a closed-loop run spreads its writes.
const PIPELINES: usize = 4;

/// Counts the bytes of its commands.
#[derive(Default)]
struct ByteCounter(u64);

impl StateMachine for ByteCounter {
    const NAME: &'static str = "tally";

    type Command<'a> = &'a [u8];

    fn decode(command: &[u8]) -> Result<&[u8]> {
        Ok(command)
    }

    fn apply(&mut self, _: &Context<'_>, command: &[u8], _reply: &mut BytesMut) {
        self.0 += command.len() as u64;
    }

    fn query(&self, _: &Context<'_>, _query: &[u8], reply: &mut BytesMut) -> Result<()> {
        reply.extend_from_slice(&self.0.to_le_bytes());
        Ok(())
    }

    fn snapshot(&self) -> Chunks {
        Box::new(iter::once(Ok(self.0.to_le_bytes().to_vec())))
    }

    fn restore(&mut self, _: &Context<'_>, chunk: &[u8]) -> Result<()> {
        self.0 = u64::from_le_bytes(chunk.try_into()?);
        Ok(())
    }
}

fn main() -> Result<ExitCode> {
    let args: Vec<String> = env::args().skip(1).collect();
    let ["load", endpoint, plan] = args.iter().map(String::as_str).collect::<Vec<_>>()[..] else {
        return Ok(raft_node::cli::run::<ByteCounter>());
    };
    let plan = LoadPlan::parse(plan)?;
    if let Some(rate) = plan.rate {
        let pipelines = connect(endpoint, plan.in_flight)?;
        let write = |pipeline: &mut Pipeline| {
            fill_pipeline(pipeline, plan, 1);
            receive(pipeline)
        };
        println!("{}", open_loop(rate, plan.duration, pipelines, write)?);
    } else {
        println!("{}", closed_loop(connect(endpoint, PIPELINES)?, plan)?);
    }
    Ok(ExitCode::SUCCESS)
}

fn connect(endpoint: &str, count: usize) -> Result<Vec<Pipeline>> {
    let options = Options::new(vec![Endpoint::parse(endpoint)?]);
    let names = (0..count).map(|index| format!("load-{index}"));
    names.map(|name| Ok(Pipeline::open(options.clone(), name.as_bytes())?)).collect()
}

/// Keeps a fixed number of writes in flight, and returns the writes per second.
fn closed_loop(pipelines: Vec<Pipeline>, plan: LoadPlan) -> Result<f64> {
    let start = Instant::now();
    let writes = run_in_threads(pipelines, |mut pipeline| {
        let mut writes = 0;
        while start.elapsed() < plan.duration {
            fill_pipeline(&mut pipeline, plan, plan.in_flight / PIPELINES);
            receive(&mut pipeline)?;
            writes += 1;
        }
        Ok(writes)
    })?;
    Ok(writes_per_second(writes.iter().sum(), start))
}

fn fill_pipeline(pipeline: &mut Pipeline, plan: LoadPlan, depth: usize) {
    while pipeline.in_flight() < depth && pipeline.has_capacity() {
        let command = [next_key().into_bytes(), plan.value()].concat();
        pipeline.propose_bytes(ByteCounter::NAME, &command);
    }
}

fn receive(pipeline: &mut Pipeline) -> Result<()> {
    let (_, outcome) = pipeline.receive_bytes()?.ok_or("no write is in flight")?;
    outcome?;
    Ok(())
}
