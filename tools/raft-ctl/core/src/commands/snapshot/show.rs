//! `snapshot show`: print the header of a snapshot file, or its keys.

use std::os::unix::ffi::OsStrExt;

use raft_commands::redis::typed_scan::ScanDetail;
use raft_ctl_args::SnapshotShowArgs;
use raft_model::SnapshotId;
use raft_state::kv::Scan;
use raft_storage::SnapshotHeader;
use serde::Serialize;
use serde_json::Value;

use super::display::{SnapshotJson, format_hash, format_id};
use super::state;
use crate::commands::member_list::{member_role_name, members_json};
use crate::commands::{kv_format, scan};
use crate::error::CliError;
use crate::exit::Exit;
use crate::log_time;
use crate::output::{self, BOLD, Blob, JSON_VERSION, Output, styled};

#[derive(Serialize)]
struct ShowJson<'a> {
    v: u32,
    file: Blob<'a>,
    cluster: String,
    epoch: u64,
    #[serde(flatten)]
    snapshot: SnapshotJson,
    chunks: u64,
    content_bytes: u64,
    configuration_index: u64,
    /// The cluster's members.
    seats: Value,
    /// The snapshot of another cluster that this cluster was bootstrapped from.
    restored_from: Option<RestoredFromJson>,
}

#[derive(Serialize)]
struct RestoredFromJson {
    index: u64,
    term: u64,
    bytes: u64,
    hash: String,
}

pub fn run(args: &SnapshotShowArgs, out: &mut Output) -> Result<Exit, CliError> {
    if args.keys || args.values || args.prefix.is_some() {
        return list_keys(args, out);
    }
    let file = state::open_snapshot(&args.file)?;
    let (header, (chunk_count, content_bytes)) = (file.header(), file.chunk_stats());
    if !out.is_json() {
        print_text(header, file.id(), (chunk_count, content_bytes), out)?;
        out.flush()?;
        log_time::report_entry_skew(header.last.index.0, header.time.0);
        return Ok(Exit::Success);
    }
    out.print_json(&ShowJson {
        v: JSON_VERSION,
        file: Blob(args.file.as_os_str().as_bytes()),
        cluster: header.cluster.to_string(),
        epoch: header.epoch.0,
        snapshot: SnapshotJson::new(file.id(), header.time),
        chunks: chunk_count,
        content_bytes,
        configuration_index: header.configuration.0.0,
        seats: members_json(header.configuration.1.members()),
        restored_from: header.founding.bootstrap().restored.map(|id| RestoredFromJson {
            index: id.last.index.0,
            term: id.last.term.0,
            bytes: id.bytes,
            hash: format_hash(id),
        }),
    })?;
    Ok(Exit::Success)
}

fn list_keys(args: &SnapshotShowArgs, out: &mut Output) -> Result<Exit, CliError> {
    let prefix =
        args.prefix.as_ref().map(|prefix| scan::parse_bound("--prefix", prefix)).transpose()?;
    let keys_only = !args.values;
    let scan = Scan { prefix: prefix.unwrap_or_default(), keys_only, ..Scan::ALL };
    let max_width = kv_format::line_width(false, out);
    let machine = state::load_store(&args.file)?;
    state::for_each_record(&machine, scan, ScanDetail::MetadataOnly, |record| {
        scan::print_record(record, keys_only, max_width, out)
    })?;
    Ok(Exit::Success)
}

fn print_text(
    header: &SnapshotHeader,
    id: SnapshotId,
    (chunk_count, content_bytes): (u64, u64),
    out: &mut Output,
) -> Result<(), CliError> {
    out.print_line(styled(BOLD, format!("snapshot {}", format_id(id))))?;
    out.print_line(format!("  cluster  {} epoch {}", header.cluster, header.epoch))?;
    out.print_line(format!("  log time {}", output::format_wall_time(header.time.0)))?;
    out.print_line(format!(
        "  file     {} bytes, hash {}",
        output::format_count(id.bytes),
        format_hash(id)
    ))?;
    if let Some(origin) = header.founding.bootstrap().restored {
        let name = format_id(origin);
        let bytes = output::format_count(origin.bytes);
        let hash = format_hash(origin);
        let description =
            format!("the snapshot {name} of another cluster, {bytes} bytes, hash {hash}");
        out.print_wrapped(&format!("  restored from {description}"), 4)?;
    }
    let content = output::format_bytes(content_bytes);
    out.print_line(format!(
        "  content  {content} in {} chunks",
        output::format_count(chunk_count)
    ))?;
    let (configuration_index, configuration) = &header.configuration;
    out.print_line(format!(
        "  members  as of entry {}",
        output::format_count(configuration_index.0)
    ))?;
    for member in configuration.members() {
        // A member has no incarnation until its node has joined.
        let absent = if member.incarnation.is_none() { ", absent" } else { "" };
        let role = member_role_name(member.standing);
        out.print_line(format!("    {:<5}  {}  {role}{absent}", member.id, member.address))?;
    }
    Ok(())
}
