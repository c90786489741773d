//! One side of a connection: the handshake, the frames, and the requests and replies in them.

use std::io::{self, Read};

use bytes::{Bytes, BytesMut};
use raft_kv_server::describe;
use raft_model::{Append, Body, Malformed};
use raft_state::kv::{
    Answer, Command, Event, InspectedPage, Inspection, KeyRange, KeyState, Lookup, Query,
    check_command,
};
use raft_wire::{
    Capture, FRAME_HEADER_BYTES, Field, FillEnd, Frame, FrameReader, Hello, HelloAnswer, Incoming,
    Kind, Purpose, ReplyBody, RequestBody, Traffic, WireError, encode_bootstrap,
    encode_checkpoint_report, encode_follows, encode_goodbye, encode_message,
};

use super::{assert_printable, mend};

/// The checksums are corrected.
const MENDED: u8 = 1;
/// The first frame gets the length of the stream.
const STRETCHED: u8 = 2;

/// Reads a stream as a node or a client does.
///
/// The input: which side is read (1 byte), how the stream is changed and cut (1 byte), and the
/// stream.
pub fn wire(input: &[u8]) {
    let [side, how, stream @ ..] = input else { return };
    let mut stream = stream.to_vec();
    let side = Side::of(*side);
    if how & MENDED != 0 {
        let stretched = how & STRETCHED != 0;
        let frames = if side.greets() { mend::greeting(&mut stream) } else { &mut stream[..] };
        if stretched && frames.len() >= FRAME_HEADER_BYTES {
            let length = frames.len() as u32;
            frames[..4].copy_from_slice(&length.to_le_bytes());
        }
        mend::frames(frames);
    }
    let said = Said::by(side, &mut Socket { stream: &stream, most: usize::MAX, turn: 0 });
    let most = 1 + usize::from(how >> 2);
    let in_pieces = Said::by(side, &mut Socket { stream: &stream, most, turn: 0 });
    assert_eq!(said, in_pieces, "it depends on how the stream is cut");
    said.check(side, &stream);
    let in_pieces = captured(io::BufReader::with_capacity(most, &stream[..]));
    assert_eq!(captured(&stream[..]), in_pieces, "a capture depends on how it is cut");
}

/// Reads a stream as `raft-ctl log wire` does. Returns the offsets of its messages, and the error that ends it.
fn captured(stream: impl io::BufRead) -> (Vec<u64>, Option<String>) {
    let mut capture = Capture::open(stream, describe).expect("the source gives no error");
    let mut offsets = Vec::new();
    loop {
        let (offset, summary) = match capture.next_message() {
            Ok(Some(message)) => message,
            Ok(None) => return (offsets, None),
            Err(error) => return (offsets, Some(error.to_string())),
        };
        offsets.push(offset);
        for (name, field) in summary.fields {
            let is_harmful = matches!(&field, Field::Text(text) if text.contains(char::is_control));
            assert!(!is_harmful, "{name} is {field:?}");
        }
    }
}

/// The side of the connection that is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Side {
    Accepting,
    Calling(Purpose),
    Greeted(Traffic),
}

impl Side {
    fn of(number: u8) -> Side {
        match number % 6 {
            0 => Side::Accepting,
            1 => Side::Calling(Purpose::Peer),
            2 => Side::Calling(Purpose::Client),
            3 => Side::Greeted(Traffic::Peers),
            4 => Side::Greeted(Traffic::Requests),
            _ => Side::Greeted(Traffic::Replies),
        }
    }

    fn greets(self) -> bool {
        !matches!(self, Side::Greeted(_))
    }

    fn reader(self) -> FrameReader {
        match self {
            Side::Accepting => FrameReader::accepting(),
            Side::Calling(purpose) => FrameReader::calling(purpose),
            Side::Greeted(traffic) => FrameReader::behind_greeting(traffic),
        }
    }
}

/// Returns a stream in pieces of one to `most` bytes. Between them it would block.
struct Socket<'a> {
    stream: &'a [u8],
    most: usize,
    turn: usize,
}

impl Read for Socket<'_> {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        self.turn += 1;
        if self.most != usize::MAX && self.turn.is_multiple_of(2) && !self.stream.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let piece = 1 + (self.turn * 31) % self.most;
        let count = if self.most == usize::MAX { self.stream.len() } else { piece };
        let count = count.min(room.len()).min(self.stream.len());
        let (given, rest) = self.stream.split_at(count);
        room[..count].copy_from_slice(given);
        self.stream = rest;
        Ok(count)
    }
}

#[derive(PartialEq, Debug)]
enum Greeting {
    Hello(Hello),
    Answer(HelloAnswer),
}

/// Everything that was read from a stream.
#[derive(PartialEq, Debug)]
struct Said {
    greeting: Option<Greeting>,
    traffic: Traffic,
    frames: Vec<Frame>,
    /// The error that ended it, if there was one.
    end: Result<(), WireError>,
}

impl Said {
    fn by(side: Side, socket: &mut Socket<'_>) -> Said {
        let mut reader = side.reader();
        let (greeting, frames) = (None, Vec::new());
        let mut said = Said { greeting, traffic: reader.traffic(), frames, end: Ok(()) };
        loop {
            let filled = reader.fill(socket, 1 << 20).expect("the source gives no error");
            let taken = said.take(side, &mut reader);
            said.traffic = reader.traffic();
            if let Err(error) = taken {
                said.end = Err(error);
                return said;
            }
            if filled.end == FillEnd::Closed {
                said.end = reader.at_end();
                return said;
            }
        }
    }

    fn take(&mut self, side: Side, reader: &mut FrameReader) -> Result<(), WireError> {
        if self.greeting.is_none() && side.greets() {
            self.greeting = match side {
                Side::Accepting => reader.hello()?.map(Greeting::Hello),
                _ => reader.answer()?.map(Greeting::Answer),
            };
            if self.greeting.is_none() {
                return Ok(());
            }
        }
        while let Some(frame) = reader.frame()? {
            self.frames.push(frame);
        }
        Ok(())
    }

    fn check(&self, side: Side, stream: &[u8]) {
        let mut offset = 0;
        if let Some(greeting) = &self.greeting {
            offset = mend::u32_at(stream, 8);
            check_greeting(side, greeting, &stream[..offset]);
        }
        for frame in &self.frames {
            assert_eq!(frame.offset(), offset as u64);
            let end = offset + FRAME_HEADER_BYTES + frame.body().len();
            check_frame(frame, self.traffic, &stream[offset..end]);
            offset = end;
        }
        match &self.end {
            Ok(()) => assert_eq!(offset, stream.len(), "bytes were passed over"),
            Err(error) => assert_printable(&error.to_string()),
        }
    }
}

/// An encoded value must equal the bytes it was read from, except for tagged fields of a newer
/// version.
fn check_greeting(side: Side, greeting: &Greeting, bytes: &[u8]) {
    let mut again = BytesMut::new();
    match greeting {
        Greeting::Hello(hello) => hello.encode(&mut again),
        Greeting::Answer(answer) => answer.encode(&mut again),
    }
    let read_again = Said::by(side, &mut Socket { stream: &again, most: usize::MAX, turn: 0 });
    assert_eq!(read_again.greeting.as_ref(), Some(greeting));
    assert_eq!(read_again.end, Ok(()));
    assert!(again.len() <= bytes.len(), "{greeting:?} has grown");
}

fn check_frame(frame: &Frame, traffic: Traffic, bytes: &[u8]) {
    let kind = frame.kind();
    let (least, most) = kind.bounds();
    assert!((least..=most).contains(&bytes.len()), "a {kind} of {} bytes", bytes.len());
    assert!(traffic.allows(kind));
    assert_eq!(frame.body(), bytes[FRAME_HEADER_BYTES..]);
    match frame.decode() {
        Ok(incoming) => {
            check_texts(&incoming);
            check_payload(&incoming);
            let again = frame.peer_state().map_or_else(
                || encode(&incoming),
                |state| {
                    let mut out = BytesMut::new();
                    state.encode_frame(&mut out);
                    out.freeze()
                },
            );
            if kind == Kind::Reply && again.len() < bytes.len() {
                // The status may have tagged fields of a newer version.
                assert!(matches!(&incoming, Incoming::Reply(reply) if is_status(&reply.body)));
            } else {
                assert_eq!(again, bytes, "{incoming:?} has two encodings");
            }
        }
        Err(error) => {
            let named = match &error {
                WireError::Body { offset, kind, .. } => (*offset, *kind),
                WireError::Entries { offset, kind, .. } => (*offset, *kind),
                other => panic!("{other} of a frame that was taken"),
            };
            assert_eq!(named, (frame.offset(), kind));
            assert_printable(&error.to_string());
        }
    }
}

fn is_status(body: &ReplyBody) -> bool {
    matches!(body, ReplyBody::Status(_))
}

fn encode(incoming: &Incoming) -> Bytes {
    let mut out = BytesMut::new();
    match incoming {
        Incoming::Message { term, body } => {
            encode_message(*term, body, &mut out);
            if let Body::Append(Append { batch: Some(batch), .. }) = body {
                out.extend_from_slice(&batch.bytes());
            }
        }
        Incoming::PointReport { index, hash } => encode_checkpoint_report(*index, *hash, &mut out),
        Incoming::Follows { leader, address } => encode_follows(*leader, address, &mut out),
        Incoming::Founding(bootstrap) => encode_bootstrap(bootstrap, &mut out),
        Incoming::FoundingReply(reply) => reply.encode(&mut out),
        Incoming::Request(request) => request.encode(&mut out),
        Incoming::Reply(reply) => reply.encode(&mut out),
        Incoming::Goodbye(text) => encode_goodbye(text, &mut out),
    }
    out.freeze()
}

/// Texts from other programs are written to the log and to terminals.
fn check_texts(incoming: &Incoming) {
    // Printing with `{:?}` would escape them.
    let mut texts: Vec<&str> = Vec::new();
    match incoming {
        Incoming::Goodbye(text) => texts.push(text),
        Incoming::Follows { address, .. } => texts.push(address),
        Incoming::Reply(reply) => match &reply.body {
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
        Incoming::Request(request) => {
            if let RequestBody::ChangeMembers { members: configuration, .. } = &request.body {
                texts.extend(configuration.members().iter().map(|member| &*member.address));
            }
        }
        Incoming::Founding(entry) => {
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

/// The content of requests and replies has only one encoding, too.
fn check_payload(incoming: &Incoming) {
    let mut again = Vec::new();
    match incoming {
        Incoming::Request(request) => match &request.body {
            RequestBody::Write(command) => {
                let decoded = Command::decode(command);
                let passes = check_command(command, u64::MAX);
                assert_eq!(
                    passes.is_ok(),
                    decoded.is_ok(),
                    "the check on arrival and the state machine differ"
                );
                if let Ok(decoded) = decoded {
                    decoded.encode(&mut again);
                    assert_eq!(again, command[..]);
                }
            }
            RequestBody::Read { query, .. } | RequestBody::Scan { query, .. } => {
                if let Ok(decoded) = Query::decode(query) {
                    decoded.encode(&mut again);
                } else if let Ok(decoded) = Lookup::decode(query) {
                    decoded.encode(&mut again);
                } else if let Ok(decoded) = Inspection::decode(query) {
                    decoded.encode(&mut again);
                } else {
                    return;
                }
                assert_eq!(again, query[..]);
            }
            RequestBody::Watch { keys, .. } => {
                if let Ok(decoded) = KeyRange::decode(keys) {
                    decoded.encode(&mut again);
                    assert_eq!(again, keys[..]);
                }
            }
            _ => {}
        },
        Incoming::Reply(reply) => match &reply.body {
            ReplyBody::Done { answer, .. }
            | ReplyBody::Answer { answer, .. }
            | ReplyBody::Part { answer, .. } => match Answer::decode(answer) {
                Ok(decoded) => {
                    decoded.encode(&mut again);
                    assert_eq!(again, answer[..]);
                }
                Err(error) => {
                    check_place(&error, answer.len());
                    if let Ok(states) = KeyState::decode_all(answer) {
                        KeyState::encode_all(&states, &mut again);
                        assert_eq!(again, answer[..]);
                    } else if let Ok(page) = InspectedPage::decode(answer) {
                        page.encode(&mut again);
                        assert_eq!(again, answer[..]);
                    }
                }
            },
            ReplyBody::Events { events, .. } => match Event::decode_all(events) {
                Ok(decoded) => {
                    decoded.iter().for_each(|event| event.encode(&mut again));
                    assert_eq!(again, events[..]);
                }
                Err(error) => check_place(&error, events.len()),
            },
            _ => {}
        },
        _ => {}
    }
}

/// An error must name an offset within the bytes.
fn check_place(error: &Malformed, length: usize) {
    let (Malformed::Short { offset, .. }
    | Malformed::TooLarge { offset, .. }
    | Malformed::Invalid { offset, .. }
    | Malformed::Trailing { offset, .. }) = error;
    assert!(*offset <= length, "{error} in {length} bytes");
}
