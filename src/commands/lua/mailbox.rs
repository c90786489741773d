//! Carries messages between the node and its interpreter, through shared memory.
//!
//! The two take turns. The end that *holds* the mailbox writes a message, and hands the mailbox over. A long
//! message goes in chunks, and its receiver hands the mailbox back for each further one.
//!
//! A system call costs more than most commands. So the waiting end *spins* briefly, if the node allows that. Then it
//! sleeps on a pipe, and the other end wakes it with a byte. The pipes also tell each end when the other has died.
//!
//! The interpreter may write anything at any time. The node checks one reading of the header, and decodes only its
//! own copy of a payload. A false flag can only make it wait, which its watchdog limits.

use std::fs::File;
use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read, Write};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::{Duration, Instant};

use raft_model::little_endian;

use super::shared::{self, SharedMemory};

const CELL_BYTES: usize = size_of::<AtomicU64>();
const MEMORY_BYTES: usize = 64 << 10;

// The positions of the cells. The flags seldom change, so they stay out of the cache lines of the messages.
const NODE_SLEEPS: usize = 0;
const INTERPRETER_SLEEPS: usize = 1;
const MAY_SPIN: usize = 2;
const HEADER: usize = 16;
const PAYLOAD: usize = HEADER + 1;

pub(super) const CHUNK_BYTES: usize = MEMORY_BYTES - PAYLOAD * CELL_BYTES;

/// How often a spinning end looks at the header between two readings of the clock.
const POLLS_PER_CHECK: usize = 128;

/// Longer than waking a process usually takes. Otherwise each end would fall asleep while the other wakes up.
const MAX_SPIN: Duration = Duration::from_micros(50);

/// The two ends. New memory has zeros, so the interpreter holds the mailbox first.
#[derive(Clone, Copy, Debug)]
enum End {
    Interpreter = 0,
    Node = 1,
}

impl End {
    const fn other(self) -> End {
        match self {
            End::Interpreter => End::Node,
            End::Node => End::Interpreter,
        }
    }

    const fn sleep_flag(self) -> usize {
        match self {
            End::Interpreter => INTERPRETER_SLEEPS,
            End::Node => NODE_SLEEPS,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Header {
    kind: u8,
    /// The length of the whole payload.
    bytes: u32,
}

impl Header {
    fn encode(self, holder: End) -> u64 {
        let mut cell = [0; CELL_BYTES];
        let [holder_byte, kind, _, _, length @ ..] = &mut cell;
        *holder_byte = holder as u8;
        *kind = self.kind;
        *length = self.bytes.to_le_bytes();
        u64::from_le_bytes(cell)
    }

    /// `None` if this end doesn't hold the mailbox.
    fn decode(cell: u64, end: End) -> Option<Header> {
        let [holder, kind, _, _, length @ ..] = cell.to_le_bytes();
        (holder == end as u8).then_some(Header { kind, bytes: u32::from_le_bytes(length) })
    }
}

/// What the interpreter needs to open its end.
#[derive(Debug)]
pub(super) struct Descriptors {
    pub(super) input: PipeReader,
    pub(super) output: PipeWriter,
    pub(super) memory: File,
}

/// One end of the mailbox.
#[derive(Debug)]
pub(super) struct Mailbox {
    end: End,
    memory: SharedMemory,
    input: PipeReader,
    output: PipeWriter,
}

impl Mailbox {
    /// Creates a mailbox, and returns the node's end.
    pub(super) fn create() -> io::Result<(Mailbox, Descriptors)> {
        let file = shared::create_file("raft-mailbox", MEMORY_BYTES)?;
        let memory = SharedMemory::map(&file)?;
        let (input, other_output) = io::pipe()?;
        let (other_input, output) = io::pipe()?;
        let descriptors = Descriptors { input: other_input, output: other_output, memory: file };
        Ok((Mailbox { end: End::Node, memory, input, output }, descriptors))
    }

    /// Opens the interpreter's end.
    pub(super) fn open(Descriptors { input, output, memory }: Descriptors) -> io::Result<Mailbox> {
        let memory = SharedMemory::map(&memory)?;
        if size_of_val(memory.cells()) != MEMORY_BYTES {
            return Err(ErrorKind::InvalidInput.into());
        }
        Ok(Mailbox { end: End::Interpreter, memory, input, output })
    }

    /// Sets whether both ends spin before they sleep. That only helps while they are on different processors.
    pub(super) fn allow_spinning(&self, is_allowed: bool) {
        self.set_flag(MAY_SPIN, is_allowed);
    }

    /// Makes the next message write to the pipe, so that sending it fails if the other end has died.
    pub(super) fn assume_asleep(&self) {
        self.set_flag(self.end.other().sleep_flag(), true);
    }

    /// Sends a message. This end must hold the mailbox.
    pub(super) fn send(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let bytes = u32::try_from(payload.len()).map_err(io::Error::other)?;
        let mut rest = payload;
        loop {
            let (chunk, later) = rest.split_at(rest.len().min(CHUNK_BYTES));
            self.write_chunk(chunk);
            self.hand_over(Header { kind, bytes })?;
            if later.is_empty() {
                return Ok(());
            }
            self.wait()?;
            rest = later;
        }
    }

    /// Waits for a message, and returns its kind and its payload.
    pub(super) fn receive(&mut self, max_bytes: usize) -> io::Result<(u8, Vec<u8>)> {
        let header = self.wait()?;
        let bytes = header.bytes as usize;
        if bytes > max_bytes {
            return Err(ErrorKind::InvalidData.into());
        }
        let mut cells = Vec::with_capacity(bytes.div_ceil(CELL_BYTES));
        let mut left = bytes;
        while left > CHUNK_BYTES {
            cells.extend(self.read_chunk(CHUNK_BYTES));
            left -= CHUNK_BYTES;
            self.hand_over(header)?;
            self.wait()?;
        }
        cells.extend(self.read_chunk(left));
        let mut payload = cells.into_flattened();
        payload.truncate(bytes);
        Ok((header.kind, payload))
    }

    fn write_chunk(&self, chunk: &[u8]) {
        let cells = &self.memory.cells()[PAYLOAD..];
        let (whole, rest) = chunk.as_chunks();
        for (cell, bytes) in cells.iter().zip(whole) {
            cell.store(u64::from_le_bytes(*bytes), Relaxed);
        }
        if !rest.is_empty() {
            cells[whole.len()].store(little_endian(rest) as u64, Relaxed);
        }
    }

    fn read_chunk(&self, bytes: usize) -> impl Iterator<Item = [u8; CELL_BYTES]> {
        let cells = &self.memory.cells()[PAYLOAD..][..bytes.div_ceil(CELL_BYTES)];
        cells.iter().map(|cell| cell.load(Relaxed).to_le_bytes())
    }

    /// This writes the header and then reads the flag; [`Mailbox::sleep`] writes the flag and then reads the header.
    /// With `SeqCst`, at least one of them sees the other's write, so no end sleeps through its turn.
    fn hand_over(&mut self, header: Header) -> io::Result<()> {
        let other = self.end.other();
        self.memory.cells()[HEADER].store(header.encode(other), SeqCst);
        if self.flag(other.sleep_flag()) {
            self.output.write_all(&[0])?;
        }
        Ok(())
    }

    /// Waits until this end holds the mailbox.
    fn wait(&mut self) -> io::Result<Header> {
        let header = match self.spin() {
            Some(header) => header,
            None => self.sleep()?,
        };
        // `sleep` or `assume_asleep` may have set it. A needless write would take it from the other end's cache.
        if self.flag(self.end.sleep_flag()) {
            self.set_flag(self.end.sleep_flag(), false);
        }
        Ok(header)
    }

    fn spin(&self) -> Option<Header> {
        let mut first_check = None;
        while self.flag(MAY_SPIN) {
            for _ in 0..POLLS_PER_CHECK {
                if let Some(header) = self.poll() {
                    return Some(header);
                }
                std::hint::spin_loop();
            }
            let now = Instant::now();
            if now - *first_check.get_or_insert(now) > MAX_SPIN {
                break;
            }
        }
        None
    }

    fn sleep(&mut self) -> io::Result<Header> {
        self.set_flag(self.end.sleep_flag(), true);
        loop {
            if let Some(header) = self.poll() {
                return Ok(header);
            }
            // The byte may be left from an earlier message, which this end has found before it slept.
            self.input.read_exact(&mut [0])?;
        }
    }

    fn poll(&self) -> Option<Header> {
        Header::decode(self.memory.cells()[HEADER].load(SeqCst), self.end)
    }

    fn flag(&self, at: usize) -> bool {
        self.memory.cells()[at].load(SeqCst) != 0
    }

    fn set_flag(&self, at: usize, is_set: bool) {
        self.memory.cells()[at].store(is_set.into(), SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use raft_model::SplitMix64;

    use super::*;

    /// The ends of the node and of the interpreter.
    fn ends() -> (Mailbox, Mailbox) {
        let (node, descriptors) = Mailbox::create().unwrap();
        (node, Mailbox::open(descriptors).unwrap())
    }

    #[test]
    fn messages_of_any_length_arrive_whether_the_ends_spin_or_sleep() {
        for spins in [false, true] {
            let (mut node, mut interpreter) = ends();
            node.allow_spinning(spins);
            let echo = thread::spawn(move || {
                while let Ok((kind, payload)) = node.receive(usize::MAX) {
                    node.assume_asleep();
                    node.send(kind, &payload).unwrap();
                }
            });
            let mut random = SplitMix64::new(1);
            let around = |bytes: usize| bytes - CELL_BYTES..=bytes + CELL_BYTES;
            for bytes in [CELL_BYTES, CHUNK_BYTES, 3 * CHUNK_BYTES].into_iter().flat_map(around) {
                let kind = bytes as u8;
                let payload: Vec<u8> = (0..bytes).map(|_| random.below(256) as u8).collect();
                interpreter.send(kind, &payload).unwrap();
                assert!(interpreter.receive(bytes).unwrap() == (kind, payload), "{bytes}");
            }
            // The last byte for the pipe may follow the last message.
            drop(interpreter.output);
            echo.join().unwrap();
        }
    }

    #[test]
    fn a_length_above_the_limit_is_refused() {
        let (mut node, mut interpreter) = ends();
        interpreter.send(0, b"12345").unwrap();
        assert_eq!(node.receive(4).unwrap_err().kind(), ErrorKind::InvalidData);
    }

    #[test]
    fn the_length_of_a_message_cannot_change_between_its_chunks() {
        let (mut node, mut interpreter) = ends();
        let bytes = CHUNK_BYTES + 1;
        let (_, payload) = thread::scope(|scope| {
            scope.spawn(|| {
                interpreter.hand_over(Header { kind: 0, bytes: bytes as u32 }).unwrap();
                interpreter.wait().unwrap();
                interpreter.hand_over(Header { kind: 0, bytes: u32::MAX }).unwrap();
            });
            node.receive(bytes).unwrap()
        });
        assert_eq!(payload.len(), bytes);
    }

    #[test]
    fn the_node_notices_a_dead_interpreter_whatever_it_has_left_in_the_memory() {
        for garbage in [0, u64::MAX] {
            let (mut node, interpreter) = ends();
            interpreter.memory.cells().iter().for_each(|cell| cell.store(garbage, SeqCst));
            drop(interpreter);
            assert_eq!(node.receive(0).unwrap_err().kind(), ErrorKind::UnexpectedEof);
            node.assume_asleep();
            // A child that another test starts has a copy of the pipe for a moment.
            let error = (0..MEMORY_BYTES * 2).find_map(|_| node.send(0, b"").err());
            assert_eq!(error.unwrap().kind(), ErrorKind::BrokenPipe);
        }
    }
}
