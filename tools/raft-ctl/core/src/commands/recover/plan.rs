//! The plan for recovering from a lost majority by starting a new epoch. It is built from the state
//! of the surviving nodes, and identified by its hash.
//!
//! The *base* is the survivor with the most up-to-date log among those that have every entry known
//! to be committed. The other survivors adopt that log.

use std::cmp::Reverse;

use raft_model::{
    Batch, BatchBuilder, Configuration, EntryHeader, EntryKind, Epoch, Hash128, Index, LogId,
    LogTime, Member, Term,
};
use raft_storage::EpochPlan;
use serde::{Deserialize, Serialize};

use super::quorum::{is_quorum, may_have_committed};
use super::survivor::{self, LogPosition, MemberRecord, Survivor};
use super::to_json_bytes;
use crate::codes::ErrorCode;
use crate::error::CliError;
use crate::output::JSON_VERSION;

/// What a recovery will do, and why. The hash covers the serialized plan, which every directory
/// stores as `recovery-<epoch>.json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RecoveryPlan {
    v: u32,
    pub(super) cluster: String,
    pub(super) epoch_before: u64,
    pub(super) epoch: u64,
    /// The term of the first entry of the epoch.
    pub(super) term: u64,
    /// The id of the node whose log the other survivors adopt.
    pub(super) base: u16,
    /// The last entry of the base's log.
    pub(super) last: LogPosition,
    pub(super) last_time_nanoseconds: u64,
    /// The highest index known to be committed.
    pub(super) committed: u64,
    /// Whether the lost nodes may have acknowledged writes that the plan doesn't retain.
    pub(super) may_lose: bool,
    /// The members of the new epoch.
    pub(super) seats: Vec<MemberRecord>,
    pub(super) survivors: Vec<RetainedNode>,
    /// The members that are permanently removed.
    pub(super) given_up: Vec<MemberRecord>,
    /// Surviving nodes that `--keep` excludes.
    pub(super) left_out: Vec<u16>,
}

/// A survivor that becomes a voter in the new epoch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RetainedNode {
    pub(super) node: u16,
    /// The random id of the node's data directory.
    pub(super) incarnation: String,
    /// The number of starts on that directory.
    pub(super) boot: u64,
    pub(super) term: u64,
    pub(super) voted_for: Option<u16>,
    pub(super) last: LogPosition,
    pub(super) last_time_nanoseconds: u64,
    pub(super) snapshot: Option<LogPosition>,
    /// The size of the incomplete block that a crash left at the end of the log.
    pub(super) torn_bytes: u64,
    /// The last index that this node's log shares with the base, or `None` if the node needs a
    /// snapshot.
    pub(super) common: Option<u64>,
}

impl RetainedNode {
    /// Returns how many entries this node will receive from the base.
    pub(super) fn entries_behind(&self, plan: &RecoveryPlan) -> u64 {
        plan.last.index - self.common.unwrap_or(self.last.index).min(plan.last.index)
    }

    /// Returns the range of this node's entries that the base lacks. No survivor knows any of them
    /// to be committed.
    pub(super) fn replaced_range(&self) -> Option<(u64, u64)> {
        let common = self.common?;
        (common < self.last.index).then_some((common + 1, self.last.index))
    }
}

/// Builds a plan that retains the survivors listed in `keep`, or all survivors if `keep` is empty.
pub(super) fn build_plan(survivors: &[Survivor], keep: &[u16]) -> Result<RecoveryPlan, CliError> {
    check_same_cluster(survivors)?;
    check_no_fork(survivors)?;
    let retained = select_retained(survivors, keep)?;
    let commits: Vec<LogPosition> = survivors.iter().flat_map(Survivor::known_commits).collect();
    let base = select_base(survivors, &retained, &commits)?;
    let mut sorted: Vec<&Survivor> = survivors.iter().collect();
    sorted.sort_by_key(|survivor| survivor.node);
    let configuration = base.configuration();
    check_majority_lost(base, survivors)?;
    check_followers(base, &retained)?;
    let term =
        survivors.iter().map(|survivor| survivor.term.max(survivor.last.term)).max().unwrap_or(0)
            + 1;
    let members = retained_members(&configuration, &retained)?;
    let has_survived = |member| survivors.iter().any(|survivor| survivor.member() == member);
    let is_lost = |member| !has_survived(member);
    let is_retained = |record: &MemberRecord| {
        retained.iter().any(|survivor| Some(&survivor.incarnation) == record.incarnation.as_ref())
    };
    let kept_commits = commits.iter().filter(|commit| !base.lacks(**commit));
    Ok(RecoveryPlan {
        v: JSON_VERSION,
        cluster: base.cluster.clone(),
        epoch_before: base.epoch,
        epoch: base.epoch + 1,
        term,
        base: base.node,
        last: base.last,
        last_time_nanoseconds: base.last_time_nanoseconds,
        committed: kept_commits.map(|commit| commit.index).max().unwrap_or(0),
        may_lose: survivors.iter().any(|survivor| {
            !survivor.would_vote_for(base) || may_have_committed(&survivor.configuration(), is_lost)
        }),
        seats: members,
        survivors: retained.iter().map(|survivor| survivor.to_retained(base)).collect(),
        given_up: base.seats.iter().filter(|record| !is_retained(record)).cloned().collect(),
        left_out: sorted
            .iter()
            .filter(|survivor| !retained.contains(*survivor))
            .map(|survivor| survivor.node)
            .collect(),
    })
}

impl Survivor {
    fn to_retained(&self, base: &Survivor) -> RetainedNode {
        RetainedNode {
            node: self.node,
            incarnation: self.incarnation.clone(),
            boot: self.boot,
            term: self.term,
            voted_for: self.voted_for,
            last: self.last,
            last_time_nanoseconds: self.last_time_nanoseconds,
            snapshot: self.newest_snapshot(),
            torn_bytes: self.torn_bytes,
            common: self.last_common_index(base),
        }
    }
}

fn no_plan_error(message: impl Into<String>) -> CliError {
    CliError::new(ErrorCode::NoPlan, message)
}

/// Checks that the survivors are distinct nodes of the same cluster and epoch.
fn check_same_cluster(survivors: &[Survivor]) -> Result<(), CliError> {
    let first = &survivors[0];
    for (i, survivor) in survivors.iter().enumerate() {
        let node = survivor.node;
        if survivors[..i].iter().any(|other| other.node == node) {
            return Err(CliError::usage(format!("node {node} is given twice"))
                .hint("give the latest directory of each surviving node, once"));
        }
        if survivor.cluster != first.cluster {
            return Err(no_plan_error(format!(
                "node {} belongs to cluster {}, and node {node} to cluster {}",
                first.node, first.cluster, survivor.cluster
            ))
            .hint("give directories of one cluster only"));
        }
        if survivor.epoch != first.epoch {
            return Err(no_plan_error(format!(
                "node {} is in epoch {}, and node {node} in epoch {}",
                first.node, first.epoch, survivor.epoch
            ))
            .hint(
                "if a `recover apply` was interrupted, run it again with the same plan: \
                 recovery-<epoch>.json in the directory of the later epoch holds that plan, and \
                 --from reads it. Otherwise the earlier epoch was given up: leave its directories \
                 out",
            ));
        }
    }
    Ok(())
}

/// Checks that no two logs have forked. The base's log would replace the other branch and its
/// acknowledged writes.
fn check_no_fork(survivors: &[Survivor]) -> Result<(), CliError> {
    for (i, survivor) in survivors.iter().enumerate() {
        for other in &survivors[i + 1..] {
            if let Some(fork_index) = survivor.find_fork(other) {
                return Err(no_plan_error(format!(
                    "the logs of nodes {} and {} have forked at entry {fork_index}, and both may \
                     have acknowledged writes",
                    survivor.node, other.node
                ))
                .hint("give only the directories of one side, and keep the others: `raft-ctl log dump` shows their writes"));
            }
        }
    }
    Ok(())
}

fn select_retained<'a>(
    survivors: &'a [Survivor],
    keep: &[u16],
) -> Result<Vec<&'a Survivor>, CliError> {
    if let Some(missing) =
        keep.iter().find(|node| survivors.iter().all(|survivor| survivor.node != **node))
    {
        let message = format!("--keep names node {missing}, whose directory isn't given");
        return Err(CliError::usage(message));
    }
    let is_retained = |survivor: &&Survivor| keep.is_empty() || keep.contains(&survivor.node);
    let mut retained: Vec<&Survivor> = survivors.iter().filter(is_retained).collect();
    retained.sort_by_key(|survivor| survivor.node);
    Ok(retained)
}

/// Selects the survivor whose log the others adopt. Unlike in an election, the last term isn't
/// enough: without a majority, the log that ends in the latest term may be that of a deposed leader,
/// and lack committed entries (figure 8 of the Raft paper).
fn select_base<'a>(
    survivors: &'a [Survivor],
    retained: &[&Survivor],
    commits: &[LogPosition],
) -> Result<&'a Survivor, CliError> {
    let log_rank = |candidate: &&Survivor| {
        let has_commits = !commits.iter().any(|commit| candidate.lacks(*commit));
        // Among equal logs, prefer a retained node, and then the lowest id.
        (has_commits, candidate.last, retained.contains(candidate), Reverse(candidate.node))
    };
    let base = survivors.iter().max_by_key(log_rank).expect("there is at least one survivor");
    if !retained.contains(&base) {
        return Err(no_plan_error(format!(
            "node {} has the most up-to-date log, with entries up to {}: entries that the \
             others lack would be lost",
            base.node, base.last
        ))
        .hint("keep it too, or leave its directory out if you accept that loss"));
    }
    Ok(base)
}

/// Checks that the majority is really lost, since no recovery is needed otherwise.
fn check_majority_lost(base: &Survivor, survivors: &[Survivor]) -> Result<(), CliError> {
    let has_survived =
        |member: Member| survivors.iter().any(|survivor| survivor.member() == member);
    let would_vote = |member| {
        survivors
            .iter()
            .any(|survivor| survivor.member() == member && survivor.would_vote_for(base))
    };
    let configuration = base.configuration();
    let voters = configuration.members().iter().filter(|info| info.standing.votes());
    let surviving_voters =
        voters.clone().filter(|info| info.identity().is_some_and(has_survived)).count();
    // A node in doubt doesn't vote. It resumes voting once all voters can reach each other.
    let all_voters_survived = surviving_voters == voters.clone().count() && survivors.len() > 1;
    if !all_voters_survived && !is_quorum(&configuration, would_vote) {
        return Ok(());
    }
    let message =
        format!("{surviving_voters} of {} voters survive, which is a majority", voters.count());
    Err(CliError::new(ErrorCode::NotLost, message)
        .hint("start them: the cluster continues without any loss; nothing was changed"))
}

/// Checks that the other retained nodes can follow the base. Their committed entries must be in
/// its log, and they must be unable to elect a leader among themselves while they lack the new
/// epoch's first entry. Nodes that have the entry don't vote for them, since their logs are less up
/// to date.
fn check_followers(base: &Survivor, retained: &[&Survivor]) -> Result<(), CliError> {
    for survivor in retained.iter().filter(|survivor| survivor.node != base.node) {
        if let Some(commit) = survivor.known_commits().find(|commit| base.lacks(*commit)) {
            return Err(no_plan_error(format!(
                "node {} has committed entry {commit}, which the log of node {} contradicts: one \
                 of the two is wrong",
                survivor.node, base.node
            ))
            .hint("keep all directories as they are and report it; nothing was changed"));
        }
        let configuration = survivor.configuration();
        let is_follower = |member: Member| {
            retained.iter().any(|other| other.node != base.node && other.member() == member)
        };
        if is_quorum(&configuration, is_follower) {
            return Err(no_plan_error(format!(
                "node {} knows an older set of members, in which it and other survivors are a \
                 majority without node {}, whose log they have to take over",
                survivor.node, base.node
            ))
            .hint(format!(
                "leave node {} out: it can join again with a new directory",
                survivor.node
            )));
        }
    }
    Ok(())
}

/// Returns the retained nodes as voters, at their known addresses.
fn retained_members(
    configuration: &Configuration,
    retained: &[&Survivor],
) -> Result<Vec<MemberRecord>, CliError> {
    let to_voter_record = |survivor: &&Survivor| {
        let local_configuration = survivor.configuration();
        let find_member = |configuration: &Configuration| {
            let by_id =
                || configuration.members().iter().find(|member| member.id == survivor.member().id);
            configuration.member(survivor.member()).or_else(by_id).cloned()
        };
        let address = find_member(configuration)
            .or_else(|| find_member(&local_configuration))
            .map(|member| member.address);
        let address = address.ok_or_else(|| {
            no_plan_error(format!("node {} isn't a member according to the logs", survivor.node))
                .hint("leave it out: it can join again with a new directory")
        })?;
        Ok(MemberRecord {
            id: survivor.node,
            incarnation: Some(survivor.incarnation.clone()),
            standing: "voter".to_owned(),
            address,
        })
    };
    retained.iter().map(to_voter_record).collect()
}

impl RecoveryPlan {
    /// The hash that identifies the plan: 16 hexadecimal digits.
    pub(super) fn hash(&self) -> String {
        format!("{:016x}", Hash128::new().bytes(&to_json_bytes(self)).finish() as u64)
    }

    /// Parses and validates the contents of a plan file.
    pub(super) fn parse(bytes: &[u8]) -> Option<RecoveryPlan> {
        serde_json::from_slice(bytes).ok().filter(RecoveryPlan::is_valid)
    }

    fn is_valid(&self) -> bool {
        let positions = self.survivors.iter().map(|retained| retained.last).chain([self.last]);
        let mut counters = vec![self.epoch, self.term];
        counters.extend(positions.flat_map(|position| [position.term, position.index]));
        let is_valid_member = |retained: &RetainedNode| {
            survivor::parse_member(retained.node, &retained.incarnation).is_some()
        };
        self.v == JSON_VERSION
            && counters.into_iter().all(survivor::is_valid_counter)
            && self.epoch > self.epoch_before
            && self.survivors.iter().all(|retained| self.term > retained.last.term)
            && self
                .survivors
                .iter()
                .any(|retained| retained.node == self.base && retained.last == self.last)
            && self.survivors.iter().all(is_valid_member)
            && survivor::parse_cluster_id(&self.cluster).is_some()
            && survivor::parse_configuration(&self.seats).is_some()
    }

    /// Returns the epoch change for the data directory of `retained`.
    pub(super) fn epoch_plan_for(&self, retained: &RetainedNode, seed: u64) -> EpochPlan {
        let invariant = "the plan was validated when it was parsed";
        EpochPlan {
            member: survivor::parse_member(retained.node, &retained.incarnation).expect(invariant),
            cluster: survivor::parse_cluster_id(&self.cluster).expect(invariant),
            from: Epoch(self.epoch_before),
            to: Epoch(self.epoch),
            last: retained.last.into(),
            term: Term(self.term),
            first: (retained.node == self.base).then(|| self.first_entry()),
            record: to_json_bytes(self),
            seed,
        }
    }

    fn first_entry(&self) -> Batch {
        let configuration = survivor::parse_configuration(&self.seats);
        let mut payload = Vec::new();
        configuration.expect("the plan was validated when it was parsed").encode(&mut payload);
        let id = LogId::new(Term(self.term), Index(self.last.index + 1));
        let time = LogTime(self.last_time_nanoseconds);
        let mut builder = BatchBuilder::default();
        builder.push(EntryHeader { kind: EntryKind::CONFIGURATION, id, time }, &payload);
        builder.take().expect("an entry was just pushed")
    }
}

#[cfg(test)]
mod tests;
