//! The plan of a new epoch: made from what the surviving nodes hold, and identified by its hash.

use std::cmp::Reverse;

use raft_model::{
    Batch, BatchBuilder, Configuration, EntryHeader, EntryKind, Epoch, Hash128, Index, LogId,
    LogTime, Member, Term,
};
use raft_storage::NewEpoch;
use serde::{Deserialize, Serialize};

use super::file_content;
use super::quorum::{decides, may_have_decided};
use super::survivor::{self, MemberRecord, Place, Survivor};
use crate::codes::Code;
use crate::error::CliError;
use crate::output::VERSION;

/// What to do, and why. The hash is of its bytes, which every directory keeps as
/// `recovery-<epoch>.json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Plan {
    v: u32,
    pub(super) cluster: String,
    pub(super) epoch_before: u64,
    pub(super) epoch: u64,
    /// The term of the first entry of the epoch.
    pub(super) term: u64,
    /// The node whose log the others take over.
    pub(super) base: u16,
    /// The last entry of that log.
    pub(super) last: Place,
    pub(super) last_time_nanoseconds: u64,
    /// What was certainly committed: the newest snapshot's last entry.
    pub(super) committed: u64,
    /// Whether the lost nodes may have acknowledged more than is kept.
    pub(super) may_lose: bool,
    /// The members of the new epoch.
    pub(super) seats: Vec<MemberRecord>,
    pub(super) survivors: Vec<Kept>,
    pub(super) given_up: Vec<MemberRecord>,
    /// Surviving nodes that aren't kept.
    pub(super) left_out: Vec<u16>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Kept {
    pub(super) node: u16,
    pub(super) incarnation: String,
    pub(super) boot: u64,
    pub(super) term: u64,
    pub(super) voted_for: Option<u16>,
    pub(super) last: Place,
    pub(super) last_time_nanoseconds: u64,
    pub(super) snapshot: Option<Place>,
    pub(super) torn_bytes: u64,
    /// The last entry that it has in common with the base, or `None` if it needs a snapshot.
    pub(super) common: Option<u64>,
}

impl Kept {
    /// How many entries it gets from the base.
    pub(super) fn behind(&self, plan: &Plan) -> u64 {
        plan.last.index - self.common.unwrap_or(self.last.index).min(plan.last.index)
    }

    /// Its entries that the base doesn't hold. None of them was ever committed.
    pub(super) fn replaced(&self) -> Option<(u64, u64)> {
        let common = self.common?;
        (common < self.last.index).then_some((common + 1, self.last.index))
    }
}

/// Makes a plan that keeps the `survivors` that `keep` names, or all of them if it is empty.
pub(super) fn make(survivors: &[Survivor], keep: &[u16]) -> Result<Plan, CliError> {
    check_together(survivors)?;
    check_one_branch(survivors)?;
    let kept = chosen(survivors, keep)?;
    let longest =
        |survivor: &&&Survivor| (survivor.last, kept.contains(*survivor), Reverse(survivor.node));
    let mut all: Vec<&Survivor> = survivors.iter().collect();
    all.sort_by_key(|one| one.node);
    let base = *all.iter().max_by_key(longest).expect("there is one at least");
    if !kept.contains(&base) {
        return Err(refused(format!(
            "node {} holds the most, entries up to {}: entries that the others lack would be lost",
            base.node, base.last
        ))
        .hint("keep it too, or leave its directory out if you accept that loss"));
    }
    let members = base.configuration();
    check_needed(base, survivors)?;
    check_followers(base, &kept)?;
    let term = survivors.iter().map(|one| one.term.max(one.last.term)).max().unwrap_or(0) + 1;
    let seats = kept_members(&members, &kept)?;
    let is_there = |member| survivors.iter().any(|one| one.member() == member);
    let is_gone = |member| !is_there(member);
    let is_kept = |info: &MemberRecord| {
        kept.iter().any(|one| Some(&one.incarnation) == info.incarnation.as_ref())
    };
    let snapshots = survivors.iter().filter_map(Survivor::newest_snapshot);
    Ok(Plan {
        v: VERSION,
        cluster: base.cluster.clone(),
        epoch_before: base.epoch,
        epoch: base.epoch + 1,
        term,
        base: base.node,
        last: base.last,
        last_time_nanoseconds: base.last_time_nanoseconds,
        committed: snapshots.map(|last| last.index).max().unwrap_or(0),
        may_lose: survivors.iter().any(|one| {
            !one.would_vote_for(base) || may_have_decided(&one.configuration(), is_gone)
        }),
        seats,
        survivors: kept.iter().map(|one| one.kept(base)).collect(),
        given_up: base.seats.iter().filter(|info| !is_kept(info)).cloned().collect(),
        left_out: all.iter().filter(|one| !kept.contains(*one)).map(|one| one.node).collect(),
    })
}

impl Survivor {
    fn kept(&self, base: &Survivor) -> Kept {
        Kept {
            node: self.node,
            incarnation: self.incarnation.clone(),
            boot: self.boot,
            term: self.term,
            voted_for: self.voted_for,
            last: self.last,
            last_time_nanoseconds: self.last_time_nanoseconds,
            snapshot: self.newest_snapshot(),
            torn_bytes: self.torn_bytes,
            common: self.common(base),
        }
    }
}

fn refused(text: impl Into<String>) -> CliError {
    CliError::new(Code::NoPlan, text)
}

/// Checks that these are different nodes of one cluster, in one epoch.
fn check_together(survivors: &[Survivor]) -> Result<(), CliError> {
    let first = &survivors[0];
    for (at, one) in survivors.iter().enumerate() {
        let node = one.node;
        if survivors[..at].iter().any(|other| other.node == node) {
            return Err(CliError::usage(format!("node {node} is given twice"))
                .hint("give the latest directory of each surviving node, once"));
        }
        if one.cluster != first.cluster {
            return Err(refused(format!(
                "node {} is of cluster {}, and node {node} of cluster {}",
                first.node, first.cluster, one.cluster
            ))
            .hint("give directories of one cluster only"));
        }
        if one.epoch != first.epoch {
            return Err(refused(format!(
                "node {} is in epoch {}, and node {node} in epoch {}",
                first.node, first.epoch, one.epoch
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

/// Checks that no two logs have forked. The base's log would replace the other, with its acknowledged writes.
fn check_one_branch(survivors: &[Survivor]) -> Result<(), CliError> {
    for (at, one) in survivors.iter().enumerate() {
        for other in &survivors[at + 1..] {
            if let Some(first) = one.fork_from(other) {
                return Err(refused(format!(
                    "the logs of nodes {} and {} have forked at entry {first}, and both may have \
                     acknowledged writes",
                    one.node, other.node
                ))
                .hint("give only the directories of one side, and keep the others: `raft-ctl log dump` shows their writes"));
            }
        }
    }
    Ok(())
}

fn chosen<'a>(survivors: &'a [Survivor], keep: &[u16]) -> Result<Vec<&'a Survivor>, CliError> {
    if let Some(missing) = keep.iter().find(|node| survivors.iter().all(|one| one.node != **node)) {
        let text = format!("--keep names node {missing}, whose directory isn't given");
        return Err(CliError::usage(text));
    }
    let is_kept = |one: &&Survivor| keep.is_empty() || keep.contains(&one.node);
    let mut kept: Vec<&Survivor> = survivors.iter().filter(is_kept).collect();
    kept.sort_by_key(|one| one.node);
    Ok(kept)
}

/// Checks that the majority is lost: otherwise nothing has to be given up.
fn check_needed(base: &Survivor, survivors: &[Survivor]) -> Result<(), CliError> {
    let is_there = |member: Member| survivors.iter().any(|one| one.member() == member);
    let would_vote =
        |member| survivors.iter().any(|one| one.member() == member && one.would_vote_for(base));
    let configuration = base.configuration();
    let voters = configuration.members().iter().filter(|info| info.standing.votes());
    let there = voters.clone().filter(|info| info.identity().is_some_and(is_there)).count();
    // Nodes in doubt vote again when all voters answer each other.
    let are_all_there = there == voters.clone().count() && survivors.len() > 1;
    if !are_all_there && !decides(&configuration, would_vote) {
        return Ok(());
    }
    let text = format!("{there} of {} voters survive, which is a majority", voters.count());
    Err(CliError::new(Code::NotLost, text)
        .hint("start them: the cluster continues without any loss; nothing was changed"))
}

/// Checks that the nodes without the first entry of the epoch can't elect one of themselves. The nodes
/// that hold it don't vote for them, since their logs are less up to date.
fn check_followers(base: &Survivor, kept: &[&Survivor]) -> Result<(), CliError> {
    for one in kept.iter().filter(|one| one.node != base.node) {
        let snapshot = one.newest_snapshot().filter(|place| place.index >= base.base.index);
        if snapshot.is_some_and(|place| base.term_at(place.index) != Some(place.term)) {
            return Err(refused(format!(
                "node {} has a snapshot that the log of node {} contradicts: one of the two is wrong",
                one.node, base.node
            ))
            .hint("keep all directories as they are and report it; nothing was changed"));
        }
        let members = one.configuration();
        let is_follower = |member: Member| {
            kept.iter().any(|other| other.node != base.node && other.member() == member)
        };
        if decides(&members, is_follower) {
            return Err(refused(format!(
                "node {} knows an older set of members, in which it and other survivors are a \
                 majority without node {}, whose log they have to take over",
                one.node, base.node
            ))
            .hint(format!(
                "leave node {} out: it can join again with an empty directory",
                one.node
            )));
        }
    }
    Ok(())
}

/// The kept nodes as voters, at their known addresses.
fn kept_members(
    configuration: &Configuration,
    kept: &[&Survivor],
) -> Result<Vec<MemberRecord>, CliError> {
    let member = |one: &&Survivor| {
        let own = one.configuration();
        let known = |configuration: &Configuration| {
            let by_number =
                || configuration.members().iter().find(|member| member.id == one.member().id);
            configuration.member(one.member()).or_else(by_number).cloned()
        };
        let address = known(configuration).or_else(|| known(&own)).map(|member| member.address);
        let address = address.ok_or_else(|| {
            refused(format!("node {} isn't a member according to the logs", one.node))
                .hint("leave it out: it can join again with an empty directory")
        })?;
        Ok(MemberRecord {
            id: one.node,
            incarnation: Some(one.incarnation.clone()),
            standing: "voter".to_owned(),
            address,
        })
    };
    kept.iter().map(member).collect()
}

impl Plan {
    /// The hash that identifies the plan: 16 hexadecimal digits.
    pub(super) fn hash(&self) -> String {
        format!("{:016x}", Hash128::new().bytes(&file_content(self)).finish() as u64)
    }

    /// Reads the content of a plan's file.
    pub(super) fn read(bytes: &[u8]) -> Option<Plan> {
        serde_json::from_slice(bytes).ok().filter(Plan::is_sound)
    }

    fn is_sound(&self) -> bool {
        let places = self.survivors.iter().map(|kept| kept.last).chain([self.last]);
        let mut numbers = vec![self.epoch, self.term];
        numbers.extend(places.flat_map(|place| [place.term, place.index]));
        let is_member = |kept: &Kept| survivor::member(kept.node, &kept.incarnation).is_some();
        self.v == VERSION
            && numbers.into_iter().all(survivor::is_counter)
            && self.epoch > self.epoch_before
            && self.survivors.iter().all(|kept| self.term > kept.last.term)
            && self.survivors.iter().any(|kept| kept.node == self.base && kept.last == self.last)
            && self.survivors.iter().all(is_member)
            && survivor::cluster(&self.cluster).is_some()
            && survivor::configuration(&self.seats).is_some()
    }

    /// What to do in the directory of `kept`.
    pub(super) fn order(&self, kept: &Kept, seed: u64) -> NewEpoch {
        let sound = "it was checked when it was read";
        NewEpoch {
            member: survivor::member(kept.node, &kept.incarnation).expect(sound),
            cluster: survivor::cluster(&self.cluster).expect(sound),
            from: Epoch(self.epoch_before),
            to: Epoch(self.epoch),
            last: kept.last.into(),
            term: Term(self.term),
            first: (kept.node == self.base).then(|| self.first_entry()),
            record: file_content(self),
            seed,
        }
    }

    fn first_entry(&self) -> Batch {
        let members = survivor::configuration(&self.seats);
        let mut payload = Vec::new();
        members.expect("it was checked when it was read").encode(&mut payload);
        let id = LogId::new(Term(self.term), Index(self.last.index + 1));
        let time = LogTime(self.last_time_nanoseconds);
        let mut builder = BatchBuilder::default();
        builder.push(EntryHeader { kind: EntryKind::CONFIGURATION, id, time }, &payload);
        builder.take().expect("there is an entry in it")
    }
}

#[cfg(test)]
mod tests;
