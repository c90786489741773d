//! A connection's send queue, in which urgent frames overtake bulk data.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

/// The maximum number of slices in one vectored write.
pub(crate) const MAX_IO_SLICES: usize = 128;

/// The bytes that are waiting to be written to one socket.
///
/// Urgent frames (heartbeats, votes, responses to peers, replies to clients) are sent before bulk
/// frames, which carry log entries or snapshot chunks. A partially written frame is finished first,
/// since frames can't be interleaved. So an urgent frame waits for at most one bulk frame.
#[derive(Debug, Default)]
pub(crate) struct SendQueue {
    /// Each element holds one or more complete frames.
    urgent: VecDeque<Bytes>,
    /// The bulk frames, each in one or more parts.
    bulk: VecDeque<FramePart>,
    /// Whether the first frame of `bulk` is partly written.
    is_mid_bulk_frame: bool,
    urgent_bytes: usize,
    bulk_bytes: usize,
}

#[derive(Debug)]
struct FramePart {
    bytes: Bytes,
    ends_frame: bool,
}

impl SendQueue {
    /// Queues complete frames ahead of the bulk frames.
    pub(crate) fn push_urgent(&mut self, frames: Bytes) {
        if !frames.is_empty() {
            self.urgent_bytes += frames.len();
            self.urgent.push_back(frames);
        }
    }

    /// Queues one bulk frame: a header, and a body whose bytes may be shared with other
    /// connections.
    pub(crate) fn push_bulk(&mut self, header: Bytes, body: impl IntoIterator<Item = Bytes>) {
        debug_assert!(!header.is_empty(), "a frame must have a header");
        self.bulk_bytes += header.len();
        self.bulk.push_back(FramePart { bytes: header, ends_frame: false });
        for bytes in body {
            if !bytes.is_empty() {
                self.bulk_bytes += bytes.len();
                self.bulk.push_back(FramePart { bytes, ends_frame: false });
            }
        }
        if let Some(last) = self.bulk.back_mut() {
            last.ends_frame = true;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.urgent.is_empty() && self.bulk.is_empty()
    }

    /// The number of queued bytes in urgent frames.
    pub(crate) const fn urgent_bytes(&self) -> usize {
        self.urgent_bytes
    }

    pub(crate) const fn bulk_bytes(&self) -> usize {
        self.bulk_bytes
    }

    /// Fills `slices` with what to write next, in order. Returns how many were filled.
    pub(crate) fn fill_slices<'a>(&'a self, slices: &mut [IoSlice<'a>; MAX_IO_SLICES]) -> usize {
        let partial_count = self.partial_frame_part_count();
        let parts = |range| self.bulk.range(range).map(|part: &FramePart| &part.bytes);
        let buffers = parts(0..partial_count)
            .chain(&self.urgent)
            .chain(parts(partial_count..self.bulk.len()));
        let mut count = 0;
        for (slice, bytes) in slices.iter_mut().zip(buffers) {
            *slice = IoSlice::new(bytes);
            count += 1;
        }
        count
    }

    /// Consumes the first `written` bytes of the slices from [`SendQueue::fill_slices`].
    pub(crate) fn advance(&mut self, mut written: usize) {
        if self.is_mid_bulk_frame {
            written = self.advance_bulk(written, true);
        }
        while written > 0
            && let Some(front) = self.urgent.front_mut()
        {
            let consumed = written.min(front.len());
            front.advance(consumed);
            if front.is_empty() {
                self.urgent.pop_front();
            }
            self.urgent_bytes -= consumed;
            written -= consumed;
        }
        let remaining = self.advance_bulk(written, false);
        debug_assert_eq!(remaining, 0, "more was written than was queued");
    }

    /// How many parts at the front of `bulk` belong to a frame that is partly written.
    fn partial_frame_part_count(&self) -> usize {
        if !self.is_mid_bulk_frame {
            return 0;
        }
        let end = self.bulk.iter().position(|part| part.ends_frame);
        end.map_or(self.bulk.len(), |end| end + 1)
    }

    /// Consumes up to `written` bytes from `bulk`, and returns the rest of that count. With
    /// `stop_at_frame_end`, doesn't go beyond the current frame.
    fn advance_bulk(&mut self, mut written: usize, stop_at_frame_end: bool) -> usize {
        while written > 0
            && let Some(front) = self.bulk.front_mut()
        {
            let consumed = written.min(front.bytes.len());
            front.bytes.advance(consumed);
            self.bulk_bytes -= consumed;
            written -= consumed;
            if !front.bytes.is_empty() {
                self.is_mid_bulk_frame = true;
                break;
            }
            self.is_mid_bulk_frame = !front.ends_frame;
            self.bulk.pop_front();
            if stop_at_frame_end && !self.is_mid_bulk_frame {
                break;
            }
        }
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urgent_and_bulk_bytes_are_counted_separately() {
        let mut queue = SendQueue::default();
        queue.push_bulk(Bytes::from_static(b"head"), [Bytes::from_static(b"entries")]);
        queue.push_urgent(Bytes::from_static(b"beat"));
        assert_eq!((queue.urgent_bytes(), queue.bulk_bytes()), (4, 11));
        queue.advance(6);
        assert_eq!((queue.urgent_bytes(), queue.bulk_bytes()), (0, 9));
        queue.advance(9);
        assert_eq!(queue.bulk_bytes(), 0);
        assert!(queue.is_empty());
    }

    /// Writes at most `max_bytes`, like a socket with a small buffer.
    fn write(queue: &mut SendQueue, max_bytes: usize) -> String {
        let mut slices = [IoSlice::new(&[]); MAX_IO_SLICES];
        let count = queue.fill_slices(&mut slices);
        let pending: Vec<u8> = slices[..count].iter().flat_map(|slice| slice.to_vec()).collect();
        let written = pending[..max_bytes.min(pending.len())].to_vec();
        queue.advance(written.len());
        String::from_utf8(written).unwrap()
    }

    fn push_bulk(queue: &mut SendQueue, header: &'static str, body: &[&'static str]) {
        let body = body.iter().map(|chunk| Bytes::from_static(chunk.as_bytes()));
        queue.push_bulk(Bytes::from_static(header.as_bytes()), body);
    }

    #[test]
    fn urgent_frames_go_first_but_never_interrupt_a_frame() {
        let mut queue = SendQueue::default();
        push_bulk(&mut queue, "<a", &["bcd", "ef>"]);
        push_bulk(&mut queue, "<g", &["h>"]);
        assert_eq!(write(&mut queue, 4), "<abc");
        queue.push_urgent(Bytes::from_static(b"[1]"));
        queue.push_urgent(Bytes::from_static(b"[2]"));
        assert_eq!(write(&mut queue, 6), "def>[1");
        queue.push_urgent(Bytes::from_static(b"[3]"));
        assert_eq!(write(&mut queue, 100), "][2][3]<gh>");
        assert!(queue.is_empty());
        assert_eq!(queue.urgent_bytes(), 0);
    }

    #[test]
    fn frames_stay_intact_for_any_write_size() {
        for write_size in 1..8 {
            let mut queue = SendQueue::default();
            let mut sent = String::new();
            for round in 0..6 {
                push_bulk(&mut queue, "<", &["aa", "bbb>"]);
                sent += &write(&mut queue, write_size);
                if round % 2 == 0 {
                    queue.push_urgent(Bytes::from_static(b"[u]"));
                }
                sent += &write(&mut queue, write_size);
            }
            while !queue.is_empty() {
                sent += &write(&mut queue, write_size);
            }
            assert_eq!(sent.replace("<aabbb>", "").replace("[u]", ""), "", "{write_size}: {sent}");
            assert_eq!(queue.urgent_bytes(), 0);
        }
    }

    #[test]
    fn empty_parts_are_ignored() {
        let mut queue = SendQueue::default();
        push_bulk(&mut queue, "<", &["", "x>", ""]);
        queue.push_urgent(Bytes::new());
        assert_eq!(write(&mut queue, 1), "<");
        queue.push_urgent(Bytes::from_static(b"[1]"));
        assert_eq!(write(&mut queue, 100), "x>[1]");
        assert!(queue.is_empty());
    }
}
