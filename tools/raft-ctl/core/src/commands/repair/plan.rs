//! `repair plan`: show the damage, and which nodes hold the lost entries.

use std::path::Path;

use raft_model::Hash128;
use raft_storage::{
    COME_IN_ANEW, Corruption, Finding, Holder, Inspection, Lack, Looked, Lost, OpenOptions,
    RealDisk, Refusal, Repair, SnapshotSink, SyncMode,
};
use serde::Serialize;

use super::{explain, sources};
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, BAD, GOOD, Output, VERSION, WARN, styled};

/// The damage in a directory, and the first step of its repair.
pub(super) struct Plan {
    pub(super) node: u16,
    pub(super) damage: Vec<Corruption>,
    /// What the first step needs; `None` if nothing can be repaired.
    lack: Option<Lack>,
    pub(super) hash: String,
}

#[derive(Serialize)]
struct PlanObject {
    v: u32,
    hash: String,
    node: u16,
    damage: Vec<DamageObject>,
    step: Option<&'static str>,
    until_index: Option<u64>,
    until_term: Option<u64>,
    /// Whether a node that is up has the lost entries.
    possible: bool,
    nodes: Vec<String>,
}

#[derive(Serialize)]
struct DamageObject {
    file: String,
    offset: u64,
    first: Option<u64>,
    last: Option<u64>,
    message: String,
}

/// Checks a directory. The repair is there if something can be repaired.
pub(super) fn make(directory: &Path) -> Result<(Plan, Option<Repair<RealDisk>>), CliError> {
    let inspection = Inspection::open(RealDisk, directory).map_err(explain)?;
    let identity = inspection.meta().map_err(explain)?.identity;
    // Only the salt of new segments depends on the options.
    let options = OpenOptions {
        node: identity.node,
        incarnation: identity.incarnation,
        seed: rand::random(),
        segment_bytes: 0,
        sync: SyncMode::Always,
        min_free_bytes: 0,
    };
    let sink = || Box::new(AnyState) as Box<dyn SnapshotSink>;
    let looked = Repair::look(RealDisk, directory, &options, sink);
    let mut repair = match looked.map_err(explain)? {
        Looked::Damaged(repair) => Some(*repair),
        Looked::Whole | Looked::BeyondRepair => None,
    };
    let mut damage = Vec::new();
    for finding in inspection.verify().map_err(explain)?.findings {
        if let Finding::Damage(found) = finding {
            damage.push(found);
        }
    }
    if let Some(repair) = repair.as_ref().filter(|_| damage.is_empty()) {
        damage.push(repair.damage().clone());
    }
    let lack = repair.as_mut().map(Repair::lack);
    let mut hash = Hash128::new().bytes(&options.incarnation.0.to_le_bytes());
    for damage in &damage {
        let file = damage.file.as_os_str().as_encoded_bytes();
        hash = hash.bytes(file).bytes(&damage.offset.to_le_bytes()).bytes(damage.what.as_bytes());
    }
    let hash = format!("{:016x}", hash.finish() as u64);
    Ok((Plan { node: options.node.number(), damage, lack, hash }, repair))
}

/// Accepts any state: only the node, whose version may differ, can say whether it can be loaded.
#[derive(Debug)]
struct AnyState;

impl SnapshotSink for AnyState {
    fn take(&mut self, _: &[u8]) -> Result<(), Refusal> {
        Ok(())
    }

    fn finish(&mut self) -> Result<(), Refusal> {
        Ok(())
    }
}

pub(super) fn run(directory: &Path, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let (plan, repair) = make(directory)?;
    let (possible, nodes) = repair.map(|repair| ask(&plan, &repair, context)).unwrap_or_default();
    let exit = if plan.damage.is_empty() || possible { Exit::Done } else { Exit::Corrupt };
    match out.is_json() {
        true => out.json(&object(plan, possible, nodes))?,
        false => text(&plan, directory, possible, &nodes, out)?,
    }
    Ok(exit)
}

/// Whether a node has the lost entries, and what each node answered.
fn ask(plan: &Plan, repair: &Repair<RealDisk>, context: &Context) -> (bool, Vec<String>) {
    let (mut others, mut said) = sources(repair, context);
    let mut possible = plan.lack == Some(Lack::Nothing);
    let (behind, until) = match &plan.lack {
        Some(Lack::Entries(lost)) => (&lost.behind[..], Some(lost.until)),
        _ => (&[][..], None),
    };
    for other in &mut others {
        let name = other.name();
        said.push(match repair.check_branch(other).and_then(|_| other.log(behind, until)) {
            Ok(held) if until.is_some() && held.behind.is_some() => {
                possible = true;
                format!("{name}: holds the lost entries")
            }
            Ok(held) => match repair.check_leader(&held) {
                Ok(()) => {
                    possible = true;
                    format!("{name}: leads, and holds entries up to {}", held.last)
                }
                Err(why) => format!("{name}: {why}, and holds entries up to {}", held.last),
            },
            Err(why) => format!("{name}: {why}"),
        });
    }
    (possible, said)
}

fn object(plan: Plan, possible: bool, nodes: Vec<String>) -> PlanObject {
    let (step, until) = match plan.lack {
        None => (None, None),
        Some(Lack::Nothing) => (Some("whole"), None),
        Some(Lack::Entries(lost)) => (Some("entries"), Some(lost.until)),
        Some(Lack::Everything) => (Some("everything"), None),
    };
    PlanObject {
        v: VERSION,
        hash: plan.hash,
        node: plan.node,
        damage: plan.damage.iter().map(damage_object).collect(),
        step,
        until_index: until.map(|until| until.index.0),
        until_term: until.map(|until| until.term.0),
        possible,
        nodes,
    }
}

fn damage_object(damage: &Corruption) -> DamageObject {
    DamageObject {
        file: damage.file.display().to_string(),
        offset: damage.offset,
        first: damage.entries.map(|entries| entries.0.0),
        last: damage.entries.and_then(|entries| entries.1).map(|last| last.0),
        message: damage.what.clone(),
    }
}

fn text(
    plan: &Plan,
    directory: &Path,
    possible: bool,
    nodes: &[String],
    out: &mut Output,
) -> Result<(), CliError> {
    if plan.damage.is_empty() {
        return out.line(format!("{}: nothing is damaged", styled(GOOD, "ok")));
    }
    for damage in &plan.damage {
        let entries = match damage.entries {
            Some((first, Some(last))) => {
                format!("  entries {}..{}", output::count(first.0), output::count(last.0))
            }
            Some((first, None)) => format!("  entries from {} on", output::count(first.0)),
            None => String::new(),
        };
        let place = format!("{}  offset {:#x}", damage.file.display(), damage.offset);
        out.words(&format!("{}  {place}{entries}  {}", styled(BAD, "BAD"), damage.what), 2)?;
    }
    let step = match plan.lack {
        None => format!("nothing of it can be repaired: {COME_IN_ANEW}"),
        Some(Lack::Nothing) => {
            "no entry is lost: the segment can be rebuilt from its own entries".to_owned()
        }
        Some(Lack::Entries(Lost { until, .. })) => {
            format!("lost: entries up to {until}, which a node that holds that one can supply")
        }
        Some(Lack::Everything) => {
            "lost: an unknown number of entries, so the whole log is replaced with the leader's"
                .to_owned()
        }
    };
    out.words(&step, 2)?;
    for node in nodes {
        out.words(node, 2)?;
    }
    if possible {
        let directory = directory.display();
        out.line(format!("next: raft-ctl repair apply --plan {} {directory}", plan.hash))?;
    } else if plan.lack.is_some() {
        let not_now = styled(WARN, "not possible now");
        out.words(&format!("{not_now}: no node that is up has it"), 2)?;
    }
    Ok(())
}
