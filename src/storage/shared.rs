//! What the two workers of a directory share, among it the spare segments.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use raft_model::{ClusterId, Epoch};

use super::layout::Layout;
use super::log_map::LogMap;
use super::segment::FIRST_BLOCK;
use super::space::segment_bytes_of_log;
use super::{Access, Disk, DiskFile, Region, StorageError, SyncMode};

const SPARES: usize = 2;

/// Spares are filled with zeros while blocks are shorter than this on average. Longer ones sync
/// little faster in a filled segment, and filling it writes everything twice. The measurements are in
/// docs/performance.md.
const LONG_BLOCK_BYTES: u64 = 32 << 10;

/// A quarter of a spare is filled in one step, but at most this much.
const FILLED_AT_ONCE: u64 = 128 << 10;

/// What the two workers share. The directory stays locked until both are dropped.
#[derive(Debug)]
pub(super) struct Shared<D: Disk> {
    pub(super) disk: D,
    pub(super) layout: Layout,
    /// The length of a segment once the log is long enough.
    segment_bytes: u64,
    /// The same, or less on a small volume.
    longest_segment: AtomicU64,
    pub(super) min_free_bytes: u64,
    pub(super) sync: SyncMode,
    pub(super) seed: u64,
    map: Mutex<LogMap>,
    shelf: Mutex<Vec<Spare<D>>>,
    void: Mutex<Vec<PathBuf>>,
    next_spare: AtomicU64,
    /// Whether the blocks of the last full segment were long.
    has_long_blocks: AtomicBool,
    _lock: D::Lock,
}

/// A mapped file with space for a segment that isn't part of the log yet.
#[derive(Debug)]
pub(super) struct Spare<D: Disk> {
    pub(super) path: PathBuf,
    pub(super) region: <D::File as DiskFile>::Region,
    pub(super) bytes: u64,
    /// Everything before this offset is filled with zeros.
    filled: u64,
}

/// Everything that [`Shared::new`] needs besides the log map.
#[derive(Debug)]
pub(super) struct SharedParts<D: Disk> {
    pub(super) disk: D,
    pub(super) layout: Layout,
    pub(super) lock: D::Lock,
    pub(super) segment_bytes: u64,
    pub(super) min_free_bytes: u64,
    pub(super) sync: SyncMode,
    pub(super) seed: u64,
}

impl<D: Disk> Shared<D> {
    pub(super) fn new(parts: SharedParts<D>, map: LogMap) -> Shared<D> {
        Shared {
            disk: parts.disk,
            layout: parts.layout,
            segment_bytes: parts.segment_bytes,
            longest_segment: AtomicU64::new(parts.segment_bytes),
            min_free_bytes: parts.min_free_bytes,
            sync: parts.sync,
            seed: parts.seed,
            map: Mutex::new(map),
            shelf: Mutex::new(Vec::new()),
            void: Mutex::new(Vec::new()),
            next_spare: AtomicU64::new(1),
            has_long_blocks: AtomicBool::new(false),
            _lock: parts.lock,
        }
    }

    pub(super) fn map(&self) -> MutexGuard<'_, LogMap> {
        self.map.lock().expect("nothing panics while it holds the map")
    }

    pub(super) fn cluster(&self) -> Option<(ClusterId, Epoch)> {
        self.map().segments().back().and_then(|last| last.head.identity.cluster)
    }

    fn shelf(&self) -> MutexGuard<'_, Vec<Spare<D>>> {
        self.shelf.lock().expect("nothing panics while it holds the shelf")
    }

    /// The files of segments that a reset has voided and that aren't removed yet, in order.
    pub(super) fn void(&self) -> MutexGuard<'_, Vec<PathBuf>> {
        self.void.lock().expect("nothing panics while it holds the list")
    }

    pub(super) fn spares_wanted(&self) -> usize {
        SPARES.saturating_sub(self.shelf().len())
    }

    /// Takes a spare with space for a block of `bytes`. If there is none, this removes the spares
    /// that were made when the log was shorter, so that longer ones can take their place.
    pub(super) fn take_spare(&self, bytes: u64) -> Result<Option<Spare<D>>, StorageError> {
        let mut shelf = self.shelf();
        if let Some(at) = shelf.iter().position(|spare| spare.bytes >= least_bytes_for(bytes)) {
            return Ok(Some(shelf.remove(at)));
        }
        let wanted = self.next_segment_bytes();
        for short in shelf.extract_if(.., |spare| spare.bytes < wanted) {
            self.disk.remove(&short.path).map_err(StorageError::disk("remove", &short.path))?;
        }
        Ok(None)
    }

    /// Notes how long the blocks of a full segment are on average.
    pub(super) fn had_blocks_of(&self, mean_bytes: u64) {
        self.has_long_blocks.store(mean_bytes >= LONG_BLOCK_BYTES, Ordering::Relaxed);
    }

    /// Does the next step of making another spare, unless there are enough. `begun` holds it between
    /// the steps. Returns whether it is ready.
    pub(super) fn stock(&self, begun: &mut Option<Spare<D>>) -> Result<bool, StorageError> {
        let mut spare = match begun.take() {
            Some(spare) => spare,
            None if self.spares_wanted() == 0 => return Ok(true),
            None => self.make_further_spare(self.next_segment_bytes())?,
        };
        if self.is_worth_filling() {
            let step = (spare.bytes / 4).next_multiple_of(FIRST_BLOCK).min(FILLED_AT_ONCE);
            let length = step.min(spare.bytes - spare.filled);
            let filled = spare.region.fill(spare.filled as usize, length as usize);
            filled.map_err(StorageError::disk("fill", &spare.path))?;
            spare.filled += length;
            if spare.filled < spare.bytes {
                *begun = Some(spare);
                return Ok(false);
            }
        }
        self.shelf().push(spare);
        Ok(true)
    }

    /// Whether to fill a spare. The log never waits for that: with no other spare, it may need this one
    /// at once.
    fn is_worth_filling(&self) -> bool {
        self.sync == SyncMode::Always
            && !self.has_long_blocks.load(Ordering::Relaxed)
            && !self.shelf().is_empty()
    }

    /// Checks that `directory` has space for `bytes` more. It is an error of class
    /// [`NoSpace`](super::ErrorClass::NoSpace) if too little would stay free.
    pub(super) fn check_space(&self, directory: &Path, bytes: u64) -> Result<(), StorageError> {
        let free = self
            .disk
            .free_bytes(directory)
            .map_err(StorageError::disk("check the free space in", directory))?;
        if free >= bytes.saturating_add(self.min_free_bytes) {
            return Ok(());
        }
        let kept = self.min_free_bytes;
        let why = format!("{free} bytes are free, of which MinFreeSpace keeps {kept}");
        let source = io::Error::new(io::ErrorKind::StorageFull, why);
        Err(StorageError::NoSpace { path: directory.to_owned(), bytes, source })
    }

    /// Like [`Shared::make_spare`], but only if enough space stays free. For spares that extend the
    /// log.
    pub(super) fn make_further_spare(&self, bytes: u64) -> Result<Spare<D>, StorageError> {
        self.check_space(&self.layout.log, bytes)?;
        self.make_spare(bytes)
    }

    /// Makes a file with space for a segment of `bytes`, and maps it.
    pub(super) fn make_spare(&self, bytes: u64) -> Result<Spare<D>, StorageError> {
        let number = self.next_spare.fetch_add(1, Ordering::Relaxed);
        let path = self.layout.log.join(format!("spare-{number}.tmp"));
        let full = || StorageError::room("reserve space for", &path, bytes);
        let file = self.disk.open(&path, Access::Create).map_err(full())?;
        if let Err(source) = file.allocate(bytes) {
            drop(file);
            self.disk.remove(&path).map_err(StorageError::disk("remove", &path))?;
            return Err(full()(source));
        }
        file.sync().map_err(StorageError::disk("sync", &path))?;
        let length = usize::try_from(bytes).expect("a segment fits in the address space");
        let region = file.map(length).map_err(StorageError::disk("map", &path))?;
        Ok(Spare { path, region, bytes, filled: 0 })
    }

    /// Makes further segments at most this long. Returns the limit that is in force.
    pub(super) fn limit_segments(&self, bytes: u64) -> u64 {
        let longest = bytes.min(self.segment_bytes);
        self.longest_segment.store(longest, Ordering::Relaxed);
        longest
    }

    fn next_segment_bytes(&self) -> u64 {
        segment_bytes_of_log(self.map().bytes()).min(self.longest_segment.load(Ordering::Relaxed))
    }

    /// The length of the next segment if it begins with a block of `bytes`.
    pub(super) fn segment_bytes_for(&self, bytes: u64) -> u64 {
        self.next_segment_bytes().max(least_bytes_for(bytes))
    }
}

/// The minimum length of a segment with a block of `bytes`.
fn least_bytes_for(bytes: u64) -> u64 {
    (FIRST_BLOCK + bytes).next_multiple_of(FIRST_BLOCK)
}
