//! A running etcd as the source of an import.
//!
//! The first pass downloads all keys at one revision, page by page (`pages.rs`), and keeps the
//! pages in a temporary file: the *snapshot*. The later passes, which write and compare, read that
//! file. With `--follow`, a watch then applies the changes since that revision (`watch.rs`). The
//! leases of the keys are kept alive in the cluster until the import ends (`leases.rs`).

mod client;
mod grpc;
mod leases;
mod pages;
mod watch;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};

use bytes::Bytes;
use prost::Message;
use raft_commands::etcd::messages::{KeyValue, RangeRequest, RangeResponse};
use raft_ctl_args::ImportArgs;
use raft_state::kv::KeyRange;

use self::client::EtcdClient;
use self::grpc::CallError;
use self::leases::{Leases, ReleaseWith};
use self::pages::Pages;
use super::remote::Remote;
use super::rereadable::spool_failed;
use super::source::{Follower, Item, Record, Sink, Source, Value};
use crate::context::Context;
use crate::error::CliError;

const RANGE_METHOD: &str = "KV/Range";

/// In a request, this revision stands for the newest one.
const NEWEST_REVISION: i64 = 0;

pub(super) struct Etcd {
    client: EtcdClient,
    /// Only the keys with this prefix are imported.
    prefix: Vec<u8>,
    leases: Leases,
    /// The pages that the first pass has read. Later passes read this file, because etcd may compact
    /// their revision meanwhile. While it is `None`, the next pass downloads the keys.
    snapshot: Option<File>,
    /// The revision of the snapshot, and later the one up to which the cluster has all changes.
    revision: i64,
    /// How many connections write to the cluster.
    connections: u16,
    /// Whether the import has `--follow`.
    is_followed: bool,
}

impl Etcd {
    pub(super) fn connect(
        remote: Remote,
        args: &ImportArgs,
        context: &Context,
    ) -> Result<Etcd, CliError> {
        if !remote.path.is_empty() {
            let error = CliError::usage("the URL of etcd has no path");
            return Err(error.hint("--prefix selects keys"));
        }
        let mut client = EtcdClient::new(remote, context.timeout())?;
        let prefix = args.prefix_bytes();
        // This first call isn't retried, so a wrong address or certificate is reported at once.
        newest_revision(&mut client, &prefix).map_err(|error| client.explain(error))?;
        Ok(Etcd {
            client,
            prefix,
            leases: Leases::default(),
            snapshot: None,
            revision: NEWEST_REVISION,
            connections: args.clients,
            is_followed: args.follow,
        })
    }

    /// The first pass: reads all keys at the newest revision, passes them on, and returns a copy of the
    /// pages in a temporary file.
    fn download(&mut self, sink: &mut Sink<'_>) -> Result<File, CliError> {
        let mut file = tempfile::tempfile().map_err(spool_failed)?;
        let mut pages = Pages::new(&self.prefix);
        let mut keys_read = 0;
        let mut total_keys = None;
        self.revision = NEWEST_REVISION;
        while let Some(request) = pages.next_request(self.revision) {
            let answer = self.client.with_retries(|client| client.call(RANGE_METHOD, &request));
            let page: RangeResponse = match answer {
                Ok(page) => page,
                Err(CallError::TooLarge) if pages.can_shrink() => {
                    pages.shrink();
                    continue;
                }
                Err(error) => return Err(self.client.explain(error)),
            };
            // All later pages are read at the revision of the first.
            if self.revision == NEWEST_REVISION {
                self.revision = revision_of(&page);
            }
            pages.advance(&page);
            write_page(&page, &mut file).map_err(spool_failed)?;
            keys_read += page.kvs.len() as u64;
            // Only the first request spans all keys, so only its count is the total.
            let total = *total_keys.get_or_insert(page.count.cast_unsigned());
            sink(Item::Progress { done: keys_read, total })?;
            self.pass_on(page, sink)?;
        }
        Ok(file)
    }

    /// Gives the sink a record for each key of the page.
    fn pass_on(&mut self, page: RangeResponse, sink: &mut Sink<'_>) -> Result<(), CliError> {
        for pair in page.kvs {
            let record = self.record_of(pair)?;
            sink(Item::Record(record))?;
        }
        Ok(())
    }

    /// Converts a key of etcd. This asks etcd about the key's lease, if that is a new one.
    fn record_of(&mut self, pair: KeyValue) -> Result<Record, CliError> {
        let life = self.leases.life_of_key(pair.lease, &mut self.client);
        let life = life.map_err(|error| self.client.explain(error))?;
        Ok(Record { key: pair.key.to_vec(), value: Value::String(pair.value.to_vec()), life })
    }
}

impl Source for Etcd {
    fn name(&self) -> String {
        self.client.remote.to_string()
    }

    fn read(&mut self, sink: &mut Sink<'_>) -> Result<(), CliError> {
        let Some(snapshot) = &self.snapshot else {
            self.snapshot = Some(self.download(sink)?);
            return Ok(());
        };
        let mut file = BufReader::new(snapshot.try_clone().map_err(spool_failed)?);
        file.rewind().map_err(spool_failed)?;
        while let Some(page) = read_page(&mut file).map_err(spool_failed)? {
            self.pass_on(page, sink)?;
        }
        Ok(())
    }

    fn ranges(&self) -> Vec<KeyRange> {
        vec![KeyRange::prefix(&self.prefix)]
    }

    fn prepare(&mut self, context: &Context) -> Result<(), CliError> {
        self.leases.hold(self.leases.ids(), context)
    }

    fn follow(&mut self, context: &Context, follower: &mut dyn Follower) -> Result<(), CliError> {
        // The snapshot is outdated from now on. The next pass downloads a new one.
        self.snapshot = None;
        watch::follow(self, context, follower)
    }

    fn finish(&mut self, context: &Context) -> Result<(), CliError> {
        let time_to_live =
            if self.is_followed { ReleaseWith::FullTime } else { ReleaseWith::RemainingTime };
        self.leases.release(time_to_live, context)
    }
}

/// Appends a page to the temporary file: its length in four bytes, and its encoding.
fn write_page(page: &RangeResponse, file: &mut File) -> io::Result<()> {
    let encoded = page.encode_to_vec();
    file.write_all(&(encoded.len() as u32).to_le_bytes())?;
    file.write_all(&encoded)
}

/// Reads what [`write_page`] has written. Returns `None` at the end of the file.
fn read_page(file: &mut BufReader<File>) -> io::Result<Option<RangeResponse>> {
    if file.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut length = [0; size_of::<u32>()];
    file.read_exact(&mut length)?;
    let mut encoded = vec![0; u32::from_le_bytes(length) as usize];
    file.read_exact(&mut encoded)?;
    let page = RangeResponse::decode(Bytes::from(encoded)).map_err(io::Error::other)?;
    Ok(Some(page))
}

/// Learns etcd's revision from a linearizable read. It reads the prefix as a key, since the user may
/// have no permission outside it.
fn newest_revision(client: &mut EtcdClient, prefix: &[u8]) -> Result<i64, CallError> {
    let key = pages::range_start(prefix);
    let request = RangeRequest { key, count_only: true, ..RangeRequest::default() };
    let answer = client.call(RANGE_METHOD, &request)?;
    Ok(revision_of(&answer))
}

fn revision_of(answer: &RangeResponse) -> i64 {
    answer.header.as_ref().map_or(0, |header| header.revision)
}
