//! `snapshot show`: print the head of a snapshot file.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use raft_node::model::SnapshotId;
use raft_node::storage::{RealDisk, SnapshotFile, SnapshotHead};
use serde::Serialize;
use serde_json::Value;

use super::object::{SnapshotObject, hash, name};
use super::verify::damaged;
use crate::cli::SnapshotFileArgs;
use crate::commands::log::failed;
use crate::commands::member_list::{member_role_name, members_json};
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

fn restored(head: &SnapshotHead) -> Option<SnapshotId> {
    head.founding.bootstrap().restored
}

pub(crate) fn run(args: &SnapshotFileArgs, out: &mut Output) -> Result<Exit, CliError> {
    let opened = SnapshotFile::open(&RealDisk, &args.file).map_err(|error| failed(&error))?;
    let file = opened.map_err(|fault| damaged(&args.file, &fault))?;
    if out.is_json() {
        out.json(&object(&args.file, file.head(), file.id(), file.contents()))?;
    } else {
        text(file.head(), file.id(), file.contents(), out)?;
        out.flush()?;
        log_time::compare_entry(file.head().last.index.0, file.head().time.0);
    }
    Ok(Exit::Done)
}

fn object<'a>(
    path: &'a Path,
    head: &SnapshotHead,
    id: SnapshotId,
    (chunks, content_bytes): (u64, u64),
) -> ShowObject<'a> {
    ShowObject {
        v: VERSION,
        file: Blob(path.as_os_str().as_bytes()),
        cluster: head.cluster.to_string(),
        epoch: head.epoch.0,
        snapshot: SnapshotObject::new(id, head.time),
        chunks,
        content_bytes,
        configuration_index: head.configuration.0.0,
        seats: members_json(head.configuration.1.members()),
        restored_from: restored(head).map(|id| RestoredObject {
            index: id.last.index.0,
            term: id.last.term.0,
            bytes: id.bytes,
            hash: hash(id),
        }),
    }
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
    if let Some(from) = restored(head) {
        let (name, bytes, hash) = (name(from), output::count(from.bytes), hash(from));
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
