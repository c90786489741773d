//! How the reader handles the data that a socket gives it.

use std::collections::VecDeque;
use std::io::{self, Read};

use super::*;

/// Returns the bytes in chunks of these lengths, then would block. Records the largest buffer that
/// a read offered.
struct Socket {
    bytes: Bytes,
    pieces: VecDeque<usize>,
    most_room: usize,
}

impl Socket {
    fn new(bytes: Bytes, pieces: impl IntoIterator<Item = usize>) -> Socket {
        Socket { bytes, pieces: pieces.into_iter().collect(), most_room: 0 }
    }
}

impl Read for Socket {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        self.most_room = self.most_room.max(room.len());
        if self.bytes.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let piece = self.pieces.pop_front().unwrap_or(usize::MAX);
        let count = piece.min(room.len()).min(self.bytes.len());
        room[..count].copy_from_slice(&self.bytes.split_to(count));
        Ok(count)
    }
}

fn all_for(traffic: Traffic) -> (Bytes, Vec<Incoming>) {
    let mut stream = Vec::new();
    let mut expected = Vec::new();
    for (_, to, bytes, incoming) in frames() {
        if to == traffic {
            stream.extend(bytes);
            expected.push(incoming);
        }
    }
    (stream.into(), expected)
}

fn take_all(reader: &mut FrameReader) -> Vec<Incoming> {
    let mut taken = Vec::new();
    while let Some(frame) = reader.frame().unwrap() {
        taken.push(frame.decode().unwrap());
    }
    taken
}

/// The header of a frame of this length, without a checksum.
fn header(kind: Kind, length: usize) -> Vec<u8> {
    [&(length as u32).to_le_bytes()[..], &[0, 0, 0, 0, kind as u8, 0]].concat()
}

const TRAFFICS: [Traffic; 3] = [Traffic::Peers, Traffic::Requests, Traffic::Replies];

#[test]
fn frames_that_come_one_byte_at_a_time_are_all_read() {
    for traffic in TRAFFICS {
        let (stream, expected) = all_for(traffic);
        let mut socket = Socket::new(stream.clone(), vec![1; stream.len()]);
        let mut reader = FrameReader::after_handshake(traffic);
        let mut taken = Vec::new();
        while reader.fill(&mut socket, 1).unwrap().bytes == 1 {
            taken.extend(take_all(&mut reader));
        }
        assert_eq!(taken, expected);
        reader.at_end().unwrap();
    }
}

proptest! {
    #[test]
    fn frames_are_read_however_the_stream_is_cut(
        pieces in prop::collection::vec(1..400_usize, 0..50),
        budget in 1..5_000_usize,
    ) {
        for traffic in TRAFFICS {
            let (stream, expected) = all_for(traffic);
            let mut socket = Socket::new(stream, pieces.clone());
            let mut reader = FrameReader::after_handshake(traffic);
            let mut taken = Vec::new();
            loop {
                let fill = reader.fill(&mut socket, budget).unwrap();
                prop_assert!(fill.bytes <= budget);
                taken.extend(take_all(&mut reader));
                if fill.end == FillEnd::Blocked {
                    break;
                }
            }
            prop_assert_eq!(taken, expected);
        }
    }
}

#[test]
fn frames_right_after_the_hello_are_read() {
    let (_, hello) = hellos().remove(1);
    let (requests, expected) = all_for(Traffic::Requests);
    let stream = encoded(|out| {
        hello.encode(out);
        out.extend_from_slice(&requests);
    });
    let mut reader = FrameReader::accepting();
    assert_eq!(reader.hello().unwrap(), None);
    reader.fill(&mut Socket::new(stream, []), 1 << 20).unwrap();
    assert_eq!(reader.hello().unwrap(), Some(hello));
    assert_eq!(take_all(&mut reader), expected);
}

#[test]
fn the_offset_of_a_frame_counts_from_the_start_of_the_connection() {
    let (_, hello) = hellos().remove(1);
    let stream = encoded(|out| {
        hello.encode(out);
        Request { id: 1, timeout_ms: 0, body: RequestBody::Ping }.encode(out);
        encode_goodbye("done", out);
    });
    let mut reader = FrameReader::accepting();
    reader.fill(&mut Socket::new(stream.clone(), []), 1 << 20).unwrap();
    reader.hello().unwrap().unwrap();
    let ping = reader.frame().unwrap().unwrap();
    assert_eq!(ping.offset(), encoded(|out| hello.encode(out)).len() as u64);
    let goodbye = reader.frame().unwrap().unwrap();
    assert_eq!(goodbye.offset(), (stream.len() - 16) as u64);
}

#[test]
fn no_memory_is_allocated_for_a_length_alone() {
    for traffic in TRAFFICS {
        for kind in Kind::ALL.iter().filter(|kind| traffic.allows(**kind)) {
            let (_, most) = kind.bounds();
            let mut socket = Socket::new(header(*kind, most).into(), []);
            let mut reader = FrameReader::after_handshake(traffic);
            reader.fill(&mut socket, 1 << 20).unwrap();
            assert!(reader.frame().unwrap().is_none());
            assert!(socket.most_room <= 8 << 10, "{kind}: {}", socket.most_room);
        }
    }
}

#[test]
fn memory_for_a_long_frame_grows_with_the_bytes_that_have_arrived() {
    let (stream, request) = long_request(5 << 20);
    let mut reader = FrameReader::after_handshake(Traffic::Requests);
    let mut given = 0;
    for piece in stream.chunks(100_000) {
        let mut socket = Socket::new(stream.slice_ref(piece), []);
        reader.fill(&mut socket, usize::MAX).unwrap();
        given += piece.len();
        assert!(socket.most_room <= given.max(64 << 10), "{} of {given}", socket.most_room);
        assert_eq!(reader.pending_bytes(), given);
    }
    assert_eq!(take_all(&mut reader), [Incoming::Request(request)]);
    assert_eq!(reader.pending_bytes(), 0);
}

#[test]
fn a_length_above_the_bound_of_its_kind_is_refused_when_the_header_is_there() {
    for traffic in TRAFFICS {
        for kind in Kind::ALL.iter().filter(|kind| traffic.allows(**kind)) {
            let (least, most) = kind.bounds();
            for length in [0, least - 1, most + 1, u32::MAX as usize] {
                let mut reader =
                    filled(FrameReader::after_handshake(traffic), &header(*kind, length));
                let error = reader.frame().unwrap_err();
                assert!(matches!(error, WireError::Length { .. }), "{kind} {length}: {error}");
            }
        }
    }
}

#[test]
fn an_unexpected_kind_is_refused_by_name() {
    let error = read_one(Traffic::Requests, &frame_by_hand(9, &[0; 8]));
    assert_eq!(
        error.unwrap_err().to_string(),
        "frame at offset 0: unexpected timeout_now, this connection only takes requests"
    );
    for traffic in TRAFFICS {
        for kind in 0..=u8::MAX {
            let allowed = Kind::from_number(kind).is_some_and(|kind| traffic.allows(kind));
            let read = read_one(traffic, &frame_by_hand(kind, &[0; 40]));
            let refused =
                matches!(read, Err(WireError::UnknownKind { .. } | WireError::Unexpected { .. }));
            assert_eq!(refused, !allowed, "{kind} {traffic}");
        }
    }
}

#[test]
fn bodies_share_the_buffer_they_were_read_into() {
    let command = Bytes::from(vec![7; 3_000]);
    let body = RequestBody::Write(command.clone());
    let stream = encoded(|out| Request { id: 1, timeout_ms: 0, body }.encode(out));
    let mut reader = filled(FrameReader::after_handshake(Traffic::Requests), &stream);
    let frame = reader.frame().unwrap().unwrap();
    let Incoming::Request(Request { body: RequestBody::Write(read), .. }) = frame.decode().unwrap()
    else {
        panic!("not the write");
    };
    assert_eq!(read, command);
    assert!(frame.body().as_ptr_range().contains(&read.as_ptr()));
}

#[test]
fn a_stream_that_ends_inside_a_frame_says_how_far_it_came() {
    let stream = encoded(|out| encode_goodbye("bye", out));
    let mut reader = FrameReader::after_handshake(Traffic::Replies);
    let fill = reader.fill(&mut &stream[..7], 1 << 20).unwrap();
    assert_eq!(fill, Filled { bytes: 7, end: FillEnd::Closed });
    assert!(reader.frame().unwrap().is_none());
    assert_eq!(
        reader.at_end().unwrap_err().to_string(),
        "the stream ended 7 bytes into a frame at offset 0"
    );
}

/// Fails once for each of these errors, then returns nothing.
struct Failing(Vec<io::ErrorKind>);

impl Read for Failing {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0.pop().map_or(Ok(0), |kind| Err(kind.into()))
    }
}

#[test]
fn an_interrupted_read_is_repeated_and_other_errors_are_returned() {
    let mut reader = FrameReader::after_handshake(Traffic::Replies);
    let mut source = Failing(vec![io::ErrorKind::ConnectionReset, io::ErrorKind::Interrupted]);
    let error = reader.fill(&mut source, 10).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    assert_eq!(reader.fill(&mut source, 10).unwrap().end, FillEnd::Closed);
}

#[test]
fn a_budget_is_never_exceeded_and_says_that_there_may_be_more() {
    let (stream, _) = long_request(10_000);
    let mut socket = Socket::new(stream.clone(), []);
    let mut reader = FrameReader::after_handshake(Traffic::Requests);
    let fill = reader.fill(&mut socket, 6_000).unwrap();
    assert_eq!(fill, Filled { bytes: 6_000, end: FillEnd::Budget });
    assert_eq!(socket.bytes.len(), stream.len() - 6_000);
}

#[test]
fn reading_stops_when_the_buffer_is_full_until_frames_are_taken() {
    let (one, request) = long_request(1_000);
    let stream = Bytes::from(one.repeat(1_000));
    for traffic in [Traffic::Requests, Traffic::Replies] {
        let mut socket = Socket::new(stream.clone(), []);
        let mut reader = FrameReader::after_handshake(traffic);
        for _ in 0..100 {
            assert_eq!(reader.fill(&mut socket, 1 << 20).unwrap().end, FillEnd::Budget);
        }
        // The frames are waiting or were refused. In both cases the rest remains in the socket.
        assert!(reader.pending_bytes() <= 64 << 10, "{}", reader.pending_bytes());
    }

    let mut socket = Socket::new(stream, []);
    let mut reader = FrameReader::after_handshake(Traffic::Requests);
    let mut taken = Vec::new();
    while reader.fill(&mut socket, 1 << 20).unwrap().end == FillEnd::Budget {
        taken.extend(take_all(&mut reader));
    }
    taken.extend(take_all(&mut reader));
    assert_eq!(taken, vec![Incoming::Request(request); 1_000]);
}

#[test]
fn a_busy_connection_gets_room_for_much_at_a_time() {
    let (one, request) = long_request(300);
    let mut reader = FrameReader::after_handshake(Traffic::Requests);
    let mut smallest = usize::MAX;
    for turn in 0..100 {
        let mut socket = Socket::new(one.repeat(90).into(), []);
        let mut taken = Vec::new();
        let mut fills = 0;
        while taken.len() < 90 {
            fills += 1;
            reader.fill(&mut socket, 1 << 20).unwrap();
            taken.extend(take_all(&mut reader));
        }
        assert_eq!(taken, vec![Incoming::Request(request.clone()); 90]);
        if turn > 10 {
            assert!(fills <= 2, "{fills} reads for what was ready at once");
            smallest = smallest.min(socket.most_room);
        }
    }
    assert!(smallest >= 32 << 10, "{smallest}");
}

/// The frame of a request whose command has `bytes` bytes.
fn long_request(bytes: usize) -> (Bytes, Request) {
    let body = RequestBody::Write(vec![7; bytes].into());
    let request = Request { id: 1, timeout_ms: 0, body };
    (encoded(|out| request.encode(out)), request)
}
