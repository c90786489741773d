//! Accepts Go clients whose `:authority` header is malformed, as etcd does. Version 3.4 sends
//! `http://HOST:PORT` for `endpoint status`, and 3.5.0 sends `#initially=[...]` for every call. The
//! HTTP/2 library rejects both, and has no setting to allow them. So the header is renamed to
//! `host` before the library reads it.
//!
//! The socket passes all input through [`FrameScanner`], which finds the HTTP/2 frames and
//! overwrites one HPACK byte: the index of the header name. Both sides also add this header to
//! their dynamic tables, whose size is limited. The new name is shorter, so the gate evicts no
//! entry that the client still refers to.

// In HPACK (RFC 7541), the high bits of a header's first byte give its form, and the low bits an index
// into the table of known headers.

/// Both the name and the value are in the table.
const INDEXED: u8 = 0x80;
/// Only the name is in the table. The length-prefixed value follows, and the header is added to the
/// table.
const LITERAL: u8 = 0x40;

/// The first byte of some headers, with their indexes in HPACK's static table.
const AUTHORITY: u8 = LITERAL | 1;
const METHOD_POST: u8 = INDEXED | 3;
const PATH: u8 = LITERAL | 4;
/// The static table has the name `:path` twice.
const PATH_ALT: u8 = LITERAL | 5;
const SCHEME_HTTP: u8 = INDEXED | 6;
const SCHEME_HTTPS: u8 = INDEXED | 7;
const HOST: u8 = LITERAL | 38;

/// The bits of a byte that hold an index or a value length. If all are set, the integer continues
/// in the next byte. In a length, the highest bit indicates that the value is Huffman-coded.
const INTEGER_MASK: u8 = 0x7f;

/// The prefixes of a malformed value: `htt` and `#`, both plain and Huffman-coded.
const MALFORMED_PREFIXES: [&[u8]; 4] = [b"htt", b"#", &[0x9d, 0x29], &[0xff]];

/// The length of the HTTP/2 connection preface, `PRI * HTTP/2.0...`.
const PREFACE_BYTES: usize = 24;

/// A frame begins with its length (3 bytes), its type (1), its flags (1) and its stream (4).
const FRAME_HEADER_BYTES: usize = 9;
const LENGTH_FIELD_BYTES: usize = 3;

/// Frame types.
const DATA: u8 = 0;
const HEADERS: u8 = 1;

/// Frame flags.
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// Enough for a frame's header, the longest path of a call, and the beginning of the authority.
const FRAME_PREFIX_BYTES: usize = 96;

/// Tracks the frame boundaries in a client's input, however it is split into reads. The preface
/// counts as one frame, and so does a whole HTTP/1 connection.
#[derive(Default)]
pub(super) struct FrameScanner {
    /// A copy of the first [`FRAME_PREFIX_BYTES`] of the current frame, as far as they have arrived.
    frame_prefix: Vec<u8>,
    /// How many bytes of the current frame have arrived.
    read_bytes: usize,
    /// How many DATA frames have arrived that don't end their stream. This has nothing to do with
    /// authorities: the socket yields after many of them, and then resets the count.
    pub(super) streamed_data_frames: usize,
}

impl FrameScanner {
    /// Processes the next bytes of the connection, and renames each malformed authority in them.
    pub(super) fn scan_and_patch(&mut self, mut input: &mut [u8]) {
        while !input.is_empty() {
            // `part` is as much of the input as belongs to the current frame.
            let remaining = self.frame_len() - self.read_bytes;
            let (part, rest) = input.split_at_mut(remaining.min(input.len()));
            let copy_len = part.len().min(FRAME_PREFIX_BYTES - self.frame_prefix.len());
            self.frame_prefix.extend_from_slice(&part[..copy_len]);
            // The name byte can be changed only if it is in this part, because the library has
            // already read the earlier parts.
            if let Some(frame_offset) = find_malformed_authority(&self.frame_prefix)
                && let Some(part_offset) = frame_offset.checked_sub(self.read_bytes)
                && let Some(name_byte) = part.get_mut(part_offset)
            {
                *name_byte = HOST;
            }
            self.read_bytes += part.len();
            if self.read_bytes == self.frame_len() {
                self.streamed_data_frames += usize::from(is_streamed_data(&self.frame_prefix));
                self.frame_prefix.clear();
                self.read_bytes = 0;
            }
            input = rest;
        }
    }

    /// The length of the current frame, or of its length field while that is incomplete.
    fn frame_len(&self) -> usize {
        match self.frame_prefix[..] {
            [b'P', b'R', b'I', ..] => PREFACE_BYTES,
            // The length has three bytes, but the gate allows no frame that needs the first.
            [0, high, low, ..] => FRAME_HEADER_BYTES + usize::from(u16::from_be_bytes([high, low])),
            // Otherwise this is HTTP/1, which has no frames.
            [_, _, _, ..] => usize::MAX,
            _ => LENGTH_FIELD_BYTES,
        }
    }
}

fn is_streamed_data(frame_prefix: &[u8]) -> bool {
    matches!(frame_prefix, [0, _, _, DATA, flags, ..] if flags & END_STREAM == 0)
}

/// Returns the offset of the authority's first byte in the frame, if the header must be renamed.
///
/// Only a request as Go sends it is recognised: a HEADERS frame without padding or priority, with the
/// method `POST`, the scheme, the path and the authority in this order.
///
/// If too little of the value has arrived to decide, it counts as malformed, since the name can't
/// be changed later. Renaming a valid authority does no harm: no pseudo-header follows it, so the
/// order stays valid.
fn find_malformed_authority(frame_prefix: &[u8]) -> Option<usize> {
    let ([0, _, _, HEADERS, flags, ..], headers) =
        frame_prefix.split_first_chunk::<FRAME_HEADER_BYTES>()?
    else {
        return None;
    };
    // The flags for padding and priority have higher bits than these two.
    let has_padding_or_priority = *flags > END_STREAM | END_HEADERS;
    if has_padding_or_priority {
        return None;
    }
    let [METHOD_POST, SCHEME_HTTP | SCHEME_HTTPS, from_path @ ..] = headers else { return None };
    // Each `from_X` is the rest of the prefix, from X on.
    let from_authority = match from_path {
        [PATH | PATH_ALT, length, rest @ ..] => rest.get(usize::from(length & INTEGER_MASK)..)?,
        // The path is in the table because an earlier call used it.
        [INDEXED..=u8::MAX, ..] => skip_integer(from_path),
        _ => return None,
    };
    let [AUTHORITY, from_length @ ..] = from_authority else { return None };
    let value = skip_integer(from_length);
    let may_start_with = |prefix: &&[u8]| value.starts_with(prefix) || prefix.starts_with(value);
    MALFORMED_PREFIXES.iter().any(may_start_with).then(|| frame_prefix.len() - from_authority.len())
}

/// Skips an HPACK integer (an index or a length) of one or two bytes.
fn skip_integer(bytes: &[u8]) -> &[u8] {
    match bytes {
        [first, _, rest @ ..] if first & INTEGER_MASK == INTEGER_MASK => rest,
        [_, rest @ ..] => rest,
        [] => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

    /// Builds a frame for stream 1 with the END_HEADERS flag. `kind` is 0 for DATA, 1 for HEADERS
    /// or 4 for SETTINGS.
    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        let [high, low] = (payload.len() as u16).to_be_bytes();
        [&[0, high, low, kind, 4, 0, 0, 0, 1], payload].concat()
    }

    /// Encodes `:method POST`, `:scheme http`, the already encoded `path`, and one literal header.
    fn header_block(path: &[u8], name: u8, value: &[u8]) -> Vec<u8> {
        [&[0x83, 0x86], path, &[name, value.len() as u8], value].concat()
    }

    fn patch_in_chunks(mut input: Vec<u8>, chunk_len: usize) -> Vec<u8> {
        let mut scanner = FrameScanner::default();
        input.chunks_mut(chunk_len).for_each(|chunk| scanner.scan_and_patch(chunk));
        input
    }

    #[test]
    fn malformed_authority_is_renamed_for_any_chunk_size() {
        let connection = |name| {
            // The DATA payload looks like HEADERS frames, but must not be patched. The paths are a
            // one-byte index, a literal and a two-byte index.
            let data = frame(0, &frame(1, &header_block(b"\xbe", AUTHORITY, b"#")).repeat(30));
            let first = frame(1, &header_block(b"\x45\x04/a/b", name, b"http://gate:2379"));
            let second = frame(1, &header_block(b"\xff\x01", name, b"#initially=[gate:2379]"));
            [PREFACE, &frame(4, b""), &first, &data, &second].concat()
        };
        for chunk_len in 1..=connection(HOST).len() {
            assert_eq!(patch_in_chunks(connection(AUTHORITY), chunk_len), connection(HOST));
        }
    }

    #[test]
    fn valid_authority_and_http1_are_unchanged() {
        let request = |value| frame(1, &header_block(b"\xbe", AUTHORITY, value));
        let valid = [PREFACE, &request(b"host:2379")].concat();
        let http1 = [b"POST /v3/kv/put HTTP/1.1", &request(b"#")[..]].concat();
        for input in [valid, http1] {
            assert_eq!(patch_in_chunks(input.clone(), input.len()), input);
        }
    }
}
