//! Fuzzes one direction of a wire-protocol connection: the handshake, the frames, and the requests
//! and replies in them.

use std::io::{self, Read};

use bytes::{Bytes, BytesMut};
use raft_kv_server::describe;
use raft_model::{AppendEntries, DecodeError, MessageBody};
use raft_state::kv::{
    Command, Event, InspectedPage, Inspection, KeyRange, KeyState, Lookup, Query, Response,
    check_command,
};
use raft_state::machine::command::Envelope;
use raft_wire::{
    CaptureReader, ConnectionKind, DecodedFrame, FRAME_HEADER_BYTES, FillStopReason, Frame,
    FrameKind, FrameReader, Hello, HelloReply, ReplyBody, Request, RequestBody, SummaryValue,
    TrafficKind, WireError, encode_bootstrap, encode_checkpoint_report, encode_goodbye,
    encode_leader_hint, encode_message,
};

use super::{assert_printable, checksums};

/// Input flag: fix the checksums.
const FIX_CHECKSUMS: u8 = 1;
/// Input flag: extend the first frame to the end of the stream.
const STRETCH_FIRST_FRAME: u8 = 2;

/// Reads a stream as a node or a client does.
///
/// Input layout: the reader mode (1 byte), the flags and the chunk size (1 byte), and the stream.
pub fn wire(input: &[u8]) {
    let [mode, flags, stream @ ..] = input else { return };
    let mut stream = stream.to_vec();
    let mode = ReaderMode::from_byte(*mode);
    if flags & FIX_CHECKSUMS != 0 {
        let should_stretch = flags & STRETCH_FIRST_FRAME != 0;
        let frames = if mode.has_handshake() {
            checksums::fix_handshake(&mut stream)
        } else {
            &mut stream[..]
        };
        if should_stretch && frames.len() >= FRAME_HEADER_BYTES {
            let length = frames.len() as u32;
            frames[..4].copy_from_slice(&length.to_le_bytes());
        }
        checksums::fix_frames(frames);
    }
    let parsed = ParsedStream::parse(
        mode,
        &mut ChunkedReader { stream: &stream, max_chunk_len: usize::MAX, read_count: 0 },
    );
    let max_chunk_len = 1 + usize::from(flags >> 2);
    let chunked = ParsedStream::parse(
        mode,
        &mut ChunkedReader { stream: &stream, max_chunk_len, read_count: 0 },
    );
    assert_eq!(parsed, chunked, "the result depends on chunk boundaries");
    parsed.check(mode, &stream);
    let frames = &stream[parsed.handshake.as_ref().map_or(0, |_| checksums::u32_at(&stream, 8))..];
    assert_eq!(
        read_requests(frames, max_chunk_len * 16, true),
        read_requests(frames, usize::MAX, false),
        "the fast path reads other requests"
    );
    let chunked_capture = parse_capture(io::BufReader::with_capacity(max_chunk_len, &stream[..]));
    assert_eq!(
        parse_capture(&stream[..]),
        chunked_capture,
        "the parsed capture depends on chunk boundaries"
    );
}

/// Reads a client's frames up to the first error, with or without the parser for runs of writes.
fn read_requests(
    mut stream: &[u8],
    read_bytes: usize,
    uses_runs: bool,
) -> (Vec<DecodedFrame>, Option<WireError>) {
    let mut reader = FrameReader::after_handshake(TrafficKind::Requests);
    let mut frames = Vec::new();
    loop {
        reader.consume_writes(|write| {
            let body = RequestBody::Write(Bytes::copy_from_slice(write.command));
            let request = Request { id: write.id, timeout_ms: write.timeout_ms, body };
            frames.extend(uses_runs.then_some(DecodedFrame::Request(request)));
            uses_runs
        });
        match reader.next_frame().and_then(|frame| frame.map(|frame| frame.decode()).transpose()) {
            Ok(Some(frame)) => frames.push(frame),
            Ok(None) if stream.is_empty() => return (frames, None),
            Ok(None) => _ = reader.fill(&mut stream, read_bytes).expect("a slice can be read"),
            Err(error) => return (frames, Some(error)),
        }
    }
}

/// Reads a stream as `raft-ctl log wire` does. Returns the offsets of its messages, and the error
/// that stopped parsing, if any.
fn parse_capture(stream: impl io::BufRead) -> (Vec<u64>, Option<String>) {
    let mut capture =
        CaptureReader::open(stream, describe).expect("reading from memory can't fail");
    let mut offsets = Vec::new();
    loop {
        let (offset, summary) = match capture.next_message() {
            Ok(Some(message)) => message,
            Ok(None) => return (offsets, None),
            Err(error) => return (offsets, Some(error.to_string())),
        };
        offsets.push(offset);
        for (name, field) in summary.fields {
            let has_control_chars =
                matches!(&field, SummaryValue::Text(text) if text.contains(char::is_control));
            assert!(!has_control_chars, "{name} is {field:?}");
        }
    }
}

/// Which end of the connection reads the stream, and whether the handshake is already complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ReaderMode {
    Inbound,
    Outbound(ConnectionKind),
    Established(TrafficKind),
}

impl ReaderMode {
    fn from_byte(byte: u8) -> ReaderMode {
        match byte % 6 {
            0 => ReaderMode::Inbound,
            1 => ReaderMode::Outbound(ConnectionKind::Peer),
            2 => ReaderMode::Outbound(ConnectionKind::Client),
            3 => ReaderMode::Established(TrafficKind::Peers),
            4 => ReaderMode::Established(TrafficKind::Requests),
            _ => ReaderMode::Established(TrafficKind::Replies),
        }
    }

    fn has_handshake(self) -> bool {
        !matches!(self, ReaderMode::Established(_))
    }

    fn reader(self) -> FrameReader {
        match self {
            ReaderMode::Inbound => FrameReader::inbound(),
            ReaderMode::Outbound(kind) => FrameReader::outbound(kind),
            ReaderMode::Established(traffic) => FrameReader::after_handshake(traffic),
        }
    }
}

/// Yields a stream in chunks of 1 to `max_chunk_len` bytes, and returns `WouldBlock` between them.
struct ChunkedReader<'a> {
    stream: &'a [u8],
    /// `usize::MAX` disables both chunking and blocking.
    max_chunk_len: usize,
    read_count: usize,
}

impl Read for ChunkedReader<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.read_count += 1;
        if self.max_chunk_len != usize::MAX
            && self.read_count.is_multiple_of(2)
            && !self.stream.is_empty()
        {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let chunk_len = 1 + (self.read_count * 31) % self.max_chunk_len;
        let count = if self.max_chunk_len == usize::MAX { self.stream.len() } else { chunk_len };
        let count = count.min(buf.len()).min(self.stream.len());
        let (chunk, rest) = self.stream.split_at(count);
        buf[..count].copy_from_slice(chunk);
        self.stream = rest;
        Ok(count)
    }
}

#[derive(PartialEq, Debug)]
enum HandshakeMessage {
    Hello(Hello),
    Reply(HelloReply),
}

/// Everything that was read from a stream.
#[derive(PartialEq, Debug)]
struct ParsedStream {
    handshake: Option<HandshakeMessage>,
    traffic: TrafficKind,
    frames: Vec<Frame>,
    /// The error that stopped parsing, if any.
    result: Result<(), WireError>,
}

impl ParsedStream {
    fn parse(mode: ReaderMode, source: &mut ChunkedReader<'_>) -> ParsedStream {
        let mut reader = mode.reader();
        let (handshake, frames) = (None, Vec::new());
        let mut parsed =
            ParsedStream { handshake, traffic: reader.traffic(), frames, result: Ok(()) };
        loop {
            let fill_result = reader.fill(source, 1 << 20).expect("reading from memory can't fail");
            let result = parsed.parse_buffered(mode, &mut reader);
            parsed.traffic = reader.traffic();
            if let Err(error) = result {
                parsed.result = Err(error);
                return parsed;
            }
            if fill_result.end == FillStopReason::Closed {
                parsed.result = reader.check_eof();
                return parsed;
            }
        }
    }

    fn parse_buffered(
        &mut self,
        mode: ReaderMode,
        reader: &mut FrameReader,
    ) -> Result<(), WireError> {
        if self.handshake.is_none() && mode.has_handshake() {
            self.handshake = match mode {
                ReaderMode::Inbound => reader.read_hello()?.map(HandshakeMessage::Hello),
                _ => reader.read_hello_reply()?.map(HandshakeMessage::Reply),
            };
            if self.handshake.is_none() {
                return Ok(());
            }
        }
        while let Some(frame) = reader.next_frame()? {
            self.frames.push(frame);
        }
        Ok(())
    }

    fn check(&self, mode: ReaderMode, stream: &[u8]) {
        let mut offset = 0;
        if let Some(handshake) = &self.handshake {
            offset = checksums::u32_at(stream, 8);
            check_handshake(mode, handshake, &stream[..offset]);
        }
        for frame in &self.frames {
            assert_eq!(frame.offset(), offset as u64);
            let end = offset + FRAME_HEADER_BYTES + frame.body().len();
            check_frame(frame, self.traffic, &stream[offset..end]);
            offset = end;
        }
        match &self.result {
            Ok(()) => assert_eq!(offset, stream.len(), "some bytes were skipped"),
            Err(error) => assert_printable(&error.to_string()),
        }
    }
}

/// Checks that a handshake message round-trips. Re-encoding may drop tagged fields of a newer
/// version.
fn check_handshake(mode: ReaderMode, handshake: &HandshakeMessage, bytes: &[u8]) {
    let mut reencoded = BytesMut::new();
    match handshake {
        HandshakeMessage::Hello(hello) => hello.encode(&mut reencoded),
        HandshakeMessage::Reply(reply) => reply.encode(&mut reencoded),
    }
    let reparsed = ParsedStream::parse(
        mode,
        &mut ChunkedReader { stream: &reencoded, max_chunk_len: usize::MAX, read_count: 0 },
    );
    assert_eq!(reparsed.handshake.as_ref(), Some(handshake));
    assert_eq!(reparsed.result, Ok(()));
    assert!(reencoded.len() <= bytes.len(), "{handshake:?} has grown");
}

fn check_frame(frame: &Frame, traffic: TrafficKind, bytes: &[u8]) {
    let kind = frame.kind();
    let (min_len, max_len) = kind.bounds();
    assert!((min_len..=max_len).contains(&bytes.len()), "a {kind} of {} bytes", bytes.len());
    assert!(traffic.allows(kind));
    assert_eq!(frame.body(), bytes[FRAME_HEADER_BYTES..]);
    match frame.decode() {
        Ok(decoded) => {
            check_printable(&decoded);
            check_payload(&decoded);
            let reencoded = frame.peer_state().map_or_else(
                || encode(&decoded),
                |state| {
                    let mut out = BytesMut::new();
                    state.encode_frame(&mut out);
                    out.freeze()
                },
            );
            if kind == FrameKind::Reply && reencoded.len() < bytes.len() {
                // The status may have tagged fields of a newer version.
                assert!(matches!(&decoded, DecodedFrame::Reply(reply) if is_status(&reply.body)));
            } else {
                assert_eq!(reencoded, bytes, "{decoded:?} has two encodings");
            }
        }
        Err(error) => {
            let location = match &error {
                WireError::Body { offset, kind, .. } => (*offset, *kind),
                WireError::Entries { offset, kind, .. } => (*offset, *kind),
                other => panic!("unexpected error for an accepted frame: {other}"),
            };
            assert_eq!(location, (frame.offset(), kind));
            assert_printable(&error.to_string());
        }
    }
}

fn is_status(body: &ReplyBody) -> bool {
    matches!(body, ReplyBody::Status(_))
}

fn encode(frame: &DecodedFrame) -> Bytes {
    let mut out = BytesMut::new();
    match frame {
        DecodedFrame::Message { term, body } => {
            encode_message(*term, body, &mut out);
            if let MessageBody::Append(AppendEntries { batch: Some(batch), .. }) = body {
                out.extend_from_slice(&batch.bytes());
            }
        }
        DecodedFrame::PointReport { index, hash } => {
            encode_checkpoint_report(*index, *hash, &mut out)
        }
        DecodedFrame::Follows { leader, address } => encode_leader_hint(*leader, address, &mut out),
        DecodedFrame::Founding(bootstrap) => encode_bootstrap(bootstrap, &mut out),
        DecodedFrame::FoundingReply(reply) => reply.encode(&mut out),
        DecodedFrame::Request(request) => request.encode(&mut out),
        DecodedFrame::Reply(reply) => reply.encode(&mut out),
        DecodedFrame::Goodbye(text) => encode_goodbye(text, &mut out),
    }
    out.freeze()
}

/// Checks that strings from a peer are printable, since they end up in logs and on terminals.
fn check_printable(frame: &DecodedFrame) {
    // Printing with `{:?}` would escape them.
    let mut texts: Vec<&str> = Vec::new();
    match frame {
        DecodedFrame::Goodbye(text) => texts.push(text),
        DecodedFrame::Follows { address, .. } => texts.push(address),
        DecodedFrame::Reply(reply) => match &reply.body {
            ReplyBody::Refused { text, leader, .. } => {
                texts.push(text);
                texts.extend(leader.as_ref().map(|leader| leader.address.as_str()));
            }
            ReplyBody::Unknown { text } => texts.push(text),
            ReplyBody::Status(status) => {
                texts.extend([&*status.label, &status.address, &status.version]);
                let members = status.configuration.members().iter();
                texts.extend(members.map(|member| &*member.address));
            }
            _ => {}
        },
        DecodedFrame::Request(request) => {
            if let RequestBody::ChangeMembers { members: configuration, .. } = &request.body {
                texts.extend(configuration.members().iter().map(|member| &*member.address));
            }
        }
        DecodedFrame::Founding(entry) => {
            let bootstrap = entry.bootstrap();
            texts.push(&bootstrap.name);
            texts.extend(bootstrap.configuration.members().iter().map(|member| &*member.address));
        }
        _ => {}
    }
    for text in texts.into_iter().filter(|text| !text.is_empty()) {
        assert_printable(text);
    }
}

/// Checks that the payloads of requests and replies also have exactly one encoding.
fn check_payload(frame: &DecodedFrame) {
    let mut reencoded = Vec::new();
    match frame {
        DecodedFrame::Request(request) => match &request.body {
            RequestBody::Write(command) => {
                let decoded = Command::decode(command);
                let validation = check_command(command, u64::MAX);
                assert_eq!(
                    validation.is_ok(),
                    decoded.is_ok(),
                    "request validation and the state machine disagree"
                );
                if let Ok(decoded) = decoded {
                    match Envelope::decode(command) {
                        // A `Command` has no nonce.
                        Ok(Envelope::Open { id, timeout, nonce: nonce @ Some(_) }) => {
                            id.encode_open(timeout, nonce, &mut reencoded)
                        }
                        _ => decoded.encode(&mut reencoded),
                    }
                    assert_eq!(reencoded, command[..]);
                }
            }
            RequestBody::Read { query, .. } | RequestBody::Scan { query, .. } => {
                if let Ok(decoded) = Query::decode(query) {
                    decoded.encode(&mut reencoded);
                } else if let Ok(decoded) = Lookup::decode(query) {
                    decoded.encode(&mut reencoded);
                } else if let Ok(decoded) = Inspection::decode(query) {
                    decoded.encode(&mut reencoded);
                } else {
                    return;
                }
                assert_eq!(reencoded, query[..]);
            }
            RequestBody::Watch { keys, .. } => {
                if let Ok(decoded) = KeyRange::decode(keys) {
                    decoded.encode(&mut reencoded);
                    assert_eq!(reencoded, keys[..]);
                }
            }
            _ => {}
        },
        DecodedFrame::Reply(reply) => match &reply.body {
            ReplyBody::Done { answer: response, .. }
            | ReplyBody::Answer { answer: response, .. }
            | ReplyBody::Part { answer: response, .. } => match Response::decode(response) {
                Ok(decoded) => {
                    decoded.encode(&mut reencoded);
                    assert_eq!(reencoded, response[..]);
                }
                Err(error) => {
                    check_error_offset(&error, response.len());
                    if let Ok(states) = KeyState::decode_all(response) {
                        KeyState::encode_all(&states, &mut reencoded);
                        assert_eq!(reencoded, response[..]);
                    } else if let Ok(page) = InspectedPage::decode(response) {
                        page.encode(&mut reencoded);
                        assert_eq!(reencoded, response[..]);
                    }
                }
            },
            ReplyBody::Events { events, .. } => match Event::decode_all(events) {
                Ok(decoded) => {
                    decoded.iter().for_each(|event| event.encode(&mut reencoded));
                    assert_eq!(reencoded, events[..]);
                }
                Err(error) => check_error_offset(&error, events.len()),
            },
            _ => {}
        },
        _ => {}
    }
}

/// Checks that the offset of an error is within the input.
fn check_error_offset(error: &DecodeError, length: usize) {
    let (DecodeError::Short { offset, .. }
    | DecodeError::TooLarge { offset, .. }
    | DecodeError::Invalid { offset, .. }
    | DecodeError::Trailing { offset, .. }) = error;
    assert!(*offset <= length, "{error} in {length} bytes");
}
