//! Finds all damage in a log, not only the first. Later segments can still be checked one by one.

use crate::model::LogId;

use super::hard_state::Record;
use super::inspect::Inspection;
use super::recover::{LogFound, SegmentFile, describe_missing, read_heads};
use super::scan::{Fault, Window, scan_past_damage};
use super::segment::SegmentHead;
use super::{Corruption, Disk, StorageError};

impl<D: Disk> Inspection<D> {
    /// All damage in the log, in order. The first is where the reading of `log` ended.
    pub(super) fn all_damage(
        &self,
        log: &LogFound,
        record: &Record,
    ) -> Result<Vec<Corruption>, StorageError> {
        let Some(first) = log.damage.clone() else { return Ok(Vec::new()) };
        let Some(hole) = &log.hole else { return Ok(vec![first]) };
        let heads = read_heads(&self.disk, &self.layout, self.access(), record)?;
        let mut found = vec![first.clone()];
        let mut expected = None;
        for (at, segment) in heads.iter().enumerate() {
            if segment.ordinal < hole.ordinal {
                continue;
            }
            let next = heads.get(at + 1);
            // A gap before the first of these segments is the first damage, which is in the list.
            let missing = expected.unwrap_or(segment.ordinal)..segment.ordinal;
            if !missing.is_empty() {
                found.push(self.layout.damage(&self.layout.log, 0, describe_missing(&missing)));
            }
            expected = segment.ordinal.checked_add(1);
            match segment.head {
                Ok(head) => {
                    let reaches = next.and_then(|next| next.head.ok()).map(|next| next.before);
                    found.extend(self.holes(segment, &head, reaches, next.is_none(), record)?);
                }
                Err(fault) => {
                    let what = format!("the segment's head is bad: {fault}");
                    found.push(self.layout.damage(&self.layout.log.join(&segment.name), 0, what));
                }
            }
        }
        let is_first =
            |other: &Corruption| (&other.file, other.offset) == (&first.file, first.offset);
        let again = found.iter().skip(1).position(is_first);
        if let Some(at) = again.filter(|_| hole.name.is_some()) {
            found.remove(at + 1);
        }
        Ok(found)
    }

    /// The damaged places in one segment.
    fn holes(
        &self,
        segment: &SegmentFile,
        head: &SegmentHead,
        reaches: Option<LogId>,
        is_last: bool,
        record: &Record,
    ) -> Result<Vec<Corruption>, StorageError> {
        let path = self.layout.log.join(&segment.name);
        let file = self.disk.open(&path, self.access());
        let file = file.map_err(StorageError::disk("open", &path))?;
        let mut window = Window::new(&file, path.clone())?;
        let (mut holes, mut last) = (Vec::new(), head.before);
        for scan in scan_past_damage(&mut window, head)? {
            // Blocks after the end that the next head names don't count.
            let has_ended = scan.blocks.iter().any(|block| Some(block.place.last) == reaches);
            if let Some(block) = scan.blocks.last() {
                last = block.place.last;
            }
            let (is_hole, until) = match scan.resumes {
                Some(next) => (!has_ended, Some(next.before.index)),
                None => {
                    let is_short = is_last && scan.is_end_lost(head, record.floor);
                    let is_cut = reaches.is_some_and(|id| id != last) && !has_ended;
                    (is_short || is_cut, reaches.map(|id| id.index))
                }
            };
            if is_hole {
                let (offset, what) = match scan.fault {
                    Fault::NoHead => (head.aligned(scan.end), "a block is missing here".to_owned()),
                    Fault::Entries { offset, what, .. } => (offset, what),
                };
                let first = last.index + 1;
                let entries = Some((first, until.filter(|until| *until >= first)));
                holes.push(Corruption { entries, ..self.layout.damage(&path, offset, what) });
            }
        }
        Ok(holes)
    }
}
