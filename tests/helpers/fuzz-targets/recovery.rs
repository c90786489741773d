//! Fuzzes recovery from a corrupted data directory.

use std::ops::ControlFlow;
use std::path::Path;

use raft_model::{
    BatchBuilder, EntryHeader, EntryKind, EntryRef, HardState, Index, LogId, Term, WriteSeq,
};
use raft_storage::{
    Inspector, Integrity, LogItem, LogWork, MemoryDisk, OpenOutcome, RecoveredStorage, StorageError,
};

use super::directory::{
    DATA_DIR, FileMap, check_open_error, check_recovered, disk_with_files, open_storage,
    read_entries, read_files,
};
use super::edits::{self, InputReader};
use super::fixtures::{DirectoryFixture, fixtures};
use super::{assert_printable, checksums};

/// Opens a data directory as a starting node does.
///
/// Input layout: the fixture index (1 byte), whether to fix the checksums (1 byte, odd for yes),
/// and edits of the files.
pub fn recovery(input: &[u8]) {
    let mut reader = InputReader(input);
    let fixture = &fixtures()[usize::from(reader.read_u8()) % fixtures().len()];
    let fix_checksums = reader.read_u8() % 2 == 1;
    let mut files = fixture.files.clone();
    edits::apply_edits(&mut files, field_offsets, &mut reader);
    if fix_checksums {
        for (name, contents) in &mut files {
            checksums::fix_file(name, contents);
        }
    }
    let disk = disk_with_files(&files);
    let integrity = verify_offline(&disk);
    assert_eq!(read_files(&disk), files, "verification modified the directory");
    match open_storage(&disk) {
        Err(error) => {
            check_open_error(&error, &files);
            assert_eq!(read_files(&disk), files, "a failed startup modified the directory");
        }
        Ok(OpenOutcome::Empty(_)) => {
            let is_segment = |name: &String| name.starts_with("log/0") && name.ends_with(".seg");
            assert!(
                !files.keys().any(is_segment) || fix_checksums,
                "startup ignored an existing log"
            );
        }
        Ok(OpenOutcome::Recovered(recovered)) => {
            assert_ne!(integrity, Some(Integrity::Corrupt), "startup missed corruption");
            let log = check_first_recovery(fixture, *recovered, (fix_checksums, &files));
            check_restart(&disk, &log);
        }
    }
}

/// Returns the offsets of headers, blocks, entries, chunks and footers, as specified in
/// docs/specs/file-formats.md.
fn field_offsets(name: &str, contents: &[u8]) -> Vec<usize> {
    if name.ends_with(".seg") {
        let mut offsets = vec![0, 64];
        for block in checksums::block_offsets(contents) {
            // The entries follow the 64-byte block header, which has their total length at
            // offset 48.
            let mut offset = block + 64;
            offsets.extend([block, offset]);
            let end =
                offset.saturating_add(checksums::u32_at(contents, block + 48)).min(contents.len());
            while offset < end && offsets.len() < 200 {
                offset += checksums::u32_at(contents, offset).max(1);
                offsets.push(offset.min(end));
            }
        }
        offsets
    } else if name.ends_with(".snap") || name.ends_with(".part") {
        let mut offsets = checksums::snapshot_section_offsets(contents);
        offsets.extend([0, 80]);
        offsets
    } else {
        let [first, second] = checksums::page_offsets(name);
        vec![first, first + 64, second, second + 64]
    }
}

/// Verifies the directory without recovering it. Returns `None` if the directory can't be read.
fn verify_offline(disk: &MemoryDisk) -> Option<Integrity> {
    let inspector = Inspector::open(disk.clone(), Path::new(DATA_DIR)).ok()?;
    let verification = match inspector.verify() {
        Ok(verification) => verification,
        Err(error) => {
            assert!(!matches!(error, StorageError::Disk { .. }), "{error}");
            assert_printable(&error.to_string());
            return None;
        }
    };
    let view = inspector.view().expect("the log was just verified");
    let mut next_index = view.base().index.next();
    let result = view.read(Index(0)..=Index(u64::MAX), &mut |item| {
        let (first, last) = match item {
            LogItem::Entry(located) => (located.entry.id().index, located.entry.id().index),
            LogItem::Corrupt { first, last } if verification.verdict == Integrity::Corrupt => {
                (first, last)
            }
            other => panic!("verification didn't report {other:?}"),
        };
        assert_eq!(first, next_index, "entries are skipped or repeated");
        next_index = last.next();
        ControlFlow::Continue(())
    });
    result.expect("a verified log must be readable");
    if let Some((first, last)) = verification.entries {
        assert_eq!(next_index, last.next(), "entries are missing from {first}..{last}");
    }
    Some(verification.verdict)
}

/// Checks the recovered directory and appends an entry. Returns the resulting log.
fn check_first_recovery(
    fixture: &DirectoryFixture,
    mut recovered: RecoveredStorage<MemoryDisk>,
    (fix_checksums, files): (bool, &FileMap),
) -> ExpectedLog {
    let mut log = read_entries(&mut recovered);
    check_recovered(&recovered, &log);
    // With fixed checksums, recovery can't distinguish edited entries from written ones.
    if !fix_checksums {
        let phantom_entry = log.iter().find(|entry| !fixture.written_entries.contains(*entry));
        assert_eq!(
            phantom_entry, None,
            "{}: recovered an entry that was never written",
            fixture.name
        );
        let is_outside_log = |name: &&String| !name.starts_with("log/");
        let is_unchanged = |name: &String| files.get(name) == fixture.files.get(name);
        if fixture.files.keys().filter(is_outside_log).all(is_unchanged) {
            let base = recovered.initial_state.base.index.0 as usize;
            let durable_entries =
                &fixture.durable_entries[base.min(fixture.durable_entries.len())..];
            assert!(log.starts_with(durable_entries), "{}: durable entries are lost", fixture.name);
        }
    }
    let term = recovered.initial_state.hard_state.term;
    // An edited term may be too close to the format's limit to be incremented.
    if term < Term(1 << 61) {
        log.push(append_entry(&mut recovered, term));
    }
    ExpectedLog { base: recovered.initial_state.base, entries: log }
}

struct ExpectedLog {
    base: LogId,
    entries: Vec<Vec<u8>>,
}

/// Appends an entry in a new term, and returns its encoding.
fn append_entry(recovered: &mut RecoveredStorage<MemoryDisk>, term: Term) -> Vec<u8> {
    let term = Term(term.0 + 1);
    let last_term = recovered
        .initial_state
        .runs
        .last()
        .map_or(recovered.initial_state.base.term, |run| run.term);
    let prev = LogId::new(last_term, recovered.initial_state.last);
    let id = LogId::new(term, recovered.initial_state.last + 1);
    let mut builder = BatchBuilder::default();
    builder.push(
        EntryHeader { kind: EntryKind::NOOP, id, time: recovered.initial_state.last_time },
        b"",
    );
    let batch = builder.take().expect("there is an entry");
    let bytes = batch.bytes().to_vec();
    let hard_state = Some(HardState { term, vote: None, ..HardState::default() });
    let work = LogWork::Write { seq: WriteSeq(1), hard_state, prev, batches: vec![batch] };
    recovered.writer.perform(work).expect("a recovered log must be writable");
    bytes
}

/// Checks that a restart recovers the same log, including the appended entry.
fn check_restart(disk: &MemoryDisk, log: &ExpectedLog) {
    let opened = open_storage(disk).unwrap_or_else(|error| panic!("the restart failed: {error}"));
    let OpenOutcome::Recovered(mut recovered) = opened else { panic!("the log is gone") };
    assert_eq!(recovered.initial_state.base, log.base);
    let actual = read_entries(&mut recovered);
    let ids = |entries: &[Vec<u8>]| -> Vec<LogId> {
        entries.iter().map(|entry| EntryRef::read(entry).expect("verified").id()).collect()
    };
    assert_eq!(ids(&actual), ids(&log.entries), "the restart recovered a different log");
    assert!(actual == log.entries);
    assert_eq!(recovered.report.torn_tail, None, "the truncated torn tail reappeared");
    drop(recovered);
    assert_ne!(verify_offline(disk), Some(Integrity::Corrupt));
}
