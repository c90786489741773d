//! A target that loses, delays and refuses.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::time::Duration;

use bytes::Bytes;
use raft_archive::{BASES, Name, Storage, Upload};
use raft_model::Time;

use super::process::Process;

/// A listing takes a request for so many names, and files come and go between those.
const PAGE_NAMES: usize = 24;

#[derive(Default)]
pub(super) struct Bucket {
    pub(super) files: BTreeMap<String, Bytes>,
    pub(super) trouble: Option<Trouble>,
    pub(super) max_files: Option<usize>,
    /// When it has last lost a file.
    pub(super) lost_at: Option<Time>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Trouble {
    /// Requests take seconds.
    Slow,
    /// Some requests fail, before or after they take effect.
    Flaky,
    Refuses(Request),
    /// It acknowledges merged files without storing them. That is no loss while their originals stay.
    DropsMergedFiles,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Request {
    List,
    Read,
    WriteLog,
    WriteBase,
    Delete,
}

struct Unfinished<'a> {
    process: &'a Process,
    path: String,
    content: Vec<u8>,
}

impl Process {
    fn request<T>(
        &self,
        request: Request,
        effect: impl FnOnce(&mut Bucket) -> io::Result<T>,
    ) -> io::Result<T> {
        if self.is_instant {
            return effect(&mut self.world().bucket);
        }
        let max_ms = if self.world().bucket.trouble == Some(Trouble::Slow) { 8000 } else { 60 };
        let delay = Duration::from_millis(self.world().random.spread(5, max_ms));
        self.pause(delay).map_err(|_| ErrorKind::InvalidInput)?;
        let mut world = self.world();
        let fails = world.bucket.trouble == Some(Trouble::Flaky) && world.random.permille(200);
        if world.bucket.trouble == Some(Trouble::Refuses(request)) || fails && world.random.coin() {
            return Err(ErrorKind::ConnectionRefused.into());
        }
        let result = effect(&mut world.bucket);
        if fails { Err(ErrorKind::TimedOut.into()) } else { result }
    }
}

impl Bucket {
    /// The files and folders directly within a folder, from after this path on.
    fn page(&self, folder: &str, after: &str) -> BTreeSet<String> {
        let mut page = BTreeSet::new();
        let later = self.files.range(after.to_owned()..).map(|(path, _)| path);
        for path in later.take_while(|path| path.starts_with(folder)) {
            let end =
                path[folder.len()..].find('/').map_or(path.len(), |slash| folder.len() + slash + 1);
            if &path[..end] > after && !page.contains(&path[..end]) {
                page.insert(path[..end].to_owned());
            }
            if page.len() == PAGE_NAMES {
                break;
            }
        }
        page
    }
}

impl Storage for Process {
    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let mut paths: Vec<String> = Vec::new();
        loop {
            let after = paths.last().map_or(folder, String::as_str);
            let page = self.request(Request::List, |bucket| Ok(bucket.page(folder, after)))?;
            let is_last = page.len() < PAGE_NAMES;
            paths.extend(page);
            if is_last {
                return Ok(paths);
            }
        }
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn Read>> {
        let content = self.request(Request::Read, |bucket| Ok(bucket.files.get(path).cloned()))?;
        Ok(Box::new(Cursor::new(content.ok_or(ErrorKind::NotFound)?)))
    }

    fn create(&self, path: &str) -> io::Result<Box<dyn Upload + '_>> {
        Ok(Box::new(Unfinished { process: self, path: path.to_owned(), content: Vec::new() }))
    }

    fn delete(&self, path: &str) -> io::Result<()> {
        self.request(Request::Delete, |bucket| Ok(bucket.files.remove(path)))?;
        self.world().note(|| format!("deletes {path}"));
        Ok(())
    }
}

impl Write for Unfinished<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.content.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for Unfinished<'_> {
    fn finish(self: Box<Self>) -> io::Result<()> {
        let Unfinished { process, path, content } = *self;
        let is_base = path.contains(BASES) && !content.is_empty();
        let log_file = path.find("log/").and_then(|start| Name::parse(&path[start..]));
        let is_merged = log_file.is_some_and(|name| name.tag.is_merged());
        let result = process.request(
            if is_base { Request::WriteBase } else { Request::WriteLog },
            |bucket| {
                if bucket.max_files.is_some_and(|max_files| bucket.files.len() >= max_files) {
                    return Err(ErrorKind::StorageFull.into());
                }
                if !is_merged || bucket.trouble != Some(Trouble::DropsMergedFiles) {
                    bucket.files.insert(path.clone(), content.into());
                }
                Ok(())
            },
        );
        let mut world = process.world();
        world.note(|| format!("stores {path}: {result:?}"));
        if is_merged && result.is_ok() {
            world.mark("merges archived files");
        }
        result
    }
}
