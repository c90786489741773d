//! Decides which items of an encoding are IP or socket addresses.
//!
//! serde buffers the content of internally tagged and untagged enums and of flattened fields, and
//! then decodes it as if the format were human-readable. An address that was written as numbers must
//! be presented there as text. But an `Ipv4Addr` has the same encoding as a `[u8; 4]`, and the
//! buffer doesn't tell which it needs. So every *candidate* is presented as text at first, and if its
//! type rejects that, the next attempt presents it unchanged.

use std::array;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};

use ciborium_ll::Header;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::items::ItemReader;
use super::to_cbor;

thread_local! {
    /// The memory addresses of the strings that types have rejected, in order. The error itself
    /// may never arrive: untagged enums and flattened options discard it.
    static REJECTED: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
}

/// Records that a type doesn't accept this string. serde's buffer only borrows a candidate's text,
/// so the pointer identifies the candidate.
pub(super) fn record_rejection(text: &str) {
    REJECTED.with_borrow_mut(|rejected| rejected.push(text.as_ptr().addr()));
}

/// Where an item is in the encoding.
#[derive(Clone, Copy, Default)]
pub(super) struct Position<'a> {
    pub(super) depth: usize,
    /// The key in the nearest enclosing map, and in the map around that one.
    pub(super) key: &'a [u8],
    pub(super) outer_key: &'a [u8],
    /// The index in the nearest enclosing array.
    pub(super) index: usize,
}

/// The properties of a candidate: its first byte and depth, and the four below.
type Class = [usize; 6];
const KEY: usize = 2;
const OUTER_KEY: usize = 3;
const INDEX: usize = 4;
const OFFSET: usize = 5;

/// The properties that each search compares besides the first two. It assumes that candidates which
/// agree in them have the same type, so that one attempt settles a field in all of its instances.
pub(super) const SEARCHES: [&[usize]; 6] =
    [&[], &[KEY], &[OUTER_KEY], &[KEY, INDEX], &[INDEX], &[OFFSET]];

struct Candidate {
    encoded_len: usize,
    text: String,
    /// Set once the candidate has been presented as text.
    class: Cell<Option<Class>>,
}

pub(super) struct AddressGuesses {
    /// By offset in the encoding.
    candidates: BTreeMap<usize, Candidate>,
    /// The offset of the candidate whose text is at each memory address.
    offsets: BTreeMap<usize, usize>,
    compared: &'static [usize],
    non_addresses: BTreeSet<Class>,
}

impl AddressGuesses {
    pub(super) fn new(bytes: &[u8]) -> AddressGuesses {
        let mut reader = ItemReader::new(bytes);
        let (mut candidates, mut offsets) = (BTreeMap::new(), BTreeMap::new());
        let mut offset = 0;
        while let Ok((header, _)) = reader.read() {
            if let Some(candidate) = find_candidate(header, &bytes[offset..]) {
                offsets.insert(candidate.text.as_ptr().addr(), offset);
                candidates.insert(offset, candidate);
            }
            offset = reader.offset;
        }
        AddressGuesses { candidates, offsets, compared: &[], non_addresses: BTreeSet::new() }
    }

    /// Starts a search in which every candidate counts as an address again.
    pub(super) fn restart(&mut self, compared: &'static [usize]) {
        self.compared = compared;
        self.non_addresses.clear();
    }

    /// Reads the next item if it counts as an address, and returns its text.
    pub(super) fn read(&self, reader: &mut ItemReader<'_>, at: Position<'_>) -> Option<&str> {
        let candidate = self.candidates.get(&reader.offset)?;
        let [key, outer_key] = [at.key, at.outer_key].map(|key| crc32fast::hash(key) as usize);
        let all: Class =
            [reader.rest()[0].into(), at.depth, key, outer_key, at.index, reader.offset];
        let is_compared = |property: usize| property < KEY || self.compared.contains(&property);
        let class: Class = array::from_fn(|index| if is_compared(index) { all[index] } else { 0 });
        if self.non_addresses.contains(&class) {
            return None;
        }
        candidate.class.set(Some(class));
        reader.offset += candidate.encoded_len;
        Some(&candidate.text)
    }

    /// Takes the offsets of the candidates that were rejected since the last call, in order.
    pub(super) fn take_rejections(&self) -> Vec<usize> {
        REJECTED.take().iter().filter_map(|text| self.offsets.get(text).copied()).collect()
    }

    /// Stops counting the item at `offset` as an address. Returns whether it did count as one.
    pub(super) fn rule_out(&mut self, offset: usize) -> bool {
        let class = self.candidates.get(&offset).and_then(|candidate| candidate.class.get());
        class.is_some_and(|class| self.non_addresses.insert(class))
    }
}

fn find_candidate(header: Header, bytes: &[u8]) -> Option<Candidate> {
    match header {
        Header::Array(Some(4)) => parse::<Ipv4Addr>(bytes),
        Header::Array(Some(16)) => parse::<Ipv6Addr>(bytes),
        Header::Array(Some(2)) => {
            parse::<SocketAddrV4>(bytes).or_else(|| parse::<SocketAddrV6>(bytes))
        }
        Header::Map(Some(1)) => parse::<IpAddr>(bytes).or_else(|| parse::<SocketAddr>(bytes)),
        _ => None,
    }
}

fn parse<T: Serialize + DeserializeOwned + ToString>(bytes: &[u8]) -> Option<Candidate> {
    let address: T = ciborium::de::from_reader_with_buffer(bytes, &mut [0; 8]).ok()?;
    let encoded = to_cbor(&address).ok().filter(|encoded| bytes.starts_with(encoded))?;
    Some(Candidate {
        encoded_len: encoded.len(),
        text: address.to_string(),
        class: Cell::new(None),
    })
}
