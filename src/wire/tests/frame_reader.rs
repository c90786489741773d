//! Tests of `FrameReader`: partial reads, read budgets and buffer growth.

use std::collections::VecDeque;
use std::io::{self, Read};

use super::*;

/// A socket that returns `bytes` in chunks of the given lengths, and then `WouldBlock`. It records
/// the size of the largest buffer passed to `read`.
struct MockSocket {
    bytes: Bytes,
    chunk_lens: VecDeque<usize>,
    max_buf_len: usize,
}

impl MockSocket {
    fn new(bytes: Bytes, chunk_lens: impl IntoIterator<Item = usize>) -> MockSocket {
        MockSocket { bytes, chunk_lens: chunk_lens.into_iter().collect(), max_buf_len: 0 }
    }
}

impl Read for MockSocket {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.max_buf_len = self.max_buf_len.max(buf.len());
        if self.bytes.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let chunk_len = self.chunk_lens.pop_front().unwrap_or(usize::MAX);
        let len = chunk_len.min(buf.len()).min(self.bytes.len());
        buf[..len].copy_from_slice(&self.bytes.split_to(len));
        Ok(len)
    }
}

/// Returns the sample frames for `traffic`, both as one byte stream and decoded.
fn sample_stream(traffic: TrafficKind) -> (Bytes, Vec<DecodedFrame>) {
    let mut stream = Vec::new();
    let mut expected = Vec::new();
    for (_, frame_traffic, bytes, frame) in sample_frames() {
        if frame_traffic == traffic {
            stream.extend(bytes);
            expected.push(frame);
        }
    }
    (stream.into(), expected)
}

fn drain_frames(reader: &mut FrameReader) -> Vec<DecodedFrame> {
    let mut decoded = Vec::new();
    while let Some(frame) = reader.next_frame().unwrap() {
        decoded.push(frame.decode().unwrap());
    }
    decoded
}

/// Builds a frame header with the given length and a zero checksum.
fn build_header(kind: FrameKind, length: usize) -> Vec<u8> {
    [&(length as u32).to_le_bytes()[..], &[0, 0, 0, 0, kind as u8, 0]].concat()
}

const TRAFFIC_KINDS: [TrafficKind; 3] =
    [TrafficKind::Peers, TrafficKind::Requests, TrafficKind::Replies];

#[test]
fn frames_arriving_byte_by_byte_are_decoded() {
    for traffic in TRAFFIC_KINDS {
        let (stream, expected) = sample_stream(traffic);
        let mut socket = MockSocket::new(stream.clone(), vec![1; stream.len()]);
        let mut reader = FrameReader::after_handshake(traffic);
        let mut decoded = Vec::new();
        while reader.fill(&mut socket, 1).unwrap().bytes == 1 {
            decoded.extend(drain_frames(&mut reader));
        }
        assert_eq!(decoded, expected);
        reader.check_eof().unwrap();
    }
}

proptest! {
    #[test]
    fn frames_are_decoded_for_any_chunking(
        chunk_lens in prop::collection::vec(1..400_usize, 0..50),
        budget in 1..5_000_usize,
    ) {
        for traffic in TRAFFIC_KINDS {
            let (stream, expected) = sample_stream(traffic);
            let mut socket = MockSocket::new(stream, chunk_lens.clone());
            let mut reader = FrameReader::after_handshake(traffic);
            let mut decoded = Vec::new();
            loop {
                let fill_result = reader.fill(&mut socket, budget).unwrap();
                prop_assert!(fill_result.bytes <= budget);
                decoded.extend(drain_frames(&mut reader));
                if fill_result.end == FillStopReason::Blocked {
                    break;
                }
            }
            prop_assert_eq!(decoded, expected);
        }
    }
}

#[test]
fn frames_right_after_the_hello_are_read() {
    let (_, hello) = sample_hellos().remove(1);
    let (requests, expected) = sample_stream(TrafficKind::Requests);
    let stream = encode_to_bytes(|out| {
        hello.encode(out);
        out.extend_from_slice(&requests);
    });
    let mut reader = FrameReader::inbound();
    assert_eq!(reader.read_hello().unwrap(), None);
    reader.fill(&mut MockSocket::new(stream, []), 1 << 20).unwrap();
    assert_eq!(reader.read_hello().unwrap(), Some(hello));
    assert_eq!(drain_frames(&mut reader), expected);
}

#[test]
fn frame_offset_counts_from_the_start_of_the_connection() {
    let (_, hello) = sample_hellos().remove(1);
    let stream = encode_to_bytes(|out| {
        hello.encode(out);
        Request { id: 1, timeout_ms: 0, body: RequestBody::Ping }.encode(out);
        encode_goodbye("done", out);
    });
    let mut reader = FrameReader::inbound();
    reader.fill(&mut MockSocket::new(stream.clone(), []), 1 << 20).unwrap();
    reader.read_hello().unwrap().unwrap();
    let ping = reader.next_frame().unwrap().unwrap();
    assert_eq!(ping.offset(), encode_to_bytes(|out| hello.encode(out)).len() as u64);
    let goodbye = reader.next_frame().unwrap().unwrap();
    // The goodbye has a 10-byte header, a 2-byte length prefix and 4 bytes of text.
    assert_eq!(goodbye.offset(), (stream.len() - 16) as u64);
}

#[test]
fn length_field_alone_allocates_no_memory() {
    for traffic in TRAFFIC_KINDS {
        for kind in FrameKind::ALL.iter().filter(|kind| traffic.allows(**kind)) {
            let (_, max_len) = kind.bounds();
            let mut socket = MockSocket::new(build_header(*kind, max_len).into(), []);
            let mut reader = FrameReader::after_handshake(traffic);
            reader.fill(&mut socket, 1 << 20).unwrap();
            assert!(reader.next_frame().unwrap().is_none());
            assert!(socket.max_buf_len <= 8 << 10, "{kind}: {}", socket.max_buf_len);
        }
    }
}

#[test]
fn buffer_for_a_large_frame_grows_as_bytes_arrive() {
    let (stream, request) = write_request(5 << 20);
    let mut reader = FrameReader::after_handshake(TrafficKind::Requests);
    let mut sent_bytes = 0;
    for chunk in stream.chunks(100_000) {
        let mut socket = MockSocket::new(stream.slice_ref(chunk), []);
        reader.fill(&mut socket, usize::MAX).unwrap();
        sent_bytes += chunk.len();
        assert!(
            socket.max_buf_len <= sent_bytes.max(64 << 10),
            "{} of {sent_bytes}",
            socket.max_buf_len
        );
        assert_eq!(reader.pending_bytes(), sent_bytes);
    }
    assert_eq!(drain_frames(&mut reader), [DecodedFrame::Request(request)]);
    assert_eq!(reader.pending_bytes(), 0);
}

#[test]
fn out_of_bounds_length_is_rejected_from_the_header_alone() {
    for traffic in TRAFFIC_KINDS {
        for kind in FrameKind::ALL.iter().filter(|kind| traffic.allows(**kind)) {
            let (min_len, max_len) = kind.bounds();
            for length in [0, min_len - 1, max_len + 1, u32::MAX as usize] {
                let mut reader = fill_reader(
                    FrameReader::after_handshake(traffic),
                    &build_header(*kind, length),
                );
                let error = reader.next_frame().unwrap_err();
                assert!(matches!(error, WireError::Length { .. }), "{kind} {length}: {error}");
            }
        }
    }
}

#[test]
fn unexpected_frame_kind_is_rejected_by_name() {
    let timeout_now_result =
        decode_frame(TrafficKind::Requests, &build_raw_frame(FrameKind::TimeoutNow as u8, &[0; 8]));
    assert_eq!(
        timeout_now_result.unwrap_err().to_string(),
        "frame at offset 0: unexpected timeout_now, this connection only takes requests"
    );
    for traffic in TRAFFIC_KINDS {
        for kind in 0..=u8::MAX {
            let is_allowed = FrameKind::from_number(kind).is_some_and(|kind| traffic.allows(kind));
            let result = decode_frame(traffic, &build_raw_frame(kind, &[0; 40]));
            let is_rejected =
                matches!(result, Err(WireError::UnknownKind { .. } | WireError::Unexpected { .. }));
            assert_eq!(is_rejected, !is_allowed, "{kind} {traffic}");
        }
    }
}

#[test]
fn bodies_share_the_buffer_they_were_read_into() {
    let command = Bytes::from(vec![7; 3_000]);
    let body = RequestBody::Write(command.clone());
    let stream = encode_to_bytes(|out| Request { id: 1, timeout_ms: 0, body }.encode(out));
    let mut reader = fill_reader(FrameReader::after_handshake(TrafficKind::Requests), &stream);
    let frame = reader.next_frame().unwrap().unwrap();
    let DecodedFrame::Request(Request { body: RequestBody::Write(decoded), .. }) =
        frame.decode().unwrap()
    else {
        panic!("expected a write request");
    };
    assert_eq!(decoded, command);
    assert!(frame.body().as_ptr_range().contains(&decoded.as_ptr()));
}

#[test]
fn eof_inside_a_frame_reports_the_bytes_received() {
    let stream = encode_to_bytes(|out| encode_goodbye("bye", out));
    let mut reader = FrameReader::after_handshake(TrafficKind::Replies);
    let fill_result = reader.fill(&mut &stream[..7], 1 << 20).unwrap();
    assert_eq!(fill_result, FillResult { bytes: 7, end: FillStopReason::Closed });
    assert!(reader.next_frame().unwrap().is_none());
    assert_eq!(
        reader.check_eof().unwrap_err().to_string(),
        "the stream ended 7 bytes into a frame at offset 0"
    );
}

/// Fails once with each of these errors, from last to first, and then returns EOF.
struct FailingReader(Vec<io::ErrorKind>);

impl Read for FailingReader {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0.pop().map_or(Ok(0), |kind| Err(kind.into()))
    }
}

#[test]
fn interrupted_read_is_retried_and_other_errors_are_returned() {
    let mut reader = FrameReader::after_handshake(TrafficKind::Replies);
    let mut source =
        FailingReader(vec![io::ErrorKind::ConnectionReset, io::ErrorKind::Interrupted]);
    let error = reader.fill(&mut source, 10).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    assert_eq!(reader.fill(&mut source, 10).unwrap().end, FillStopReason::Closed);
}

#[test]
fn fill_stops_at_the_budget_and_reports_it() {
    let (stream, _) = write_request(10_000);
    let mut socket = MockSocket::new(stream.clone(), []);
    let mut reader = FrameReader::after_handshake(TrafficKind::Requests);
    let fill_result = reader.fill(&mut socket, 6_000).unwrap();
    assert_eq!(fill_result, FillResult { bytes: 6_000, end: FillStopReason::Budget });
    assert_eq!(socket.bytes.len(), stream.len() - 6_000);
}

#[test]
fn full_buffer_stops_reading_until_frames_are_consumed() {
    let (frame_bytes, request) = write_request(1_000);
    let stream = Bytes::from(frame_bytes.repeat(1_000));
    for traffic in [TrafficKind::Requests, TrafficKind::Replies] {
        let mut socket = MockSocket::new(stream.clone(), []);
        let mut reader = FrameReader::after_handshake(traffic);
        for _ in 0..100 {
            assert_eq!(reader.fill(&mut socket, 1 << 20).unwrap().end, FillStopReason::Budget);
        }
        // The buffered frames are either unconsumed or invalid for this traffic kind. In both cases
        // the remaining data stays in the socket.
        assert!(reader.pending_bytes() <= 64 << 10, "{}", reader.pending_bytes());
    }

    let mut socket = MockSocket::new(stream, []);
    let mut reader = FrameReader::after_handshake(TrafficKind::Requests);
    let mut decoded = Vec::new();
    while reader.fill(&mut socket, 1 << 20).unwrap().end == FillStopReason::Budget {
        decoded.extend(drain_frames(&mut reader));
    }
    decoded.extend(drain_frames(&mut reader));
    assert_eq!(decoded, vec![DecodedFrame::Request(request); 1_000]);
}

#[test]
fn read_size_grows_on_a_busy_connection() {
    let (frame_bytes, request) = write_request(300);
    let mut reader = FrameReader::after_handshake(TrafficKind::Requests);
    let mut min_read_size = usize::MAX;
    for iteration in 0..100 {
        let mut socket = MockSocket::new(frame_bytes.repeat(90).into(), []);
        let mut decoded = Vec::new();
        let mut fill_count = 0;
        while decoded.len() < 90 {
            fill_count += 1;
            reader.fill(&mut socket, 1 << 20).unwrap();
            decoded.extend(drain_frames(&mut reader));
        }
        assert_eq!(decoded, vec![DecodedFrame::Request(request.clone()); 90]);
        // The first iterations let the read size grow.
        if iteration > 10 {
            assert!(fill_count <= 2, "{fill_count} reads for data that was available all at once");
            min_read_size = min_read_size.min(socket.max_buf_len);
        }
    }
    assert!(min_read_size >= 32 << 10, "{min_read_size}");
}

/// Returns a write request with a command of `command_len` bytes, both encoded and decoded.
fn write_request(command_len: usize) -> (Bytes, Request) {
    let body = RequestBody::Write(vec![7; command_len].into());
    let request = Request { id: 1, timeout_ms: 0, body };
    (encode_to_bytes(|out| request.encode(out)), request)
}

fn write_frame(command_bytes: usize) -> BytesMut {
    let (mut frame, body) = (BytesMut::new(), RequestBody::Write(vec![7; command_bytes].into()));
    Request { id: 1, timeout_ms: 0, body }.encode(&mut frame);
    frame
}

#[test]
fn large_request_is_read_only_into_its_allocation() {
    let frame = write_frame(1 << 20);
    let stream = [&frame[..], &frame[..]].concat();
    let mut source = &stream[..];
    let mut reader = FrameReader::after_handshake(TrafficKind::Requests).with_explicit_allocation();
    for _ in 0..2 {
        assert!(reader.fill(&mut source, usize::MAX).unwrap().bytes <= 8 << 10);
        assert_eq!(reader.unallocated_frame_len(), Some(frame.len()));
        reader.allocate_frame();
        reader.fill(&mut source, usize::MAX).unwrap();
        assert!(reader.next_frame().unwrap().is_some());
        assert_eq!((reader.pending_bytes(), reader.unallocated_frame_len()), (0, None));
    }
}

#[test]
fn shrinking_keeps_partial_frame_and_returns_to_small_reads() {
    let frame = write_frame(40 << 10);
    let (head, tail) = frame.split_at(frame.len() - 100);
    let mut reader = FrameReader::after_handshake(TrafficKind::Requests);
    reader.fill(&mut &head[..], usize::MAX).unwrap();
    assert!(reader.has_grown());
    reader.shrink();
    assert!(!reader.has_grown());
    let mut socket = MockSocket::new(Bytes::copy_from_slice(tail), [100]);
    reader.fill(&mut socket, usize::MAX).unwrap();
    assert!(socket.max_buf_len <= 4 << 10, "{}", socket.max_buf_len);
    assert!(reader.next_frame().unwrap().is_some());
}
