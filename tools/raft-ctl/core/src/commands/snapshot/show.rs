//! `snapshot show`: print the head of a snapshot file, or its keys.

use std::os::unix::ffi::OsStrExt;

use raft_commands::redis::typed_scan::Detail;
use raft_ctl_args::SnapshotShowArgs;
use raft_model::SnapshotId;
use raft_state::kv::Scan;
use raft_storage::SnapshotHead;
use serde::Serialize;
use serde_json::Value;

use super::object::{SnapshotObject, hash, name};
use super::state;
use crate::commands::member_list::{member_role_name, members_json};
use crate::commands::{answers, scan};
use crate::error::CliError;
use crate::exit::Exit;
use crate::log_time;
use crate::output::{self, BOLD, Blob, Output, VERSION, styled};

#[derive(Serialize)]
struct ShowObject<'a> {
    v: u32,
    file: Blob<'a>,
    cluster: String,
    epoch: u64,
    #[serde(flatten)]
    snapshot: SnapshotObject,
    chunks: u64,
    content_bytes: u64,
    configuration_index: u64,
    seats: Value,
    /// The snapshot of another cluster that the cluster began with.
    restored_from: Option<RestoredObject>,
}

#[derive(Serialize)]
struct RestoredObject {
    index: u64,
    term: u64,
    bytes: u64,
    hash: String,
}

pub fn run(args: &SnapshotShowArgs, out: &mut Output) -> Result<Exit, CliError> {
    if args.keys || args.values || args.prefix.is_some() {
        return list_keys(args, out);
    }
    let file = state::open(&args.file)?;
    let (head, (chunks, content_bytes)) = (file.head(), file.contents());
    if !out.is_json() {
        text(head, file.id(), (chunks, content_bytes), out)?;
        out.flush()?;
        log_time::compare_entry(head.last.index.0, head.time.0);
        return Ok(Exit::Done);
    }
    out.json(&ShowObject {
        v: VERSION,
        file: Blob(args.file.as_os_str().as_bytes()),
        cluster: head.cluster.to_string(),
        epoch: head.epoch.0,
        snapshot: SnapshotObject::new(file.id(), head.time),
        chunks,
        content_bytes,
        configuration_index: head.configuration.0.0,
        seats: members_json(head.configuration.1.members()),
        restored_from: head.founding.bootstrap().restored.map(|id| RestoredObject {
            index: id.last.index.0,
            term: id.last.term.0,
            bytes: id.bytes,
            hash: hash(id),
        }),
    })?;
    Ok(Exit::Done)
}

fn list_keys(args: &SnapshotShowArgs, out: &mut Output) -> Result<Exit, CliError> {
    let prefix =
        args.prefix.as_ref().map(|prefix| scan::bounded("--prefix", prefix)).transpose()?;
    let keys_only = !args.values;
    let scan = Scan { prefix: prefix.unwrap_or_default(), keys_only, ..Scan::ALL };
    let room = answers::room(false, out);
    let machine = state::load(&args.file)?;
    state::each_record(&machine, scan, Detail::Nothing, |record| {
        scan::print(record, keys_only, room, out)
    })?;
    Ok(Exit::Done)
}

fn text(
    head: &SnapshotHead,
    id: SnapshotId,
    (chunks, content_bytes): (u64, u64),
    out: &mut Output,
) -> Result<(), CliError> {
    out.line(styled(BOLD, format!("snapshot {}", name(id))))?;
    out.line(format!("  cluster  {} epoch {}", head.cluster, head.epoch))?;
    out.line(format!("  log time {}", output::wall_time(head.time.0)))?;
    out.line(format!("  file     {} bytes, hash {}", output::count(id.bytes), hash(id)))?;
    if let Some(from) = head.founding.bootstrap().restored {
        let name = name(from);
        let bytes = output::count(from.bytes);
        let hash = hash(from);
        let what = format!("the snapshot {name} of another cluster, {bytes} bytes, hash {hash}");
        out.words(&format!("  restored from {what}"), 4)?;
    }
    let content = output::bytes(content_bytes);
    out.line(format!("  content  {content} in {} chunks", output::count(chunks)))?;
    let (since, configuration) = &head.configuration;
    out.line(format!("  members  as of entry {}", output::count(since.0)))?;
    for member in configuration.members() {
        let absent = if member.incarnation.is_none() { ", absent" } else { "" };
        let role = member_role_name(member.standing);
        out.line(format!("    {:<5}  {}  {role}{absent}", member.id, member.address))?;
    }
    Ok(())
}
