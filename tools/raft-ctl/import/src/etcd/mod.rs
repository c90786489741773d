//! An import source for a running etcd cluster. Below, "the cluster" always means the destination.
//!
//! The first pass downloads all keys at one revision, page by page (`paginator.rs`), and stores the
//! pages in a temporary file: the *snapshot*. The write and compare passes read that file. With
//! `--follow`, a watch then applies the changes since that revision (`watch.rs`). The keys' leases
//! are kept alive in the cluster until the import ends (`leases.rs`).

mod client;
mod grpc;
mod leases;
mod paginator;
mod watch;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use raft_commands::etcd::messages::{KeyValue, RangeRequest, RangeResponse};
use raft_ctl_args::ImportArgs;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_state::kv::KeyRange;

use self::client::EtcdClient;
use self::grpc::RpcError;
use self::leases::{LeaseMirror, ReleaseTtl};
use self::paginator::RangePaginator;
use super::guard::WriteGuard;
use super::remote::RemoteServer;
use super::rereadable::spool_io_error;
use super::source::{
    FollowObserver, ImportRecord, ImportSource, ItemSink, RecordValue, SourceItem,
};

const RANGE_METHOD: &str = "KV/Range";

/// In a request, revision 0 means the latest revision.
const LATEST_REVISION: i64 = 0;

pub(super) struct EtcdSource {
    client: EtcdClient,
    /// Only the keys with this prefix are imported.
    prefix: Vec<u8>,
    leases: LeaseMirror,
    /// The pages that the first pass has read. Later passes read this file, because etcd may compact
    /// their revision meanwhile. While it is `None`, the next pass downloads the keys.
    snapshot: Option<File>,
    /// Initially the snapshot's revision, and later the revision up to which the cluster has all
    /// changes.
    imported_revision: i64,
    /// How many connections write to the cluster.
    connection_count: u16,
    /// Whether the import has `--follow`.
    is_following: bool,
}

impl EtcdSource {
    pub(super) fn connect(
        remote: RemoteServer,
        args: &ImportArgs,
        context: &Context,
    ) -> Result<EtcdSource, CliError> {
        if !remote.path.is_empty() {
            let error = CliError::usage("an etcd URL must not have a path");
            return Err(error.hint("--prefix selects keys"));
        }
        let mut client = EtcdClient::new(remote, context.timeout())?;
        let prefix = args.prefix_bytes();
        // This first call isn't retried, so a wrong address or certificate is reported at once.
        fetch_latest_revision(&mut client, &prefix).map_err(|error| client.to_cli_error(error))?;
        Ok(EtcdSource {
            client,
            prefix,
            leases: LeaseMirror::new(args),
            snapshot: None,
            imported_revision: LATEST_REVISION,
            connection_count: args.clients,
            is_following: args.follow,
        })
    }

    /// The first pass: reads all keys at the latest revision, sends them to `sink`, and returns a
    /// temporary file with a copy of the pages.
    fn download(&mut self, sink: &mut ItemSink<'_>) -> Result<File, CliError> {
        let mut file = tempfile::tempfile().map_err(spool_io_error)?;
        let mut paginator = RangePaginator::new(&self.prefix);
        let mut keys_read = 0;
        let mut total_keys = None;
        self.imported_revision = LATEST_REVISION;
        while let Some(request) = paginator.next_request(self.imported_revision) {
            let response = self.client.with_retries(|client| client.call(RANGE_METHOD, &request));
            let page: RangeResponse = match response {
                Ok(page) => page,
                Err(RpcError::TooLarge) if paginator.can_shrink_limit() => {
                    paginator.shrink_limit();
                    continue;
                }
                Err(error) => return Err(self.client.to_cli_error(error)),
            };
            // All later pages are read at the revision of the first.
            if self.imported_revision == LATEST_REVISION {
                self.imported_revision = response_revision(&page);
            }
            paginator.advance(&page);
            write_page(&page, &mut file).map_err(spool_io_error)?;
            keys_read += page.kvs.len() as u64;
            // Only the first request spans all keys, so only its count is the total.
            let total = *total_keys.get_or_insert(page.count.cast_unsigned());
            sink(SourceItem::Progress { position: keys_read, total })?;
            self.emit_records(page, sink)?;
        }
        Ok(file)
    }

    /// Sends one record to `sink` for each key in the page.
    fn emit_records(
        &mut self,
        page: RangeResponse,
        sink: &mut ItemSink<'_>,
    ) -> Result<(), CliError> {
        for kv in page.kvs {
            let record = self.make_record(kv)?;
            sink(SourceItem::Record(record))?;
        }
        Ok(())
    }

    /// Converts an etcd key into a record, querying etcd for the key's lease if it isn't cached.
    fn make_record(&mut self, kv: KeyValue) -> Result<ImportRecord, CliError> {
        let expiry = self.leases.key_expiry(kv.lease, &mut self.client);
        let expiry = expiry.map_err(|error| self.client.to_cli_error(error))?;
        Ok(ImportRecord {
            key: kv.key.to_vec(),
            value: RecordValue::String(kv.value.to_vec()),
            expiry,
        })
    }
}

impl ImportSource for EtcdSource {
    fn name(&self) -> String {
        self.client.remote.to_string()
    }

    fn read(&mut self, sink: &mut ItemSink<'_>) -> Result<(), CliError> {
        let Some(snapshot) = &self.snapshot else {
            self.snapshot = Some(self.download(sink)?);
            return Ok(());
        };
        let mut file = BufReader::new(snapshot.try_clone().map_err(spool_io_error)?);
        file.rewind().map_err(spool_io_error)?;
        while let Some(page) = read_page(&mut file).map_err(spool_io_error)? {
            self.emit_records(page, sink)?;
        }
        Ok(())
    }

    fn ranges(&self) -> Vec<KeyRange> {
        vec![KeyRange::prefix(&self.prefix)]
    }

    fn prepare(&mut self, context: &Context) -> Result<(), CliError> {
        // The leases must exist in the cluster before their keys are written.
        self.leases.ensure_granted(self.leases.ids(), context)
    }

    fn follow(
        &mut self,
        context: &Context,
        guard: &Arc<WriteGuard>,
        observer: &mut dyn FollowObserver,
    ) -> Result<(), CliError> {
        // The snapshot is outdated from now on. The next pass downloads a new one.
        self.snapshot = None;
        watch::follow(self, context, guard, observer)
    }

    fn finish(&mut self, context: &Context, _: &WriteGuard) -> Result<(), CliError> {
        let ttl = if self.is_following { ReleaseTtl::Granted } else { ReleaseTtl::Remaining };
        self.leases.release(ttl, context)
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

/// Gets etcd's current revision with a linearizable read. It reads the prefix as a key, since the
/// user may have no permission outside the prefix.
fn fetch_latest_revision(client: &mut EtcdClient, prefix: &[u8]) -> Result<i64, RpcError> {
    let key = paginator::range_start(prefix);
    let request = RangeRequest { key, count_only: true, ..RangeRequest::default() };
    let response = client.call(RANGE_METHOD, &request)?;
    Ok(response_revision(&response))
}

fn response_revision(response: &RangeResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}
