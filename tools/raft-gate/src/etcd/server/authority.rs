//! Admits Go clients whose `:authority` is malformed, as etcd does. Version 3.4 sends `http://HOST:PORT`
//! for `endpoint status`, and 3.5.0 sends `#initially=[...]` for every call. The HTTP/2 library refuses
//! both, and has no setting for that. So the header is renamed to `host` before the library reads it.
//!
//! That changes one byte of HPACK. The new name is shorter, so the gate's table of headers still has
//! every entry that the client's has.

/// HPACK (RFC 7541) begins a header with one of these bits. The others are an index into its table.
/// `INDEXED`: the table has name and value. `LITERAL`: it has the name, and the value follows and enters it.
const INDEXED: u8 = 0x80;
const LITERAL: u8 = 0x40;

/// The first byte of some headers, with their indexes in HPACK's static table.
const AUTHORITY: u8 = LITERAL | 1;
const METHOD_POST: u8 = INDEXED | 3;
const PATH: u8 = LITERAL | 4;
const OTHER_PATH: u8 = LITERAL | 5;
const SCHEME_HTTP: u8 = INDEXED | 6;
const SCHEME_HTTPS: u8 = INDEXED | 7;
const HOST: u8 = LITERAL | 38;

/// The bits of a byte that have an index or a value's length. If all are set, the number goes on in the
/// next byte. Of a length, the highest bit says whether the value is in Huffman code.
const NUMBER_BITS: u8 = 0x7f;

/// How a malformed value begins: `htt` or `#`, as text and in Huffman code.
const MALFORMED: [&[u8]; 4] = [b"htt", b"#", &[0x9d, 0x29], &[0xff]];

/// What a client of HTTP/2 sends before its first frame: `PRI * HTTP/2.0...`.
const PREFACE_BYTES: usize = 24;

/// A frame begins with its length (3 bytes), its type (1), its flags (1) and its stream (4).
const FRAME_HEADER_BYTES: usize = 9;
const LENGTH_BYTES: usize = 3;

/// Types of frames, and their flags.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// Enough for a frame's header, the longest path of a call, and the beginning of the authority.
const HEAD_BYTES: usize = 96;

/// Follows the frames that a client sends.
#[derive(Default)]
pub(super) struct Frames {
    /// The beginning of the current frame.
    head: Vec<u8>,
    /// How much of that frame has arrived.
    read_bytes: usize,
    /// How many DATA frames have arrived that don't end their stream. The socket resets it.
    pub(super) streamed: usize,
}

impl Frames {
    /// Takes the next bytes of the connection, and renames each malformed authority in them.
    pub(super) fn mend(&mut self, mut input: &mut [u8]) {
        while !input.is_empty() {
            let missing = self.frame_bytes() - self.read_bytes;
            let (part, rest) = input.split_at_mut(missing.min(input.len()));
            let kept_bytes = part.len().min(HEAD_BYTES - self.head.len());
            self.head.extend_from_slice(&part[..kept_bytes]);
            // The name can be changed only while it is in this part.
            if let Some(in_frame) = malformed_authority(&self.head)
                && let Some(in_part) = in_frame.checked_sub(self.read_bytes)
                && let Some(name) = part.get_mut(in_part)
            {
                *name = HOST;
            }
            self.read_bytes += part.len();
            if self.read_bytes == self.frame_bytes() {
                self.streamed += usize::from(is_streamed_data(&self.head));
                self.head.clear();
                self.read_bytes = 0;
            }
            input = rest;
        }
    }

    /// The length of the current frame, or of its length field while that is incomplete.
    fn frame_bytes(&self) -> usize {
        match self.head[..] {
            [b'P', b'R', b'I', ..] => PREFACE_BYTES,
            [0, high, low, ..] => FRAME_HEADER_BYTES + usize::from(u16::from_be_bytes([high, low])),
            // No frame may be so long: this is HTTP/1.
            [_, _, _, ..] => usize::MAX,
            _ => LENGTH_BYTES,
        }
    }
}

fn is_streamed_data(head: &[u8]) -> bool {
    matches!(head, [0, _, _, DATA, flags, ..] if flags & END_STREAM == 0)
}

/// Where the authority is, if this begins a request as Go sends it: a HEADERS frame without padding or
/// priority, with `POST`, the scheme and the path. A value that hasn't arrived yet may be malformed, and
/// renaming a good one does no harm, since no pseudo-header follows.
fn malformed_authority(head: &[u8]) -> Option<usize> {
    let ([0, _, _, HEADERS, flags, ..], headers) =
        head.split_first_chunk::<FRAME_HEADER_BYTES>()?
    else {
        return None;
    };
    // The flags for padding and priority are higher ones.
    if *flags > END_STREAM | END_HEADERS {
        return None;
    }
    let [METHOD_POST, SCHEME_HTTP | SCHEME_HTTPS, from_path @ ..] = headers else { return None };
    let from_authority = match from_path {
        [PATH | OTHER_PATH, length, rest @ ..] => rest.get(usize::from(length & NUMBER_BITS)..)?,
        // The path is in the table, since an earlier call has had it.
        [INDEXED..=u8::MAX, ..] => skip_number(from_path),
        _ => return None,
    };
    let [AUTHORITY, from_length @ ..] = from_authority else { return None };
    let value = skip_number(from_length);
    let may_begin_with = |start: &&[u8]| value.starts_with(start) || start.starts_with(value);
    MALFORMED.iter().any(may_begin_with).then(|| head.len() - from_authority.len())
}

/// The bytes after an index or a length of one or two bytes.
fn skip_number(bytes: &[u8]) -> &[u8] {
    match bytes {
        [first, _, rest @ ..] if first & NUMBER_BITS == NUMBER_BITS => rest,
        [_, rest @ ..] => rest,
        [] => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        let [high, low] = (payload.len() as u16).to_be_bytes();
        [&[0, high, low, kind, 4, 0, 0, 0, 1], payload].concat()
    }

    fn fields(path: &[u8], name: u8, value: &[u8]) -> Vec<u8> {
        [&[0x83, 0x86], path, &[name, value.len() as u8], value].concat()
    }

    fn mended(mut input: Vec<u8>, chunk_bytes: usize) -> Vec<u8> {
        let mut frames = Frames::default();
        input.chunks_mut(chunk_bytes).for_each(|chunk| frames.mend(chunk));
        input
    }

    #[test]
    fn a_malformed_authority_is_renamed_however_the_input_is_split() {
        let connection = |name| {
            let data = frame(0, &frame(1, &fields(b"\xbe", AUTHORITY, b"#")).repeat(30));
            let first = frame(1, &fields(b"\x45\x04/a/b", name, b"http://gate:2379"));
            let second = frame(1, &fields(b"\xff\x01", name, b"#initially=[gate:2379]"));
            [PREFACE, &frame(4, b""), &first, &data, &second].concat()
        };
        for chunk_bytes in 1..=connection(HOST).len() {
            assert_eq!(mended(connection(AUTHORITY), chunk_bytes), connection(HOST));
        }
    }

    #[test]
    fn a_good_authority_and_http_1_stay_as_they_are() {
        let request = |value| frame(1, &fields(b"\xbe", AUTHORITY, value));
        let good = [PREFACE, &request(b"host:2379")].concat();
        let old = [b"POST /v3/kv/put HTTP/1.1", &request(b"#")[..]].concat();
        for input in [good, old] {
            assert_eq!(mended(input.clone(), input.len()), input);
        }
    }
}
