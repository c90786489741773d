//! Fuzzes the identity and hard state files, comparing the storage layer with a simple reference
//! parser. Each file holds two copies of one checksummed page. See docs/specs/file-formats.md for the
//! fields and their offsets.

use std::collections::BTreeMap;
use std::path::Path;

use raft_model::NodeId;
use raft_storage::{DirectoryMetadata, ErrorClass, Inspector, OpenOutcome, StorageError};

use super::checksums::{self, PAGE_BYTES};
use super::directory::{
    DATA_DIR, FileMap, check_open_error, disk_with_files, open_storage, read_files,
};
use super::edits::{self, InputReader};
use super::fixtures::fixtures;

/// Parses the identity and hard state files of a data directory, and then opens the directory.
///
/// Input layout: the fixture index (1 byte), a mask that selects which of the four pages get a
/// valid checksum (1 byte), and edits of the two files.
pub fn node_files(input: &[u8]) {
    let mut reader = InputReader(input);
    let fixture = &fixtures()[usize::from(reader.read_u8()) % fixtures().len()];
    let checksum_mask = reader.read_u8();
    let is_metadata = |name: &str| matches!(name, "identity" | "hardstate");
    let (mut metadata_files, other_files): (FileMap, FileMap) =
        fixture.files.clone().into_iter().partition(|(name, _)| is_metadata(name));
    edits::apply_edits(&mut metadata_files, field_offsets, &mut reader);
    for (page_index, (name, copy)) in PAGES.iter().enumerate() {
        let offset = checksums::page_offsets(name)[*copy];
        let page = metadata_files
            .get_mut(*name)
            .and_then(|contents| contents.get_mut(offset..offset + PAGE_BYTES));
        if let Some(page) = page.filter(|_| checksum_mask & 1 << page_index != 0) {
            checksums::fix_page(page);
        }
    }
    let mut files = other_files;
    files.append(&mut metadata_files);
    let disk = disk_with_files(&files);
    let expected = reference_parse(&files);
    let actual = Inspector::open(disk.clone(), Path::new(DATA_DIR))
        .and_then(|inspector| inspector.metadata());
    assert_matches_reference(&actual, &expected);
    match open_storage(&disk) {
        Err(error) => {
            check_open_error(&error, &files);
            assert_eq!(read_files(&disk), files, "a failed startup modified the directory");
        }
        Ok(opened) => {
            let Ok((identity, hard_state)) = &expected else {
                assert!(!files.contains_key("identity"), "startup ignored {actual:?}");
                return;
            };
            assert_eq!(identity.node_id, 1);
            let boot_count = match opened {
                OpenOutcome::Empty(empty_dir) => empty_dir.boot().0,
                OpenOutcome::Recovered(recovered) => {
                    let term = recovered.initial_state.hard_state.term.0;
                    let vote = recovered.initial_state.hard_state.vote.map(|vote| vote.id.number());
                    let has_term_advanced = term > hard_state.term && vote.is_none();
                    assert!(
                        has_term_advanced || (term, vote) == (hard_state.term, hard_state.vote)
                    );
                    recovered.initial_state.boot.0
                }
            };
            assert_eq!(boot_count, hard_state.boot_count + 1);
            check_copies(&read_files(&disk), boot_count);
        }
    }
}

/// The file name and copy index of each page.
const PAGES: [(&str, usize); 4] =
    [("identity", 0), ("identity", 1), ("hardstate", 0), ("hardstate", 1)];

fn field_offsets(name: &str, _: &[u8]) -> Vec<usize> {
    let [first, second] = checksums::page_offsets(name);
    let fields = [0, 8, 16, 32, 40, 56, 64, 72, 80, 88, 104, 106, 112, 120];
    fields.iter().flat_map(|field| [first + field, second + field]).collect()
}

/// The contents of the two files according to the reference parser.
type ReferenceResult = Result<(ParsedIdentity, ParsedHardState), ReferenceError>;

/// Why the files are invalid.
#[derive(Debug)]
enum ReferenceError {
    NewerVersion,
    Corrupt,
}

#[derive(Clone, Copy, PartialEq, Debug)]
struct ParsedIdentity {
    /// The cluster id and the epoch, once the node belongs to a cluster.
    cluster: Option<(u128, u64)>,
    /// The random id of the data directory.
    incarnation: u128,
    node_id: u16,
}

#[derive(Clone, PartialEq, Debug)]
struct ParsedHardState {
    /// The hard state page repeats the identity.
    identity: ParsedIdentity,
    sequence: u64,
    boot_count: u64,
    term: u64,
    vote_incarnation: u128,
    vote: Option<u16>,
    lease_grant_ms: u64,
    /// The segment ordinal and the offset up to which the log is known to be durable.
    durable_floor: (u64, u64),
    is_clean_shutdown: bool,
    /// This field and the following ones are described in docs/internals/rollback-protocol.md.
    rollback_status: u64,
    is_suspended: bool,
    /// The index of the fork, the election floor, and the last commit with its term.
    evidence: [u64; 6],
    /// The first index, the preceding term and the leader of each term.
    terms: BTreeMap<u64, [u64; 3]>,
    /// Its term and its index.
    lost_commit: [u64; 2],
}

/// The valid copies of a page.
enum PageCopies<T> {
    Parsed([Option<T>; 2]),
    NewerVersion,
    Truncated,
}

fn parse_copies<T>(
    files: &FileMap,
    name: &str,
    min_len: usize,
    parse: fn(&Page) -> Option<T>,
) -> PageCopies<T> {
    let Some(contents) = files.get(name).filter(|contents| contents.len() >= min_len) else {
        return PageCopies::Truncated;
    };
    let magic = if name == "identity" { b"RAFTIDEN" } else { b"RAFTHARD" };
    let mut copies = [None, None];
    for (copy, offset) in copies.iter_mut().zip(checksums::page_offsets(name)) {
        let page = &contents[offset..offset + PAGE_BYTES];
        let mut checksummed = page.to_vec();
        checksums::fix_page(&mut checksummed);
        if !page.starts_with(magic) || checksummed != page {
            continue;
        }
        let page = Page(checksummed);
        // The format version.
        if page.u64_at(8) & 0xffff > 1 {
            return PageCopies::NewerVersion;
        }
        *copy = parse(&page);
    }
    PageCopies::Parsed(copies)
}

struct Page(Vec<u8>);

impl Page {
    fn u64_at(&self, offset: usize) -> u64 {
        u64::from_le_bytes(self.0[offset..offset + 8].try_into().expect("eight bytes"))
    }

    fn u128_at(&self, offset: usize) -> u128 {
        u128::from(self.u64_at(offset)) | u128::from(self.u64_at(offset + 8)) << 64
    }

    fn u16_at(&self, offset: usize) -> u16 {
        u16::from_le_bytes([self.0[offset], self.0[offset + 1]])
    }

    /// Reads a counter. A value above 2^62 counts as corruption.
    fn counter_at(&self, offset: usize) -> Option<u64> {
        Some(self.u64_at(offset)).filter(|value| *value <= 1 << 62)
    }

    fn identity(&self) -> Option<ParsedIdentity> {
        let is_bootstrapped = self.u16_at(10) & 1 != 0;
        let cluster = is_bootstrapped.then(|| (self.u128_at(16), self.u64_at(32)));
        let node_id = NodeId::new(self.u16_at(56))?.number();
        Some(ParsedIdentity { cluster, incarnation: self.u128_at(40), node_id })
    }

    fn hard_state(&self) -> Option<ParsedHardState> {
        let is_in_range = |value: &u64| *value <= 1 << 61;
        Some(ParsedHardState {
            identity: self.identity()?,
            sequence: self.counter_at(64).filter(is_in_range)?,
            boot_count: self.counter_at(72).filter(is_in_range)?,
            term: self.counter_at(80)?,
            vote_incarnation: self.u128_at(88),
            vote: Some(self.u16_at(104)).filter(|node| *node != 0),
            lease_grant_ms: self.u64_at(104) >> 16 & 0xffff_ffff,
            durable_floor: (self.counter_at(112)?, self.u64_at(120)),
            is_clean_shutdown: self.u16_at(10) & 2 != 0,
            rollback_status: self.u64_at(128),
            is_suspended: self.u64_at(128) == 1 && self.u64_at(136) != 0,
            evidence: std::array::from_fn(|field| self.u64_at(144 + 8 * field)),
            terms: self.terms()?,
            // `terms` has checked their number.
            lost_commit: [200, 208].map(|at| self.u64_at(at + 32 * self.u64_at(192) as usize)),
        })
    }

    fn terms(&self) -> Option<BTreeMap<u64, [u64; 3]>> {
        let count = usize::try_from(self.u64_at(192)).ok().filter(|count| *count <= 96)?;
        let term_at = |offset: usize| {
            let [term, first_index, previous_term, leader] =
                [0, 8, 16, 24].map(|field| self.u64_at(offset + field));
            (term, [first_index, previous_term.min(term), leader])
        };
        Some((200..).step_by(32).take(count).map(term_at).collect())
    }
}

/// Parses the identity and hard state files by the rules of docs/specs/file-formats.md.
fn reference_parse(files: &FileMap) -> ReferenceResult {
    let identity = match parse_copies(files, "identity", 2 * PAGE_BYTES, Page::identity) {
        PageCopies::NewerVersion => return Err(ReferenceError::NewerVersion),
        PageCopies::Truncated => return Err(ReferenceError::Corrupt),
        PageCopies::Parsed([Some(first), Some(second)]) if first != second => {
            return Err(ReferenceError::Corrupt);
        }
        PageCopies::Parsed([first, second]) => first.or(second),
    };
    let Some(identity) = identity else { return Err(ReferenceError::Corrupt) };
    let hard_state = match parse_copies(files, "hardstate", 65_536, Page::hard_state) {
        PageCopies::NewerVersion => return Err(ReferenceError::NewerVersion),
        PageCopies::Truncated => return Err(ReferenceError::Corrupt),
        PageCopies::Parsed([Some(first), Some(second)]) => {
            // In a page without a vote, the incarnation is ignored.
            let normalize = |mut state: ParsedHardState| {
                state.vote_incarnation =
                    if state.vote.is_some() { state.vote_incarnation } else { 0 };
                state
            };
            if first.sequence == second.sequence
                && normalize(first.clone()) != normalize(second.clone())
            {
                return Err(ReferenceError::Corrupt);
            }
            if first.sequence < second.sequence { Some(second) } else { Some(first) }
        }
        PageCopies::Parsed([first, second]) => first.or(second),
    };
    match hard_state {
        Some(hard_state) => Ok((identity, hard_state)),
        None => Err(ReferenceError::Corrupt),
    }
}

fn assert_matches_reference(
    actual: &Result<DirectoryMetadata, StorageError>,
    expected: &ReferenceResult,
) {
    match (actual, expected) {
        (Ok(metadata), Ok((identity, hard_state))) => {
            let cluster = metadata.identity.cluster.map(|(cluster, epoch)| (cluster.0, epoch.0));
            assert_eq!(cluster, identity.cluster);
            assert_eq!(metadata.identity.node.number(), identity.node_id);
            assert_eq!(metadata.identity.incarnation.0, identity.incarnation);
            assert_eq!(metadata.hard_state.term.0, hard_state.term);
            let vote = metadata.hard_state.vote;
            assert_eq!(vote.map(|vote| vote.id.number()), hard_state.vote);
            assert!(vote.is_none_or(|vote| vote.incarnation.0 == hard_state.vote_incarnation));
            assert_eq!(metadata.boot.0, hard_state.boot_count);
            assert_eq!((metadata.floor.ordinal, metadata.floor.offset), hard_state.durable_floor);
            assert_eq!(metadata.clean, hard_state.is_clean_shutdown);
        }
        (Err(StorageError::UnsupportedFormat { .. }), Err(ReferenceError::NewerVersion)) => {}
        (
            Err(StorageError::NoDirectory { .. } | StorageError::Corrupt(_)),
            Err(ReferenceError::Corrupt),
        ) => {}
        // The format doesn't specify whether the version or corruption is checked first.
        (Err(error), Err(ReferenceError::NewerVersion)) if error.class() == ErrorClass::Corrupt => {
        }
        _ => panic!("expected {expected:?}, got {actual:?}"),
    }
}

/// Checks that both copies in each file are valid and equal after startup.
fn check_copies(files: &FileMap, boot_count: u64) {
    let PageCopies::Parsed([Some(first), Some(second)]) =
        parse_copies(files, "hardstate", 65_536, Page::hard_state)
    else {
        panic!("startup left an invalid copy of the hard state");
    };
    assert_eq!(first, second);
    assert_eq!(first.boot_count, boot_count);
    let PageCopies::Parsed([Some(first), Some(second)]) =
        parse_copies(files, "identity", 2 * PAGE_BYTES, Page::identity)
    else {
        panic!("startup left an invalid copy of the identity");
    };
    assert_eq!(first, second);
}
