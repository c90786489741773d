//! Parses a Redis stream value in an RDB file.
//!
//! ```text
//! stream    = count, nodes, length, last id,
//!             since 7.0: first id, greatest deleted id, entries added
//!             count, groups,
//!             since 8.6: producers
//! node      = base id (a string), entries (a listpack)
//! group     = name, last delivered id, since 7.0: entries read,
//!             count, pending entries, count, consumers,
//!             since 8.8: count, raw ids of the entries that XNACK has released
//! pending   = raw id, time of the last delivery, number of deliveries
//! consumer  = name, time seen, since 7.2: time active, count, raw ids of its pending entries
//! ```
//!
//! An id is two numbers, and a raw id 16 bytes. A *node* is a block of consecutive entries.
//!
//! The stream is emitted as *elements*: lists of byte strings that start with a tag. Each `group`
//! is followed, for each of its consumers, by the consumer's `pending` entries and then the
//! `consumer` itself. The `entry` elements come next, and finally `end` with the counters.
//! [`raft_commands::redis::elements`] has the details.

use std::cmp::Ordering;
use std::io::{self, Read, Seek, SeekFrom, Write};

use bytes::Bytes;
use raft_commands::redis::elements::Element;
use raft_ctl_core::error::CliError;
use raft_state::kv::MapKind;
use tempfile::SpooledTempFile;

use super::input::{RdbInput, Result};
use super::packed::{PackedEncoding, PackedReader, to_decimal};
use super::{ElementCallback, RdbValue};

// The flags of an entry.
const FLAG_DELETED: i64 = 1;
const FLAG_SAME_FIELDS: i64 = 2;

/// The "entries read" of a group if the dump doesn't have that counter.
const UNKNOWN_ENTRIES_READ: i64 = -1;

/// Beyond this size, a group's pending entries spill to a temporary file.
const MAX_PENDING_MEMORY_BYTES: usize = 8 << 20;

/// The layout version, named after the Redis release that introduced it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StreamVersion {
    Redis5_0,
    Redis7_0,
    Redis7_2,
    Redis8_6,
    Redis8_8,
}

/// The id of an entry.
#[derive(Clone, Copy, Default)]
struct StreamId {
    milliseconds: u64,
    sequence: u64,
}

/// Both numbers of an id in big-endian, so raw ids sort as the ids do.
type RawId = [u8; 16];

impl StreamId {
    fn from_raw(raw: RawId) -> StreamId {
        let bits = u128::from_be_bytes(raw);
        StreamId { milliseconds: (bits >> u64::BITS) as u64, sequence: bits as u64 }
    }

    fn to_text(self) -> Bytes {
        format!("{}-{}", self.milliseconds, self.sequence).into()
    }
}

impl<R: Read + Seek> RdbInput<R> {
    /// The file has the entries before the groups, but the elements must begin with the groups. So
    /// this skips the entries, and returns to them at the end.
    pub(super) fn read_stream(
        &mut self,
        version: StreamVersion,
        on_element: ElementCallback<'_>,
    ) -> Result<RdbValue> {
        let node_count = self.read_number()?;
        let nodes_start = self.position;
        for _ in 0..node_count {
            self.skip_string()?; // the base id
            self.skip_string()?; // the entries
        }
        let end_element = self.read_counters(version)?;

        let mut value = RdbValue::Collection;
        let group_count = self.read_number()?;
        for _ in 0..group_count {
            let has_released_entries = self.read_group(version, on_element)?;
            if has_released_entries {
                value =
                    RdbValue::Unsupported("a group has entries that XNACK has released".to_owned());
            }
        }
        if version >= StreamVersion::Redis8_6 {
            self.skip_producers()?;
        }
        let stream_end = self.position;

        self.seek_to(nodes_start)?;
        for _ in 0..node_count {
            self.read_node(on_element)?;
        }
        on_element(MapKind::Stream, end_element)?;
        self.seek_to(stream_end)?;
        Ok(value)
    }

    fn read_id(&mut self) -> Result<StreamId> {
        let milliseconds = self.read_number()?;
        let sequence = self.read_number()?;
        Ok(StreamId { milliseconds, sequence })
    }

    /// Reads the counters between the nodes and the groups, and returns them as the `end` element.
    fn read_counters(&mut self, version: StreamVersion) -> Result<Element> {
        let length = self.read_number()?;
        let last_id = self.read_id()?;
        // Redis uses the same defaults for an older dump.
        let mut max_deleted_id = StreamId::default();
        let mut entries_added = length;
        if version >= StreamVersion::Redis7_0 {
            let _first_id = self.read_id()?;
            max_deleted_id = self.read_id()?;
            entries_added = self.read_number()?;
        }
        Ok(vec![
            "end".into(),
            last_id.to_text(),
            to_decimal(entries_added),
            max_deleted_id.to_text(),
        ])
    }

    /// Emits a consumer group. Returns whether it has released entries: pending ones that no
    /// consumer owns.
    fn read_group(
        &mut self,
        version: StreamVersion,
        on_element: ElementCallback<'_>,
    ) -> Result<bool> {
        let group = self.read_string()?;
        let last_delivered_id = self.read_id()?;
        let mut entries_read = UNKNOWN_ENTRIES_READ;
        if version >= StreamVersion::Redis7_0 {
            entries_read = self.read_number()?.cast_signed();
        }
        let element = vec![
            "group".into(),
            group.clone(),
            last_delivered_id.to_text(),
            to_decimal(entries_read),
        ];
        on_element(MapKind::Stream, element)?;

        let mut pending = self.read_pending_entries()?;
        let mut owned_count = 0;
        let consumer_count = self.read_number()?;
        for _ in 0..consumer_count {
            owned_count += self.read_consumer(version, &group, &mut pending, on_element)?;
        }
        if version >= StreamVersion::Redis8_8 {
            let released_count = self.read_number()?;
            for _ in 0..released_count {
                self.skip_bytes(size_of::<RawId>() as u64)?;
            }
        }
        // Each pending entry has at most one owner, so any that is missing from the sum is released.
        Ok(owned_count != pending.count)
    }

    fn read_pending_entries(&mut self) -> Result<PendingEntries> {
        let mut pending = PendingEntries::new();
        let count = self.read_number()?;
        for _ in 0..count {
            let id = self.read_array()?;
            let delivered_at_ms = self.read_time_ms()?;
            let delivery_count = self.read_number()?;
            pending
                .append(id, Delivery { delivered_at_ms, delivery_count })
                .map_err(temp_file_error)?;
        }
        Ok(pending)
    }

    /// Emits a consumer's pending entries, and then the consumer. Returns the number of those
    /// entries.
    fn read_consumer(
        &mut self,
        version: StreamVersion,
        group: &Bytes,
        pending: &mut PendingEntries,
        on_element: ElementCallback<'_>,
    ) -> Result<u64> {
        let consumer = self.read_string()?;
        let seen_ms = self.read_time_ms()?;
        let mut active_ms = seen_ms;
        if version >= StreamVersion::Redis7_2 {
            active_ms = self.read_time_ms()?;
        }
        let owned_count = self.read_number()?;
        for _ in 0..owned_count {
            let id = self.read_array()?;
            let Some(delivery) = pending.find(id).map_err(temp_file_error)? else {
                return Err(self.corruption_error("an entry isn't pending"));
            };
            let element = vec![
                "pending".into(),
                group.clone(),
                StreamId::from_raw(id).to_text(),
                consumer.clone(),
                to_decimal(delivery.delivered_at_ms),
                to_decimal(delivery.delivery_count),
            ];
            on_element(MapKind::Stream, element)?;
        }
        let element = vec![
            "consumer".into(),
            group.clone(),
            consumer,
            to_decimal(seen_ms),
            to_decimal(active_ms),
        ];
        on_element(MapKind::Stream, element)?;
        Ok(owned_count)
    }

    /// Skips the short-lived state with which `XADD ... IDMP` deduplicates requests.
    fn skip_producers(&mut self) -> Result<()> {
        self.skip_numbers(2)?; // the retention time and the maximum request count
        let producer_count = self.read_number()?;
        for _ in 0..producer_count {
            self.skip_string()?; // the producer's id
            let request_count = self.read_number()?;
            for _ in 0..request_count {
                self.skip_string()?; // the request's id
                self.read_id()?; // the entry that it added
            }
        }
        self.skip_numbers(2) // statistics
    }

    /// Emits the entries of a node, except for deleted ones.
    fn read_node(&mut self, on_element: ElementCallback<'_>) -> Result<()> {
        let base_id = self.read_string()?;
        let listpack = self.read_string()?;
        if self.oversized_string_len.is_some() {
            // The stream is unsupported anyway, and a skipped listpack would look like corruption.
            return Ok(());
        }
        let corruption_error = || self.corruption_error("the entries of a stream are malformed");
        let mut node = StreamNode::new(&base_id, listpack).ok_or_else(corruption_error)?;
        while !node.listpack.is_done() {
            let entry = node.next_entry().ok_or_else(corruption_error)?;
            if !entry.is_deleted {
                on_element(MapKind::Stream, entry.element)?;
            }
        }
        Ok(())
    }
}

fn temp_file_error(error: io::Error) -> CliError {
    CliError::local_io("a temporary file can't be used", error)
}

/// Consecutive entries of a stream, stored in one listpack with these items:
///
/// ```text
/// node   = live count, deleted count, field count, fields, 0, entries
/// entry  = flags, milliseconds and sequence relative to the base id, content, item count
/// content with FLAG_SAME_FIELDS = a value for each field of the node
/// content otherwise             = field count, fields with their values
/// ```
struct StreamNode {
    /// Entry ids are stored as deltas from this id.
    base_id: StreamId,
    /// An entry that has exactly these fields stores only their values.
    fields: Vec<Bytes>,
    listpack: PackedReader,
}

struct StreamEntry {
    /// `XDEL` only marks an entry, and leaves it in its node.
    is_deleted: bool,
    element: Element,
}

impl StreamNode {
    /// Parses the header items that precede the first entry.
    fn new(base_id: &[u8], bytes: Bytes) -> Option<StreamNode> {
        let mut listpack = PackedReader::new(PackedEncoding::Listpack, bytes)?;
        let _live_count = listpack.next_item()?;
        let _deleted_count = listpack.next_item()?;
        let field_count = listpack.next_integer()?;
        let fields = listpack.next_items(field_count)?;
        let _terminator = listpack.next_item()?;
        let base_id = StreamId::from_raw(base_id.try_into().ok()?);
        Some(StreamNode { base_id, fields, listpack })
    }

    fn next_entry(&mut self) -> Option<StreamEntry> {
        let flags = self.listpack.next_integer()?;
        let milliseconds_delta = self.listpack.next_integer()?;
        let sequence_delta = self.listpack.next_integer()?;
        let id = StreamId {
            milliseconds: self.base_id.milliseconds.wrapping_add_signed(milliseconds_delta),
            sequence: self.base_id.sequence.wrapping_add_signed(sequence_delta),
        };
        let mut element = vec!["entry".into(), id.to_text()];
        if flags & FLAG_SAME_FIELDS != 0 {
            for field in &self.fields {
                let value = self.listpack.next_item()?;
                element.extend([field.clone(), value]);
            }
        } else {
            let field_count = self.listpack.next_integer()?;
            let fields_and_values = self.listpack.next_items(field_count.checked_mul(2)?)?;
            element.extend(fields_and_values);
        }
        // Redis needs this to read a node backwards.
        let _item_count = self.listpack.next_item()?;
        Some(StreamEntry { is_deleted: flags & FLAG_DELETED != 0, element })
    }
}

/// When a pending entry was last delivered, and how often.
struct Delivery {
    delivered_at_ms: i64,
    delivery_count: u64,
}

/// The pending entries of a group, in the order of their ids. A consumer lists only the ids of its
/// entries, so their deliveries are looked up here. There may be too many to keep in memory.
struct PendingEntries {
    /// For each entry: its raw id, and the two numbers of its [`Delivery`].
    file: SpooledTempFile,
    count: u64,
}

impl PendingEntries {
    const RECORD_BYTES: u64 = (size_of::<RawId>() + size_of::<i64>() + size_of::<u64>()) as u64;

    fn new() -> PendingEntries {
        PendingEntries { file: SpooledTempFile::new(MAX_PENDING_MEMORY_BYTES), count: 0 }
    }

    fn append(&mut self, id: RawId, delivery: Delivery) -> io::Result<()> {
        self.count += 1;
        let delivered_at_ms = delivery.delivered_at_ms.to_le_bytes();
        let delivery_count = delivery.delivery_count.to_le_bytes();
        self.file.write_all(&[&id[..], &delivered_at_ms, &delivery_count].concat())
    }

    /// Finds the delivery of an entry by a binary search in the file.
    fn find(&mut self, id: RawId) -> io::Result<Option<Delivery>> {
        let mut candidates = 0..self.count;
        while !candidates.is_empty() {
            let middle = candidates.start.midpoint(candidates.end);
            // A record is four numbers of eight bytes: the two of the id, and the two of the
            // delivery.
            let mut record = [[0; 8]; 4];
            self.file.seek(SeekFrom::Start(middle * Self::RECORD_BYTES))?;
            self.file.read_exact(record.as_flattened_mut())?;
            let [found_id @ .., delivered_at_ms, delivery_count] = record;
            match found_id.as_flattened().cmp(&id) {
                Ordering::Less => candidates.start = middle + 1,
                Ordering::Greater => candidates.end = middle,
                Ordering::Equal => {
                    return Ok(Some(Delivery {
                        delivered_at_ms: i64::from_le_bytes(delivered_at_ms),
                        delivery_count: u64::from_le_bytes(delivery_count),
                    }));
                }
            }
        }
        Ok(None)
    }
}
