//! An on-disk state machine for tests: a counter in a single file, which records the calls to its
//! methods.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, thread};

use raft_node::machine::{Bookmark, BytesMut, Commit, Context, Error, Machine, SnapshotChunks};
use raft_state::machine::custom::{from_cbor, to_cbor};

/// The names of the methods that have been called. Clones share one log.
#[derive(Clone, Default)]
pub(crate) struct CallLog(Arc<Mutex<Vec<&'static str>>>);

impl CallLog {
    fn record(&self, method: &'static str) {
        self.0.lock().expect("the mutex is poisoned").push(method);
    }

    pub(crate) fn count(&self, method: &str) -> usize {
        self.0.lock().expect("the mutex is poisoned").iter().filter(|call| **call == method).count()
    }
}

pub(crate) struct Counter {
    path: PathBuf,
    pub(crate) value: u64,
    bookmark: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(crate) calls: CallLog,
    /// A deliberate bug: each command reaches the file before its bookmark.
    pub(crate) saves_early: bool,
    /// The amount that each command adds.
    pub(crate) step: u64,
    /// Makes `apply` fail after it has changed the value.
    pub(crate) has_full_disk: bool,
}

impl Counter {
    pub(crate) fn open(directory: &Path) -> Result<Counter, Error> {
        fs::create_dir_all(directory)?;
        let path = directory.join("counter");
        let (value, bookmark) =
            if path.exists() { from_cbor(&fs::read(&path)?)? } else { Default::default() };
        let calls = CallLog::default();
        Ok(Counter {
            path,
            value,
            bookmark,
            calls,
            saves_early: false,
            step: 1,
            has_full_disk: false,
        })
    }

    fn save(&self) -> Result<(), Error> {
        Ok(fs::write(&self.path, to_cbor(&(self.value, &self.bookmark))?)?)
    }
}

impl Machine for Counter {
    const NAME: &'static str = "counter";
    /// How long the increment takes. A query has the same form: milliseconds, as text.
    type Command<'a> = Duration;

    fn decode(command: &[u8]) -> Result<Duration, Error> {
        Ok(Duration::from_millis(str::from_utf8(command)?.parse()?))
    }

    fn apply(
        &mut self,
        _: &Context<'_>,
        duration: Duration,
        reply: &mut BytesMut,
    ) -> Result<(), Error> {
        self.calls.record("apply");
        thread::sleep(duration); // is the work of a slow machine
        self.value += self.step;
        if self.has_full_disk {
            return Err("no room".into());
        }
        if self.saves_early {
            self.save()?;
        }
        reply.extend_from_slice(self.value.to_string().as_bytes());
        Ok(())
    }

    fn commit(&mut self, commit: &Commit) -> Result<(), Error> {
        self.calls.record("commit");
        for (key, value) in commit.bookmark_changes() {
            match value {
                Some(value) => self.bookmark.insert(key.to_vec(), value.to_vec()),
                None => self.bookmark.remove(key),
            };
        }
        self.save()
    }

    fn bookmark(&mut self) -> Result<Option<Bookmark>, Error> {
        Ok(Some(self.bookmark.clone().into_iter().rev().collect()))
    }

    fn query(&mut self, _: &Context<'_>, query: &[u8], reply: &mut BytesMut) -> Result<(), Error> {
        self.calls.record("query");
        assert_ne!(query, b"panic");
        thread::sleep(Counter::decode(query)?); // is the work of a slow machine
        reply.extend_from_slice(self.value.to_string().as_bytes());
        Ok(())
    }

    fn snapshot(&mut self) -> Result<SnapshotChunks, Error> {
        Ok(Box::new([to_cbor(&self.value)].into_iter()))
    }

    fn disk_bytes(&mut self) -> Result<u64, Error> {
        // This lets a test simulate a large state machine with a large `step`.
        Ok(self.value)
    }

    fn is_empty(&mut self) -> Result<bool, Error> {
        Ok(self.value == 0)
    }

    fn clear(&mut self) -> Result<(), Error> {
        self.calls.record("clear");
        self.value = 0;
        self.bookmark.clear();
        self.save()
    }

    fn restore(&mut self, _: &Context<'_>, chunk: &[u8]) -> Result<(), Error> {
        self.value = from_cbor(chunk)?;
        Ok(())
    }
}
