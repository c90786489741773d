//! Lists the files in the log directory and reads the segment headers.

use std::ops::Range;
use std::path::Path;

use raft_model::{Index, LogId};

use super::segment::SegmentHeader;
use crate::directory::layout::{CORRUPT_SUFFIX, DirectoryLayout, parse_segment_name};
use crate::disk::ignore_not_found;
use crate::disk::page::{PAGE_BYTES, PageError};
use crate::metadata::hard_state::HardStateRecord;
use crate::metadata::identity::DirectoryIdentity;
use crate::{AccessMode, Disk, DiskFile, StorageError};

#[derive(Debug, Default)]
pub(crate) struct LogListing {
    /// Sorted by ordinal.
    pub(crate) segments: Vec<SegmentFile>,
    pub(crate) temp_files: Vec<String>,
    /// Corrupt segments that a repair has saved as `.bad` files.
    pub(crate) corrupt_backups: Vec<String>,
    pub(crate) unknown_files: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct SegmentFile {
    pub(crate) name: String,
    pub(crate) ordinal: u64,
    pub(crate) first_index: Index,
    pub(crate) header: Result<SegmentHeader, PageError>,
}

impl LogListing {
    pub(crate) fn read(
        disk: &impl Disk,
        layout: &DirectoryLayout,
        access: AccessMode,
    ) -> Result<LogListing, StorageError> {
        let log_dir = &layout.log;
        let names =
            ignore_not_found(disk.list(log_dir)).map_err(StorageError::disk("list", log_dir))?;
        let mut listing = LogListing::default();
        for name in names.unwrap_or_default() {
            if let Some((ordinal, first_index)) = parse_segment_name(&name) {
                // A segment under another segment's name isn't trusted, not even its reset flag.
                let check_name = |header: SegmentHeader| {
                    if header.file_name() == name {
                        Ok(header)
                    } else {
                        Err(PageError::WrongSegment { ordinal: header.ordinal })
                    }
                };
                let header = read_header(disk, &log_dir.join(&name), access)?.and_then(check_name);
                listing.segments.push(SegmentFile { name, ordinal, first_index, header });
            } else if DirectoryLayout::is_temp_name(&name) {
                listing.temp_files.push(name);
            } else if name.ends_with(CORRUPT_SUFFIX) {
                listing.corrupt_backups.push(name);
            } else {
                listing.unknown_files.push(name);
            }
        }
        listing.segments.sort_by_key(|segment| (segment.ordinal, segment.first_index));
        Ok(listing)
    }

    /// Removes the segments before the last log reset from the listing, and returns their names. A
    /// segment with the `reset` flag starts a new log, for example after a snapshot was installed.
    pub(crate) fn take_obsolete(&mut self) -> Vec<String> {
        let is_reset = |segment: &SegmentFile| segment.header.is_ok_and(|header| header.reset);
        let first_live = self.segments.iter().rposition(is_reset).unwrap_or(0);
        self.segments.drain(..first_live).map(|segment| segment.name).collect()
    }
}

/// What is known about the end of a segment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SegmentEnd {
    /// The segment's last entry, according to the next segment's header.
    At(LogId),
    /// The next segment is missing, or its header is invalid.
    Unknown,
    /// This is the last segment, so it may still grow.
    Open,
}

impl SegmentEnd {
    pub(crate) fn new(segment: &SegmentFile, next: Option<&SegmentFile>) -> SegmentEnd {
        let Some(next) = next else { return SegmentEnd::Open };
        match next.header {
            Ok(header) if next.follows(segment) => SegmentEnd::At(header.prev),
            _ => SegmentEnd::Unknown,
        }
    }
}

/// The ordinals of the segments that are missing after `last`, according to the hard state's durable
/// floor.
pub(crate) fn missing_after(
    last: Option<&SegmentFile>,
    record: &HardStateRecord,
) -> Option<Range<u64>> {
    let floor = record.floor.ordinal;
    match last {
        Some(last) => (floor > last.ordinal).then(|| last.ordinal + 1..floor + 1),
        None => (floor > 0 || record.identity.cluster.is_some()).then(|| floor..floor + 1),
    }
}

impl SegmentFile {
    pub(crate) fn follows(&self, previous: &SegmentFile) -> bool {
        previous.ordinal.checked_add(1) == Some(self.ordinal)
    }

    /// Returns the header if it is valid and belongs to the log of `owner`, or else a description
    /// of the problem.
    pub(crate) fn checked_header(
        &self,
        owner: Option<&DirectoryIdentity>,
        previous: Option<&SegmentHeader>,
    ) -> Result<SegmentHeader, String> {
        let header =
            self.header.map_err(|error| format!("the segment header is invalid: {error}"))?;
        let DirectoryIdentity { node, incarnation, .. } = header.identity;
        if owner.is_some_and(|owner| (owner.node, owner.incarnation) != (node, incarnation)) {
            return Err(format!("the segment belongs to node {node}, or to another incarnation"));
        }
        if previous.is_some_and(|previous| !is_same_cluster(previous, &header)) {
            return Err("the segment belongs to another cluster or epoch".to_owned());
        }
        Ok(header)
    }
}

/// Returns whether a segment has the same cluster as the previous segment, and the same or a later
/// epoch.
fn is_same_cluster(previous: &SegmentHeader, header: &SegmentHeader) -> bool {
    match (previous.identity.cluster, header.identity.cluster) {
        (Some((prev_cluster, prev_epoch)), Some((cluster, epoch))) => {
            cluster == prev_cluster && epoch >= prev_epoch
        }
        (previous, current) => previous == current,
    }
}

/// Reads a segment's header. The inner error means that the header is invalid. The outer error is
/// an I/O error or an unsupported format.
pub(crate) fn read_header(
    disk: &impl Disk,
    path: &Path,
    access: AccessMode,
) -> Result<Result<SegmentHeader, PageError>, StorageError> {
    let file = disk.open(path, access).map_err(StorageError::disk("open", path))?;
    let length = file.length().map_err(StorageError::disk("read the length of", path))?;
    if length < PAGE_BYTES as u64 {
        return Ok(Err(PageError::Empty));
    }
    let mut page = vec![0; PAGE_BYTES];
    file.read_at(0, &mut page).map_err(StorageError::disk("read", path))?;
    match SegmentHeader::decode(&page) {
        Err(PageError::UnsupportedFormat { found, supported }) => {
            Err(StorageError::UnsupportedFormat {
                path: path.to_owned(),
                component: "a segment",
                found,
                supported,
            })
        }
        header => Ok(header),
    }
}
