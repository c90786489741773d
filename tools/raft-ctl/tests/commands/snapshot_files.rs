//! Tests of the commands that read a snapshot file. The files are written by the real storage
//! layer. Exit code 7 means corrupt data, and 8 a local I/O error.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use raft_model::{BootstrapEntry, EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, Term};
use raft_state::kv::{Command, Machine, Operation, SnapshotImage};
use raft_storage::{FileReport, FileWork, OpenOutcome, SnapshotHeader, SnapshotSource};
use raft_wire::RetainedSnapshot;

use crate::offline::{create_data_dir, open_data_dir, sample_bootstrap};
use crate::support::run_with_path;

/// A snapshot file in a temporary data directory.
pub(crate) struct SnapshotFixture {
    _parent: tempfile::TempDir,
    pub(crate) path: PathBuf,
    pub(crate) metadata: RetainedSnapshot,
}

impl SnapshotFixture {
    pub(crate) fn read_bytes(&self) -> Bytes {
        fs::read(&self.path).unwrap().into()
    }
}

#[derive(Debug)]
struct ImageSource(SnapshotImage);

impl SnapshotSource for ImageSource {
    fn next_chunk(&mut self, out: &mut BytesMut, max_bytes: usize) -> bool {
        self.0.next_chunk(out, max_bytes)
    }

    fn is_intact(&self) -> bool {
        self.0.is_intact()
    }
}

/// Produces content that no state machine would write.
#[derive(Debug)]
struct GarbageSource;

impl SnapshotSource for GarbageSource {
    fn next_chunk(&mut self, out: &mut BytesMut, _: usize) -> bool {
        out.extend_from_slice(b"\x01nonsense");
        false
    }

    fn is_intact(&self) -> bool {
        true
    }
}

/// Returns a state machine that has applied `put_count` puts, each of a new key with `value`.
fn populated_machine(put_count: u64, value: &[u8]) -> Machine {
    let mut machine = Machine::new();
    for index in 1..=put_count {
        let key = format!("key {index:06}");
        let mut payload = Vec::new();
        let operation = Operation::Put { key: key.as_bytes(), value };
        Command::Change { session: None, operation }.encode(&mut payload);
        let id = LogId::new(Term(4), Index(index));
        let header = EntryHeader { kind: EntryKind::COMMAND, id, time: log_time_at(index) };
        let mut entry = BytesMut::new();
        header.encode(&payload, &mut entry);
        machine.apply(EntryRef::read(&entry).unwrap(), &mut BytesMut::new()).unwrap();
    }
    machine
}

fn log_time_at(index: u64) -> LogTime {
    LogTime((1_795_431_917 + index) * 1_000_000_000)
}

/// Writes a snapshot of the state after `put_count` puts, each of a new key with `value`.
pub(crate) fn create_snapshot(put_count: u64, value: &[u8]) -> SnapshotFixture {
    let image = populated_machine(put_count, value).image();
    write_snapshot(put_count, Box::new(ImageSource(image)))
}

fn write_snapshot(index: u64, source: Box<dyn SnapshotSource>) -> SnapshotFixture {
    let (parent, path) = create_data_dir();
    let OpenOutcome::Recovered(mut storage) = open_data_dir(&path) else {
        panic!("expected a directory with a log")
    };
    let header = SnapshotHeader {
        cluster: sample_bootstrap().cluster,
        epoch: sample_bootstrap().epoch,
        last: LogId::new(Term(4), Index(index)),
        time: log_time_at(index),
        configuration: (Index(1), sample_bootstrap().configuration),
        founding: BootstrapEntry::make(sample_bootstrap(), log_time_at(1)),
    };
    let mut work = FileWork::StartSnapshot { header, source };
    let id = loop {
        match storage.file_worker.perform(work).unwrap() {
            FileReport::SnapshotSaved { snapshot } => break snapshot,
            FileReport::SnapshotPending { .. } => {
                work = FileWork::ContinueSnapshot { budget: 1 << 20 };
            }
            other => panic!("{other:?}"),
        }
    };
    let path = fs::read_dir(path.join("snapshots")).unwrap().next().unwrap().unwrap().path();
    let metadata = RetainedSnapshot { id, log_time: log_time_at(index) };
    SnapshotFixture { _parent: parent, path, metadata }
}

#[test]
fn show_prints_snapshot_metadata() {
    let snapshot = create_snapshot(200, &[b'v'; 1000]);
    let output = run_with_path(&["snapshot", "show"], &snapshot.path);
    assert_eq!(output.code, 0, "{output:?}");
    let expected = format!(
        "snapshot 200@4\n\
         \x20 cluster  6f1d2c00000000000000000000000000 epoch 1\n\
         \x20 log time 2026-11-23T11:08:37.000Z\n\
         \x20 file     211,292 bytes, hash {:032x}\n\
         \x20 content  202.2 KiB in 4 chunks\n\
         \x20 members  as of entry 1\n\
         \x20   1      10.0.0.1:3111  voter\n\
         \x20   2      10.0.0.2:3111  voter\n\
         \x20   3      10.0.0.3:3111  voter\n",
        snapshot.metadata.id.hash
    );
    assert_eq!(output.stdout, expected);
    assert!(output.stdout.lines().all(|line| line.len() <= 80), "{}", output.stdout);
    let output = run_with_path(&["snapshot", "show", "--json"], &snapshot.path);
    let expected = format!(
        "{{\"v\":1,\"file\":\"{}\",\"cluster\":\"6f1d2c00000000000000000000000000\",\"epoch\":1,\
         \"index\":200,\"term\":4,\"time\":\"2026-11-23T11:08:37.000Z\",\
         \"time_nanoseconds\":1795432117000000000,\"bytes\":{},\"hash\":\"{:032x}\",\"chunks\":4,\
         \"content_bytes\":",
        snapshot.path.display(),
        snapshot.metadata.id.bytes,
        snapshot.metadata.id.hash
    );
    assert!(output.stdout.starts_with(&expected), "{}", output.stdout);
    let member = "\"configuration_index\":1,\"seats\":[{\"address\":\"10.0.0.1:3111\",\"id\":1,";
    assert!(output.stdout.contains(member), "{}", output.stdout);
}

#[test]
fn verify_accepts_intact_file_and_summarizes_content() {
    let snapshot = create_snapshot(200, &[b'v'; 1000]);
    let state_hash = populated_machine(200, &[b'v'; 1000]).state_hash();
    let output = run_with_path(&["snapshot", "verify"], &snapshot.path);
    assert_eq!(output.code, 0, "{output:?}");
    let expected = format!(
        "snapshot 200@4  206.3 KiB  ok\n\
         ok: 200 keys and 0 sessions are intact, state hash {state_hash:032x}\n"
    );
    assert_eq!(output.stdout, expected);
    let output = run_with_path(&["snapshot", "verify", "--json"], &snapshot.path);
    let suffix = format!(
        "\"hash\":\"{:032x}\",\"keys\":200,\"sessions\":0,\"state_hash\":\"{state_hash:032x}\",\
         \"findings\":[]}}\n",
        snapshot.metadata.id.hash
    );
    assert!(
        output.stdout.starts_with("{\"v\":1,\"verdict\":\"ok\",\"file\":\""),
        "{}",
        output.stdout
    );
    assert!(output.stdout.ends_with(&suffix), "{}", output.stdout);
}

#[test]
fn verify_detects_bit_flips_and_truncation() {
    let snapshot = create_snapshot(200, &[b'v'; 1000]);
    let original = snapshot.read_bytes();
    let last_offset = original.len() - 1;
    // Offsets in the header, in the first and the last chunk, and in the footer. Each is paired
    // with the offset of its chunk, or 0 if it is in none.
    for (offset, chunk_offset) in
        [(20, 0), (5000, 4096), (last_offset - 100, 0x2e000), (last_offset, 0)]
    {
        let mut bytes = original.to_vec();
        bytes[offset] ^= 0x10;
        fs::write(&snapshot.path, &bytes).unwrap();
        let output = run_with_path(&["snapshot", "verify", "--json"], &snapshot.path);
        assert_eq!(output.code, 7, "{offset}: {output:?}");
        assert!(
            output.stdout.starts_with("{\"v\":1,\"verdict\":\"corrupt\","),
            "{}",
            output.stdout
        );
        let issue_json = "\"findings\":[{\"kind\":\"corrupt\",\"file\":\"";
        assert!(output.stdout.contains(issue_json), "{}", output.stdout);
        let output = run_with_path(&["snapshot", "verify"], &snapshot.path);
        assert_eq!(output.code, 7, "{offset}: {output:?}");
        let location = format!("  offset {chunk_offset:#x}  ");
        assert!(
            output.stdout.contains("BAD  ") && output.stdout.contains("\ndamaged: "),
            "{}",
            output.stdout
        );
        assert!(
            chunk_offset == 0 || output.stdout.contains(&location),
            "{location}: {}",
            output.stdout
        );
    }
    for length in [0, 100, 4096, original.len() - 1] {
        fs::write(&snapshot.path, &original[..length]).unwrap();
        let output = run_with_path(&["snapshot", "verify"], &snapshot.path);
        assert_eq!(output.code, 7, "{length}: {output:?}");
        let output = run_with_path(&["snapshot", "show", "--json"], &snapshot.path);
        assert_eq!(output.code, 7, "{length}: {output:?}");
        assert!(output.stdout.contains("\"code\":\"corrupt\""), "{}", output.stdout);
    }
}

#[test]
fn verify_reports_offset_of_each_corruption() {
    let snapshot = create_snapshot(200, &[b'v'; 1000]);
    let original = snapshot.read_bytes();
    let last_offset = original.len() - 1;
    let corrupt_and_verify = |offsets: &[usize]| {
        let mut bytes = original.to_vec();
        offsets.iter().for_each(|offset| bytes[*offset] ^= 0x10);
        fs::write(&snapshot.path, &bytes).unwrap();
        run_with_path(&["snapshot", "verify"], &snapshot.path)
    };
    // The first chunk, the last chunk, and the footer.
    let output = corrupt_and_verify(&[5000, last_offset - 100, last_offset]);
    assert_eq!(output.code, 7, "{output:?}");
    let reported_offsets: Vec<&str> = output
        .stdout
        .lines()
        .filter_map(|line| line.split("  offset ").nth(1)?.split(' ').next())
        .collect();
    // The footer is 64 bytes long.
    let footer_offset = format!("{:#x}", last_offset + 1 - 64);
    assert_eq!(reported_offsets, ["0x1000", "0x2e000", &footer_offset], "{}", output.stdout);
    assert_eq!(output.stdout.matches("\ndamaged: ").count(), 1, "{}", output.stdout);
    let output = run_with_path(&["snapshot", "verify", "--json"], &snapshot.path);
    assert_eq!(output.stdout.matches("\"kind\":\"corrupt\"").count(), 3, "{}", output.stdout);
    // If the header is corrupt, the other parts can't be located.
    let output = corrupt_and_verify(&[20, 5000]);
    assert_eq!((output.code, output.stdout.matches("BAD  ").count()), (7, 1), "{output:?}");
}

#[test]
fn verify_rejects_invalid_content_with_valid_checksums() {
    let snapshot = write_snapshot(200, Box::new(GarbageSource));
    let output = run_with_path(&["snapshot", "verify", "--json"], &snapshot.path);
    assert_eq!(output.code, 7, "{output:?}");
    assert!(output.stdout.contains("\"index\":200,"), "{}", output.stdout);
    assert!(output.stdout.contains("\"keys\":null,\"sessions\":null,"), "{}", output.stdout);
    assert!(
        output.stdout.contains("\"offset\":null,\"message\":\"the snapshot's content"),
        "{}",
        output.stdout
    );
    // The content is for a different entry than the header claims.
    let image = populated_machine(3, b"v").image();
    let snapshot = write_snapshot(200, Box::new(ImageSource(image)));
    let output = run_with_path(&["snapshot", "verify"], &snapshot.path);
    assert_eq!(output.code, 7, "{output:?}");
    assert!(output.stdout.contains("the header names entry "), "{}", output.stdout);
}

#[test]
fn missing_file_is_local_io_error() {
    for command in ["show", "verify"] {
        let output =
            run_with_path(&["snapshot", command, "--json"], Path::new("/nowhere/at/all.snap"));
        assert_eq!(output.code, 8, "{output:?}");
        assert!(output.stdout.contains("\"code\":\"local_io\""), "{}", output.stdout);
        let expected = "error: can't open /nowhere/at/all.snap: No such file or directory";
        assert!(output.stderr.starts_with(expected), "{}", output.stderr);
        assert!(output.stderr.contains("hint: check the name"), "{}", output.stderr);
        assert!(!output.stderr.contains("disk"), "{}", output.stderr);
    }
}

#[test]
fn log_dump_and_meta_show_list_snapshots() {
    let snapshot = create_snapshot(200, b"v");
    let data_dir = snapshot.path.parent().unwrap().parent().unwrap();
    let output = run_with_path(&["log", "dump"], data_dir);
    assert_eq!(output.code, 0, "{output:?}");
    let heading = "# node 3  cluster 6f1d2c00  term 7  voted_for 2  first 1  last 4  commit unknown  \
         snapshot 200@4\n";
    assert!(output.stdout.starts_with(heading), "{}", output.stdout);
    let output = run_with_path(&["meta", "show"], data_dir);
    assert!(output.stdout.contains("\n  snapshots    200@4\n"), "{}", output.stdout);
    let output = run_with_path(&["meta", "show", "--json"], data_dir);
    assert!(
        output.stdout.ends_with("\"snapshots\":[{\"index\":200,\"term\":4}]}\n"),
        "{}",
        output.stdout
    );
}
