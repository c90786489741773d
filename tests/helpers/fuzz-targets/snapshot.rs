//! A snapshot: its content, its file, and one that a peer sends.

use std::path::Path;

use bytes::{Bytes, BytesMut};
use raft_model::{MAX_CHUNK_BYTES, SnapshotId};
use raft_state::kv::{LoadError, Loader, Machine};
use raft_storage::{
    FileReport, FileWork, FileWorker, MemoryDisk, Opened, SnapshotFault, SnapshotFile,
    SnapshotHead, StorageError,
};

use super::directory::{Files, ROOT, Store, disk_of, open, put};
use super::edits::{self, Script};
use super::images::{images, snapshot};
use super::{assert_printable, mend};

/// Loads a snapshot.
///
/// The input: what is loaded and whether checksums are corrected (1 byte), how it is cut (1 byte),
/// and then either the content or edits of a snapshot file.
pub fn snapshot_loader(input: &[u8]) {
    let mut script = Script(input);
    let (what, cut) = (script.u8(), script.u8());
    let is_mended = what & 4 != 0;
    if what % 4 == 0 {
        return content(script.0, cut, is_mended);
    }
    let (name, contents) = snapshot();
    let mut files = Files::from([(name.clone(), contents.clone())]);
    edits::edit(&mut files, places, &mut script);
    let Some(mut contents) = files.remove(name) else { return };
    if is_mended {
        mend::file(name, &mut contents);
    }
    let is_whole = contents == snapshot().1;
    if what % 4 == 1 {
        file(&contents, is_whole || is_mended)
    } else {
        receive(contents, cut, is_mended)
    }
}

/// Loads a content. If it is accepted, the resulting state machine must produce the same content.
fn content(content: &[u8], cut: u8, is_mended: bool) {
    let mut content = content.to_vec();
    let mut loaded = load(&content, content.len());
    assert_eq!(said(&loaded), said(&load(&content, 1 + usize::from(cut))));
    // The end contains counts and the state hash. A few attempts correct them.
    for _ in 0..4 * usize::from(is_mended) {
        let Err(error) = &loaded else { break };
        if !mend_end(&mut content, *error) {
            break;
        }
        loaded = load(&content, content.len());
    }
    match loaded {
        Ok(machine) => assert!(image(&machine) == content, "it has another content"),
        Err(error) => assert_printable(&error.to_string()),
    }
}

fn load(content: &[u8], step: usize) -> Result<Machine, LoadError> {
    let mut loader = Loader::new();
    for chunk in content.chunks(step.max(1)) {
        if let Err(error) = loader.take(chunk) {
            assert_eq!(loader.take(b"x"), Err(error), "an error is forgotten");
            return Err(error);
        }
    }
    loader.finish()
}

fn said(loaded: &Result<Machine, LoadError>) -> Result<u128, LoadError> {
    loaded.as_ref().map(|machine| machine.state_hash()).map_err(|error| *error)
}

fn image(machine: &Machine) -> Vec<u8> {
    let (mut image, mut content) = (machine.image(), BytesMut::new());
    while image.next(&mut content, 4096) {}
    content.to_vec()
}

/// The length of the content's last part without its first byte: three counts and the hash.
const END_BYTES: usize = 3 * 8 + 16;

/// Corrects what is wrong in the end of the content.
fn mend_end(content: &mut [u8], error: LoadError) -> bool {
    let Some(end) = content.len().checked_sub(END_BYTES) else { return false };
    let end = &mut content[end..];
    match error {
        LoadError::WrongHash { found, .. } => end[24..].copy_from_slice(&found.to_le_bytes()),
        LoadError::WrongCount { parts, found, .. } => {
            let at = ["sessions", "answers", "keys"].iter().position(|name| *name == parts);
            let Some(at) = at else { return false };
            end[8 * at..8 * at + 8].copy_from_slice(&found.to_le_bytes());
        }
        _ => return false,
    }
    true
}

fn places(_: &str, contents: &[u8]) -> Vec<usize> {
    let mut places = mend::parts(contents);
    // The first parts of the content follow the head of the first chunk.
    places.extend([0, 16, 40, 80, 4096 + 8, 4096 + 64, 4096 + 128]);
    places
}

/// Reads a file by itself, as tools do.
fn file(contents: &[u8], may_be_good: bool) {
    let disk = disk_of(&Files::new());
    let path = Path::new(ROOT).join("file.snap");
    put(&disk, &path, contents);
    match read(&disk, &path) {
        Ok(Ok((head, machine))) => {
            assert!(may_be_good, "damage was passed over");
            assert_eq!(head.founding.bootstrap().cluster, head.cluster);
            assert!(head.configuration.0 <= head.last.index);
            let Some(machine) = machine else { return };
            let again = written(&machine, head.clone());
            put(&disk, &path, &again);
            let Ok(Ok((head_again, Some(machine_again)))) = read(&disk, &path) else {
                panic!("what was written can't be read");
            };
            assert_eq!(head_again, head);
            assert_eq!(machine_again.state_hash(), machine.state_hash());
        }
        Ok(Err(fault)) => check_fault(&fault, contents.len()),
        Err(StorageError::Newer { found, supported, .. }) => assert!(found > supported),
        Err(error) => panic!("nothing of this disk failed: {error}"),
    }
}

type Read = Result<Result<(SnapshotHead, Option<Machine>), SnapshotFault>, StorageError>;

/// Reads a file. The state machine is there if the content is valid, too.
fn read(disk: &MemoryDisk, path: &Path) -> Read {
    let file = match SnapshotFile::open(disk, path)? {
        Ok(file) => file,
        Err(fault) => return Ok(Err(fault)),
    };
    let head = file.head().clone();
    let (mut payload, told) = (Vec::new(), file.contents());
    let read = file.read(&mut |bytes| {
        payload.extend_from_slice(bytes);
        Ok(())
    })?;
    if let Err(fault) = read {
        return Ok(Err(fault));
    }
    assert_eq!(payload.len() as u64, told.1, "bytes of payload are missing");
    Ok(Ok((head, load(&payload, payload.len()).ok())))
}

/// The file that a node writes for this state.
fn written(machine: &Machine, head: SnapshotHead) -> Vec<u8> {
    let disk = disk_of(&images()[1].files);
    let mut files = worker(&disk);
    let source = Box::new(machine.image());
    let mut work = FileWork::BeginSnapshot { head, source };
    let snapshot = loop {
        match files.perform(work).expect("nothing of this disk fails") {
            FileReport::SnapshotSaved { snapshot } => break snapshot,
            _ => work = FileWork::ContinueSnapshot { budget: 1 << 20 },
        }
    };
    let name = format!("snapshots/{:020}-{}.snap", snapshot.last.index.0, snapshot.last.term.0);
    super::directory::files_of(&disk).remove(&name).expect("it was saved")
}

fn worker(disk: &MemoryDisk) -> FileWorker<MemoryDisk> {
    match open(disk).expect("the directory is good") {
        Opened::Formed(recovered) => recovered.files,
        Opened::Unformed(_) => panic!("the directory has a log"),
    }
}

fn check_fault(fault: &SnapshotFault, length: usize) {
    assert_printable(&fault.to_string());
    if let SnapshotFault::Damaged { offset, .. } = fault {
        assert!(*offset <= length as u64, "{fault}: it has {length} bytes");
    }
}

/// Receives a snapshot from a peer, which may send anything.
fn receive(contents: Vec<u8>, cut: u8, is_mended: bool) {
    let good = &snapshot().1;
    let Some(snapshot) = id_of(&contents, is_mended) else { return };
    let disk = disk_of(&images()[1].files);
    let mut files = worker(&disk);
    let step = if cut == 0 { MAX_CHUNK_BYTES } else { usize::from(cut) * 257 };
    let bytes = Bytes::from(contents);
    let mut has = 0;
    for _ in 0..2 + bytes.len() / step {
        let from = (has as usize).min(bytes.len());
        let chunk = bytes.slice(from..(from + step).min(bytes.len()));
        has = store(&mut files, snapshot, has, chunk);
    }
    assert!(has <= snapshot.bytes, "there is more than was named");
    let mut work = FileWork::LoadReceived { snapshot, sink: Store::sink() };
    loop {
        match files.perform(work).expect("a peer's bytes end nothing") {
            FileReport::Loading { .. } => work = FileWork::ContinueLoad { budget: 1 << 20 },
            FileReport::Received { snapshot: found, head, sink } => {
                assert_eq!(found, snapshot);
                assert_eq!(head.last, snapshot.last);
                assert!(is_mended || bytes == good, "damage was passed over");
                return check_restart(&disk, files, snapshot, &Store::machine(sink));
            }
            FileReport::ReceivedBad { reason, has, .. } => {
                check_fault(&reason, snapshot.bytes as usize);
                assert!(has < snapshot.bytes);
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    drop(files);
    assert!(matches!(open(&disk), Ok(Opened::Formed(_))), "what came in ends the next start");
}

fn store(
    files: &mut FileWorker<MemoryDisk>,
    snapshot: SnapshotId,
    offset: u64,
    bytes: Bytes,
) -> u64 {
    let work = FileWork::StoreChunk { snapshot, offset, bytes };
    match files.perform(work).expect("a peer's bytes end nothing") {
        FileReport::ChunkStored { has, .. } => has,
        other => panic!("{other:?}"),
    }
}

/// The peer's name for the snapshot: correct for its own file, or that of the valid one.
fn id_of(contents: &[u8], is_mended: bool) -> Option<SnapshotId> {
    let good = &snapshot().1;
    let source = if is_mended { contents } else { good };
    let disk = disk_of(&Files::new());
    let path = Path::new(ROOT).join("file.snap");
    put(&disk, &path, source);
    SnapshotFile::open(&disk, &path).ok()?.ok().map(|file| file.id())
}

/// The next start must load what was received.
fn check_restart(
    disk: &MemoryDisk,
    files: FileWorker<MemoryDisk>,
    snapshot: SnapshotId,
    machine: &Machine,
) {
    drop(files);
    let opened = open(disk).unwrap_or_else(|error| panic!("the next start refuses: {error}"));
    let Opened::Formed(recovered) = opened else { panic!("the log is gone") };
    let loaded = recovered.snapshot.expect("there is a snapshot");
    assert_eq!(loaded.id, snapshot);
    assert_eq!(Store::machine(loaded.sink).state_hash(), machine.state_hash());
}
