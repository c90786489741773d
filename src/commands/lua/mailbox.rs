//! Transfers messages between the node and its Lua interpreter process through shared memory.
//!
//! The two sides alternate. The side that *holds* the mailbox writes a message and passes the
//! mailbox to its peer. A long message is sent in chunks, and the receiver passes the mailbox back
//! for each further chunk.
//!
//! A system call costs more than most commands, so the waiting side spins briefly, if the node
//! allows it. Then it sleeps on a pipe, and the other side wakes it by writing a byte. The pipes
//! also let each side detect that the other has died.
//!
//! The interpreter is untrusted and may write anything at any time. The node validates a single
//! load of the header, and decodes only its own copy of a payload. A forged flag can only make the
//! node wait, and the watchdog limits that wait.

use std::fs::File;
use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read, Write};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::{Duration, Instant};

use raft_model::read_uint_le;

use super::shared_memory::{self, SharedMemory};

/// The shared memory is an array of atomic integers, called *cells*.
const CELL_BYTES: usize = size_of::<AtomicU64>();
const MAILBOX_BYTES: usize = 64 << 10;

// Cell indexes. The flags seldom change, so they are kept out of the cache lines that messages use.
const NODE_ASLEEP_CELL: usize = 0;
const INTERPRETER_ASLEEP_CELL: usize = 1;
const MAY_SPIN_CELL: usize = 2;
const HEADER_CELL: usize = 16;
const PAYLOAD_CELL: usize = HEADER_CELL + 1;

pub(super) const CHUNK_BYTES: usize = MAILBOX_BYTES - PAYLOAD_CELL * CELL_BYTES;

/// How many times a spinning side polls the header between two clock reads.
const POLLS_PER_CLOCK_READ: usize = 128;

/// How long a waiting side spins. This is longer than waking a process usually takes. Otherwise
/// each side would fall asleep while the other wakes up.
const MAX_SPIN: Duration = Duration::from_micros(50);

/// The two sides of the mailbox. New memory is zeroed, so the interpreter holds the mailbox first.
#[derive(Clone, Copy, Debug)]
enum Side {
    Interpreter = 0,
    Node = 1,
}

impl Side {
    const fn peer(self) -> Side {
        match self {
            Side::Interpreter => Side::Node,
            Side::Node => Side::Interpreter,
        }
    }

    const fn asleep_cell(self) -> usize {
        match self {
            Side::Interpreter => INTERPRETER_ASLEEP_CELL,
            Side::Node => NODE_ASLEEP_CELL,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct MessageHeader {
    kind: u8,
    /// The total length of the payload, over all chunks.
    payload_len: u32,
}

impl MessageHeader {
    fn encode(self, holder: Side) -> u64 {
        let mut cell = [0; CELL_BYTES];
        let [holder_byte, kind, _, _, length @ ..] = &mut cell;
        *holder_byte = holder as u8;
        *kind = self.kind;
        *length = self.payload_len.to_le_bytes();
        u64::from_le_bytes(cell)
    }

    /// Returns `None` if `side` doesn't hold the mailbox.
    fn decode(cell: u64, side: Side) -> Option<MessageHeader> {
        let [holder, kind, _, _, length @ ..] = cell.to_le_bytes();
        (holder == side as u8)
            .then_some(MessageHeader { kind, payload_len: u32::from_le_bytes(length) })
    }
}

/// The file descriptors that the interpreter needs to open its side.
#[derive(Debug)]
pub(super) struct MailboxFds {
    pub(super) input: PipeReader,
    pub(super) output: PipeWriter,
    pub(super) memory: File,
}

/// One side of the mailbox.
#[derive(Debug)]
pub(super) struct Mailbox {
    side: Side,
    memory: SharedMemory,
    input: PipeReader,
    output: PipeWriter,
}

impl Mailbox {
    /// Creates a mailbox, and returns the node's side.
    pub(super) fn create() -> io::Result<(Mailbox, MailboxFds)> {
        let file = shared_memory::create_file("raft-mailbox", MAILBOX_BYTES)?;
        let memory = SharedMemory::map(&file)?;
        let (input, peer_output) = io::pipe()?;
        let (peer_input, output) = io::pipe()?;
        let fds = MailboxFds { input: peer_input, output: peer_output, memory: file };
        Ok((Mailbox { side: Side::Node, memory, input, output }, fds))
    }

    /// Opens the interpreter's side.
    pub(super) fn open(MailboxFds { input, output, memory }: MailboxFds) -> io::Result<Mailbox> {
        let memory = SharedMemory::map(&memory)?;
        if size_of_val(memory.cells()) != MAILBOX_BYTES {
            return Err(ErrorKind::InvalidInput.into());
        }
        Ok(Mailbox { side: Side::Interpreter, memory, input, output })
    }

    /// Sets whether both sides spin before they sleep. Spinning only helps while they run on
    /// different CPUs.
    pub(super) fn allow_spinning(&self, is_allowed: bool) {
        self.set_flag(MAY_SPIN_CELL, is_allowed);
    }

    /// Makes the next message write to the pipe, so that sending fails if the other side has died.
    pub(super) fn assume_peer_asleep(&self) {
        self.set_flag(self.side.peer().asleep_cell(), true);
    }

    /// Sends a message. This side must hold the mailbox.
    pub(super) fn send(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let payload_len = u32::try_from(payload.len()).map_err(io::Error::other)?;
        let mut rest = payload;
        loop {
            let (chunk, tail) = rest.split_at(rest.len().min(CHUNK_BYTES));
            self.write_chunk(chunk);
            self.pass_to_peer(MessageHeader { kind, payload_len })?;
            if tail.is_empty() {
                return Ok(());
            }
            self.wait()?;
            rest = tail;
        }
    }

    /// Waits for a message, and returns its kind and its payload.
    pub(super) fn receive(&mut self, max_bytes: usize) -> io::Result<(u8, Vec<u8>)> {
        let header = self.wait()?;
        let len = header.payload_len as usize;
        if len > max_bytes {
            return Err(ErrorKind::InvalidData.into());
        }
        let mut cells = Vec::with_capacity(len.div_ceil(CELL_BYTES));
        let mut remaining = len;
        while remaining > CHUNK_BYTES {
            cells.extend(self.read_chunk(CHUNK_BYTES));
            remaining -= CHUNK_BYTES;
            self.pass_to_peer(header)?;
            self.wait()?;
        }
        cells.extend(self.read_chunk(remaining));
        let mut payload = cells.into_flattened();
        payload.truncate(len);
        Ok((header.kind, payload))
    }

    fn write_chunk(&self, chunk: &[u8]) {
        let cells = &self.memory.cells()[PAYLOAD_CELL..];
        let (full_cells, rest) = chunk.as_chunks();
        for (cell, bytes) in cells.iter().zip(full_cells) {
            cell.store(u64::from_le_bytes(*bytes), Relaxed);
        }
        if !rest.is_empty() {
            cells[full_cells.len()].store(read_uint_le(rest) as u64, Relaxed);
        }
    }

    fn read_chunk(&self, len: usize) -> impl Iterator<Item = [u8; CELL_BYTES]> {
        let cells = &self.memory.cells()[PAYLOAD_CELL..][..len.div_ceil(CELL_BYTES)];
        cells.iter().map(|cell| cell.load(Relaxed).to_le_bytes())
    }

    /// Passes the mailbox to the other side, and wakes that side if it is asleep.
    ///
    /// This writes the header and then reads the flag; [`Mailbox::sleep`] writes the flag and then
    /// reads the header. With `SeqCst`, at least one of them sees the other's write, so no wakeup
    /// is lost.
    fn pass_to_peer(&mut self, header: MessageHeader) -> io::Result<()> {
        let peer = self.side.peer();
        self.memory.cells()[HEADER_CELL].store(header.encode(peer), SeqCst);
        if self.is_flag_set(peer.asleep_cell()) {
            self.output.write_all(&[0])?;
        }
        Ok(())
    }

    /// Waits until this side holds the mailbox.
    fn wait(&mut self) -> io::Result<MessageHeader> {
        let header = match self.spin() {
            Some(header) => header,
            None => self.sleep()?,
        };
        // `sleep` or `assume_peer_asleep` may have set the flag. A needless write would invalidate
        // the other side's cache line.
        if self.is_flag_set(self.side.asleep_cell()) {
            self.set_flag(self.side.asleep_cell(), false);
        }
        Ok(header)
    }

    fn spin(&self) -> Option<MessageHeader> {
        let mut spin_start = None;
        while self.is_flag_set(MAY_SPIN_CELL) {
            for _ in 0..POLLS_PER_CLOCK_READ {
                if let Some(header) = self.poll() {
                    return Some(header);
                }
                std::hint::spin_loop();
            }
            let now = Instant::now();
            if now - *spin_start.get_or_insert(now) > MAX_SPIN {
                break;
            }
        }
        None
    }

    fn sleep(&mut self) -> io::Result<MessageHeader> {
        self.set_flag(self.side.asleep_cell(), true);
        loop {
            if let Some(header) = self.poll() {
                return Ok(header);
            }
            // The byte may be left over from an earlier message, which this side saw before it
            // slept.
            self.input.read_exact(&mut [0])?;
        }
    }

    fn poll(&self) -> Option<MessageHeader> {
        MessageHeader::decode(self.memory.cells()[HEADER_CELL].load(SeqCst), self.side)
    }

    fn is_flag_set(&self, index: usize) -> bool {
        self.memory.cells()[index].load(SeqCst) != 0
    }

    fn set_flag(&self, index: usize, is_set: bool) {
        self.memory.cells()[index].store(is_set.into(), SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use raft_model::SplitMix64;

    use super::*;

    /// Returns the node's side and the interpreter's side.
    fn mailbox_pair() -> (Mailbox, Mailbox) {
        let (node, fds) = Mailbox::create().unwrap();
        (node, Mailbox::open(fds).unwrap())
    }

    #[test]
    fn messages_of_any_length_arrive_with_and_without_spinning() {
        for may_spin in [false, true] {
            let (mut node, mut interpreter) = mailbox_pair();
            node.allow_spinning(may_spin);
            let echo = thread::spawn(move || {
                while let Ok((kind, payload)) = node.receive(usize::MAX) {
                    node.assume_peer_asleep();
                    node.send(kind, &payload).unwrap();
                }
            });
            let mut rng = SplitMix64::new(1);
            let lens_around = |len: usize| len - CELL_BYTES..=len + CELL_BYTES;
            for len in [CELL_BYTES, CHUNK_BYTES, 3 * CHUNK_BYTES].into_iter().flat_map(lens_around)
            {
                let kind = len as u8;
                let payload: Vec<u8> = (0..len).map(|_| rng.next_below(256) as u8).collect();
                interpreter.send(kind, &payload).unwrap();
                assert!(interpreter.receive(len).unwrap() == (kind, payload), "{len}");
            }
            // The last wakeup byte may be written after the last message has arrived.
            drop(interpreter.output);
            echo.join().unwrap();
        }
    }

    #[test]
    fn oversized_message_is_rejected() {
        let (mut node, mut interpreter) = mailbox_pair();
        interpreter.send(0, b"12345").unwrap();
        assert_eq!(node.receive(4).unwrap_err().kind(), ErrorKind::InvalidData);
    }

    #[test]
    fn message_length_cannot_change_between_chunks() {
        let (mut node, mut interpreter) = mailbox_pair();
        let len = CHUNK_BYTES + 1;
        let (_, payload) = thread::scope(|scope| {
            scope.spawn(|| {
                interpreter
                    .pass_to_peer(MessageHeader { kind: 0, payload_len: len as u32 })
                    .unwrap();
                interpreter.wait().unwrap();
                interpreter.pass_to_peer(MessageHeader { kind: 0, payload_len: u32::MAX }).unwrap();
            });
            node.receive(len).unwrap()
        });
        assert_eq!(payload.len(), len);
    }

    #[test]
    fn node_detects_dead_interpreter_despite_garbage_in_shared_memory() {
        for garbage in [0, u64::MAX] {
            let (mut node, interpreter) = mailbox_pair();
            interpreter.memory.cells().iter().for_each(|cell| cell.store(garbage, SeqCst));
            drop(interpreter);
            assert_eq!(node.receive(0).unwrap_err().kind(), ErrorKind::UnexpectedEof);
            node.assume_peer_asleep();
            // Retry, because a child process spawned by another test may briefly hold a copy of the
            // pipe.
            let error = (0..MAILBOX_BYTES * 2).find_map(|_| node.send(0, b"").err());
            assert_eq!(error.unwrap().kind(), ErrorKind::BrokenPipe);
        }
    }
}
