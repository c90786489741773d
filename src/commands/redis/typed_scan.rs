//! A scan that returns the type and size of each key, and the [elements] of collections. See
//! docs/specs/state-machine.md for the encodings.
//!
//! The response is a series of *pages*, and a page is a list of *records*. A string is one record.
//! A large collection spans many records, so a page can end in the middle of a collection.
//!
//! Between two pages, the node keeps only a query: [`TypedScan::put_page`] writes one page, and
//! returns the query for the rest. That query starts at the first unfinished key, and its
//! [`ResumePosition`] records how many elements of that key were already sent.

use bytes::{BufMut, Bytes, BytesMut};
use raft_model::{ByteReader, DecodeError, Index, LogTime, PutBytes};
use raft_state::kv::live_view::HIDDEN_SKIP_LIMIT;
use raft_state::kv::{
    Expiry, Item, MAX_KEY_BYTES, Map, MapKind, Query, Scan, State, Store, TypedValue,
};
use raft_state::machine::fields::{read_bounded_u8, reader_after_tag};

use super::batch::{args_encoded_len, put_args, put_list, read_args};
use super::elements::{self, Element};
use super::reply_codec::{read_bytes, read_list};

/// The first byte of the query, and the first byte of each response page.
const TYPED_SCAN_TAG: u8 = 16;
const TYPED_PAGE_TAG: u8 = 41;

/// The tags within a page. Each record begins with `LENGTH_TAG`, `VALUE_TAG` or `COLLECTION_TAG`.
/// The page ends with `CURSOR_TAG` if more keys follow, and otherwise with `END_TAG`.
const END_TAG: u8 = 0;
const LENGTH_TAG: u8 = 1;
const VALUE_TAG: u8 = 2;
const CURSOR_TAG: u8 = 3;
const COLLECTION_TAG: u8 = 4;

/// Precedes each record of a key that expires, if the query asks for [`ScanDetail::WithExpiry`].
const EXPIRY_TAG: u8 = 5;

/// A large collection is split into records of at most this many elements and bytes; a single
/// element may be longer. The limits are fixed, so the split doesn't depend on the page size.
const MAX_RECORD_ELEMENTS: usize = 1000;
const MAX_RECORD_BYTES: usize = 64 << 10;

/// Which elements of each collection a scan returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScanDetail {
    MetadataOnly = 0,
    /// One record with the first elements. For a stream, these are only entries.
    Preview = 1,
    /// All elements, in as many records as necessary.
    Full = 2,
    /// Like `Full`, and also each key's expiry. Nodes of 0.13 reject this as malformed.
    WithExpiry = 3,
}

impl ScanDetail {
    /// In the order of their encoding.
    const ALL: [ScanDetail; 4] =
        [ScanDetail::MetadataOnly, ScanDetail::Preview, ScanDetail::Full, ScanDetail::WithExpiry];

    pub const fn has_all_elements(self) -> bool {
        matches!(self, ScanDetail::Full | ScanDetail::WithExpiry)
    }
}

/// The query. It must be sent as a scan request, since the response may have many pages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TypedScan<'a> {
    /// The keys to scan. `limit` counts keys, not records.
    pub scan: Scan<'a>,
    pub detail: ScanDetail,
    /// Where to continue within a collection. The default, with an empty key, resumes nothing.
    pub resume: ResumePosition,
}

/// The position within a collection at which the last page has ended. If the key has been modified since, the
/// scan returns that collection from its beginning.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ResumePosition {
    pub key: Vec<u8>,
    /// The key's modification index when that page was built.
    pub mod_index: Index,
    /// The number of elements in the earlier records.
    pub offset: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TypedPage {
    pub records: Vec<TypedRecord>,
    /// Where the next page begins, as for a plain scan; `None` after the last key.
    pub cursor: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TypedRecord {
    pub key: Bytes,
    pub version: u64,
    pub mod_index: Index,
    pub content: RecordContent,
    /// `None` if the key is permanent, or if the scan didn't ask for [`ScanDetail::WithExpiry`].
    pub deadline: Option<KeyDeadline>,
}

/// When a key expires, as of the scanned state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyDeadline {
    /// The end of the key's TTL, or of its session unless that is renewed. It is
    /// [`KeyDeadline::ENDED`] if the key only awaits its deletion.
    pub time: LogTime,
    /// The session or etcd lease that the key is attached to.
    pub session: Option<Bytes>,
}

impl KeyDeadline {
    pub const ENDED: LogTime = LogTime(0);

    fn of_key(key: &[u8], state: &State) -> Option<KeyDeadline> {
        let (time, session) = match state.live_view().store.expiry(key) {
            Expiry::Never => return None,
            Expiry::At(time) => ((time > state.log_time()).then_some(time), None),
            Expiry::WithSession(name) => {
                let session = state.session(name).filter(|session| !session.is_closed());
                let time = session.map(|it| it.active_at + state.effective_timeout(name, &it));
                (time, Some(Bytes::copy_from_slice(name)))
            }
        };
        Some(KeyDeadline { time: time.unwrap_or(KeyDeadline::ENDED), session })
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_u8(EXPIRY_TAG);
        out.put_u64_le(self.time.0);
        out.put_long_bytes(self.session.as_deref().unwrap_or_default());
    }

    /// Decodes the fields after the tag.
    fn decode(reader: &mut ByteReader<'_>, page: &Bytes) -> Result<KeyDeadline, DecodeError> {
        let time = LogTime(reader.u64("expiry")?);
        let session = Some(read_bytes(reader, page)?).filter(|name| !name.is_empty());
        Ok(KeyDeadline { time, session })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecordContent {
    /// The length of a string, if only keys were requested.
    Length(u32),
    Value(Bytes),
    CollectionChunk(CollectionChunk),
}

/// A collection's metadata and some of its elements.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CollectionChunk {
    pub kind: MapKind,
    /// The result of `HLEN`, `LLEN`, `SCARD`, `ZCARD` or `XLEN`.
    pub length: u64,
    /// The approximate memory usage of the collection.
    pub memory_bytes: u64,
    /// The number of elements before `elements`.
    pub offset: u64,
    /// Whether another record of this collection follows.
    pub has_more: bool,
    pub elements: Vec<Element>,
}

impl<'a> TypedScan<'a> {
    /// Whether a scan query is a typed scan.
    pub fn matches_tag(query: &[u8]) -> bool {
        query.first() == Some(&TYPED_SCAN_TAG)
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![TYPED_SCAN_TAG, self.detail as u8];
        out.put_long_bytes(&self.resume.key);
        out.put_u64_le(self.resume.mod_index.0);
        out.put_u64_le(self.resume.offset);
        Query::Scan(self.scan).encode(&mut out);
        out
    }

    pub fn decode(bytes: &'a [u8]) -> Result<TypedScan<'a>, DecodeError> {
        let mut reader = reader_after_tag(TYPED_SCAN_TAG, "query", bytes)?;
        let detail = read_bounded_u8(ScanDetail::WithExpiry as u8, "detail", &mut reader)?;
        let detail = ScanDetail::ALL[usize::from(detail)];
        let resume = ResumePosition {
            key: reader.long_bytes("key", MAX_KEY_BYTES)?.to_vec(),
            mod_index: Index(reader.u64("modification index")?),
            offset: reader.u64("offset")?,
        };
        match Query::decode(&bytes[reader.offset()..])? {
            Query::Scan(scan) => Ok(TypedScan { scan, detail, resume }),
            _ => Err(reader.invalid("scan", 0, bytes[reader.offset()].into())),
        }
    }

    /// Appends the first page of the response. Records are added until the page has at least
    /// `max_bytes`. Returns the encoded query for the remaining pages, if there are any.
    pub fn put_page(
        mut self,
        state: &State,
        max_bytes: u32,
        out: &mut BytesMut,
    ) -> Option<Vec<u8>> {
        // The iterator borrows this copy, while `self` turns into the query for the rest.
        let scan = self.scan;
        out.put_u8(TYPED_PAGE_TAG);
        let target_len = out.len() + scan.max_bytes.clamp(1, max_bytes) as usize;
        let mut previous_key = scan.to;
        let mut expired_count = 0;
        for (key, item) in state.live_view().scan_iter(&scan) {
            // If the page ends here, the next one must begin with this key. The cursor of a backward scan is
            // an exclusive upper bound, so there it is the key that was visited before this one.
            let cursor = if scan.backward { previous_key } else { key };
            // A key without an item has expired. Skipping many such keys would take too long for
            // one page.
            let item = match item {
                Some(item) => item,
                None if expired_count == HIDDEN_SKIP_LIMIT => return self.end_page(cursor, out),
                None => {
                    previous_key = key;
                    expired_count += 1;
                    continue;
                }
            };
            let is_finished = self.put_key_records(key, item, state, target_len, out);
            if !is_finished {
                return self.end_page(cursor, out);
            }
            previous_key = key;
            self.scan.limit -= 1;
        }
        out.put_u8(END_TAG);
        None
    }

    /// Appends the remaining records of a key, and returns whether the key is finished. Stops early
    /// if the scan's limit is used up or `out` has reached `target_len`; `resume` then holds the
    /// position to continue from.
    fn put_key_records(
        &mut self,
        key: &[u8],
        item: Item<'_>,
        state: &State,
        target_len: usize,
        out: &mut BytesMut,
    ) -> bool {
        let map = find_collection(state.live_view().store, key, item);
        let has_expiry = self.detail == ScanDetail::WithExpiry;
        let deadline = if has_expiry { KeyDeadline::of_key(key, state) } else { None };
        let is_resumed = self.resume.key == key && self.resume.mod_index == item.mod_index;
        if !is_resumed {
            self.resume.offset = 0;
        }
        while self.scan.limit > 0 && out.len() < target_len {
            if let Some(deadline) = &deadline {
                deadline.encode(out);
            }
            let Some(next_offset) = self.put_record(key, item, map, out) else {
                self.resume.offset = 0;
                return true;
            };
            self.resume.offset = next_offset;
        }
        self.resume.key = key.to_vec();
        self.resume.mod_index = item.mod_index;
        false
    }

    /// Terminates a page that isn't the last. Returns the query for the remaining pages, unless the
    /// limit is used up.
    fn end_page(self, cursor: &[u8], out: &mut BytesMut) -> Option<Vec<u8>> {
        out.put_u8(CURSOR_TAG);
        out.put_long_bytes(cursor);
        let next_query = TypedScan { scan: self.scan.next_page(cursor), ..self };
        (next_query.scan.limit > 0).then(|| next_query.encode())
    }

    /// Appends the record of a string, or that of a collection at `resume.offset`. Returns the offset of the key's
    /// next record, if one follows.
    fn put_record(
        &self,
        key: &[u8],
        item: Item<'_>,
        map: Option<Map<'_>>,
        out: &mut BytesMut,
    ) -> Option<u64> {
        let string_tag = if self.scan.keys_only { LENGTH_TAG } else { VALUE_TAG };
        out.put_u8(if map.is_some() { COLLECTION_TAG } else { string_tag });
        out.put_long_bytes(key);
        out.put_u64_le(item.version);
        out.put_u64_le(item.mod_index.0);
        let Some(map) = map else {
            out.put_u32_le(item.value.len() as u32);
            out.put_slice(if self.scan.keys_only { &[] } else { item.value });
            return None;
        };
        let offset = self.resume.offset;
        let (record_elements, has_more) = match self.detail {
            ScanDetail::MetadataOnly => (Vec::new(), false),
            ScanDetail::Preview => {
                // No second record follows, even if the collection has more elements.
                let (first_elements, _) = take_record(elements::iter_data(map));
                (first_elements, false)
            }
            ScanDetail::Full | ScanDetail::WithExpiry => {
                take_record(elements::iter_from(map, offset.try_into().unwrap_or(usize::MAX)))
            }
        };
        out.put_u8(map.kind() as u8);
        out.put_u64_le(elements::collection_len(map) as u64);
        out.put_u64_le(map.memory_usage());
        out.put_u64_le(offset);
        out.put_bool(has_more);
        put_list(&record_elements, out, |element, out| put_args(element, out));
        if has_more { Some(offset + record_elements.len() as u64) } else { None }
    }
}

/// The map of a key, if it holds a collection.
fn find_collection<'a>(store: &'a Store, key: &[u8], item: Item<'_>) -> Option<Map<'a>> {
    // A plain scan returns a collection as an empty value, so other keys need no second lookup.
    if !item.value.is_empty() {
        return None;
    }
    match store.get_typed(key)? {
        (TypedValue::Map(map), _) => Some(map),
        (TypedValue::String(_), _) => None,
    }
}

/// Takes the elements for one record, and returns whether more follow.
fn take_record(elements: impl Iterator<Item = Element>) -> (Vec<Element>, bool) {
    let mut record_elements = Vec::new();
    let mut bytes = 0;
    for element in elements {
        bytes += args_encoded_len(&element);
        // The first element is included however long it is, or the scan would never get past it.
        let is_too_long = bytes > MAX_RECORD_BYTES && !record_elements.is_empty();
        if record_elements.len() == MAX_RECORD_ELEMENTS || is_too_long {
            return (record_elements, true);
        }
        record_elements.push(element);
    }
    (record_elements, false)
}

impl TypedPage {
    pub fn decode(page: &Bytes) -> Result<TypedPage, DecodeError> {
        let mut reader = reader_after_tag(TYPED_PAGE_TAG, "answer", page)?;
        let mut records = Vec::new();
        let cursor = loop {
            match read_bounded_u8(EXPIRY_TAG, "what follows", &mut reader)? {
                END_TAG => break None,
                CURSOR_TAG => break Some(reader.long_bytes("cursor", MAX_KEY_BYTES)?.to_vec()),
                EXPIRY_TAG => {
                    let deadline = Some(KeyDeadline::decode(&mut reader, page)?);
                    let record = match reader.u8("record")? {
                        tag @ (LENGTH_TAG | VALUE_TAG | COLLECTION_TAG) => {
                            TypedRecord::decode(tag, &mut reader, page)?
                        }
                        tag => return Err(reader.invalid("record", 1, tag.into())),
                    };
                    records.push(TypedRecord { deadline, ..record });
                }
                tag => records.push(TypedRecord::decode(tag, &mut reader, page)?),
            }
        };
        reader.finish()?;
        Ok(TypedPage { records, cursor })
    }
}

impl TypedRecord {
    fn decode(
        tag: u8,
        reader: &mut ByteReader<'_>,
        page: &Bytes,
    ) -> Result<TypedRecord, DecodeError> {
        let key = read_bytes(reader, page)?;
        let version = reader.u64("version")?;
        let mod_index = Index(reader.u64("modification index")?);
        let content = match tag {
            LENGTH_TAG => RecordContent::Length(reader.u32("length")?),
            VALUE_TAG => RecordContent::Value(read_bytes(reader, page)?),
            _ => RecordContent::CollectionChunk(CollectionChunk {
                kind: MapKind::decode(reader)?,
                length: reader.u64("length")?,
                memory_bytes: reader.u64("bytes")?,
                offset: reader.u64("offset")?,
                has_more: reader.bool("more")?,
                elements: read_list(reader, |reader| read_args(reader, page))?,
            }),
        };
        Ok(TypedRecord { key, version, mod_index, content, deadline: None })
    }

    pub const fn collection(&self) -> Option<&CollectionChunk> {
        if let RecordContent::CollectionChunk(collection) = &self.content {
            Some(collection)
        } else {
            None
        }
    }

    /// Returns where the collection continues, if another record of it follows.
    pub fn resume_position(&self) -> Option<ResumePosition> {
        let collection = self.collection().filter(|collection| collection.has_more)?;
        let offset = collection.offset.saturating_add(collection.elements.len() as u64);
        Some(ResumePosition { key: self.key.to_vec(), mod_index: self.mod_index, offset })
    }
}
