//! Replays an archive up to a point.

use std::ops::ControlFlow;

use raft_model::log_target;
use raft_model::{Index, LogTime};

use super::catalog::{Catalog, Period};
use super::dating::Dating;
use super::error::{Error, Finding};
use super::log_file::LogFile;
use super::moment::{Moment, Point};
use super::name::Name;
use super::reader::{Decrypt, LogReader};
use super::replayer::{Replayable, Replayer};
use super::timeline::Timeline;

#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Restored {
    pub timeline: u32,
    /// The last entry, and when it was made.
    pub index: Index,
    pub moment: Moment,
    /// The log time at the wanted point, if that is after the entry.
    pub idle_until: Option<LogTime>,
    /// Whether the next entry has no date, and may have been made before the wanted time.
    pub may_lack_entries: bool,
}

/// A replay of the log files after a base.
struct Restore<'a, M> {
    replayer: &'a mut Replayer<M>,
    point: Point,
    dating: Dating,
    reached: Restored,
    findings: Vec<Finding>,
}

/// Brings the replayer to the state at `until`, or else to the newest. `progress` gets how many log files
/// were read, and how many are needed.
pub fn restore<M: Replayable>(
    timelines: &[Timeline],
    until: Option<Point>,
    keys: &dyn Decrypt,
    replayer: &mut Replayer<M>,
    progress: &mut dyn FnMut(usize, usize),
) -> Result<Restored, Error> {
    let timeline = Timeline::choose(timelines, until)?;
    let period = match until {
        Some(point) => timeline.period_with(point).expect("it was chosen for that"),
        None => newest_period(&timeline.catalog)?,
    };
    if until.is_none() && timelines.iter().any(|later| later.number() > timeline.number()) {
        log::warn!(target: log_target::ARCHIVE,
            "the nodes were rolled back after this state, and the newer timeline has no base"
        );
    }
    let point = until.unwrap_or(Point::Entry(period.end.last.index));
    let base = load_base(timeline, &period, point, replayer)?;
    let reached = Restored {
        timeline: timeline.number(),
        index: base.last.index,
        moment: base.moment,
        idle_until: None,
        may_lack_entries: false,
    };
    let restore =
        Restore { replayer, point, dating: Dating::default(), reached, findings: Vec::new() };
    let mut restored = restore.replay_logs(timeline, &period, keys, progress)?;
    if let Point::Time(time) = until.unwrap_or(Point::Time(period.until)) {
        restored.idle_until = Some(restored.moment.log_time() + time.since(restored.moment.wall));
    }
    Ok(restored)
}

/// Makes sure that nobody takes the end of a period for the newest state while later entries were archived.
fn newest_period(catalog: &Catalog) -> Result<Period, Error> {
    let newest = catalog.periods().pop().expect("it has a base");
    let last = newest.end.last.index;
    if let Some((first, next)) =
        catalog.holes().into_iter().find(|(first, _)| *first == last.next())
    {
        let findings = vec![Finding::hole(first, &next)];
        let reached = Some((last, newest.until));
        return Err(Error::Unrestorable { point: Point::Entry(first), findings, reached });
    }
    if catalog.gaps.iter().any(|gap| gap.last.index > last) {
        log::warn!(target: log_target::ARCHIVE,
            "a gap follows entry {last}, and the entries after it are useless without a base"
        );
    }
    Ok(newest)
}

/// Loads the last base before the point. An earlier one stands in for a bad one.
fn load_base<M: Replayable>(
    timeline: &Timeline,
    period: &Period,
    point: Point,
    replayer: &mut Replayer<M>,
) -> Result<Name, Error> {
    let is_before_point = |base: &&Name| {
        (period.first..=period.end.last.index).contains(&base.last.index)
            && point.compared_to(base.last.index, base.moment.wall).is_ge()
    };
    let mut findings = Vec::new();
    for base in timeline.catalog.bases.iter().rev().filter(is_before_point) {
        let Err(finding) = replayer.load(&timeline.target, base)? else { return Ok(*base) };
        log::warn!(target: log_target::ARCHIVE, "{finding}");
        findings.push(finding);
    }
    Err(Error::Unrestorable { point, findings, reached: None })
}

impl<M: Replayable> Restore<'_, M> {
    fn replay_logs(
        mut self,
        timeline: &Timeline,
        period: &Period,
        keys: &dyn Decrypt,
        progress: &mut dyn FnMut(usize, usize),
    ) -> Result<Restored, Error> {
        let point = self.point;
        if point.compared_to(self.reached.index, self.reached.moment.wall).is_le() {
            return Ok(self.reached);
        }
        let later = timeline.catalog.logs_from(self.reached.index).copied();
        let names: Vec<Name> = later.filter(|name| name.after <= period.end.last.index).collect();
        let seems_enough =
            |name: &Name| point.compared_to(name.last.index, name.moment.wall).is_le();
        let needed_files = names.iter().position(seems_enough).unwrap_or(names.len());
        let mut reader = LogReader::new(&timeline.target, keys, &names);
        while let Some(read) = reader.next_from(self.reached.index)? {
            progress(names.len() - reader.unread_files(), needed_files);
            match read {
                // The file of another archiver may have the same entries.
                Err(finding) => self.findings.push(finding),
                Ok(file) if file.name.last.index < self.reached.index => {}
                Ok(file) if self.replayer.reaches(&file.name) => {
                    if self.replay(&file)?.is_break() {
                        return Ok(self.reached);
                    }
                }
                Ok(_) => break,
            }
        }
        if self.reached.index < period.end.last.index {
            return Err(self.failure());
        }
        // The period ends while the archiver was catching up, so its last time is too late.
        Ok(Restored { may_lack_entries: true, ..self.reached })
    }

    /// Applies the entries of a file up to the point. Breaks if it has got there.
    fn replay(&mut self, file: &LogFile) -> Result<ControlFlow<()>, Error> {
        self.dating.begin(file);
        let mut wanted = self.reached;
        for entry in file.iter().filter(|entry| entry.id().index > self.reached.index) {
            let index = entry.id().index;
            let date = self.dating.date(entry, file);
            if self.point.compared_to(index, date.latest).is_lt() {
                wanted.may_lack_entries = self.point.compared_to(index, date.earliest).is_ge();
                break;
            }
            wanted.index = index;
            wanted.moment = Moment::new(date.latest, entry.time());
        }
        if let Err(finding) = self.replayer.advance(file, wanted.index)? {
            self.findings.push(finding);
            return Err(self.failure());
        }
        self.reached = wanted;
        let last = file.name.last.index;
        let complete_until = self.dating.finish(file);
        let is_done = wanted.index < last || self.point.compared_to(last, complete_until).is_le();
        Ok(if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    fn failure(&mut self) -> Error {
        let reached = Some((self.reached.index, self.reached.moment.wall));
        Error::Unrestorable {
            point: self.point,
            findings: std::mem::take(&mut self.findings),
            reached,
        }
    }
}
