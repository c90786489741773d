//! Reads with `O_DIRECT`, which needs whole, aligned sectors, and gets no read-ahead from the kernel.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use rustix::io::{pread, retry_on_intr};

/// The bounds for the alignment. Linux supports sectors of up to 64 KiB.
const MIN_ALIGNMENT: u64 = 4 << 10;
const MAX_ALIGNMENT: u64 = 64 << 10;

const READ_AHEAD_CHUNK_BYTES: usize = 1 << 20;
const READ_AHEAD_CHUNKS: usize = 4;

#[derive(Debug)]
pub(super) struct DirectReader {
    /// The alignment of a read's offset, length and address.
    alignment: usize,
    /// It is reused, because zeroing a new buffer for each read costs a sixth of the startup time.
    bounce_buffer: SectorBuffer,
    read_ahead: Option<ReadAhead>,
}

impl DirectReader {
    pub(super) fn new(file: &File) -> io::Result<DirectReader> {
        // A file system's blocks are at least as large as the sectors of its device.
        let block_bytes = file.metadata()?.blksize().clamp(MIN_ALIGNMENT, MAX_ALIGNMENT);
        let alignment = block_bytes.next_power_of_two() as usize;
        Ok(DirectReader { alignment, bounce_buffer: SectorBuffer::default(), read_ahead: None })
    }

    /// If the thread can't be started, reads are only slower.
    pub(super) fn start_read_ahead(&mut self, file: &File) {
        self.read_ahead = ReadAhead::start(file, self.alignment).ok();
    }

    pub(super) fn read_at(&mut self, file: &File, offset: u64, out: &mut [u8]) -> io::Result<()> {
        // The thread may have failed at a sector that nobody needs, so its errors don't count.
        if self.read_ahead.as_mut().and_then(|ahead| ahead.read_at(offset, out)).is_some() {
            return Ok(());
        }
        // An aligned read needs no bounce buffer.
        let parts = [offset as usize, out.len(), out.as_ptr().addr()];
        if parts.iter().all(|part| part.is_multiple_of(self.alignment))
            && retry_on_intr(|| pread(file, &mut *out, offset))? == out.len()
        {
            return Ok(());
        }
        let skip = (offset % self.alignment as u64) as usize;
        self.bounce_buffer.fill(file, offset - skip as u64, skip + out.len(), self.alignment)?;
        out.copy_from_slice(&self.bounce_buffer.bytes()[skip..]);
        Ok(())
    }
}

/// A part of a file, at an aligned address.
#[derive(Debug, Default)]
struct SectorBuffer {
    /// A `Vec` may start at any address, so the bytes follow some padding.
    memory: Vec<u8>,
    padding: usize,
    offset: u64,
    len: usize,
}

impl SectorBuffer {
    fn fill(&mut self, file: &File, offset: u64, len: usize, alignment: usize) -> io::Result<()> {
        let sectors_len = len.next_multiple_of(alignment);
        if self.memory.len() < sectors_len + alignment {
            self.memory.resize(sectors_len + alignment, 0);
        }
        (self.padding, self.offset, self.len) =
            (self.memory.as_ptr().align_offset(alignment), offset, len);
        let sectors = &mut self.memory[self.padding..][..sectors_len];
        let mut filled_len = 0;
        while filled_len < len {
            match file.read_at(&mut sectors[filled_len..], offset + filled_len as u64) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => filled_len += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn bytes(&self) -> &[u8] {
        &self.memory[self.padding..][..self.len]
    }

    const fn end(&self) -> u64 {
        self.offset + self.len as u64
    }
}

/// A thread that reads a file from its start, so that the disk works while the caller decodes. It
/// ends at the end of the file, at an error, or when this is dropped.
#[derive(Debug)]
struct ReadAhead {
    /// Each buffer that the thread gets here lets it read one more chunk.
    empty: Sender<SectorBuffer>,
    filled: Receiver<SectorBuffer>,
    /// The chunks of the latest read, which the next one may overlap.
    chunks: VecDeque<SectorBuffer>,
}

impl ReadAhead {
    fn start(file: &File, alignment: usize) -> io::Result<ReadAhead> {
        let (file, file_bytes) = (file.try_clone()?, file.metadata()?.len());
        let ((empty, buffers), (sender, filled)) = (channel::<SectorBuffer>(), channel());
        thread::Builder::new().name("raft-readahead".to_owned()).spawn(move || {
            let offsets = (0..file_bytes).step_by(READ_AHEAD_CHUNK_BYTES);
            offsets.zip(buffers).try_for_each(|(offset, mut buffer)| {
                let len = (file_bytes - offset).min(READ_AHEAD_CHUNK_BYTES as u64) as usize;
                buffer.fill(&file, offset, len, alignment).ok()?;
                sender.send(buffer).ok()
            })
        })?;
        for _ in 0..READ_AHEAD_CHUNKS {
            let _ = empty.send(SectorBuffer::default());
        }
        Ok(ReadAhead { empty, filled, chunks: VecDeque::new() })
    }

    /// Returns `None` if the thread doesn't provide all these bytes.
    fn read_at(&mut self, mut offset: u64, mut out: &mut [u8]) -> Option<()> {
        let start = offset;
        while !out.is_empty() {
            while self.chunks.back().is_none_or(|chunk| chunk.end() <= offset) {
                self.chunks.push_back(self.filled.recv().ok()?);
                let is_used_up = self.chunks[0].end() <= start;
                let spare = if is_used_up { self.chunks.pop_front() } else { None };
                let _ = self.empty.send(spare.unwrap_or_default());
            }
            let chunk = self.chunks.iter().rfind(|chunk| chunk.offset <= offset)?;
            let bytes = &chunk.bytes()[(offset - chunk.offset) as usize..];
            let len = bytes.len().min(out.len());
            out.split_off_mut(..len)?.copy_from_slice(&bytes[..len]);
            offset += len as u64;
        }
        Some(())
    }
}
