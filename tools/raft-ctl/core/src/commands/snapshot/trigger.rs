//! `snapshot trigger`: take a snapshot on every node.

use std::time::{Duration, Instant};

use raft_client::{Client, Options};
use raft_wire::{Intent, KeptSnapshot};
use serde::Serialize;

use super::object::{SnapshotObject, hash, name};
use crate::codes::Code;
use crate::commands::nodes::Nodes;
use crate::context::Context;
use crate::dry_run;
use crate::error::CliError;
use crate::exit::Exit;
use crate::explain;
use crate::output::{self, GOOD, Output, Seconds, VERSION, styled};
use crate::progress::Progress;

/// How long to wait for the leader, unless `--timeout` is given: it may write many GiB while it
/// serves clients.
const USUAL_TIMEOUT: Duration = Duration::from_secs(10 * 60);

#[derive(Serialize)]
struct TriggerObject {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    #[serde(flatten)]
    snapshot: SnapshotObject,
    seconds: Seconds,
}

#[derive(Serialize)]
struct DryObject {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    leader: u16,
}

pub(super) fn run(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    if context.global.dry_run {
        return dry_run(context, out).map(|()| Exit::Done);
    }
    let begun = Instant::now();
    let taken = take(context)?;
    let took = begun.elapsed();
    if out.is_json() {
        out.json(&TriggerObject {
            v: VERSION,
            outcome: "ok",
            dry_run: false,
            snapshot: SnapshotObject::new(taken.id, taken.log_time),
            seconds: Seconds(took),
        })?;
    } else {
        let size = output::bytes(taken.id.bytes);
        let took = output::duration(took);
        out.line(format!("{} {}  {size}  in {took}", styled(GOOD, "taken"), name(taken.id)))?;
        out.line(format!("hash {}", hash(taken.id)))?;
    }
    Ok(Exit::Done)
}

/// Starts a snapshot, and waits until the leader has written it.
pub(super) fn take(context: &Context) -> Result<KeptSnapshot, CliError> {
    Nodes::led(context)?;
    take_within(context.timeout_or(USUAL_TIMEOUT), context)
}

/// Like [`take`], for a caller that knows that there is a leader.
pub(in crate::commands) fn take_within(
    timeout: Duration,
    context: &Context,
) -> Result<KeptSnapshot, CliError> {
    let _progress = Progress::waiting("taking a snapshot");
    let options = Options { timeout, ..context.options() };
    let taken = Client::with(options.with(&context.access)).take_snapshot();
    taken.map_err(|failure| {
        let failed = explain::failed(&failure, context);
        match failed.code() {
            Code::TimedOut => failed.hint(
                "the snapshot may still be finished: `raft-ctl snapshot ls` shows it then; --timeout \
                 waits longer",
            ),
            _ => failed,
        }
    })
}

fn dry_run(context: &Context, out: &mut Output) -> Result<(), CliError> {
    let leader = Nodes::led(context)?.node.id.number();
    dry_run::permit(Intent::TakeSnapshot, context)?;
    if out.is_json() {
        return out.json(&DryObject { v: VERSION, outcome: "ok", dry_run: true, leader });
    }
    out.line(format!("{} node {leader} for a snapshot on every node", styled(GOOD, "would ask")))
}
