//! Test helpers for snapshots: a fake source and sink, and an independent encoder for the file
//! format.

use bytes::{BufMut, BytesMut};

use super::*;

/// A payload that differs between snapshots and between offsets.
pub(super) fn payload(last: LogId, bytes: usize) -> Vec<u8> {
    (0..bytes as u64)
        .map(|offset| (offset / 7 + offset * 31 + last.index.0 * 13 + last.term.0) as u8)
        .collect()
}

/// A snapshot source that yields its payload in irregular sizes.
#[derive(Debug)]
pub(super) struct TestSource {
    payload: Vec<u8>,
    position: usize,
    step: usize,
    /// Cleared to simulate memory corruption.
    is_intact: bool,
}

impl TestSource {
    pub(super) fn new(last: LogId, bytes: usize) -> Box<TestSource> {
        Box::new(TestSource {
            payload: payload(last, bytes),
            position: 0,
            step: 1,
            is_intact: true,
        })
    }

    pub(super) fn corrupt(last: LogId, bytes: usize) -> Box<TestSource> {
        Box::new(TestSource { is_intact: false, ..*TestSource::new(last, bytes) })
    }
}

impl SnapshotSource for TestSource {
    fn next_chunk(&mut self, out: &mut BytesMut, max_bytes: usize) -> bool {
        self.step = (self.step * 3 + 1) % 50_021;
        let length = (1 + self.step).min(max_bytes).min(self.payload.len() - self.position);
        out.put_slice(&self.payload[self.position..self.position + length]);
        self.position += length;
        self.position < self.payload.len()
    }

    fn is_intact(&self) -> bool {
        self.is_intact
    }
}

/// A snapshot sink that collects the payload.
#[derive(Debug, Default)]
pub(super) struct TestSink {
    pub(super) payload: Vec<u8>,
    pub(super) is_finished: bool,
    /// Whether to reject every payload as invalid.
    pub(super) should_reject: bool,
}

impl SnapshotSink for TestSink {
    fn take(&mut self, payload: &[u8]) -> Result<(), PayloadError> {
        assert!(!self.is_finished);
        self.payload.extend_from_slice(payload);
        Ok(())
    }

    fn finish(&mut self) -> Result<(), PayloadError> {
        self.is_finished = true;
        if self.should_reject {
            return Err(PayloadError::Malformed("a key is missing".to_owned()));
        }
        Ok(())
    }
}

pub(super) fn new_sink() -> Box<dyn SnapshotSink> {
    Box::new(TestSink::default())
}

/// The whole payload that a sink has received.
pub(super) fn sink_payload(sink: Box<dyn SnapshotSink>) -> Vec<u8> {
    let any: Box<dyn std::any::Any> = sink;
    let test_sink = any.downcast::<TestSink>().expect("the sink is a TestSink");
    assert!(test_sink.is_finished);
    test_sink.payload
}

pub(super) fn snapshot_header(last: LogId) -> SnapshotHeader {
    SnapshotHeader {
        cluster: ClusterId(5),
        epoch: Epoch(0),
        last,
        time: LogTime(1000 + last.index.0),
        configuration: (Index(1), configuration("127.0.0.1:3111")),
        founding: bootstrap_entry(5),
    }
}

/// Encodes a snapshot file according to docs/specs/file-formats.md.
pub(super) fn encode_snapshot(header: &SnapshotHeader, payload: &[u8]) -> Vec<u8> {
    let mut bytes = b"RAFTSNAP".to_vec();
    // Format version, flags, and placeholders for the checksum and the header length.
    bytes.put_u16_le(1);
    bytes.put_u16_le(0);
    bytes.put_u32_le(0);
    bytes.put_u64_le(0);
    bytes.put_u128_le(header.cluster.0);
    bytes.put_u64_le(header.epoch.0);
    bytes.put_u64_le(header.last.index.0);
    bytes.put_u64_le(header.last.term.0);
    bytes.put_u64_le(header.time.0);
    bytes.put_u64_le(header.configuration.0.0);
    header.configuration.1.encode(&mut bytes);
    bytes.put_slice(&header.founding.batch().bytes());
    bytes.resize(bytes.len().next_multiple_of(4096), 0);
    let length = bytes.len() as u32;
    bytes[16..20].copy_from_slice(&length.to_le_bytes());
    fix_checksum(&mut bytes, 12);
    // A chunk is 61,440 bytes long, including 8 bytes of length and checksum.
    let chunks = payload.chunks(61_432);
    let chunk_count = chunks.len() as u64;
    for (number, chunk) in chunks.enumerate() {
        let mut crc_input = (number as u64).to_le_bytes().to_vec();
        crc_input.put_u32_le(chunk.len() as u32);
        crc_input.put_slice(chunk);
        bytes.put_u32_le(chunk.len() as u32);
        bytes.put_u32_le(crc32fast::hash(&crc_input));
        bytes.put_slice(chunk);
    }
    let hash = Hash128::new().bytes(&bytes).finish();
    let mut footer = b"RAFTFOOT".to_vec();
    footer.put_u64_le(chunk_count);
    footer.put_u64_le(payload.len() as u64);
    footer.put_u128_le(hash);
    footer.put_u128_le(0);
    let mut crc_input = footer.clone();
    crc_input.splice(8..8, [0; 4]);
    let crc = crc32fast::hash(&crc_input);
    footer.splice(8..8, crc.to_le_bytes().into_iter().chain([0; 4]));
    bytes.extend(footer);
    bytes
}

/// The id and the file of the snapshot up to `last`, with this many bytes of payload.
pub(super) fn make_snapshot(last: LogId, payload_bytes: usize) -> (SnapshotId, Vec<u8>) {
    let file = encode_snapshot(&snapshot_header(last), &payload(last, payload_bytes));
    let hash = u128::from_le_bytes(*file[file.len() - 32..].first_chunk().unwrap());
    (SnapshotId { last, bytes: file.len() as u64, hash }, file)
}

/// The path of the snapshot up to `last`.
pub(super) fn snapshot_path(last: LogId) -> PathBuf {
    data_dir().join(format!("snapshots/{:020}-{}.snap", last.index.0, last.term.0))
}

/// Writes a snapshot up to `last` into the directory, durably.
pub(super) fn put_snapshot<D: Disk>(disk: &D, last: LogId, payload_bytes: usize) -> SnapshotId {
    let (snapshot, file) = make_snapshot(last, payload_bytes);
    put_file(disk, &snapshot_path(last), &file);
    snapshot
}

pub(super) fn put_file<D: Disk>(disk: &D, path: &Path, contents: &[u8]) {
    let file = disk.open(path, AccessMode::Create).unwrap();
    file.write_at(0, contents).unwrap();
    file.sync().unwrap();
    disk.sync_directory(path.parent().unwrap()).unwrap();
}

/// Builds a snapshot up to `last` with the file worker.
pub(super) fn build_snapshot<D: Disk>(
    file_worker: &mut FileWorker<D>,
    last: LogId,
    payload_bytes: usize,
) -> Result<SnapshotId, StorageError> {
    build_snapshot_from(file_worker, last, TestSource::new(last, payload_bytes))
}

/// Builds a snapshot up to `last` from `source` with the file worker.
pub(super) fn build_snapshot_from<D: Disk>(
    file_worker: &mut FileWorker<D>,
    last: LogId,
    source: Box<TestSource>,
) -> Result<SnapshotId, StorageError> {
    let mut report =
        file_worker.perform(FileWork::StartSnapshot { header: snapshot_header(last), source })?;
    loop {
        match report {
            FileReport::SnapshotPending { .. } => {}
            FileReport::SnapshotSaved { snapshot } => return Ok(snapshot),
            FileReport::NoSpaceForSnapshot(error) => return Err(error),
            other => panic!("{other:?}"),
        }
        report = file_worker.perform(FileWork::ContinueSnapshot { budget: 100_000 })?;
    }
}

/// Stores a chunk as if it came from a peer. Returns the next expected offset.
pub(super) fn try_store_chunk<D: Disk>(
    file_worker: &mut FileWorker<D>,
    snapshot: SnapshotId,
    offset: u64,
    bytes: &[u8],
) -> Result<u64, StorageError> {
    let bytes = Bytes::copy_from_slice(bytes);
    match file_worker.perform(FileWork::StoreChunk { snapshot, offset, bytes })? {
        FileReport::ChunkStored { snapshot: reported, next_offset } if reported == snapshot => {
            Ok(next_offset)
        }
        other => panic!("{other:?}"),
    }
}

pub(super) fn store_chunk<D: Disk>(
    file_worker: &mut FileWorker<D>,
    snapshot: SnapshotId,
    offset: u64,
    bytes: &[u8],
) -> u64 {
    try_store_chunk(file_worker, snapshot, offset, bytes).unwrap()
}

/// Stores `file`, starting at `offset`, in chunks of `chunk_len` bytes.
pub(super) fn receive_snapshot<D: Disk>(
    file_worker: &mut FileWorker<D>,
    snapshot: SnapshotId,
    file: &[u8],
    mut offset: u64,
    chunk_len: usize,
) -> Result<(), StorageError> {
    for chunk in file[offset as usize..].chunks(chunk_len) {
        let end = offset + chunk.len() as u64;
        assert_eq!(try_store_chunk(file_worker, snapshot, offset, chunk)?, end);
        offset = end;
    }
    Ok(())
}

/// Loads a received snapshot, `budget` bytes at a time. Returns the worker's final report.
pub(super) fn load_into<D: Disk>(
    file_worker: &mut FileWorker<D>,
    snapshot: SnapshotId,
    sink: Box<dyn SnapshotSink>,
    budget: u64,
) -> Result<FileReport, StorageError> {
    let mut report = file_worker.perform(FileWork::LoadReceived { snapshot, sink })?;
    while let FileReport::Loading { .. } = report {
        report = file_worker.perform(FileWork::ContinueLoad { budget })?;
    }
    Ok(report)
}
