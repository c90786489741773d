//! Loads the state at which `--replay` starts, from a node's files or over the network.

use raft_model::{Index, LogId};
use raft_state::kv::Machine;

use super::source::LogSource;
use crate::codes::ErrorCode;
use crate::commands::snapshot::state::load_store;
use crate::error::CliError;

/// Loads the latest state before index `first` from which the log continues, or else the earliest
/// state from which it does.
pub(super) fn load_state_before(source: &mut LogSource, first: Index) -> Result<Machine, CliError> {
    let base = source.base();
    let message = format!("--replay needs a snapshot, because the log begins after {base}");
    match source {
        LogSource::Files(files) => {
            let snapshots = files.directory.as_ref().map_or(Ok(Vec::new()), |it| it.snapshots())?;
            let snapshots = snapshots.iter().map(|it| (it.last.index, &it.name)).collect();
            let missing = CliError::usage(message).hint("give the whole data directory");
            load_best(snapshots, (base, first), missing, |name| {
                load_store(&files.path.join("snapshots").join(name))
            })
        }
        LogSource::Remote(log) => {
            let snapshots = log.snapshots()?.into_iter().map(|id| (id.last.index, id)).collect();
            let missing = CliError::new(ErrorCode::NoSnapshot, message)
                .hint("`raft-ctl snapshot ls` shows which nodes keep snapshots");
            load_best(snapshots, (base, first), missing, |id| {
                load_store(&log.download_snapshot(*id)?.path())
            })
        }
    }
}

/// Tries the snapshots, which come with their last index and newest first, in order of preference.
fn load_best<S>(
    mut snapshots: Vec<(Index, S)>,
    (base, first): (LogId, Index),
    missing_error: CliError,
    load: impl Fn(&S) -> Result<Machine, CliError>,
) -> Result<Machine, CliError> {
    snapshots.retain(|(last, _)| *last >= base.index);
    let (later, earlier) =
        snapshots.split_at(snapshots.partition_point(|(last, _)| *last >= first));
    // An uncompacted log can be replayed from the empty state, so it needs no later snapshot.
    let later = if base == LogId::ORIGIN { &[] } else { later };
    let mut last_error = missing_error;
    for (last, snapshot) in earlier.iter().chain(later.iter().rev()) {
        match load(snapshot) {
            Ok(machine) => {
                if *last >= first.max(base.index.next()) {
                    log::warn!("the replay begins after entry {last}: there is no older snapshot");
                }
                return Ok(machine);
            }
            // The snapshot may be corrupt, or the node may have just removed it.
            Err(error) if error.code() != ErrorCode::Usage => {
                log::warn!("{}", error.summary());
                last_error = error;
            }
            Err(error) => return Err(error),
        }
    }
    if base == LogId::ORIGIN { Ok(Machine::new()) } else { Err(last_error) }
}
