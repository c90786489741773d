//! `health`: report whether anything in the cluster needs attention.

mod certificates;
mod peers;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use raft_ctl_args::HealthArgs;
use raft_ctl_core::commands::backup::archive_age;
use raft_ctl_core::commands::cluster_status::{ClusterStatus, QueriedNode};
use raft_ctl_core::commands::exclusion::ExclusionReason;
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose::describe_bootstrap_wait;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{
    self, DIM, ERROR_STYLE, JSON_VERSION, Output, SUCCESS_STYLE, Seconds, WARNING_STYLE, styled,
};
use raft_model::events::HealthCode::{self, BackupOld, Lagging};
use raft_storage::FileSystemType;
use raft_wire::{HealthReason, StatusReply, StatusRole};
use serde::Serialize;

use self::certificates::{ClusterCertificates, NodeCasJson};

/// Slower syncs delay every write, and come close to an election timeout.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_millis(250);

/// A node counts as lagging, rather than briefly delayed, only if it exceeds both limits.
const MAX_LAG_ENTRIES: u64 = 1000;
const MAX_LAG_TIME: Duration = Duration::from_secs(5);

/// Backups run nightly, so this tolerates one failed run.
const MAX_BACKUP_AGE: Duration = Duration::from_secs(2 * 24 * 3600);

/// The width of the code column. The message follows the indent, the code and a space, at
/// `MESSAGE_INDENT`.
const CODE_WIDTH: usize = 14;
pub(super) const MESSAGE_INDENT: usize = CODE_WIDTH + 3;

/// A problem that makes the cluster unhealthy. The JSON output lists these as `reasons`.
#[derive(Serialize)]
pub(super) struct HealthIssue {
    pub(super) code: String,
    pub(super) node: Option<u16>,
    pub(super) message: String,
}

impl HealthIssue {
    fn new(code: HealthCode, node: Option<u16>, message: String) -> HealthIssue {
        HealthIssue { code: code.to_string(), node, message }
    }
}

#[derive(Serialize)]
struct HealthJson<'a> {
    v: u32,
    healthy: bool,
    reasons: &'a [HealthIssue],
    tls: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    certificates: Vec<NodeCasJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_feature_level: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    archive_age_seconds: Option<Seconds>,
}

pub(crate) fn run(
    args: &HealthArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let cluster = ClusterStatus::query_settled(context)?;
    let certificates = ClusterCertificates::query(&cluster, context);
    let mut issues = collect_issues(&cluster, &certificates, context);
    issues.extend(args.backups.as_deref().and_then(check_backups));
    let is_healthy = issues.is_empty();
    let archive_age = archive_age(&cluster, context);
    if out.is_json() {
        let archive_age_seconds = archive_age.map(Seconds);
        let tls = uses_tls(&cluster);
        out.print_json(&HealthJson {
            v: JSON_VERSION,
            healthy: is_healthy,
            reasons: &issues,
            tls,
            certificates: certificates.to_json(),
            max_feature_level: feature_level_cap(&cluster),
            archive_age_seconds,
        })?;
    } else if is_healthy {
        let (voters, _up) = cluster.voters();
        let voters = output::pluralize(voters.len() as u64, "voter", "voters");
        out.print_line(format!(
            "{}  {voters} up, all following the leader",
            styled(SUCCESS_STYLE, "healthy")
        ))?;
    } else {
        out.print_line(styled(ERROR_STYLE, "unhealthy"))?;
        for issue in &issues {
            out.print_wrapped(&format!("  {}", format_issue(issue)), MESSAGE_INDENT)?;
        }
    }
    if let Some(age) = archive_age.filter(|_| !out.is_json()) {
        out.print_line(format!("age of the continuous backup: {}", output::format_duration(age)))?;
    }
    if !out.is_json() {
        certificates.describe().iter().try_for_each(|line| out.print_wrapped(line, 2))?;
    }
    print_reminders(&cluster, context, out)?;
    Ok(if is_healthy { Exit::Success } else { Exit::NegativeResult })
}

/// Whether all responding nodes used TLS.
pub(super) fn uses_tls(cluster: &ClusterStatus) -> bool {
    cluster.nodes.iter().all(|node| node.status().is_none() || node.certificate.is_some())
}

/// Says whom the nodes serve without TLS, if this command had none or if that is anyone.
fn plaintext_reminder(cluster: &ClusterStatus) -> Option<&'static str> {
    // A node that doesn't say either requires TLS, or serves anyone.
    let is_open =
        |node: &QueriedNode| node.info.serves_strangers.unwrap_or(node.certificate.is_none());
    let is_any_open = cluster.nodes.iter().filter(|node| node.status().is_some()).any(is_open);
    match (uses_tls(cluster), is_any_open) {
        (true, false) => None,
        (true, true) => {
            Some("TLS is optional: anyone who can reach the nodes can read and change all data")
        }
        (false, false) => Some("no TLS: the nodes serve only loopback and the cluster's own hosts"),
        (false, true) => {
            Some("no TLS: anyone who can reach the nodes can read and change all data")
        }
    }
}

/// Prints reminders about settings that are easily forgotten. They may be intentional, so they
/// aren't health issues.
pub(super) fn print_reminders(
    cluster: &ClusterStatus,
    context: &Context,
    out: &mut Output,
) -> Result<(), CliError> {
    if out.is_json() {
        return Ok(());
    }
    if let Some(reminder) = cluster.describe_unlisted_members(context) {
        out.print_wrapped(&styled(WARNING_STYLE, reminder), 0)?;
    }
    let non_members = cluster.listed_nodes().filter(|node| cluster.is_absent_non_member(node));
    for id in non_members.filter_map(QueriedNode::id) {
        let reminder = format!(
            "raft.ini lists node {id}, which isn't a member: delete it there, or start it with \
             --join and run `{} members add {id}`",
            context.command_prefix()
        );
        out.print_wrapped(&styled(WARNING_STYLE, reminder), 0)?;
    }
    if let Some(level) = feature_level_cap(cluster) {
        let capped_nodes = cluster.nodes.iter().filter(|node| node.info.held_level.is_some());
        let capped_nodes = capped_nodes.map(QueriedNode::name).collect::<Vec<_>>().join(", ");
        let reminder = format!(
            "MaxFeatureLevel = {level} keeps newer features off: remove it at {capped_nodes} \
             once you no longer need to downgrade"
        );
        out.print_wrapped(&styled(WARNING_STYLE, reminder), 0)?;
    }
    for node in &cluster.nodes {
        if let Some(warning) = file_system_warning(node) {
            out.print_wrapped(&styled(WARNING_STYLE, format!("{}: {warning}", node.name())), 0)?;
        }
    }
    if let Some(reminder) = plaintext_reminder(cluster) {
        out.print_wrapped(&styled(DIM, reminder), 0)?;
    }
    Ok(())
}

pub(super) fn file_system_warning(node: &QueriedNode) -> Option<String> {
    let magic = node.info.unsupported_file_system?;
    // A newer node may know more file systems.
    let unknown = || format!("the file system of type {magic:#x} isn't supported");
    Some(FileSystemType(magic).warning().unwrap_or_else(unknown))
}

/// The lowest `MaxFeatureLevel` setting that keeps the cluster from enabling newer features.
pub(super) fn feature_level_cap(cluster: &ClusterStatus) -> Option<u32> {
    cluster.nodes.iter().filter_map(|node| node.info.held_level).min()
}

/// Formats an issue as a line of text.
pub(super) fn format_issue(issue: &HealthIssue) -> String {
    format!("{:<CODE_WIDTH$} {}", issue.code, issue.message)
}

/// The cluster's issues, followed by those of the local host, where other programs may use the same
/// client certificate as this command.
pub(super) fn all_issues(cluster: &ClusterStatus, context: &Context) -> Vec<HealthIssue> {
    collect_issues(cluster, &ClusterCertificates::query(cluster, context), context)
}

fn collect_issues(
    cluster: &ClusterStatus,
    certificates: &ClusterCertificates,
    context: &Context,
) -> Vec<HealthIssue> {
    let mut issues = cluster_issues(cluster, &context.command_prefix());
    issues.extend(certificates.issues());
    let validity = context.auth.validity();
    if let Some(message) = validity.and_then(|validity| validity.warning(SystemTime::now())) {
        issues.push(HealthIssue::new(HealthCode::ClientCertificateEnds, None, message));
    }
    issues
}

/// The cluster's issues, most serious first. Advice starts its commands with `raft_ctl`.
pub(super) fn cluster_issues(cluster: &ClusterStatus, raft_ctl: &str) -> Vec<HealthIssue> {
    let mut issues = Vec::new();
    check_quorum_and_members(cluster, &mut issues);
    check_state_hashes(cluster, &mut issues);
    issues.extend(peers::peer_issues(cluster, raft_ctl));
    for node in &cluster.nodes {
        let mut add_issue =
            |code, message| issues.push(HealthIssue::new(code, node.raw_id(), message));
        let name = node.name();
        let Some(status) = node.status() else {
            // The configuration file may still list a node that was removed.
            if cluster.may_be_member(node.id()) {
                let reason = node.down_reason().unwrap_or_default();
                let code = match node.exclusion {
                    None => HealthCode::NodeDown,
                    Some(ExclusionReason::LostData(_)) => HealthCode::DataLost,
                    // `check_quorum_and_members` reports this.
                    Some(ExclusionReason::OtherCluster) => continue,
                };
                add_issue(code, format!("{name} {}: {reason}", node.endpoint.address));
            }
            continue;
        };
        if !status.disk_ok {
            add_issue(HealthCode::DiskBad, format!("{name}: its disk is full or doesn't respond"));
        }
        if let Some(sync_p99) = status.sync_p99.filter(|sync_p99| *sync_p99 > SLOW_SYNC_THRESHOLD) {
            let sync_p99 = output::format_duration(sync_p99);
            add_issue(HealthCode::SlowSync, format!("{name}: its p99 sync latency is {sync_p99}"));
        }
        let (lag_entries, lag_time) = cluster.lag(status);
        if lag_entries > MAX_LAG_ENTRIES && lag_time > MAX_LAG_TIME {
            let lag_entries = output::format_count(lag_entries);
            let lag_time = output::format_duration(lag_time);
            add_issue(Lagging, format!("{name} is {lag_entries} entries and {lag_time} behind"));
        }
    }
    add_node_reported_issues(cluster, &mut issues);
    issues
}

fn check_quorum_and_members(cluster: &ClusterStatus, issues: &mut Vec<HealthIssue>) {
    let mut add_issue = |code, message| issues.push(HealthIssue::new(code, None, message));
    if let Some(message) = cluster.describe_cluster_conflict() {
        add_issue(HealthCode::OtherCluster, message);
    }
    if cluster.live_statuses().next().is_some()
        && cluster.live_statuses().all(|status| status.role == StatusRole::Forming)
    {
        let statuses: Vec<_> = cluster.live_statuses().collect();
        let (summary, details) = describe_bootstrap_wait(&statuses);
        return add_issue(HealthCode::NotFormed, [vec![summary], details].concat().join("; "));
    }
    let (voters, voters_up) = cluster.voters();
    match cluster.leader().map(|leader| leader.node.id) {
        None => {
            let up_count = voters_up.len();
            let voter_count = voters.len();
            let unreachable_message = cluster.unreachable_leader().map(|leader| leader.message());
            let no_leader_message =
                || format!("there is no leader; {up_count} of {voter_count} voters answer");
            add_issue(HealthCode::NoLeader, unreachable_message.unwrap_or_else(no_leader_message));
        }
        Some(id) if !cluster.has_quorum() => {
            let message = format!("node {id} leads, but no majority of the voters follows it");
            add_issue(HealthCode::NoQuorum, message);
        }
        Some(_) => {}
    }
    let members = cluster.members();
    // A member's incarnation is unknown until it first joins.
    for member in members.iter().filter(|member| member.incarnation.is_none()) {
        let id = member.id;
        let address = &member.address;
        let advice = "start it while there is a leader, from which it gets its vote";
        add_issue(HealthCode::NeverSeen, format!("node {id} {address} has never joined: {advice}"));
    }
    let has_joined =
        |id| members.iter().any(|member| member.id == id && member.incarnation.is_some());
    let is_up = |id| cluster.live_statuses().any(|status| status.node.id == id);
    // A node that responds with a voter's id, but isn't counted as that voter, is its replacement.
    for id in voters.difference(&voters_up).copied().filter(|id| has_joined(*id) && is_up(*id)) {
        let message = format!("node {id} replaces a lost member, and votes once it has caught up");
        issues.push(HealthIssue::new(HealthCode::DataLost, Some(id.number()), message));
    }
}

/// Returns an issue if `directory` has no backup from the last two days.
fn check_backups(directory: &Path) -> Option<HealthIssue> {
    let message = match newest_backup_age(directory) {
        Ok(Some(age)) if age < MAX_BACKUP_AGE => return None,
        Ok(Some(age)) => format!("the newest backup is {} old", output::format_duration(age)),
        Ok(None) => "there is no backup".to_owned(),
        Err(error) => format!("the backups can't be listed: {error}"),
    };
    Some(HealthIssue::new(BackupOld, None, format!("{}: {message}", directory.display())))
}

fn newest_backup_age(directory: &Path) -> io::Result<Option<Duration>> {
    let mut ages = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| extension == "snap") {
            let age = entry.metadata()?.modified()?.elapsed();
            // A backup with a future timestamp was made before the clock was set back, so it may be
            // old. Its distance from now counts as its age.
            ages.push(age.unwrap_or_else(|ahead| ahead.duration()));
        }
    }
    Ok(ages.into_iter().min())
}

/// Reports nodes whose state hashes differ at the same log index.
fn check_state_hashes(cluster: &ClusterStatus, issues: &mut Vec<HealthIssue>) {
    let mut hashes: BTreeMap<u64, Vec<(u16, u128)>> = BTreeMap::new();
    for status in cluster.live_statuses().filter(|status| status.state_hash_index.0 > 0) {
        let hashes_at_index = hashes.entry(status.state_hash_index.0).or_default();
        hashes_at_index.push((status.node.id.number(), status.state_hash));
    }
    for (index, node_hashes) in hashes {
        if node_hashes.iter().any(|(_, hash)| *hash != node_hashes[0].1) {
            let ids: Vec<String> = node_hashes.iter().map(|(id, _)| id.to_string()).collect();
            let message =
                format!("nodes {} have different states at entry {index}", ids.join(", "));
            issues.push(HealthIssue::new(HealthCode::StateDiffers, None, message));
        }
    }
}

fn relevant_reasons(status: &StatusReply, has_leader: bool) -> impl Iterator<Item = &HealthReason> {
    // A restarted node can't replay its log until a leader tells it what is committed.
    let is_replay_blocked = status.leader.is_none() && status.applied >= status.commit;
    status.reasons.iter().filter(move |reason| match HealthCode::parse(&reason.code) {
        Some(HealthCode::Replaying) => !is_replay_blocked,
        // Its advice, to consider `recover`, is wrong for a node that is merely cut off.
        Some(HealthCode::EntriesMissing) => !has_leader,
        _ => !reason.has_any_code(&peers::PEER_CODES),
    })
}

/// Adds the issues that the nodes report themselves, skipping duplicates.
fn add_node_reported_issues(cluster: &ClusterStatus, issues: &mut Vec<HealthIssue>) {
    let has_leader = cluster.has_quorum();
    for reason in cluster.live_statuses().flat_map(|status| relevant_reasons(status, has_leader)) {
        let node = reason.node.map(|node| node.number());
        // A cluster-wide issue subsumes a per-node issue with the same code.
        let is_duplicate = |issue: &HealthIssue| {
            issue.code == reason.code && (issue.node == node || issue.node.is_none())
        };
        if !issues.iter().any(is_duplicate) {
            let prefix = node.map_or(String::new(), |node| format!("node {node}: "));
            let message = format!("{prefix}{}", reason.message);
            issues.push(HealthIssue { code: reason.code.clone(), node, message });
        }
    }
}
