//! Lists the files in the directory of a log, and reads the heads of its segments.

use std::path::Path;

use raft_model::Index;

use super::disk::if_found;
use super::identity::Identity;
use super::layout::{BAD, Layout, UNFINISHED, parse_segment_name};
use super::page::{PAGE_BYTES, PageFault};
use super::segment::SegmentHead;
use super::{Access, Disk, DiskFile, StorageError};

#[derive(Debug, Default)]
pub(super) struct Listing {
    /// In the order of their ordinals.
    pub(super) segments: Vec<SegmentFile>,
    /// Temporary files.
    pub(super) unfinished: Vec<String>,
    /// Damaged segments that a repair has kept as `.bad` files.
    pub(super) kept: Vec<String>,
    /// Names that don't belong there.
    pub(super) unknown: Vec<String>,
}

#[derive(Debug)]
pub(super) struct SegmentFile {
    pub(super) name: String,
    pub(super) ordinal: u64,
    pub(super) first: Index,
    pub(super) head: Result<SegmentHead, PageFault>,
}

impl Listing {
    pub(super) fn read(
        disk: &impl Disk,
        layout: &Layout,
        access: Access,
    ) -> Result<Listing, StorageError> {
        let log = &layout.log;
        let names = if_found(disk.list(log)).map_err(StorageError::disk("list", log))?;
        let mut listing = Listing::default();
        for name in names.unwrap_or_default() {
            if let Some((ordinal, first)) = parse_segment_name(&name) {
                // A segment under another segment's name isn't trusted, not even its reset flag.
                let own = |head: SegmentHead| match head.file_name() == name {
                    true => Ok(head),
                    false => Err(PageFault::OtherSegment { ordinal: head.ordinal }),
                };
                let head = read_head(disk, &log.join(&name), access)?.and_then(own);
                listing.segments.push(SegmentFile { name, ordinal, first, head });
            } else if name.ends_with(UNFINISHED) {
                listing.unfinished.push(name);
            } else if name.ends_with(BAD) {
                listing.kept.push(name);
            } else {
                listing.unknown.push(name);
            }
        }
        listing.segments.sort_by_key(|segment| (segment.ordinal, segment.first));
        Ok(listing)
    }

    /// Removes the segments that a later one has voided, and returns their names.
    pub(super) fn take_void(&mut self) -> Vec<String> {
        let is_reset = |segment: &SegmentFile| segment.head.is_ok_and(|head| head.reset);
        let begin = self.segments.iter().rposition(is_reset).unwrap_or(0);
        self.segments.drain(..begin).map(|segment| segment.name).collect()
    }
}

impl SegmentFile {
    /// The head, if it is good and belongs to the log of `owner`. Otherwise, what is wrong.
    pub(super) fn checked_head(
        &self,
        owner: Option<&Identity>,
        previous: Option<&SegmentHead>,
    ) -> Result<SegmentHead, String> {
        let head = self.head.map_err(|fault| format!("the segment's head is bad: {fault}"))?;
        let Identity { node, incarnation, .. } = head.identity;
        if owner.is_some_and(|owner| (owner.node, owner.incarnation) != (node, incarnation)) {
            return Err(format!("the segment belongs to node {node}, or to another incarnation"));
        }
        if previous.is_some_and(|previous| !is_same_cluster(previous, &head)) {
            return Err("the segment belongs to another cluster or epoch".to_owned());
        }
        Ok(head)
    }
}

/// Whether a segment belongs to the cluster of the previous one. Its epoch may be a later one.
fn is_same_cluster(before: &SegmentHead, head: &SegmentHead) -> bool {
    match (before.identity.cluster, head.identity.cluster) {
        (Some((before, ended)), Some((cluster, begun))) => cluster == before && begun >= ended,
        (before, after) => before == after,
    }
}

pub(super) fn read_head(
    disk: &impl Disk,
    path: &Path,
    access: Access,
) -> Result<Result<SegmentHead, PageFault>, StorageError> {
    let file = disk.open(path, access).map_err(StorageError::disk("open", path))?;
    let length = file.length().map_err(StorageError::disk("read the length of", path))?;
    if length < PAGE_BYTES as u64 {
        return Ok(Err(PageFault::Empty));
    }
    let mut page = vec![0; PAGE_BYTES];
    file.read_at(0, &mut page).map_err(StorageError::disk("read", path))?;
    match SegmentHead::decode(&page) {
        Err(PageFault::Newer { found, supported }) => {
            Err(StorageError::Newer { path: path.to_owned(), what: "a segment", found, supported })
        }
        head => Ok(head),
    }
}
