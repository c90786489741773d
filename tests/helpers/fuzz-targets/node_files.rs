//! Identity and hard state, compared with a simple reader that follows docs/file-formats.md.

use std::collections::BTreeMap;
use std::path::Path;

use raft_model::NodeId;
use raft_storage::{ErrorClass, Inspection, Meta, Opened, StorageError};

use super::directory::{Files, ROOT, check_refusal, disk_of, files_of, open};
use super::edits::{self, Script};
use super::images::images;
use super::mend::{self, PAGE_BYTES};

/// Reads the two small files of a directory, and starts a node from it.
///
/// The input: which directory (1 byte), one bit for each of the four pages that says whether its
/// checksum is corrected (1 byte), and edits of the two files.
pub fn node_files(input: &[u8]) {
    let mut script = Script(input);
    let image = &images()[usize::from(script.u8()) % images().len()];
    let mended = script.u8();
    let is_small = |name: &str| matches!(name, "identity" | "hardstate");
    let (mut small, others): (Files, Files) =
        image.files.clone().into_iter().partition(|(name, _)| is_small(name));
    edits::edit(&mut small, places, &mut script);
    for (number, (name, copy)) in PAGES.iter().enumerate() {
        let at = mend::page_places(name)[*copy];
        let page = small.get_mut(*name).and_then(|contents| contents.get_mut(at..at + PAGE_BYTES));
        if let Some(page) = page.filter(|_| mended & 1 << number != 0) {
            mend::page(page);
        }
    }
    let mut files = others;
    files.append(&mut small);
    let disk = disk_of(&files);
    let expected = expected(&files);
    let found = Inspection::open(disk.clone(), Path::new(ROOT)).and_then(|found| found.meta());
    compare(&found, &expected);
    match open(&disk) {
        Err(error) => {
            check_refusal(&error, &files);
            assert_eq!(files_of(&disk), files, "a start that refused has changed something");
        }
        Ok(opened) => {
            let Ok((identity, hard_state)) = &expected else {
                assert!(!files.contains_key("identity"), "{found:?} was passed over");
                return;
            };
            assert_eq!(identity.node, 1);
            let boot = match opened {
                Opened::Unformed(unformed) => unformed.boot().0,
                Opened::Formed(recovered) => {
                    let term = recovered.restored.hard_state.term.0;
                    let vote = recovered.restored.hard_state.vote.map(|vote| vote.id.number());
                    let raised = term > hard_state.term && vote.is_none();
                    assert!(raised || (term, vote) == (hard_state.term, hard_state.vote));
                    recovered.restored.boot.0
                }
            };
            assert_eq!(boot, hard_state.boot + 1);
            check_copies(&files_of(&disk), boot);
        }
    }
}

/// The pages: the file and the copy in it.
const PAGES: [(&str, usize); 4] =
    [("identity", 0), ("identity", 1), ("hardstate", 0), ("hardstate", 1)];

fn places(name: &str, _: &[u8]) -> Vec<usize> {
    let [first, second] = mend::page_places(name);
    let fields = [0, 8, 16, 32, 40, 56, 64, 72, 80, 88, 104, 106, 112, 120];
    fields.iter().flat_map(|field| [first + field, second + field]).collect()
}

/// The content of the two files, as far as it is compared.
type Expected = Result<(Identity, HardState), Bad>;

/// Why the files are invalid.
#[derive(Debug)]
enum Bad {
    Newer,
    Damaged,
}

#[derive(Clone, Copy, PartialEq, Debug)]
struct Identity {
    cluster: Option<(u128, u64)>,
    incarnation: u128,
    node: u16,
}

#[derive(Clone, PartialEq, Debug)]
struct HardState {
    /// All that the page contains.
    identity: Identity,
    sequence: u64,
    boot: u64,
    term: u64,
    incarnation: u128,
    vote: Option<u16>,
    pledge: u64,
    floor: (u64, u64),
    is_clean: bool,
    judgement: u64,
    is_suspended: bool,
    /// The index of the fork, the election floor, and the last commit with its term.
    evidence: [u64; 6],
    /// The first index, the preceding term and the leader of each term.
    terms: BTreeMap<u64, [u64; 3]>,
}

/// The valid copies of a page.
enum Copies<T> {
    Read([Option<T>; 2]),
    Newer,
    Short,
}

fn copies<T>(files: &Files, name: &str, length: usize, read: fn(&Page) -> Option<T>) -> Copies<T> {
    let Some(contents) = files.get(name).filter(|contents| contents.len() >= length) else {
        return Copies::Short;
    };
    let magic = if name == "identity" { b"RAFTIDEN" } else { b"RAFTHARD" };
    let mut copies = [None, None];
    for (copy, at) in copies.iter_mut().zip(mend::page_places(name)) {
        let page = &contents[at..at + PAGE_BYTES];
        let mut sealed = page.to_vec();
        mend::page(&mut sealed);
        if !page.starts_with(magic) || sealed != page {
            continue;
        }
        let page = Page(sealed);
        if page.u64(8) & 0xffff > 1 {
            return Copies::Newer;
        }
        *copy = read(&page);
    }
    Copies::Read(copies)
}

struct Page(Vec<u8>);

impl Page {
    fn u64(&self, at: usize) -> u64 {
        u64::from_le_bytes(self.0[at..at + 8].try_into().expect("eight bytes"))
    }

    fn u128(&self, at: usize) -> u128 {
        u128::from(self.u64(at)) | u128::from(self.u64(at + 8)) << 64
    }

    fn u16(&self, at: usize) -> u16 {
        u16::from_le_bytes([self.0[at], self.0[at + 1]])
    }

    fn counter(&self, at: usize) -> Option<u64> {
        Some(self.u64(at)).filter(|number| *number <= 1 << 62)
    }

    fn identity(&self) -> Option<Identity> {
        let is_formed = self.u16(10) & 1 != 0;
        let cluster = is_formed.then(|| (self.u128(16), self.u64(32)));
        let node = NodeId::new(self.u16(56))?.number();
        Some(Identity { cluster, incarnation: self.u128(40), node })
    }

    fn hard_state(&self) -> Option<HardState> {
        let is_low = |number: &u64| *number <= 1 << 61;
        Some(HardState {
            identity: self.identity()?,
            sequence: self.counter(64).filter(is_low)?,
            boot: self.counter(72).filter(is_low)?,
            term: self.counter(80)?,
            incarnation: self.u128(88),
            vote: Some(self.u16(104)).filter(|node| *node != 0),
            pledge: self.u64(104) >> 16 & 0xffff_ffff,
            floor: (self.counter(112)?, self.u64(120)),
            is_clean: self.u16(10) & 2 != 0,
            judgement: self.u64(128),
            is_suspended: self.u64(128) == 1 && self.u64(136) != 0,
            evidence: std::array::from_fn(|field| self.u64(144 + 8 * field)),
            terms: self.terms()?,
        })
    }

    fn terms(&self) -> Option<BTreeMap<u64, [u64; 3]>> {
        let count = usize::try_from(self.u64(192)).ok().filter(|count| *count <= 96)?;
        let term_at = |at: usize| {
            let [term, first, previous, leader] = [0, 8, 16, 24].map(|field| self.u64(at + field));
            (term, [first, previous.min(term), leader])
        };
        Some((200..).step_by(32).take(count).map(term_at).collect())
    }
}

/// The rules of docs/file-formats.md for small files.
fn expected(files: &Files) -> Expected {
    let identity = match copies(files, "identity", 2 * PAGE_BYTES, Page::identity) {
        Copies::Newer => return Err(Bad::Newer),
        Copies::Short => return Err(Bad::Damaged),
        Copies::Read([Some(one), Some(other)]) if one != other => return Err(Bad::Damaged),
        Copies::Read([one, other]) => one.or(other),
    };
    let Some(identity) = identity else { return Err(Bad::Damaged) };
    let hard_state = match copies(files, "hardstate", 65_536, Page::hard_state) {
        Copies::Newer => return Err(Bad::Newer),
        Copies::Short => return Err(Bad::Damaged),
        Copies::Read([Some(one), Some(other)]) => {
            // In a page without a vote, the incarnation doesn't count.
            let blank = |mut state: HardState| {
                state.incarnation = if state.vote.is_some() { state.incarnation } else { 0 };
                state
            };
            if one.sequence == other.sequence && blank(one.clone()) != blank(other.clone()) {
                return Err(Bad::Damaged);
            }
            if one.sequence < other.sequence { Some(other) } else { Some(one) }
        }
        Copies::Read([one, other]) => one.or(other),
    };
    match hard_state {
        Some(hard_state) => Ok((identity, hard_state)),
        None => Err(Bad::Damaged),
    }
}

fn compare(found: &Result<Meta, StorageError>, expected: &Expected) {
    match (found, expected) {
        (Ok(meta), Ok((identity, hard_state))) => {
            let cluster = meta.identity.cluster.map(|(cluster, epoch)| (cluster.0, epoch.0));
            assert_eq!(cluster, identity.cluster);
            assert_eq!(meta.identity.node.number(), identity.node);
            assert_eq!(meta.identity.incarnation.0, identity.incarnation);
            assert_eq!(meta.hard_state.term.0, hard_state.term);
            let vote = meta.hard_state.vote;
            assert_eq!(vote.map(|vote| vote.id.number()), hard_state.vote);
            assert!(vote.is_none_or(|vote| vote.incarnation.0 == hard_state.incarnation));
            assert_eq!(meta.boot.0, hard_state.boot);
            assert_eq!((meta.floor.ordinal, meta.floor.offset), hard_state.floor);
            assert_eq!(meta.clean, hard_state.is_clean);
        }
        (Err(StorageError::Newer { .. }), Err(Bad::Newer)) => {}
        (Err(StorageError::NoDirectory { .. } | StorageError::Corrupt(_)), Err(Bad::Damaged)) => {}
        // The format doesn't say which of the two is checked first.
        (Err(error), Err(Bad::Newer)) if error.class() == ErrorClass::Corrupt => {}
        _ => panic!("{found:?} where {expected:?}"),
    }
}

/// After a start, both copies must be equal.
fn check_copies(files: &Files, boot: u64) {
    let Copies::Read([Some(one), Some(other)]) =
        copies(files, "hardstate", 65_536, Page::hard_state)
    else {
        panic!("a start has left a bad copy of the hard state");
    };
    assert_eq!(one, other);
    assert_eq!(one.boot, boot);
    let Copies::Read([Some(one), Some(other)]) =
        copies(files, "identity", 2 * PAGE_BYTES, Page::identity)
    else {
        panic!("a start has left a bad copy of the identity");
    };
    assert_eq!(one, other);
}
