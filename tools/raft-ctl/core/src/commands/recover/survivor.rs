//! The persistent state of a *survivor*, a node that remains after the cluster has lost its
//! majority. It is read from the node's data directory or from a `recover survey` file.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use raft_model::{
    ClusterId, Configuration, Incarnation, Index, Lineage, LogId, MAX_ADDRESS_BYTES, MAX_MEMBERS,
    Member, MemberInfo, MemberRole, NodeId, Term,
};
use raft_storage::{DirectorySummary, Inspector, RealDisk, StorageError};
use serde::{Deserialize, Serialize};

use crate::codes::ErrorCode;
use crate::commands::log::storage_error;
use crate::commands::member_list::member_role_name;
use crate::error::CliError;
use crate::output::JSON_VERSION;

/// The upper bound on a term, index or epoch in a file. A data directory has the same limit.
const COUNTER_LIMIT: u64 = 1 << 62;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LogPosition {
    /// Declared first, so that positions are ordered as in an election.
    pub(super) term: u64,
    pub(super) index: u64,
}

/// A run of entries of the same term. It ends where the next run starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TermRunRecord {
    pub(super) term: u64,
    pub(super) first: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MemberRecord {
    pub(super) id: u16,
    pub(super) incarnation: Option<String>,
    /// The member's role.
    pub(super) standing: String,
    pub(super) address: String,
}

/// A summary of a surviving node's data directory. The field names are part of the survey file
/// format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Survivor {
    pub(super) v: u32,
    pub(super) node: u16,
    /// The random id of the data directory.
    pub(super) incarnation: String,
    pub(super) cluster: String,
    /// The generation of the cluster, which each recovery increments.
    pub(super) epoch: u64,
    /// The number of starts on the data directory.
    pub(super) boot: u64,
    pub(super) term: u64,
    pub(super) voted_for: Option<u16>,
    /// The position just before the first entry in the log.
    pub(super) base: LogPosition,
    pub(super) terms: Vec<TermRunRecord>,
    pub(super) last: LogPosition,
    pub(super) last_time_nanoseconds: u64,
    pub(super) snapshots: Vec<LogPosition>,
    /// The size of the incomplete last block that a crash left in the log, or 0.
    pub(super) torn_bytes: u64,
    pub(super) configuration_index: u64,
    /// The cluster's members.
    pub(super) seats: Vec<MemberRecord>,
    /// Whether the node suspects that its data was rolled back, and abstains from voting until the
    /// other voters respond. See docs/internals/rollback-protocol.md.
    #[serde(default)]
    pub(super) in_doubt: bool,
    /// An entry that the node lacks, but that a candidate must have to get its vote.
    #[serde(default)]
    pub(super) election_floor: Option<LogPosition>,
    /// The log's [`Lineage`], encoded as base64. Empty in files from earlier releases.
    #[serde(default)]
    pub(super) lineage: String,
}

impl From<LogId> for LogPosition {
    fn from(id: LogId) -> LogPosition {
        LogPosition { term: id.term.0, index: id.index.0 }
    }
}

impl From<LogPosition> for LogId {
    fn from(position: LogPosition) -> LogId {
        LogId::new(Term(position.term), Index(position.index))
    }
}

impl std::fmt::Display for LogPosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

impl From<&MemberInfo> for MemberRecord {
    fn from(member: &MemberInfo) -> MemberRecord {
        MemberRecord {
            id: member.id.number(),
            incarnation: member.incarnation.map(|incarnation| incarnation.to_string()),
            standing: member_role_name(member.standing).to_owned(),
            address: member.address.clone(),
        }
    }
}

impl MemberRecord {
    fn to_member_info(&self) -> Option<MemberInfo> {
        let mut roles = MemberRole::ALL.into_iter();
        let member_role = roles.find(|role| member_role_name(*role) == self.standing)?;
        let incarnation = match &self.incarnation {
            Some(text) => Some(parse_incarnation(text)?),
            None => None,
        };
        let address_fits = self.address.len() <= usize::from(MAX_ADDRESS_BYTES);
        let id = NodeId::new(self.id).filter(|_| address_fits)?;
        Some(MemberInfo { id, incarnation, standing: member_role, address: self.address.clone() })
    }
}

/// Builds a configuration from member records, or returns `None` if they are invalid.
pub(super) fn parse_configuration(members: &[MemberRecord]) -> Option<Configuration> {
    let members: Vec<MemberInfo> =
        members.iter().map(MemberRecord::to_member_info).collect::<Option<_>>()?;
    let unique: BTreeSet<_> =
        members.iter().map(|member| (member.id, member.incarnation)).collect();
    let is_valid = unique.len() == members.len() && members.len() <= MAX_MEMBERS as usize;
    is_valid.then(|| Configuration::new(members))
}

/// Parses exactly 32 hexadecimal digits.
fn parse_hex_u128(text: &str) -> Option<u128> {
    let is_hex = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    u128::from_str_radix(text, 16).ok().filter(|_| is_hex)
}

pub(super) fn parse_incarnation(text: &str) -> Option<Incarnation> {
    parse_hex_u128(text).map(Incarnation)
}

pub(super) fn parse_cluster_id(text: &str) -> Option<ClusterId> {
    parse_hex_u128(text).map(ClusterId)
}

pub(super) fn parse_member(node: u16, incarnation: &str) -> Option<Member> {
    Some(Member { id: NodeId::new(node)?, incarnation: parse_incarnation(incarnation)? })
}

/// Whether a term, index or epoch from a file is within the range that a log allows.
pub(super) fn is_valid_counter(value: u64) -> bool {
    value < COUNTER_LIMIT
}

impl Survivor {
    /// Loads a survivor from a data directory or a survey file.
    pub(super) fn load(path: &Path) -> Result<Survivor, CliError> {
        if path.is_dir() {
            return Survivor::from_directory(path);
        }
        let bytes = fs::read(path).map_err(|error| CliError::file_io(path, "read", &error))?;
        serde_json::from_slice(&bytes).ok().filter(Survivor::is_valid).ok_or_else(|| {
            let message = format!("{} wasn't written by `raft-ctl recover survey`", path.display());
            CliError::usage(message).hint("give the directory of a node, or such a file")
        })
    }

    /// Summarizes a data directory, reading every byte of it.
    pub(super) fn from_directory(directory: &Path) -> Result<Survivor, CliError> {
        let inspector = Inspector::open(RealDisk, directory);
        let summary = inspector.and_then(|inspector| inspector.summarize());
        let summary = summary.map_err(|error| recovery_error(&error))?;
        Survivor::from_summary(&summary).map_err(|reason| {
            CliError::new(ErrorCode::NoPlan, format!("{}: {reason}", directory.display()))
        })
    }

    fn from_summary(summary: &DirectorySummary) -> Result<Survivor, String> {
        let identity = summary.meta.identity;
        let (Some((cluster, epoch)), Some((configuration_index, configuration))) =
            (identity.cluster, &summary.configuration)
        else {
            return Err(format!("node {} is part of no cluster, and holds nothing", identity.node));
        };
        if let Some(operation) = summary.cut_short {
            return Err(format!(
                "a crash has interrupted {operation}: start node {} alone and stop it again, \
                 which finishes it",
                identity.node
            ));
        }
        Ok(Survivor {
            v: JSON_VERSION,
            node: identity.node.number(),
            incarnation: identity.incarnation.to_string(),
            cluster: cluster.to_string(),
            epoch: epoch.0,
            boot: summary.meta.boot.0,
            term: summary.meta.hard_state.term.0,
            voted_for: summary.meta.hard_state.vote.map(|vote| vote.id.number()),
            base: summary.base.into(),
            terms: summary
                .runs
                .iter()
                .map(|run| TermRunRecord { term: run.term.0, first: run.first.0 })
                .collect(),
            last: summary.last.into(),
            last_time_nanoseconds: summary.last_time.0,
            snapshots: summary.snapshots.iter().map(|snapshot| snapshot.last.into()).collect(),
            torn_bytes: summary.torn.as_ref().map_or(0, |torn| torn.bytes),
            configuration_index: configuration_index.0,
            seats: configuration.members().iter().map(MemberRecord::from).collect(),
            lineage: BASE64_STANDARD.encode(summary.lineage.to_bytes()),
            in_doubt: summary.provenance.doubt.is_some(),
            election_floor: Some(summary.provenance.election_floor)
                .filter(|floor| *floor > summary.last)
                .map(LogPosition::from),
        })
    }

    fn is_valid(&self) -> bool {
        let positions = [self.base, self.last].into_iter().chain(self.snapshots.iter().copied());
        let mut counters: Vec<u64> = vec![self.epoch, self.term, self.boot];
        counters.extend(positions.flat_map(|position| [position.term, position.index]));
        counters.extend(self.terms.iter().flat_map(|run| [run.term, run.first]));
        let is_increasing =
            |pair: &[TermRunRecord]| pair[0].first < pair[1].first && pair[0].term < pair[1].term;
        self.v == JSON_VERSION
            && counters.into_iter().all(is_valid_counter)
            && self.terms.windows(2).all(is_increasing)
            && self.base.index <= self.last.index
            && parse_member(self.node, &self.incarnation).is_some()
            && (self.lineage.is_empty() || self.lineage().is_some())
            && parse_cluster_id(&self.cluster).is_some()
            && parse_configuration(&self.seats).is_some()
    }

    /// The node and its incarnation.
    pub(super) fn member(&self) -> Member {
        parse_member(self.node, &self.incarnation)
            .expect("the survey was validated when it was loaded")
    }

    /// The latest configuration that this node knows.
    pub(super) fn configuration(&self) -> Configuration {
        parse_configuration(&self.seats).expect("the survey was validated when it was loaded")
    }

    fn lineage(&self) -> Option<Lineage> {
        Lineage::from_bytes(&BASE64_STANDARD.decode(&self.lineage).ok()?).ok()
    }

    /// The first index at which the two logs differ, if both may have acknowledged writes from there on.
    pub(super) fn find_fork(&self, other: &Survivor) -> Option<Index> {
        self.lineage()?.find_fork(&other.lineage()?)
    }

    /// Whether this node would vote for `candidate` while a voter is missing.
    pub(super) fn would_vote_for(&self, candidate: &Survivor) -> bool {
        !self.in_doubt && self.election_floor <= Some(candidate.last)
    }

    /// The last entry of the newest snapshot.
    pub(super) fn newest_snapshot(&self) -> Option<LogPosition> {
        self.snapshots.first().copied()
    }

    /// The entries that this node knows to be committed: the one at its stored commit index, and the
    /// last one of its newest snapshot.
    pub(super) fn known_commits(&self) -> impl Iterator<Item = LogPosition> {
        let stored = self.lineage().map(|lineage| lineage.committed().into());
        stored.into_iter().chain(self.newest_snapshot())
    }

    /// Whether the log lacks `entry`. An entry before the start of the log counts as compacted.
    pub(super) fn lacks(&self, entry: LogPosition) -> bool {
        entry.index >= self.base.index && self.term_at(entry.index) != Some(entry.term)
    }

    /// The term of the entry at `index`, or `None` if the log doesn't hold it.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        let is_in_log = index > self.base.index && index <= self.last.index;
        let run = self.terms.iter().rfind(|run| run.first <= index);
        run.filter(|_| is_in_log).map(|run| run.term)
    }

    /// Returns the last index at which the two logs match, within the range that both retain.
    pub(super) fn last_common_index(&self, other: &Survivor) -> Option<u64> {
        let mut low = self.base.index.max(other.base.index);
        let mut high = self.last.index.min(other.last.index);
        if low > high || self.term_at(low) != other.term_at(low) {
            return None;
        }
        // Log Matching: logs that agree at an index agree at all earlier indexes (paper, section
        // 5.3).
        while low < high {
            let middle = low + (high - low).div_ceil(2);
            if self.term_at(middle) == other.term_at(middle) {
                low = middle
            } else {
                high = middle - 1
            }
        }
        Some(low)
    }
}

/// Converts a storage error into a CLI error for a command that needs a stopped node.
pub(super) fn recovery_error(error: &StorageError) -> CliError {
    match error {
        StorageError::InUse { .. } => CliError::new(ErrorCode::InUse, error.to_string())
            .hint("stop the node: nothing may change while a new epoch is planned and begun"),
        StorageError::Changed { .. } => CliError::new(ErrorCode::PlanChanged, error.to_string())
            .hint("`raft-ctl recover plan` shows the current plan"),
        StorageError::Corrupt(_) => storage_error(error).hint(
            "recovery needs undamaged directories. If an older snapshot is intact, start and stop \
             this node once; otherwise leave its directory out, if there are others",
        ),
        _ => storage_error(error),
    }
}
