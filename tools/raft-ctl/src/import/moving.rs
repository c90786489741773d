//! Moves a source into the cluster: checks it, writes it, compares it, and perhaps follows it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use raft_node::client::Client;
use raft_node::kv::{Inspection, KeyRange, MAX_RANGE_KEYS, Scan, TransactionBuilder};
use raft_node::model::Index;
use serde::Serialize;
use serde_json::json;

use super::check::Checked;
use super::compare::Comparison;
use super::crew::Writer;
use super::following::{Operator, tell};
use super::lookup;
use super::probe::{Probe, deletion};
use super::source::Source;
use crate::cli::ImportArgs;
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::output::{self, GOOD, Output, Seconds, VERSION, styled};
use crate::progress::Progress;
use crate::{explain, input};

/// The last line of `--json`.
#[derive(Serialize, Default)]
struct Summary {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    keys: u64,
    value_bytes: u64,
    expired: u64,
    unsupported: u64,
    /// Keys that `--replace` has deleted.
    deleted: u64,
    imported: u64,
    changes: u64,
    compared: u64,
    /// Keys of the cluster that the source lacks; `None` if the user may not count them.
    other_keys: Option<u64>,
    seconds: Option<Seconds>,
}

struct Move<'a> {
    source: &'a mut dyn Source,
    args: &'a ImportArgs,
    context: &'a Context,
    out: &'a mut Output,
    summary: Summary,
}

pub(crate) fn run(
    source: &mut dyn Source,
    args: &ImportArgs,
    context: &Context,
    out: &mut Output,
) -> Result<(), CliError> {
    let (begun, dry_run) = (Instant::now(), context.global.dry_run);
    let summary = Summary { v: VERSION, outcome: "ok", dry_run, ..Summary::default() };
    let mut it = Move { source, args, context, out, summary };
    it.check_range()?;
    let checked = it.check()?;
    if args.compare {
        it.compare(&checked, None)?;
    } else if dry_run {
        it.say("would import", &it.amount(&checked));
    } else {
        it.import(&checked, begun)?;
    }
    it.summary.seconds = Some(Seconds(begun.elapsed()));
    if it.out.is_json() { it.out.json(&it.summary) } else { Ok(()) }
}

impl Move<'_> {
    /// Looks at the keys that the cluster has in the source's place.
    fn check_range(&mut self) -> Result<(), CliError> {
        if !self.args.replace && !self.args.follow {
            return Ok(());
        }
        let (ranges, probe) = (self.source.ranges(), Probe::new(self.context));
        let permitted = ranges.iter().try_for_each(|range| probe.ask_for(range, true));
        permitted.map_err(|failure| explain::failed(&failure, self.context))?;
        self.summary.deleted = self.context.request(|client| lookup::count(client, &ranges))?;
        let keys = output::counted(self.summary.deleted, "key", "keys");
        match self.summary.deleted {
            0 => Ok(()),
            _ if !self.args.replace => {
                let text = format!("the cluster has {keys} already where the source has its own");
                Err(CliError::new(Code::NotImportable, text)
                    .detail("--follow would keep those that the source has deleted before")
                    .hint("nothing was written; --replace deletes them first"))
            }
            _ if self.context.global.dry_run => {
                self.say("would delete", &format!("{keys} of the cluster"));
                Ok(())
            }
            _ => input::confirm(&format!("--replace deletes {keys} of the cluster"), self.context),
        }
    }

    fn check(&mut self) -> Result<Checked, CliError> {
        let probe = (!self.args.compare).then(|| Probe::new(self.context));
        let checked = Checked::new(self.source, probe, self.context.global.dry_run)?;
        let Checked { keys, value_bytes, expired, unsupported, .. } = checked;
        self.summary =
            Summary { keys, value_bytes, expired, unsupported, seconds: None, ..self.summary };
        // Of a file that is no export at all, there is no rest.
        let has_rest = keys + expired > 0 || self.args.follow;
        if unsupported == 0 || self.args.skip_unsupported && has_rest {
            return Ok(checked);
        }
        let (done, does) =
            if self.args.compare { ("compared", "compares") } else { ("imported", "imports") };
        let things = output::counted(unsupported, "item", "items");
        let text = format!("{things} of {} can't be {done}", self.source.name());
        Err(CliError::new(Code::NotImportable, text).hint(match has_rest {
            true => format!("nothing was written; --skip-unsupported {does} the rest"),
            false => "nothing was written; the source has no other keys".to_owned(),
        }))
    }

    fn import(&mut self, checked: &Checked, begun: Instant) -> Result<(), CliError> {
        if self.args.replace {
            self.clear()?;
        }
        let is_switched = Arc::<AtomicBool>::default();
        let done = self.source.prepare(self.context).and_then(|()| {
            self.write(checked, begun)?;
            self.compare(checked, None)?;
            if self.args.follow {
                let mut operator = Operator::new(self.out, Arc::clone(&is_switched))?;
                self.source.follow(self.context, &mut operator)?;
                self.summary.changes = operator.changes;
            }
            Ok(())
        });
        done.and(self.source.finish(self.context))?;
        if !self.args.follow {
            return Ok(());
        }
        let last =
            self.context.request(|client| client.inspect(&Inspection::default()))?.read_index;
        is_switched.store(true, Ordering::Relaxed);
        let step = styled(GOOD, "start the clients now:");
        let text = format!("{step} the source is no longer followed, only compared once more");
        tell(self.out, &text, Some(json!({ "v": VERSION, "state": "switched", "index": last.0 })));
        self.source.refresh()?;
        let checked = checked.again(self.source)?;
        self.compare(&checked, Some(last))
    }

    /// Deletes the keys of the source's ranges.
    fn clear(&mut self) -> Result<(), CliError> {
        let mut progress = Progress::waiting("deleting");
        let mut client = Client::with(self.context.options().with(&self.context.access));
        let name = format!("import-{:016x}", rand::random::<u64>());
        let cleared = client.open_session(name.as_bytes()).and_then(|()| {
            self.source.ranges().iter().try_for_each(|range| delete(&mut client, range))?;
            client.close_session()
        });
        progress.clear();
        cleared.map_err(|failure| explain::failed(&failure, self.context))?;
        self.say("deleted", &output::counted(self.summary.deleted, "key", "keys"));
        Ok(())
    }

    fn write(&mut self, checked: &Checked, begun: Instant) -> Result<(), CliError> {
        let mut writer = Writer::start(self.context, self.args.clients)?;
        let read = checked.pass(self.source, "writing", |record| writer.write(record));
        read.and(writer.finish())?;
        self.summary.imported = checked.keys;
        let took = begun.elapsed().max(Duration::from_millis(1));
        let rate = output::count((checked.keys as f64 / took.as_secs_f64()) as u64);
        self.say(
            "imported",
            &format!("{}, in {} ({rate}/s)", self.amount(checked), output::duration(took)),
        );
        Ok(())
    }

    fn compare(&mut self, checked: &Checked, handed_over: Option<Index>) -> Result<(), CliError> {
        let comparison =
            Comparison { context: self.context, clients: self.args.clients, handed_over };
        let compared = comparison.run(self.source, checked)?;
        compared.verdict(&self.source.name())?;
        let all = lookup::count(&mut self.context.client(), &self.source.ranges());
        self.summary.compared = checked.keys;
        self.summary.other_keys = all.ok().map(|all| all.saturating_sub(compared.found));
        let others = self.summary.other_keys.filter(|others| *others > 0).map(|others| {
            format!("; the cluster also has {}", output::counted(others, "other key", "other keys"))
        });
        let keys = output::counted(checked.keys, "key", "keys");
        self.say("compared", &format!("{keys}: no difference{}", others.unwrap_or_default()));
        Ok(())
    }

    fn amount(&self, checked: &Checked) -> String {
        let (keys, bytes) =
            (output::counted(checked.keys, "key", "keys"), output::bytes(checked.value_bytes));
        let mut text = format!("{keys}, {bytes} of values, from {}", self.source.name());
        for (count, what) in [(checked.expired, "expired"), (checked.unsupported, "unsupported")] {
            if count > 0 {
                text += &format!(", without {} {what}", output::count(count));
            }
        }
        text
    }

    /// Prints a step that is done, for people.
    fn say(&mut self, step: &str, text: &str) {
        tell(self.out, &format!("{} {text}", styled(GOOD, step)), None);
    }
}

fn delete(client: &mut Client, keys: &KeyRange) -> Result<(), raft_node::client::Failure> {
    let (from, to) = (keys.from(), keys.to().unwrap_or_default());
    let first = Scan { from, to, limit: 1, keys_only: true, ..Scan::ALL };
    let mut builder = TransactionBuilder::default();
    builder.then_do(&deletion(keys, MAX_RANGE_KEYS as u32));
    let transaction = builder.transaction().expect("it is within the limits");
    while !client.scan(&first)?.answer.records.is_empty() {
        client.transact(&transaction)?;
    }
    Ok(())
}
