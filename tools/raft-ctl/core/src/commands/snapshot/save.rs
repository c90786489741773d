//! `snapshot save`: back up a running cluster.

use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

use raft_ctl_args::SaveArgs;
use raft_model::Index;
use raft_wire::{Intent, KeptSnapshot};
use serde::Serialize;

use super::file::{Target, Unfinished};
use super::kept::{Kept, Source};
use super::object::{SnapshotObject, hash, name};
use super::{chunks, trigger};
use crate::codes::Code;
use crate::commands::nodes::{Node, Nodes};
use crate::context::Context;
use crate::dry_run;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Blob, GOOD, Output, Seconds, VERSION, styled};
use crate::progress::Progress;

#[derive(Serialize)]
struct SaveObject<'a> {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    file: Blob<'a>,
    #[serde(flatten)]
    snapshot: SnapshotObject,
    /// The nodes that the bytes came from, or would come from.
    nodes: Vec<Option<u16>>,
    seconds: Option<Seconds>,
}

impl<'a> SaveObject<'a> {
    /// `took` is `None` for a dry run.
    fn new(
        args: &'a SaveArgs,
        kept: Option<KeptSnapshot>,
        from: &[Source],
        took: Option<Duration>,
    ) -> Self {
        SaveObject {
            v: VERSION,
            outcome: "ok",
            dry_run: took.is_none(),
            file: Blob(args.file.as_os_str().as_bytes()),
            snapshot: kept
                .map(|kept| SnapshotObject::new(kept.id, kept.log_time))
                .unwrap_or_default(),
            nodes: from.iter().map(|source| source.id).collect(),
            seconds: took.map(Seconds),
        }
    }
}

pub(super) fn run(args: &SaveArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let target = Target::new(&args.file, args.force)?;
    if context.global.dry_run {
        return dry_run(args, context, out).map(|()| Exit::Done);
    }
    let taken = if args.trigger { Some(trigger::take(context)?) } else { None };
    let (snapshot, sources) = choose(args, taken, context)?;
    let id = snapshot.id;
    let begun = Instant::now();
    let mut file = Unfinished::create(target)?;
    let senders = chunks::copy(id, sources, &mut |chunk| file.write(chunk), context)?;
    let sender_names: Vec<&str> = senders.iter().map(|sender| sender.name.as_str()).collect();
    let from = sender_names.join(" and ");
    let progress = Progress::waiting("verifying the file on the disk");
    file.verify(id, &from)?;
    drop(progress);
    file.publish()?;
    let took = begun.elapsed();
    if out.is_json() {
        out.json(&SaveObject::new(args, Some(snapshot), &senders, Some(took)))?;
        return Ok(Exit::Done);
    }
    let rate = output::bytes((id.bytes as f64 / took.as_secs_f64().max(1e-9)) as u64);
    let saved = styled(GOOD, "saved");
    let size = output::bytes(id.bytes);
    let took = output::duration(took);
    out.words(&format!("{saved} {} from {from}  {size}  in {took} ({rate}/s)", name(id)), 2)?;
    out.line(format!("hash {}, verified", hash(id)))?;
    Ok(Exit::Done)
}

/// The snapshot that was just taken, the one of the given entry, or else the newest, with the nodes
/// that keep it: at least one, the leader first.
fn choose(
    args: &SaveArgs,
    taken: Option<KeptSnapshot>,
    context: &Context,
) -> Result<(KeptSnapshot, Vec<Source>), CliError> {
    let kept = &Kept::ask(context)?;
    let wanted = taken.map(|taken| taken.id.last.index).or(args.index.map(Index));
    let newest = kept.all().map(|(_, snapshot)| snapshot.id.last.index).max();
    let Some(index) = wanted.or(newest) else { return Err(none_kept(kept, None)) };
    let of_entry = kept.of_entry(index);
    let Some(&(_, snapshot)) = of_entry.first() else { return Err(none_kept(kept, Some(index))) };
    let expected = taken.unwrap_or(snapshot);
    if of_entry.iter().any(|(_, other)| !kept.agree(other.id, expected.id)) {
        return Err(differ(index, &of_entry));
    }
    Ok((snapshot, kept.sources(snapshot.id)))
}

fn none_kept(kept: &Kept, index: Option<Index>) -> CliError {
    let up = kept.by_node().filter(|(_, answer)| answer.is_ok()).count();
    let what = index.map_or_else(
        || "a snapshot".to_owned(),
        |index| format!("a snapshot of entry {}", output::count(index.0)),
    );
    let message = match up {
        1 => format!("the one node that answers doesn't keep {what}"),
        _ => format!("none of the {up} nodes that answer keeps {what}"),
    };
    let silent = kept
        .by_node()
        .filter_map(|(node, answer)| Some(format!("{}  {}", node.name(), answer.err()?)));
    CliError::new(Code::NoSnapshot, message).details(silent).hint(match index {
        Some(_) => {
            "`raft-ctl snapshot ls` lists the snapshots that nodes keep; nothing was written"
        }
        None => "take one first with --trigger; nothing was written",
    })
}

fn differ(index: Index, of_entry: &[(&Node, KeptSnapshot)]) -> CliError {
    let message = format!("nodes keep different snapshots of entry {}", output::count(index.0));
    let lines = of_entry.iter().map(|(node, snapshot)| {
        let id = snapshot.id;
        format!("{}  {}  {}  hash {}", node.name(), name(id), output::bytes(id.bytes), hash(id))
    });
    CliError::new(Code::SnapshotsDiffer, message).details(lines).hint(
        "keep all data directories as they are; `raft-ctl hash` compares the nodes' states, and \
         --node N saves the snapshot of that node once a majority has its state; nothing was \
         written",
    )
}

/// Prints what would be saved. With `--trigger` that isn't known yet.
fn dry_run(args: &SaveArgs, context: &Context, out: &mut Output) -> Result<(), CliError> {
    let (what, object) = if args.trigger {
        Nodes::led(context)?;
        ("a snapshot that is taken first".to_owned(), SaveObject::new(args, None, &[], None))
    } else {
        let (kept, sources) = choose(args, None, context)?;
        let size = output::bytes(kept.id.bytes);
        let what = format!("{} from {}  {size}", name(kept.id), sources[0].name);
        (what, SaveObject::new(args, Some(kept), &sources[..1], None))
    };
    // Reading a snapshot needs the same permission as taking one.
    dry_run::permit(Intent::TakeSnapshot, context)?;
    match out.is_json() {
        true => out.json(&object),
        false => out.words(&format!("{} {what}", styled(GOOD, "would save")), 2),
    }
}
