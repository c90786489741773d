//! A simulated object store that can lose or damage files, and delay or reject requests.

use std::collections::BTreeMap;
use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::time::Duration;

use bytes::Bytes;
use raft_archive::{FULL_BACKUP_DIR, FileName, ListedObject, ObjectStore, Upload};
use raft_model::Time;

use super::process::SimProcess;

/// The number of paths per list request. Files can be created or deleted between two pages.
const LIST_PAGE_SIZE: usize = 24;

#[derive(Default)]
pub(super) struct Bucket {
    pub(super) files: BTreeMap<String, Bytes>,
    pub(super) fault: Option<BucketFault>,
    pub(super) max_files: Option<usize>,
    /// When the bucket last lost or damaged a file.
    pub(super) last_loss_at: Option<Time>,
    pub(super) has_damaged_files: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BucketFault {
    /// Requests take seconds.
    Slow,
    /// Some requests fail, before or after they take effect.
    Flaky,
    /// All requests of this kind fail without effect.
    Rejects(BucketOp),
    /// Uploads of merged files (several log files combined into one) are acknowledged but not
    /// stored. No data is lost as long as the original files remain.
    DropsMergedFiles,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BucketOp {
    List,
    Read,
    WriteLog,
    WriteFullBackup,
    Delete,
}

struct PendingUpload<'a> {
    process: &'a SimProcess,
    path: String,
    content: Vec<u8>,
}

impl SimProcess {
    /// Runs `apply` on the bucket, subject to simulated latency and the current fault.
    fn access_bucket<T>(
        &self,
        op: BucketOp,
        apply: impl FnOnce(&mut Bucket) -> io::Result<T>,
    ) -> io::Result<T> {
        if self.bypasses_faults {
            return apply(&mut self.sim().bucket);
        }
        let max_delay_ms =
            if self.sim().bucket.fault == Some(BucketFault::Slow) { 8000 } else { 60 };
        let delay = Duration::from_millis(self.sim().rng.log_uniform(5, max_delay_ms));
        // The wait fails if the process was killed. The archiver treats `InvalidInput` as fatal.
        self.wait(delay).map_err(|_| ErrorKind::InvalidInput)?;
        let mut sim = self.sim();
        let should_fail = sim.bucket.fault == Some(BucketFault::Flaky) && sim.rng.permille(200);
        if sim.bucket.fault == Some(BucketFault::Rejects(op)) || should_fail && sim.rng.flip_coin()
        {
            return Err(ErrorKind::ConnectionRefused.into());
        }
        let result = apply(&mut sim.bucket);
        if should_fail { Err(ErrorKind::TimedOut.into()) } else { result }
    }
}

impl Bucket {
    /// Returns one page of the files and subdirectories directly in `directory` that sort after
    /// `start_after`.
    fn list_page(&self, directory: &str, start_after: &str) -> Vec<ListedObject> {
        let mut page: Vec<ListedObject> = Vec::new();
        let candidates = self.files.range(start_after.to_owned()..);
        for (path, content) in candidates.take_while(|(path, _)| path.starts_with(directory)) {
            let end = path[directory.len()..]
                .find('/')
                .map_or(path.len(), |slash| directory.len() + slash + 1);
            if &path[..end] > start_after && page.last().is_none_or(|last| last.path != path[..end])
            {
                let bytes = (end == path.len()).then_some(content.len() as u64);
                page.push(ListedObject { path: path[..end].to_owned(), bytes });
            }
            if page.len() == LIST_PAGE_SIZE {
                break;
            }
        }
        page
    }
}

impl ObjectStore for SimProcess {
    fn list(&self, directory: &str) -> io::Result<Vec<ListedObject>> {
        let mut paths: Vec<ListedObject> = Vec::new();
        loop {
            let start_after = paths.last().map_or(directory, |object| &object.path);
            let page = self.access_bucket(BucketOp::List, |bucket| {
                Ok(bucket.list_page(directory, start_after))
            })?;
            let is_last_page = page.len() < LIST_PAGE_SIZE;
            paths.extend(page);
            if is_last_page {
                return Ok(paths);
            }
        }
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn Read>> {
        let content =
            self.access_bucket(BucketOp::Read, |bucket| Ok(bucket.files.get(path).cloned()))?;
        Ok(Box::new(Cursor::new(content.ok_or(ErrorKind::NotFound)?)))
    }

    fn create(&self, path: &str) -> io::Result<Box<dyn Upload + '_>> {
        Ok(Box::new(PendingUpload { process: self, path: path.to_owned(), content: Vec::new() }))
    }

    fn delete(&self, path: &str) -> io::Result<()> {
        self.access_bucket(BucketOp::Delete, |bucket| Ok(bucket.files.remove(path)))?;
        self.sim().log_event(|| format!("delete {path}"));
        Ok(())
    }
}

impl Write for PendingUpload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.content.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for PendingUpload<'_> {
    fn finish(self: Box<Self>) -> io::Result<u64> {
        let PendingUpload { process, path, content } = *self;
        let bytes = content.len() as u64;
        let is_full_backup = path.contains(FULL_BACKUP_DIR) && !content.is_empty();
        let log_file = path.find("log/").and_then(|start| FileName::parse(&path[start..]));
        let is_merged = log_file.is_some_and(|name| name.tag.is_merged());
        if let Some(name) = &log_file {
            process.record_undecidable_step(name);
        }
        let result = process.access_bucket(
            if is_full_backup { BucketOp::WriteFullBackup } else { BucketOp::WriteLog },
            |bucket| {
                if bucket.max_files.is_some_and(|max_files| bucket.files.len() >= max_files) {
                    return Err(ErrorKind::StorageFull.into());
                }
                if !is_merged || bucket.fault != Some(BucketFault::DropsMergedFiles) {
                    bucket.files.insert(path.clone(), content.into());
                }
                Ok(bytes)
            },
        );
        let mut sim = process.sim();
        sim.log_event(|| format!("upload {path}: {result:?}"));
        if is_merged && result.is_ok() {
            sim.mark("merges archived files");
        }
        result
    }
}
