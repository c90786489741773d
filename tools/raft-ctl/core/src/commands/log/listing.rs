//! Lists the entries of a node's log, for `log dump` and `log tail`.

use raft_ctl_args::ListingArgs;
use raft_model::{Index, LogId};
use raft_state::kv::Machine;
use raft_storage::LogItem;

use super::source::Source;
use crate::codes::Code;
use crate::commands::entries::{Filter, Layout, Printer, Replay, Selector};
use crate::commands::snapshot::state;
use crate::error::CliError;
use crate::output::Output;

pub(super) const COMPACTED: &str = "the node has compacted its log before they were read";

pub(super) struct Listing {
    selector: Selector,
    pub(super) printer: Printer,
    first_wanted: Index,
    /// The next entry to read.
    next: Index,
}

impl Listing {
    pub(super) fn new(
        source: &Source,
        filter: &Filter,
        args: &ListingArgs,
        out: &Output,
    ) -> Result<Listing, CliError> {
        let selector = selector(source, filter, args)?;
        Ok(Listing {
            next: selector.first_needed(),
            selector,
            printer: Printer::new(Layout::of(out, args.full), filter.clone()),
            first_wanted: *filter.indexes.start(),
        })
    }

    /// Goes on up to the entry `last`.
    pub(super) fn print(
        &mut self,
        source: &Source,
        last: Index,
        out: &mut Output,
    ) -> Result<(), CliError> {
        let read = source.read(self.next..=last, |item| match item {
            LogItem::Entry(placed) => {
                let date = source.date(placed.entry.header());
                match self.selector.select(placed.entry, date)? {
                    Some(selected) => self.printer.print(&selected, Some(placed), out),
                    None => Ok(()),
                }
            }
            LogItem::Damaged { first, last } => self.remark((first, last), "damaged", out),
            LogItem::Compacted { first, last } => self.remark((first, last), COMPACTED, out),
            _ => Ok(()),
        });
        self.next = last.min(source.last()).next();
        self.printer.finish(out)?;
        read
    }

    pub(super) fn warn(&self) {
        self.selector.warn();
    }

    fn remark(
        &mut self,
        (first, last): (Index, Index),
        what: &str,
        out: &mut Output,
    ) -> Result<(), CliError> {
        if last < self.first_wanted {
            return Ok(());
        }
        self.printer.remark((first.max(self.first_wanted), last), what, out)
    }
}

pub(super) fn selector(
    source: &Source,
    filter: &Filter,
    args: &ListingArgs,
) -> Result<Selector, CliError> {
    let replay = args.replay.then(|| state_before(source, *filter.indexes.start())).transpose()?;
    Selector::new(filter.clone(), replay.map(Replay::new))
}

/// The latest state before the entry `first` from which the log goes on, or else the earliest.
fn state_before(source: &Source, first: Index) -> Result<Machine, CliError> {
    let base = source.view.base();
    let mut snapshots =
        source.directory.as_ref().map_or(Ok(Vec::new()), |directory| directory.snapshots())?;
    snapshots.retain(|stored| stored.last.index >= base.index);
    // The newest comes first.
    let (later, earlier) =
        snapshots.split_at(snapshots.partition_point(|stored| stored.last.index >= first));
    let later = if base == LogId::ORIGIN { &[] } else { later };
    let mut failure =
        CliError::usage(format!("--replay needs a snapshot, because the log begins after {base}"))
            .hint("give the whole data directory");
    for stored in earlier.iter().chain(later.iter().rev()) {
        match state::load(&source.path.join("snapshots").join(&stored.name)) {
            Ok(machine) => {
                if stored.last.index >= first.max(base.index.next()) {
                    log::warn!(
                        "the replay begins after entry {}: there is no older snapshot",
                        stored.last.index
                    );
                }
                return Ok(machine);
            }
            // It may be damaged, or the node may have just removed it.
            Err(error) if error.code() != Code::Usage => {
                log::warn!("{}", error.summary());
                failure = error;
            }
            Err(error) => return Err(error),
        }
    }
    if base == LogId::ORIGIN { Ok(Machine::new()) } else { Err(failure) }
}
