//! `health`: whether anything needs attention.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use raft_ctl_args::HealthArgs;
use raft_ctl_core::commands::backup::archive_age;
use raft_ctl_core::commands::identities::Exclusion;
use raft_ctl_core::commands::nodes::{Node, Nodes};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, BAD, DIM, GOOD, Output, Seconds, VERSION, WARN, styled};
use raft_wire::StatusRole;
use serde::Serialize;

/// Slower syncs delay every write, and come close to an election timeout.
const SLOW_SYNC: Duration = Duration::from_millis(250);

/// A node that exceeds both limits isn't only a moment late.
const LAGGING_ENTRIES: u64 = 1000;
const LAGGING_TIME: Duration = Duration::from_secs(5);

/// Backups are made every night. One may fail.
const OLD_BACKUP: Duration = Duration::from_secs(2 * 24 * 3600);

/// A line has the code of a reason in so many columns. With the indent and a space, its message begins at
/// the second of these.
const CODE_COLUMNS: usize = 14;
const MESSAGE_COLUMN: usize = CODE_COLUMNS + 3;

/// Something that needs attention.
#[derive(Serialize)]
pub(super) struct Reason {
    pub(super) code: String,
    pub(super) node: Option<u16>,
    pub(super) message: String,
}

impl Reason {
    fn new(code: &str, node: Option<u16>, message: String) -> Reason {
        Reason { code: code.to_owned(), node, message }
    }
}

#[derive(Serialize)]
struct HealthObject<'a> {
    v: u32,
    healthy: bool,
    reasons: &'a [Reason],
    tls: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_feature_level: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    archive_age_seconds: Option<Seconds>,
}

/// What people should know about nodes that accept connections without TLS. It is no reason for an
/// alarm, because that may be intended.
const NO_TLS: &str = "no TLS: anyone who can reach the nodes can read and change all data";

pub(crate) fn run(
    args: &HealthArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let nodes = Nodes::answering(context)?;
    let mut reasons = all_reasons(&nodes, context);
    reasons.extend(args.backups.as_deref().and_then(missing_backup));
    let healthy = reasons.is_empty();
    let archive_age = archive_age(&nodes, context);
    if out.is_json() {
        let archive_age_seconds = archive_age.map(Seconds);
        let tls = uses_tls(&nodes);
        out.json(&HealthObject {
            v: VERSION,
            healthy,
            reasons: &reasons,
            tls,
            max_feature_level: held_level(&nodes),
            archive_age_seconds,
        })?;
    } else if healthy {
        let (voters, _up) = nodes.voters();
        let voters = voters.len();
        out.line(format!("{}  {voters} voters up, all of them follow", styled(GOOD, "healthy")))?;
    } else {
        out.line(styled(BAD, "unhealthy"))?;
        for reason in &reasons {
            out.words(&format!("  {}", line(reason)), MESSAGE_COLUMN)?;
        }
    }
    if let Some(age) = archive_age.filter(|_| !out.is_json()) {
        out.line(format!("age of the continuous backup: {}", output::duration(age)))?;
    }
    show_remarks(&nodes, out)?;
    Ok(if healthy { Exit::Done } else { Exit::Negative })
}

/// Whether all nodes that answered did so over TLS. One that didn't accepts everybody.
pub(super) fn uses_tls(nodes: &Nodes) -> bool {
    nodes.nodes.iter().all(|node| node.status().is_none() || node.certificate.is_some())
}

/// Tells people what may be intended, and so is no reason for an alarm, but is easily forgotten.
pub(super) fn show_remarks(nodes: &Nodes, out: &mut Output) -> Result<(), CliError> {
    if out.is_json() {
        return Ok(());
    }
    if let Some(level) = held_level(nodes) {
        let holders = nodes.nodes.iter().filter(|node| node.facts.held_level.is_some());
        let holders = holders.map(Node::name).collect::<Vec<_>>().join(", ");
        let remark = format!(
            "MaxFeatureLevel = {level} keeps newer features off: remove it at {holders} once you \
             won't go back to the earlier release"
        );
        out.words(&styled(WARN, remark), 0)?;
    }
    if !uses_tls(nodes) {
        out.words(&styled(DIM, NO_TLS), 0)?;
    }
    Ok(())
}

/// The lowest `MaxFeatureLevel` that holds the cluster back.
pub(super) fn held_level(nodes: &Nodes) -> Option<u32> {
    nodes.nodes.iter().filter_map(|node| node.facts.held_level).min()
}

/// A reason as a line of text.
pub(super) fn line(reason: &Reason) -> String {
    format!("{:<CODE_COLUMNS$} {}", reason.code, reason.message)
}

/// What needs attention in the cluster, and then on this machine: other programs here may use the same
/// certificate as this command.
pub(super) fn all_reasons(nodes: &Nodes, context: &Context) -> Vec<Reason> {
    let mut found = reasons(nodes);
    let validity = context.access.validity();
    if let Some(message) = validity.and_then(|validity| validity.warning(SystemTime::now())) {
        found.push(Reason::new("client_certificate_ends", None, message));
    }
    found
}

/// Everything in the cluster that needs attention, the most serious first.
pub(super) fn reasons(nodes: &Nodes) -> Vec<Reason> {
    let mut found = Vec::new();
    add_cluster_reasons(nodes, &mut found);
    add_differing_states(nodes, &mut found);
    for node in &nodes.nodes {
        let mut add = |code, message| found.push(Reason::new(code, node.number(), message));
        let name = node.name();
        let Some(status) = node.status() else {
            // The file may still name a node that was removed.
            if nodes.may_be_member(node.id()) {
                let why = node.reason().unwrap_or_default();
                let code = match node.exclusion {
                    None => "node_down",
                    Some(Exclusion::LostData(_)) => "data_lost",
                    Some(Exclusion::OtherCluster) => continue,
                };
                add(code, format!("{name} {}: {why}", node.endpoint.address));
            }
            continue;
        };
        if !status.disk_ok {
            add("disk_bad", format!("{name}: its disk is full or doesn't respond"));
        }
        if let Some(sync) = status.sync_p99.filter(|sync| *sync > SLOW_SYNC) {
            let sync = output::duration(sync);
            add("slow_sync", format!("{name}: 1 of 100 syncs takes {sync} or longer"));
        }
        let (entries, time) = nodes.behind(status);
        if entries > LAGGING_ENTRIES && time > LAGGING_TIME {
            let entries = output::count(entries);
            let time = output::duration(time);
            add("lagging", format!("{name} is {entries} entries and {time} behind"));
        }
    }
    add_reported_by_nodes(nodes, &mut found);
    found
}

fn add_cluster_reasons(nodes: &Nodes, found: &mut Vec<Reason>) {
    let mut add = |code, message| found.push(Reason::new(code, None, message));
    if let Some(message) = nodes.several_clusters() {
        add("other_cluster", message);
    }
    if nodes.up().next().is_some() && nodes.up().all(|status| status.role == StatusRole::Forming) {
        let awaited = nodes.up().flat_map(|status| &status.waits_for);
        let waits: BTreeSet<_> =
            awaited.map(|member| format!("node {} ({})", member.id, member.why)).collect();
        let waits = Vec::from_iter(waits).join(", ");
        return add("not_formed", format!("the cluster hasn't formed yet; it waits for {waits}"));
    }
    let (voters, up) = nodes.voters();
    match nodes.leader().map(|leader| leader.node.id) {
        None => {
            let up = up.len();
            let voters = voters.len();
            let unreachable = nodes.unreachable_leader().map(|leader| leader.message());
            let absent = || format!("there is no leader; {up} of {voters} voters answer");
            add("no_leader", unreachable.unwrap_or_else(absent));
        }
        Some(id) if !nodes.has_quorum() => {
            add("no_quorum", format!("node {id} leads, but no majority of the voters follows it"));
        }
        Some(_) => {}
    }
    let members = nodes.members();
    for member in members.iter().filter(|member| member.incarnation.is_none()) {
        let id = member.id;
        let address = &member.address;
        let advice = "start it while there is a leader, from which it gets its vote";
        add("never_seen", format!("node {id} {address} has never joined: {advice}"));
    }
    let has_joined =
        |id| members.iter().any(|member| member.id == id && member.incarnation.is_some());
    let is_up = |id| nodes.up().any(|status| status.node.id == id);
    // A node that answers under a voter's number, but doesn't count as that voter, is its successor.
    for id in voters.difference(&up).copied().filter(|id| has_joined(*id) && is_up(*id)) {
        let message = format!("node {id} replaces a lost member, and votes once it has caught up");
        found.push(Reason::new("data_lost", Some(id.number()), message));
    }
}

/// Reports a directory without a backup of the last two days.
fn missing_backup(directory: &Path) -> Option<Reason> {
    let message = match newest_backup(directory) {
        Ok(Some(age)) if age < OLD_BACKUP => return None,
        Ok(Some(age)) => format!("the newest backup is {} old", output::duration(age)),
        Ok(None) => "there is no backup".to_owned(),
        Err(error) => format!("the backups can't be listed: {error}"),
    };
    Some(Reason::new("backup_old", None, format!("{}: {message}", directory.display())))
}

/// The age of the newest backup.
fn newest_backup(directory: &Path) -> io::Result<Option<Duration>> {
    let mut ages = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| extension == "snap") {
            let age = entry.metadata()?.modified()?.elapsed();
            // One from the future was made before the clock was set back. It may be old.
            ages.push(age.unwrap_or_else(|ahead| ahead.duration()));
        }
    }
    Ok(ages.into_iter().min())
}

/// Finds nodes with different states at the same entry.
fn add_differing_states(nodes: &Nodes, found: &mut Vec<Reason>) {
    let mut hashes: BTreeMap<u64, Vec<(u16, u128)>> = BTreeMap::new();
    for status in nodes.up().filter(|status| status.state_hash_index.0 > 0) {
        let at = hashes.entry(status.state_hash_index.0).or_default();
        at.push((status.node.id.number(), status.state_hash));
    }
    for (index, states) in hashes {
        if states.iter().any(|(_, hash)| *hash != states[0].1) {
            let ids: Vec<String> = states.iter().map(|(id, _)| id.to_string()).collect();
            let message =
                format!("nodes {} have different states at entry {index}", ids.join(", "));
            found.push(Reason::new("state_differs", None, message));
        }
    }
}

/// Adds what the nodes report about themselves, unless it is in the list already.
fn add_reported_by_nodes(nodes: &Nodes, found: &mut Vec<Reason>) {
    for reported in nodes.up().flat_map(|status| &status.reasons) {
        let node = reported.node.map(|node| node.number());
        // A reason about the whole cluster covers the same one about a node.
        let covers_it = |reason: &Reason| {
            reason.code == reported.code && (reason.node == node || reason.node.is_none())
        };
        if !found.iter().any(covers_it) {
            let prefix = node.map_or(String::new(), |node| format!("node {node}: "));
            found.push(Reason::new(&reported.code, node, format!("{prefix}{}", reported.message)));
        }
    }
}
