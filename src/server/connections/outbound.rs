//! The bytes that wait to be written to a connection, in two queues.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

/// The most slices that one write takes.
pub(crate) const SLICES: usize = 128;

/// The bytes that wait for one socket.
///
/// Urgent frames (heartbeats, votes, answers, replies to clients) are sent before the bulk: frames
/// with entries or with chunks of snapshots. A frame that is partly written is finished first,
/// since frames can't be mixed. So an urgent frame waits for one other frame at most.
#[derive(Debug, Default)]
pub(crate) struct Outbound {
    /// Each of these is one or more complete frames.
    urgent: VecDeque<Bytes>,
    /// The parts of the other frames.
    bulk: VecDeque<FramePart>,
    /// Whether the first frame of `bulk` is partly written.
    in_bulk_frame: bool,
    urgent_bytes: usize,
    bulk_bytes: usize,
}

#[derive(Debug)]
struct FramePart {
    bytes: Bytes,
    ends_frame: bool,
}

impl Outbound {
    /// Queues complete frames that are sent before the bulk.
    pub(crate) fn push_urgent(&mut self, frames: Bytes) {
        if !frames.is_empty() {
            self.urgent_bytes += frames.len();
            self.urgent.push_back(frames);
        }
    }

    /// Queues one frame of the bulk: a head, and a body whose bytes other connections may share.
    pub(crate) fn push_bulk(&mut self, head: Bytes, body: impl IntoIterator<Item = Bytes>) {
        debug_assert!(!head.is_empty(), "a frame has a head");
        self.bulk_bytes += head.len();
        self.bulk.push_back(FramePart { bytes: head, ends_frame: false });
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

    /// How many bytes of urgent frames wait.
    pub(crate) const fn urgent_bytes(&self) -> usize {
        self.urgent_bytes
    }

    pub(crate) const fn bulk_bytes(&self) -> usize {
        self.bulk_bytes
    }

    /// Fills `slices` with what to write next, in order. Returns how many were filled.
    pub(crate) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>; SLICES]) -> usize {
        let begun = self.begun_parts();
        let parts = |range| self.bulk.range(range).map(|part: &FramePart| &part.bytes);
        let order = parts(0..begun).chain(&self.urgent).chain(parts(begun..self.bulk.len()));
        let mut count = 0;
        for (slice, bytes) in slices.iter_mut().zip(order) {
            *slice = IoSlice::new(bytes);
            count += 1;
        }
        count
    }

    /// The first `written` bytes of what [`Outbound::slices`] returned were written.
    pub(crate) fn advance(&mut self, mut written: usize) {
        if self.in_bulk_frame {
            written = self.advance_bulk(written, true);
        }
        while written > 0
            && let Some(front) = self.urgent.front_mut()
        {
            let part = written.min(front.len());
            front.advance(part);
            if front.is_empty() {
                self.urgent.pop_front();
            }
            self.urgent_bytes -= part;
            written -= part;
        }
        let left = self.advance_bulk(written, false);
        debug_assert_eq!(left, 0, "more was written than was queued");
    }

    /// How many parts at the front of `bulk` belong to a frame that is partly written.
    fn begun_parts(&self) -> usize {
        if !self.in_bulk_frame {
            return 0;
        }
        let end = self.bulk.iter().position(|part| part.ends_frame);
        end.map_or(self.bulk.len(), |end| end + 1)
    }

    /// Removes written bytes from `bulk`. With `one_frame`, stops at the end of the present frame.
    /// Returns how many written bytes are left for what was sent after that.
    fn advance_bulk(&mut self, mut written: usize, one_frame: bool) -> usize {
        while written > 0
            && let Some(front) = self.bulk.front_mut()
        {
            let part = written.min(front.bytes.len());
            front.bytes.advance(part);
            self.bulk_bytes -= part;
            written -= part;
            if !front.bytes.is_empty() {
                self.in_bulk_frame = true;
                break;
            }
            self.in_bulk_frame = !front.ends_frame;
            self.bulk.pop_front();
            if one_frame && !self.in_bulk_frame {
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
    fn urgent_and_bulk_bytes_are_counted_apart() {
        let mut out = Outbound::default();
        out.push_bulk(Bytes::from_static(b"head"), [Bytes::from_static(b"entries")]);
        out.push_urgent(Bytes::from_static(b"beat"));
        assert_eq!((out.urgent_bytes(), out.bulk_bytes()), (4, 11));
        out.advance(6);
        assert_eq!((out.urgent_bytes(), out.bulk_bytes()), (0, 9));
        out.advance(9);
        assert_eq!(out.bulk_bytes(), 0);
        assert!(out.is_empty());
    }

    /// Writes at most `most` bytes, like a socket with a small buffer.
    fn write(outbound: &mut Outbound, most: usize) -> String {
        let mut slices = [IoSlice::new(&[]); SLICES];
        let count = outbound.slices(&mut slices);
        let all: Vec<u8> = slices[..count].iter().flat_map(|slice| slice.to_vec()).collect();
        let taken = all[..most.min(all.len())].to_vec();
        outbound.advance(taken.len());
        String::from_utf8(taken).unwrap()
    }

    fn bulk(outbound: &mut Outbound, head: &'static str, body: &[&'static str]) {
        let body = body.iter().map(|chunk| Bytes::from_static(chunk.as_bytes()));
        outbound.push_bulk(Bytes::from_static(head.as_bytes()), body);
    }

    #[test]
    fn urgent_frames_go_first_but_never_into_a_partly_written_frame() {
        let mut outbound = Outbound::default();
        bulk(&mut outbound, "<a", &["bcd", "ef>"]);
        bulk(&mut outbound, "<g", &["h>"]);
        assert_eq!(write(&mut outbound, 4), "<abc");
        outbound.push_urgent(Bytes::from_static(b"[1]"));
        outbound.push_urgent(Bytes::from_static(b"[2]"));
        assert_eq!(write(&mut outbound, 6), "def>[1");
        outbound.push_urgent(Bytes::from_static(b"[3]"));
        assert_eq!(write(&mut outbound, 100), "][2][3]<gh>");
        assert!(outbound.is_empty());
        assert_eq!(outbound.urgent_bytes(), 0);
    }

    #[test]
    fn however_writes_are_cut_frames_arrive_whole_and_in_order() {
        for step in 1..8 {
            let mut outbound = Outbound::default();
            let mut sent = String::new();
            for round in 0..6 {
                bulk(&mut outbound, "<", &["aa", "bbb>"]);
                sent += &write(&mut outbound, step);
                if round % 2 == 0 {
                    outbound.push_urgent(Bytes::from_static(b"[u]"));
                }
                sent += &write(&mut outbound, step);
            }
            while !outbound.is_empty() {
                sent += &write(&mut outbound, step);
            }
            assert_eq!(sent.replace("<aabbb>", "").replace("[u]", ""), "", "{step}: {sent}");
            assert_eq!(outbound.urgent_bytes(), 0);
        }
    }

    #[test]
    fn an_empty_part_changes_nothing() {
        let mut outbound = Outbound::default();
        bulk(&mut outbound, "<", &["", "x>", ""]);
        outbound.push_urgent(Bytes::new());
        assert_eq!(write(&mut outbound, 1), "<");
        outbound.push_urgent(Bytes::from_static(b"[1]"));
        assert_eq!(write(&mut outbound, 100), "x>[1]");
        assert!(outbound.is_empty());
    }
}
