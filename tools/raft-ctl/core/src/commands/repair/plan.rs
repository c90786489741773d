//! `repair plan`: show the corruption, and which nodes have the lost entries.

use std::path::Path;

use raft_model::Hash128;
use raft_storage::{
    Corruption, Diagnosis, Inspector, LogProvider, LogRepair, MissingEntries, OpenOptions,
    PayloadError, REJOIN_ADVICE, RealDisk, RepairNeed, SnapshotSink, SyncMode, VerifyIssue,
};
use serde::Serialize;

use super::{find_sources, repair_error};
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{
    self, ERROR_STYLE, JSON_VERSION, Output, SUCCESS_STYLE, WARNING_STYLE, styled,
};

/// The corruption in a data directory, and the first step of its repair.
pub(super) struct RepairPlan {
    pub(super) node: u16,
    pub(super) corruptions: Vec<Corruption>,
    /// What the first step needs; `None` if nothing can be repaired.
    need: Option<RepairNeed>,
    /// Identifies the directory and its corruption, so that `repair apply` can detect a change.
    pub(super) hash: String,
}

#[derive(Serialize)]
struct PlanJson {
    v: u32,
    hash: String,
    node: u16,
    damage: Vec<CorruptionJson>,
    /// What must be fetched: nothing (`whole`), a range (`entries`), or a leader's log
    /// (`everything`).
    step: Option<&'static str>,
    /// The index and term of the last lost entry.
    until_index: Option<u64>,
    until_term: Option<u64>,
    /// Whether a reachable node has the lost entries.
    possible: bool,
    /// A description of each node's response.
    nodes: Vec<String>,
}

#[derive(Serialize)]
struct CorruptionJson {
    file: String,
    offset: u64,
    first: Option<u64>,
    last: Option<u64>,
    message: String,
}

/// Inspects a data directory. Also returns the pending repair, if anything can be repaired.
pub(super) fn build_plan(
    directory: &Path,
) -> Result<(RepairPlan, Option<LogRepair<RealDisk>>), CliError> {
    let inspector = Inspector::open(RealDisk, directory).map_err(repair_error)?;
    let identity = inspector.metadata().map_err(repair_error)?.identity;
    // Only the salt of new segments depends on the options.
    let options = OpenOptions {
        node: identity.node,
        incarnation: identity.incarnation,
        seed: rand::random(),
        segment_bytes: 0,
        sync: SyncMode::Always,
        maps_all_appends: false,
        min_free_bytes: 0,
    };
    let new_sink = || Box::new(DiscardSink) as Box<dyn SnapshotSink>;
    let diagnosis = LogRepair::diagnose(RealDisk, directory, &options, new_sink);
    let mut repair = match diagnosis.map_err(repair_error)? {
        Diagnosis::Damaged(repair) => Some(*repair),
        Diagnosis::Whole | Diagnosis::BeyondRepair => None,
    };
    let mut corruptions = Vec::new();
    for issue in inspector.verify().map_err(repair_error)?.findings {
        if let VerifyIssue::Damage(details) = issue {
            corruptions.push(details);
        }
    }
    if let Some(repair) = repair.as_ref().filter(|_| corruptions.is_empty()) {
        corruptions.push(repair.corruption().clone());
    }
    let need = repair.as_mut().map(LogRepair::next_need);
    let mut hasher = Hash128::new().bytes(&options.incarnation.0.to_le_bytes());
    for corruption in &corruptions {
        let file = corruption.file.as_os_str().as_encoded_bytes();
        hasher = hasher
            .bytes(file)
            .bytes(&corruption.offset.to_le_bytes())
            .bytes(corruption.what.as_bytes());
    }
    let hash = format!("{:016x}", hasher.finish() as u64);
    Ok((RepairPlan { node: options.node.number(), corruptions, need, hash }, repair))
}

/// Accepts any snapshot state. Only the node, whose version may differ from this tool's, can
/// determine whether the state loads.
#[derive(Debug)]
struct DiscardSink;

impl SnapshotSink for DiscardSink {
    fn take(&mut self, _: &[u8]) -> Result<(), PayloadError> {
        Ok(())
    }

    fn finish(&mut self) -> Result<(), PayloadError> {
        Ok(())
    }
}

pub(super) fn run(directory: &Path, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let (plan, repair) = build_plan(directory)?;
    let (is_repairable, diagnostics) =
        repair.map(|repair| query_sources(&plan, &repair, context)).unwrap_or_default();
    let exit =
        if plan.corruptions.is_empty() || is_repairable { Exit::Success } else { Exit::Corrupt };
    if out.is_json() {
        out.print_json(&plan_json(plan, is_repairable, diagnostics))?
    } else {
        print_text(&plan, directory, is_repairable, &diagnostics, context, out)?
    }
    Ok(exit)
}

/// Returns whether any node has the lost entries, and a description of each node's response.
fn query_sources(
    plan: &RepairPlan,
    repair: &LogRepair<RealDisk>,
    context: &Context,
) -> (bool, Vec<String>) {
    let (mut sources, mut diagnostics) = find_sources(repair, context);
    let mut is_repairable = plan.need == Some(RepairNeed::Nothing);
    let (prev_candidates, until) = match &plan.need {
        Some(RepairNeed::Entries(lost)) => (&lost.behind[..], Some(lost.until)),
        _ => (&[][..], None),
    };
    for source in &mut sources {
        let name = source.name();
        diagnostics.push(
            match repair.check_lineage(source).and_then(|_| source.log(prev_candidates, until)) {
                // `behind` is set only if the node has both an entry that precedes the lost ones
                // and the last of them.
                Ok(page) if until.is_some() && page.behind.is_some() => {
                    is_repairable = true;
                    format!("{name}: holds the lost entries")
                }
                // Otherwise the node can only help as a leader, whose entire log is copied.
                Ok(page) => match repair.check_leader(&page) {
                    Ok(()) => {
                        is_repairable = true;
                        format!("{name}: leads, and holds entries up to {}", page.last)
                    }
                    Err(reason) => {
                        format!("{name}: {reason}, and holds entries up to {}", page.last)
                    }
                },
                Err(reason) => format!("{name}: {reason}"),
            },
        );
    }
    (is_repairable, diagnostics)
}

fn plan_json(plan: RepairPlan, is_repairable: bool, diagnostics: Vec<String>) -> PlanJson {
    let (step, until) = match plan.need {
        None => (None, None),
        Some(RepairNeed::Nothing) => (Some("whole"), None),
        Some(RepairNeed::Entries(lost)) => (Some("entries"), Some(lost.until)),
        Some(RepairNeed::Everything) => (Some("everything"), None),
    };
    PlanJson {
        v: JSON_VERSION,
        hash: plan.hash,
        node: plan.node,
        damage: plan.corruptions.iter().map(corruption_json).collect(),
        step,
        until_index: until.map(|until| until.index.0),
        until_term: until.map(|until| until.term.0),
        possible: is_repairable,
        nodes: diagnostics,
    }
}

fn corruption_json(corruption: &Corruption) -> CorruptionJson {
    CorruptionJson {
        file: corruption.file.display().to_string(),
        offset: corruption.offset,
        first: corruption.entries.map(|entries| entries.0.0),
        last: corruption.entries.and_then(|entries| entries.1).map(|last| last.0),
        message: corruption.what.clone(),
    }
}

fn print_text(
    plan: &RepairPlan,
    directory: &Path,
    is_repairable: bool,
    diagnostics: &[String],
    context: &Context,
    out: &mut Output,
) -> Result<(), CliError> {
    if plan.corruptions.is_empty() {
        return out.print_line(format!("{}: nothing is damaged", styled(SUCCESS_STYLE, "ok")));
    }
    for corruption in &plan.corruptions {
        let entries = match corruption.entries {
            Some((first, Some(last))) => {
                format!(
                    "  entries {}..{}",
                    output::format_count(first.0),
                    output::format_count(last.0)
                )
            }
            Some((first, None)) => format!("  entries from {} on", output::format_count(first.0)),
            None => String::new(),
        };
        let location = format!("{}  offset {:#x}", corruption.file.display(), corruption.offset);
        out.print_wrapped(
            &format!("{}  {location}{entries}  {}", styled(ERROR_STYLE, "BAD"), corruption.what),
            2,
        )?;
    }
    let step = match plan.need {
        None => format!("none of it can be repaired: {REJOIN_ADVICE}"),
        Some(RepairNeed::Nothing) => {
            "no entry is lost: the segment can be rebuilt from its own entries".to_owned()
        }
        Some(RepairNeed::Entries(MissingEntries { until, .. })) => {
            format!("lost: entries up to {until}, which any node that holds that entry can supply")
        }
        Some(RepairNeed::Everything) => {
            "lost: an unknown number of entries, so the whole log is replaced with the leader's"
                .to_owned()
        }
    };
    out.print_wrapped(&step, 2)?;
    for node in diagnostics {
        out.print_wrapped(node, 2)?;
    }
    if is_repairable {
        let (raft_ctl, directory) = (context.command_prefix(), output::shell_quote_path(directory));
        out.print_line(format!("next: {raft_ctl} repair apply --plan {} {directory}", plan.hash))?;
    } else if plan.need.is_some() {
        let not_now = styled(WARNING_STYLE, "not possible now");
        out.print_wrapped(&format!("{not_now}: no reachable node has it"), 2)?;
    }
    Ok(())
}
