//! Images of a state for snapshots, and files of snapshots that are encoded by hand.

use bytes::{BufMut, BytesMut};

use super::*;

/// A payload that differs between snapshots and between offsets.
pub(super) fn payload(last: LogId, bytes: usize) -> Vec<u8> {
    (0..bytes as u64).map(|at| (at / 7 + at * 31 + last.index.0 * 13 + last.term.0) as u8).collect()
}

/// The state up to `last` as a source. It divides the payload at odd places.
#[derive(Debug)]
pub(super) struct Image {
    payload: Vec<u8>,
    at: usize,
    step: usize,
    /// Whether memory has kept the state intact.
    is_sound: bool,
}

impl Image {
    pub(super) fn new(last: LogId, bytes: usize) -> Box<Image> {
        Box::new(Image { payload: payload(last, bytes), at: 0, step: 1, is_sound: true })
    }

    pub(super) fn damaged(last: LogId, bytes: usize) -> Box<Image> {
        Box::new(Image { is_sound: false, ..*Image::new(last, bytes) })
    }
}

impl SnapshotSource for Image {
    fn next(&mut self, out: &mut BytesMut, max_bytes: usize) -> bool {
        self.step = (self.step * 3 + 1) % 50_021;
        let length = (1 + self.step).min(max_bytes).min(self.payload.len() - self.at);
        out.put_slice(&self.payload[self.at..self.at + length]);
        self.at += length;
        self.at < self.payload.len()
    }

    fn is_sound(&self) -> bool {
        self.is_sound
    }
}

/// Keeps the payload of a loaded snapshot.
#[derive(Debug, Default)]
pub(super) struct Loaded {
    pub(super) payload: Vec<u8>,
    pub(super) is_finished: bool,
    /// Whether it refuses every payload as invalid.
    pub(super) refuses: bool,
}

impl SnapshotSink for Loaded {
    fn take(&mut self, payload: &[u8]) -> Result<(), PayloadError> {
        assert!(!self.is_finished);
        self.payload.extend_from_slice(payload);
        Ok(())
    }

    fn finish(&mut self) -> Result<(), PayloadError> {
        self.is_finished = true;
        if self.refuses {
            return Err(PayloadError::Malformed("a key is missing".to_owned()));
        }
        Ok(())
    }
}

pub(super) fn sink() -> Box<dyn SnapshotSink> {
    Box::new(Loaded::default())
}

/// The whole payload that a sink has received.
pub(super) fn contents(sink: Box<dyn SnapshotSink>) -> Vec<u8> {
    let any: Box<dyn std::any::Any> = sink;
    let loaded = any.downcast::<Loaded>().expect("it is the sink that was given");
    assert!(loaded.is_finished);
    loaded.payload
}

pub(super) fn head(last: LogId) -> SnapshotHead {
    SnapshotHead {
        cluster: ClusterId(5),
        epoch: Epoch(0),
        last,
        time: LogTime(1000 + last.index.0),
        configuration: (Index(1), configuration("127.0.0.1:3111")),
        founding: bootstrap(5),
    }
}

/// The file of a snapshot, encoded according to docs/file-formats.md.
pub(super) fn file(head: &SnapshotHead, payload: &[u8]) -> Vec<u8> {
    let mut bytes = b"RAFTSNAP".to_vec();
    bytes.put_u16_le(1);
    bytes.put_u16_le(0);
    bytes.put_u32_le(0);
    bytes.put_u64_le(0);
    bytes.put_u128_le(head.cluster.0);
    bytes.put_u64_le(head.epoch.0);
    bytes.put_u64_le(head.last.index.0);
    bytes.put_u64_le(head.last.term.0);
    bytes.put_u64_le(head.time.0);
    bytes.put_u64_le(head.configuration.0.0);
    head.configuration.1.encode(&mut bytes);
    bytes.put_slice(&head.founding.batch().bytes());
    bytes.resize(bytes.len().next_multiple_of(4096), 0);
    let length = bytes.len() as u32;
    bytes[16..20].copy_from_slice(&length.to_le_bytes());
    reseal(&mut bytes, 12);
    let chunks = payload.chunks(61_432);
    let count = chunks.len() as u64;
    for (number, chunk) in chunks.enumerate() {
        let mut covered = (number as u64).to_le_bytes().to_vec();
        covered.put_u32_le(chunk.len() as u32);
        covered.put_slice(chunk);
        bytes.put_u32_le(chunk.len() as u32);
        bytes.put_u32_le(crc32fast::hash(&covered));
        bytes.put_slice(chunk);
    }
    let hash = Hash128::new().bytes(&bytes).finish();
    let mut foot = b"RAFTFOOT".to_vec();
    foot.put_u64_le(count);
    foot.put_u64_le(payload.len() as u64);
    foot.put_u128_le(hash);
    foot.put_u128_le(0);
    let mut covered = foot.clone();
    covered.splice(8..8, [0; 4]);
    let crc = crc32fast::hash(&covered);
    foot.splice(8..8, crc.to_le_bytes().into_iter().chain([0; 4]));
    bytes.extend(foot);
    bytes
}

/// The id and the file of the snapshot up to `last`, with this many bytes of payload.
pub(super) fn snapshot_of(last: LogId, bytes: usize) -> (SnapshotId, Vec<u8>) {
    let file = file(&head(last), &payload(last, bytes));
    let hash = u128::from_le_bytes(*file[file.len() - 32..].first_chunk().unwrap());
    (SnapshotId { last, bytes: file.len() as u64, hash }, file)
}

/// The path of the snapshot up to `last`.
pub(super) fn path(last: LogId) -> PathBuf {
    root().join(format!("snapshots/{:020}-{}.snap", last.index.0, last.term.0))
}

/// Writes a snapshot up to `last` into the directory, durably.
pub(super) fn put<D: Disk>(disk: &D, last: LogId, bytes: usize) -> SnapshotId {
    let (snapshot, file) = snapshot_of(last, bytes);
    put_file(disk, &path(last), &file);
    snapshot
}

pub(super) fn put_file<D: Disk>(disk: &D, path: &Path, contents: &[u8]) {
    let file = disk.open(path, Access::Create).unwrap();
    file.write_at(0, contents).unwrap();
    file.sync().unwrap();
    disk.sync_directory(path.parent().unwrap()).unwrap();
}

/// Lets the worker build a snapshot up to `last`.
pub(super) fn build<D: Disk>(
    files: &mut FileWorker<D>,
    last: LogId,
    bytes: usize,
) -> Result<SnapshotId, StorageError> {
    build_from(files, last, Image::new(last, bytes))
}

/// Lets the worker build a snapshot up to `last` from `source`.
pub(super) fn build_from<D: Disk>(
    files: &mut FileWorker<D>,
    last: LogId,
    source: Box<Image>,
) -> Result<SnapshotId, StorageError> {
    let mut report = files.perform(FileWork::BeginSnapshot { head: head(last), source })?;
    loop {
        match report {
            FileReport::SnapshotWritten { .. } => {}
            FileReport::SnapshotSaved { snapshot } => return Ok(snapshot),
            FileReport::NoRoomForSnapshot(error) => return Err(error),
            other => panic!("{other:?}"),
        }
        report = files.perform(FileWork::ContinueSnapshot { budget: 100_000 })?;
    }
}

/// Gives the worker a chunk from a peer. Returns how much of the snapshot it has then.
pub(super) fn try_store<D: Disk>(
    files: &mut FileWorker<D>,
    snapshot: SnapshotId,
    offset: u64,
    bytes: &[u8],
) -> Result<u64, StorageError> {
    let bytes = Bytes::copy_from_slice(bytes);
    match files.perform(FileWork::StoreChunk { snapshot, offset, bytes })? {
        FileReport::ChunkStored { snapshot: found, has } if found == snapshot => Ok(has),
        other => panic!("{other:?}"),
    }
}

pub(super) fn store<D: Disk>(
    files: &mut FileWorker<D>,
    snapshot: SnapshotId,
    offset: u64,
    bytes: &[u8],
) -> u64 {
    try_store(files, snapshot, offset, bytes).unwrap()
}

/// Stores `file` from the offset `has` on, in chunks of this length.
pub(super) fn receive<D: Disk>(
    files: &mut FileWorker<D>,
    snapshot: SnapshotId,
    file: &[u8],
    mut has: u64,
    length: usize,
) -> Result<(), StorageError> {
    for chunk in file[has as usize..].chunks(length) {
        let end = has + chunk.len() as u64;
        assert_eq!(try_store(files, snapshot, has, chunk)?, end);
        has = end;
    }
    Ok(())
}

/// Lets the worker load a received snapshot, `budget` bytes at a time. Returns its last report.
pub(super) fn load_into<D: Disk>(
    files: &mut FileWorker<D>,
    snapshot: SnapshotId,
    sink: Box<dyn SnapshotSink>,
    budget: u64,
) -> Result<FileReport, StorageError> {
    let mut report = files.perform(FileWork::LoadReceived { snapshot, sink })?;
    while let FileReport::Loading { .. } = report {
        report = files.perform(FileWork::ContinueLoad { budget })?;
    }
    Ok(report)
}
