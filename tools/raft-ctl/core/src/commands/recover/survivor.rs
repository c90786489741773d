//! What a surviving node holds, read from its directory or from a file of `recover survey`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use raft_model::{
    ClusterId, Configuration, Incarnation, Index, Lineage, LogId, MAX_ADDRESS_BYTES, MAX_MEMBERS,
    Member, MemberInfo, MemberRole, NodeId, Term,
};
use raft_storage::{Inspection, RealDisk, StorageError, Survey};
use serde::{Deserialize, Serialize};

use crate::codes::Code;
use crate::commands::log::failed;
use crate::commands::member_list::member_role_name;
use crate::error::CliError;
use crate::output::VERSION;

/// The highest term, index or epoch that a file may name: what a data directory may hold.
const MAX_NUMBER: u64 = 1 << 62;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Place {
    /// Terms are compared first, as for a vote.
    pub(super) term: u64,
    pub(super) index: u64,
}

/// The entries of one term: up to the first entry of the next.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Run {
    pub(super) term: u64,
    pub(super) first: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MemberRecord {
    pub(super) id: u16,
    pub(super) incarnation: Option<String>,
    pub(super) standing: String,
    pub(super) address: String,
}

/// What a surviving node holds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Survivor {
    pub(super) v: u32,
    pub(super) node: u16,
    pub(super) incarnation: String,
    pub(super) cluster: String,
    pub(super) epoch: u64,
    pub(super) boot: u64,
    pub(super) term: u64,
    pub(super) voted_for: Option<u16>,
    pub(super) base: Place,
    pub(super) terms: Vec<Run>,
    pub(super) last: Place,
    pub(super) last_time_nanoseconds: u64,
    pub(super) snapshots: Vec<Place>,
    pub(super) torn_bytes: u64,
    pub(super) configuration_index: u64,
    pub(super) seats: Vec<MemberRecord>,
    /// Whether it has no vote until the other voters answer.
    #[serde(default)]
    pub(super) in_doubt: bool,
    /// An entry that it lacks, and without which a candidate doesn't get its vote.
    #[serde(default)]
    pub(super) election_floor: Option<Place>,
    /// Its encoded [`Lineage`], in base64. Files of earlier releases have none.
    #[serde(default)]
    pub(super) lineage: String,
}

impl From<LogId> for Place {
    fn from(id: LogId) -> Place {
        Place { term: id.term.0, index: id.index.0 }
    }
}

impl From<Place> for LogId {
    fn from(place: Place) -> LogId {
        LogId::new(Term(place.term), Index(place.index))
    }
}

impl std::fmt::Display for Place {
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
    fn member_info(&self) -> Option<MemberInfo> {
        let mut all = MemberRole::ALL.into_iter();
        let standing = all.find(|one| member_role_name(*one) == self.standing)?;
        let incarnation = match &self.incarnation {
            Some(text) => Some(incarnation(text)?),
            None => None,
        };
        let fits = self.address.len() <= usize::from(MAX_ADDRESS_BYTES);
        let id = NodeId::new(self.id).filter(|_| fits)?;
        Some(MemberInfo { id, incarnation, standing, address: self.address.clone() })
    }
}

/// The configuration of these members, if they make one.
pub(super) fn configuration(members: &[MemberRecord]) -> Option<Configuration> {
    let members: Vec<MemberInfo> =
        members.iter().map(MemberRecord::member_info).collect::<Option<_>>()?;
    let unique: BTreeSet<_> =
        members.iter().map(|member| (member.id, member.incarnation)).collect();
    let is_one = unique.len() == members.len() && members.len() <= MAX_MEMBERS as usize;
    is_one.then(|| Configuration::new(members))
}

/// The 128 bits that a text of 32 hexadecimal digits stands for.
fn bits(text: &str) -> Option<u128> {
    let is_hex = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    u128::from_str_radix(text, 16).ok().filter(|_| is_hex)
}

pub(super) fn incarnation(text: &str) -> Option<Incarnation> {
    bits(text).map(Incarnation)
}

pub(super) fn cluster(text: &str) -> Option<ClusterId> {
    bits(text).map(ClusterId)
}

pub(super) fn member(node: u16, life: &str) -> Option<Member> {
    Some(Member { id: NodeId::new(node)?, incarnation: incarnation(life)? })
}

/// Whether a number from a file can be one of a log.
pub(super) fn is_counter(number: u64) -> bool {
    number < MAX_NUMBER
}

impl Survivor {
    /// Looks at a directory, or reads the file that was made of one.
    pub(super) fn read(path: &Path) -> Result<Survivor, CliError> {
        if path.is_dir() {
            return Survivor::look_at(path);
        }
        let bytes = fs::read(path).map_err(|error| CliError::file(path, "read", &error))?;
        serde_json::from_slice(&bytes).ok().filter(Survivor::is_sound).ok_or_else(|| {
            let text = format!("{} isn't a file of `raft-ctl recover survey`", path.display());
            CliError::usage(text).hint("give the directory of a node, or such a file")
        })
    }

    /// Reads every byte of a directory.
    pub(super) fn look_at(directory: &Path) -> Result<Survivor, CliError> {
        let inspection = Inspection::open(RealDisk, directory);
        let survey = inspection.and_then(|inspection| inspection.survey());
        let survey = survey.map_err(|error| explain(&error))?;
        Survivor::new(&survey)
            .map_err(|what| CliError::new(Code::NoPlan, format!("{}: {what}", directory.display())))
    }

    fn new(survey: &Survey) -> Result<Survivor, String> {
        let identity = survey.meta.identity;
        let (Some((cluster, epoch)), Some((since, configuration))) =
            (identity.cluster, &survey.configuration)
        else {
            return Err(format!("node {} is part of no cluster, and holds nothing", identity.node));
        };
        if let Some(what) = survey.cut_short {
            return Err(format!(
                "a crash has interrupted {what}: start node {} alone and stop it again, which finishes \
                 it",
                identity.node
            ));
        }
        Ok(Survivor {
            v: VERSION,
            node: identity.node.number(),
            incarnation: identity.incarnation.to_string(),
            cluster: cluster.to_string(),
            epoch: epoch.0,
            boot: survey.meta.boot.0,
            term: survey.meta.hard_state.term.0,
            voted_for: survey.meta.hard_state.vote.map(|vote| vote.id.number()),
            base: survey.base.into(),
            terms: survey.runs.iter().map(|r| Run { term: r.term.0, first: r.first.0 }).collect(),
            last: survey.last.into(),
            last_time_nanoseconds: survey.last_time.0,
            snapshots: survey.snapshots.iter().map(|snapshot| snapshot.last.into()).collect(),
            torn_bytes: survey.torn.as_ref().map_or(0, |torn| torn.bytes),
            configuration_index: since.0,
            seats: configuration.members().iter().map(MemberRecord::from).collect(),
            lineage: BASE64_STANDARD.encode(survey.lineage.to_bytes()),
            in_doubt: survey.provenance.doubt.is_some(),
            election_floor: Some(survey.provenance.election_floor)
                .filter(|floor| *floor > survey.last)
                .map(Place::from),
        })
    }

    fn is_sound(&self) -> bool {
        let places = [self.base, self.last].into_iter().chain(self.snapshots.iter().copied());
        let mut numbers: Vec<u64> = vec![self.epoch, self.term, self.boot];
        numbers.extend(places.flat_map(|place| [place.term, place.index]));
        numbers.extend(self.terms.iter().flat_map(|run| [run.term, run.first]));
        let rises = |pair: &[Run]| pair[0].first < pair[1].first && pair[0].term < pair[1].term;
        self.v == VERSION
            && numbers.into_iter().all(is_counter)
            && self.terms.windows(2).all(rises)
            && self.base.index <= self.last.index
            && member(self.node, &self.incarnation).is_some()
            && (self.lineage.is_empty() || self.lineage().is_some())
            && cluster(&self.cluster).is_some()
            && configuration(&self.seats).is_some()
    }

    /// The node and its incarnation.
    pub(super) fn member(&self) -> Member {
        member(self.node, &self.incarnation).expect("it was checked when it was read")
    }

    /// The members, as this node knows them.
    pub(super) fn configuration(&self) -> Configuration {
        configuration(&self.seats).expect("it was checked when it was read")
    }

    fn lineage(&self) -> Option<Lineage> {
        Lineage::from_bytes(&BASE64_STANDARD.decode(&self.lineage).ok()?).ok()
    }

    /// The first index at which the two logs differ, if both may have acknowledged writes from there on.
    pub(super) fn fork_from(&self, other: &Survivor) -> Option<Index> {
        self.lineage()?.fork_from(&other.lineage()?)
    }

    /// Whether it would vote for the log of `base` while a voter is missing.
    pub(super) fn would_vote_for(&self, base: &Survivor) -> bool {
        !self.in_doubt && self.election_floor <= Some(base.last)
    }

    /// The last entry of the newest snapshot.
    pub(super) fn newest_snapshot(&self) -> Option<Place> {
        self.snapshots.first().copied()
    }

    /// The term of the entry at `index`, or `None` if the log doesn't hold it.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        let holds = index > self.base.index && index <= self.last.index;
        let run = self.terms.iter().rfind(|run| run.first <= index);
        run.filter(|_| holds).map(|run| run.term)
    }

    /// The last entry that this log and the other have in common, as far as both reach back.
    pub(super) fn common(&self, other: &Survivor) -> Option<u64> {
        let mut low = self.base.index.max(other.base.index);
        let mut high = self.last.index.min(other.last.index);
        if low > high || self.term_at(low) != other.term_at(low) {
            return None;
        }
        // Logs that agree at an entry agree at all before it (paper, section 5.3).
        while low < high {
            let middle = low + (high - low).div_ceil(2);
            match self.term_at(middle) == other.term_at(middle) {
                true => low = middle,
                false => high = middle - 1,
            }
        }
        Some(low)
    }
}

/// What an error of the storage means for a command that needs a stopped node.
pub(super) fn explain(error: &StorageError) -> CliError {
    match error {
        StorageError::InUse { .. } => CliError::new(Code::InUse, error.to_string())
            .hint("stop the node: nothing may change while a new epoch is planned and begun"),
        StorageError::Changed { .. } => CliError::new(Code::PlanChanged, error.to_string())
            .hint("`raft-ctl recover plan` shows the present plan"),
        StorageError::Corrupt(_) => failed(error).hint(
            "recovery needs undamaged directories. If an older snapshot is intact, start and stop \
             this node once; otherwise leave its directory out, if there are others",
        ),
        _ => failed(error),
    }
}
