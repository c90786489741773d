//! A start from a directory whose files were changed.

use std::ops::ControlFlow;
use std::path::Path;

use raft_model::{
    BatchBuilder, EntryHeader, EntryKind, EntryRef, HardState, Index, LogId, Term, WriteSeq,
};
use raft_storage::{
    Inspection, LogItem, LogWork, MemoryDisk, Opened, Recovered, StorageError, Verdict,
};

use super::directory::{
    Files, ROOT, check_recovered, check_refusal, disk_of, entries, files_of, open,
};
use super::edits::{self, Script};
use super::images::{Image, images};
use super::{assert_printable, mend};

/// Starts a node from a directory.
///
/// The input: which directory (1 byte), whether its checksums are corrected (1 byte, if it is odd),
/// and edits of its files.
pub fn recovery(input: &[u8]) {
    let mut script = Script(input);
    let image = &images()[usize::from(script.u8()) % images().len()];
    let is_mended = script.u8() % 2 == 1;
    let mut files = image.files.clone();
    edits::edit(&mut files, places, &mut script);
    if is_mended {
        for (name, contents) in &mut files {
            mend::file(name, contents);
        }
    }
    let disk = disk_of(&files);
    let looked_at = look_at(&disk);
    assert_eq!(files_of(&disk), files, "looking has changed something");
    match open(&disk) {
        Err(error) => {
            check_refusal(&error, &files);
            assert_eq!(files_of(&disk), files, "a start that refused has changed something");
        }
        Ok(Opened::Unformed(_)) => {
            let is_segment = |name: &String| name.starts_with("log/0") && name.ends_with(".seg");
            assert!(!files.keys().any(is_segment) || is_mended, "a log is passed over");
        }
        Ok(Opened::Formed(recovered)) => {
            assert_ne!(looked_at, Some(Verdict::Corrupt), "damage was passed over");
            let log = check_first(image, *recovered, (is_mended, &files));
            check_second(&disk, &log);
        }
    }
}

/// The offsets of heads, blocks, entries, chunks and feet.
fn places(name: &str, contents: &[u8]) -> Vec<usize> {
    if name.ends_with(".seg") {
        let mut places = vec![0, 64];
        for block in mend::blocks(contents) {
            let mut at = block + 64;
            places.extend([block, at]);
            let end = at.saturating_add(mend::u32_at(contents, block + 48)).min(contents.len());
            while at < end && places.len() < 200 {
                at += mend::u32_at(contents, at).max(1);
                places.push(at.min(end));
            }
        }
        places
    } else if name.ends_with(".snap") || name.ends_with(".part") {
        let mut places = mend::parts(contents);
        places.extend([0, 80]);
        places
    } else {
        let [first, second] = mend::page_places(name);
        vec![first, first + 64, second, second + 64]
    }
}

/// The result of an inspection; `None` if it can't read the directory.
fn look_at(disk: &MemoryDisk) -> Option<Verdict> {
    let inspection = Inspection::open(disk.clone(), Path::new(ROOT)).ok()?;
    let verification = match inspection.verify() {
        Ok(verification) => verification,
        Err(error) => {
            assert!(!matches!(error, StorageError::Disk { .. }), "{error}");
            assert_printable(&error.to_string());
            return None;
        }
    };
    let view = inspection.view().expect("it was just verified");
    let mut next = view.base().index.next();
    let read = view.read(Index(0)..=Index(u64::MAX), &mut |item| {
        let (first, last) = match item {
            LogItem::Entry(placed) => (placed.entry.id().index, placed.entry.id().index),
            LogItem::Damaged { first, last } if verification.verdict == Verdict::Corrupt => {
                (first, last)
            }
            other => panic!("{other:?} without a finding"),
        };
        assert_eq!(first, next, "entries are skipped or repeated");
        next = last.next();
        ControlFlow::Continue(())
    });
    read.expect("what was verified can be read");
    if let Some((first, last)) = verification.entries {
        assert_eq!(next, last.next(), "entries are missing from {first}..{last}");
    }
    Some(verification.verdict)
}

/// Checks the directory after a start. Returns the log, with one more entry.
fn check_first(
    image: &Image,
    mut recovered: Recovered<MemoryDisk>,
    (is_mended, files): (bool, &Files),
) -> Log {
    let mut log = entries(&mut recovered);
    check_recovered(&recovered, &log);
    if !is_mended {
        let made_up = log.iter().find(|entry| !image.written.contains(*entry));
        assert_eq!(made_up, None, "{}: an entry that nobody wrote", image.name);
        let others = |name: &&String| !name.starts_with("log/");
        let untouched = |name: &String| files.get(name) == image.files.get(name);
        if image.files.keys().filter(others).all(untouched) {
            let base = recovered.restored.base.index.0 as usize;
            let sure = &image.sure[base.min(image.sure.len())..];
            assert!(log.starts_with(sure), "{}: durable entries are lost", image.name);
        }
    }
    let term = recovered.restored.hard_state.term;
    if term < Term(1 << 61) {
        log.push(write_one(&mut recovered, term));
    }
    Log { base: recovered.restored.base, entries: log }
}

struct Log {
    base: LogId,
    entries: Vec<Vec<u8>>,
}

/// Writes one more entry, in a new term.
fn write_one(recovered: &mut Recovered<MemoryDisk>, term: Term) -> Vec<u8> {
    let term = Term(term.0 + 1);
    let last_term =
        recovered.restored.runs.last().map_or(recovered.restored.base.term, |run| run.term);
    let keep = LogId::new(last_term, recovered.restored.last);
    let id = LogId::new(term, recovered.restored.last + 1);
    let mut builder = BatchBuilder::default();
    builder
        .push(EntryHeader { kind: EntryKind::NOOP, id, time: recovered.restored.last_time }, b"");
    let batch = builder.take().expect("there is an entry");
    let bytes = batch.bytes().to_vec();
    let hard_state = Some(HardState { term, vote: None, ..HardState::default() });
    let work = LogWork::Write { seq: WriteSeq(1), hard_state, keep, batches: vec![batch] };
    recovered.writer.perform(work).expect("a log that was recovered can be written");
    bytes
}

/// The next start must find the same log, with the entry that was written since.
fn check_second(disk: &MemoryDisk, log: &Log) {
    let opened = open(disk).unwrap_or_else(|error| panic!("the second start refuses: {error}"));
    let Opened::Formed(mut recovered) = opened else { panic!("the log is gone") };
    assert_eq!(recovered.restored.base, log.base);
    let found = entries(&mut recovered);
    let ids = |entries: &[Vec<u8>]| -> Vec<LogId> {
        entries.iter().map(|entry| EntryRef::read(entry).expect("verified").id()).collect()
    };
    assert_eq!(ids(&found), ids(&log.entries), "the second start finds another log");
    assert!(found == log.entries);
    assert_eq!(recovered.report.torn, None, "what was cut is there again");
    drop(recovered);
    assert_ne!(look_at(disk), Some(Verdict::Corrupt));
}
