//! Fuzzes snapshot loading at three levels: the state machine's payload, a snapshot file, and a
//! transfer from a peer.

use std::path::Path;

use bytes::{Bytes, BytesMut};
use raft_model::{MAX_CHUNK_BYTES, SnapshotId};
use raft_state::kv::{LoadError, Loader, Machine};
use raft_storage::{
    FileReport, FileWork, FileWorker, MemoryDisk, OpenOutcome, SnapshotFile, SnapshotFileError,
    SnapshotHeader, StorageError,
};

use super::directory::{DATA_DIR, FileMap, MachineSink, disk_with_files, open_storage, write_file};
use super::edits::{self, InputReader};
use super::fixtures::{fixtures, snapshot_fixture};
use super::{assert_printable, checksums};

/// Loads a snapshot.
///
/// Input layout: the level and whether to fix the checksums (1 byte), the chunk size (1 byte), and
/// then either a payload or edits of a snapshot file.
pub fn snapshot_loader(input: &[u8]) {
    let mut reader = InputReader(input);
    let (mode, chunk_selector) = (reader.read_u8(), reader.read_u8());
    let fix_checksums = mode & 4 != 0;
    if mode % 4 == 0 {
        return check_payload(reader.0, chunk_selector, fix_checksums);
    }
    let (name, contents) = snapshot_fixture();
    let mut files = FileMap::from([(name.clone(), contents.clone())]);
    edits::apply_edits(&mut files, field_offsets, &mut reader);
    let Some(mut contents) = files.remove(name) else { return };
    if fix_checksums {
        checksums::fix_file(name, &mut contents);
    }
    let is_intact = contents == snapshot_fixture().1;
    if mode % 4 == 1 {
        check_file(&contents, is_intact || fix_checksums)
    } else {
        check_transfer(contents, chunk_selector, fix_checksums)
    }
}

/// Loads a payload. If it is accepted, the resulting state machine must serialize to the same
/// bytes.
fn check_payload(payload: &[u8], chunk_selector: u8, fix_checksums: bool) {
    let mut payload = payload.to_vec();
    let mut loaded = load(&payload, payload.len());
    assert_eq!(
        hash_or_error(&loaded),
        hash_or_error(&load(&payload, 1 + usize::from(chunk_selector)))
    );
    // The trailer contains three counts and the state hash. Each attempt fixes one of them.
    for _ in 0..4 * usize::from(fix_checksums) {
        let Err(error) = &loaded else { break };
        if !fix_trailer(&mut payload, *error) {
            break;
        }
        loaded = load(&payload, payload.len());
    }
    match loaded {
        Ok(machine) => assert!(serialize(&machine) == payload, "the payload doesn't round-trip"),
        Err(error) => assert_printable(&error.to_string()),
    }
}

fn load(payload: &[u8], chunk_size: usize) -> Result<Machine, LoadError> {
    let mut loader = Loader::new();
    for chunk in payload.chunks(chunk_size.max(1)) {
        if let Err(error) = loader.feed(chunk) {
            assert_eq!(loader.feed(b"x"), Err(error), "a loader error must be sticky");
            return Err(error);
        }
    }
    loader.finish()
}

fn hash_or_error(loaded: &Result<Machine, LoadError>) -> Result<u128, LoadError> {
    loaded.as_ref().map(|machine| machine.state_hash()).map_err(|error| *error)
}

fn serialize(machine: &Machine) -> Vec<u8> {
    let (mut image, mut payload) = (machine.image(), BytesMut::new());
    while image.next_chunk(&mut payload, 4096) {}
    payload.to_vec()
}

/// The length of the payload's trailer without its first byte: three counts and the hash.
const TRAILER_BYTES: usize = 3 * 8 + 16;

/// Fixes the trailer field that `error` reports. Returns false if the error isn't about such a
/// field.
fn fix_trailer(payload: &mut [u8], error: LoadError) -> bool {
    let Some(trailer_offset) = payload.len().checked_sub(TRAILER_BYTES) else { return false };
    let trailer = &mut payload[trailer_offset..];
    match error {
        LoadError::WrongHash { found, .. } => trailer[24..].copy_from_slice(&found.to_le_bytes()),
        LoadError::WrongCount { parts, found, .. } => {
            let index = ["sessions", "answers", "keys"].iter().position(|name| *name == parts);
            let Some(index) = index else { return false };
            trailer[8 * index..8 * index + 8].copy_from_slice(&found.to_le_bytes());
        }
        _ => return false,
    }
    true
}

fn field_offsets(_: &str, contents: &[u8]) -> Vec<usize> {
    let mut offsets = checksums::snapshot_section_offsets(contents);
    // The payload starts after the header of the first chunk.
    offsets.extend([0, 16, 40, 80, 4096 + 8, 4096 + 64, 4096 + 128]);
    offsets
}

/// Reads a standalone snapshot file, as the tools do.
fn check_file(contents: &[u8], may_be_valid: bool) {
    let disk = disk_with_files(&FileMap::new());
    let path = Path::new(DATA_DIR).join("file.snap");
    write_file(&disk, &path, contents);
    match read_snapshot(&disk, &path) {
        Ok(Ok((header, machine))) => {
            assert!(may_be_valid, "corruption went undetected");
            assert_eq!(header.founding.bootstrap().cluster, header.cluster);
            assert!(header.configuration.0 <= header.last.index);
            let Some(machine) = machine else { return };
            let rewritten = write_snapshot(&machine, header.clone());
            write_file(&disk, &path, &rewritten);
            let Ok(Ok((reread_header, Some(reread_machine)))) = read_snapshot(&disk, &path) else {
                panic!("a rewritten snapshot can't be read");
            };
            assert_eq!(reread_header, header);
            assert_eq!(reread_machine.state_hash(), machine.state_hash());
        }
        Ok(Err(file_error)) => check_file_error(&file_error, contents.len()),
        Err(StorageError::UnsupportedFormat { found, supported, .. }) => assert!(found > supported),
        Err(error) => panic!("unexpected error without a disk fault: {error}"),
    }
}

type ReadResult =
    Result<Result<(SnapshotHeader, Option<Machine>), SnapshotFileError>, StorageError>;

/// Reads a snapshot file. Also returns the state machine if the payload is valid.
fn read_snapshot(disk: &MemoryDisk, path: &Path) -> ReadResult {
    let file = match SnapshotFile::open(disk, path)? {
        Ok(file) => file,
        Err(file_error) => return Ok(Err(file_error)),
    };
    let header = file.header().clone();
    let (mut payload, declared_stats) = (Vec::new(), file.chunk_stats());
    let result = file.read(&mut |bytes| {
        payload.extend_from_slice(bytes);
        Ok(())
    })?;
    if let Err(file_error) = result {
        return Ok(Err(file_error));
    }
    assert_eq!(payload.len() as u64, declared_stats.1, "payload bytes are missing");
    Ok(Ok((header, load(&payload, payload.len()).ok())))
}

/// Returns the snapshot file that a node writes for this state.
fn write_snapshot(machine: &Machine, header: SnapshotHeader) -> Vec<u8> {
    // Any bootstrapped fixture provides a file worker. Fixture 0 is the empty directory.
    let disk = disk_with_files(&fixtures()[1].files);
    let mut worker = file_worker(&disk);
    let source = Box::new(machine.image());
    let mut work = FileWork::StartSnapshot { header, source };
    let snapshot = loop {
        match worker.perform(work).expect("in-memory I/O can't fail") {
            FileReport::SnapshotSaved { snapshot } => break snapshot,
            _ => work = FileWork::ContinueSnapshot { budget: 1 << 20 },
        }
    };
    let name = format!("snapshots/{:020}-{}.snap", snapshot.last.index.0, snapshot.last.term.0);
    super::directory::read_files(&disk).remove(&name).expect("the snapshot was saved")
}

fn file_worker(disk: &MemoryDisk) -> FileWorker<MemoryDisk> {
    match open_storage(disk).expect("the fixture is valid") {
        OpenOutcome::Recovered(recovered) => recovered.file_worker,
        OpenOutcome::Empty(_) => panic!("expected a bootstrapped directory"),
    }
}

fn check_file_error(file_error: &SnapshotFileError, length: usize) {
    assert_printable(&file_error.to_string());
    if let SnapshotFileError::Damaged { offset, .. } = file_error {
        assert!(*offset <= length as u64, "{file_error}: the file has only {length} bytes");
    }
}

/// Receives a snapshot from a peer, which may send anything.
fn check_transfer(contents: Vec<u8>, chunk_selector: u8, fix_checksums: bool) {
    let original = &snapshot_fixture().1;
    let Some(snapshot) = announced_id(&contents, fix_checksums) else { return };
    let disk = disk_with_files(&fixtures()[1].files);
    let mut worker = file_worker(&disk);
    let chunk_size =
        if chunk_selector == 0 { MAX_CHUNK_BYTES } else { usize::from(chunk_selector) * 257 };
    let bytes = Bytes::from(contents);
    let mut stored_bytes = 0;
    for _ in 0..2 + bytes.len() / chunk_size {
        let start = (stored_bytes as usize).min(bytes.len());
        let chunk = bytes.slice(start..(start + chunk_size).min(bytes.len()));
        stored_bytes = store_chunk(&mut worker, snapshot, stored_bytes, chunk);
    }
    assert!(stored_bytes <= snapshot.bytes, "stored more bytes than were announced");
    let mut work = FileWork::LoadReceived { snapshot, sink: MachineSink::boxed() };
    loop {
        match worker.perform(work).expect("a peer's data must not cause a fatal error") {
            FileReport::Loading { .. } => work = FileWork::ContinueLoad { budget: 1 << 20 },
            FileReport::ReceivedLoaded { snapshot: received, header, sink } => {
                assert_eq!(received, snapshot);
                assert_eq!(header.last, snapshot.last);
                assert!(fix_checksums || bytes == original, "corruption went undetected");
                return check_restart(&disk, worker, snapshot, &MachineSink::take_machine(sink));
            }
            FileReport::ReceivedInvalid { reason, next_offset, .. } => {
                check_file_error(&reason, snapshot.bytes as usize);
                assert!(next_offset < snapshot.bytes);
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    drop(worker);
    assert!(
        matches!(open_storage(&disk), Ok(OpenOutcome::Recovered(_))),
        "the received data prevents a restart"
    );
}

/// Stores a chunk, and returns the offset that the receiver expects next.
fn store_chunk(
    worker: &mut FileWorker<MemoryDisk>,
    snapshot: SnapshotId,
    offset: u64,
    bytes: Bytes,
) -> u64 {
    let work = FileWork::StoreChunk { snapshot, offset, bytes };
    match worker.perform(work).expect("a peer's data must not cause a fatal error") {
        FileReport::ChunkStored { next_offset, .. } => next_offset,
        other => panic!("{other:?}"),
    }
}

/// Returns the snapshot id that the peer announces: that of the mutated file if its checksums were
/// fixed, otherwise that of the original.
fn announced_id(contents: &[u8], fix_checksums: bool) -> Option<SnapshotId> {
    let original = &snapshot_fixture().1;
    let source = if fix_checksums { contents } else { original };
    let disk = disk_with_files(&FileMap::new());
    let path = Path::new(DATA_DIR).join("file.snap");
    write_file(&disk, &path, source);
    SnapshotFile::open(&disk, &path).ok()?.ok().map(|file| file.id())
}

/// Checks that a restart loads the received snapshot.
fn check_restart(
    disk: &MemoryDisk,
    worker: FileWorker<MemoryDisk>,
    snapshot: SnapshotId,
    machine: &Machine,
) {
    drop(worker);
    let opened = open_storage(disk).unwrap_or_else(|error| panic!("the restart failed: {error}"));
    let OpenOutcome::Recovered(recovered) = opened else { panic!("the log is gone") };
    let loaded = recovered.snapshot.expect("there is a snapshot");
    assert_eq!(loaded.id, snapshot);
    assert_eq!(MachineSink::take_machine(loaded.sink).state_hash(), machine.state_hash());
}
