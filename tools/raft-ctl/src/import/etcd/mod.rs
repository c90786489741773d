//! A running etcd as the source of an import.

mod grpc;
mod leases;
mod messages;
mod pages;
mod watch;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use prost::Message;
use raft_node::kv::KeyRange;

use super::open::no_spool;
use super::remote::Remote;
use super::source::{Follower, Item, Record, Sink, Source, Value};
use crate::cli::ImportArgs;
use crate::context::Context;
use crate::error::CliError;
use grpc::Problem;
use leases::Leases;
use messages::{KeyValue, RangeRequest, RangeResponse};
use pages::Pages;

pub(super) struct Etcd {
    client: grpc::Client,
    prefix: Vec<u8>,
    leases: Leases,
    /// The pages, each after its length. etcd may compact their revision before the next pass.
    snapshot: Option<File>,
    /// The revision of the snapshot, and later the one up to which the cluster has all changes.
    revision: i64,
    /// How many connections write to the cluster.
    connections: u16,
    is_followed: bool,
}

impl Etcd {
    pub(super) fn connect(
        remote: Remote,
        args: &ImportArgs,
        context: &Context,
    ) -> Result<Etcd, CliError> {
        if !remote.path.is_empty() {
            return Err(
                CliError::usage("the URL of etcd has no path").hint("--prefix selects keys")
            );
        }
        let mut etcd = Etcd {
            client: grpc::Client::connect(remote, context.timeout())?,
            prefix: args.prefix.as_ref().map_or(Vec::new(), |it| it.as_bytes().to_vec()),
            leases: Leases::default(),
            snapshot: None,
            revision: 0,
            connections: args.clients,
            is_followed: args.follow,
        };
        // A wrong address or certificate is reported at once.
        newest_revision(&mut etcd.client, &etcd.prefix).map_err(|it| etcd.client.explain(it))?;
        Ok(etcd)
    }

    /// Reads all keys at the newest revision into a temporary file.
    fn download(&mut self, sink: &mut Sink<'_>) -> Result<File, CliError> {
        let (mut file, mut pages) =
            (tempfile::tempfile().map_err(no_spool)?, Pages::new(&self.prefix));
        let (mut done, mut total) = (0, None);
        self.revision = 0;
        while let Some(request) = pages.request(self.revision) {
            let page: RangeResponse =
                match self.client.patiently(|it| it.call("KV/Range", &request)) {
                    Err(Problem::TooLarge) if pages.shrink() => continue,
                    page => page.map_err(|problem| self.client.explain(problem))?,
                };
            if self.revision == 0 {
                self.revision = page.header.as_ref().map_or(0, |header| header.revision);
            }
            pages.advance(&page);
            let encoded = page.encode_to_vec();
            file.write_all(&(encoded.len() as u32).to_le_bytes()).map_err(no_spool)?;
            file.write_all(&encoded).map_err(no_spool)?;
            done += page.kvs.len() as u64;
            sink(Item::Progress { done, total: *total.get_or_insert(page.count.cast_unsigned()) })?;
            self.pass_on(page, sink)?;
        }
        Ok(file)
    }

    fn pass_on(&mut self, page: RangeResponse, sink: &mut Sink<'_>) -> Result<(), CliError> {
        page.kvs.into_iter().try_for_each(|pair| sink(Item::Record(self.record(pair)?)))
    }

    fn record(&mut self, KeyValue { key, value, lease, .. }: KeyValue) -> Result<Record, CliError> {
        let life =
            self.leases.life(lease, &mut self.client).map_err(|it| self.client.explain(it))?;
        Ok(Record { key: key.to_vec(), value: Value::String(value.to_vec()), life })
    }
}

impl Source for Etcd {
    fn name(&self) -> String {
        self.client.remote.to_string()
    }

    fn read(&mut self, sink: &mut Sink<'_>) -> Result<(), CliError> {
        let Some(file) = &self.snapshot else {
            self.snapshot = Some(self.download(sink)?);
            return Ok(());
        };
        let mut pages = BufReader::new(file.try_clone().map_err(no_spool)?);
        pages.rewind().map_err(no_spool)?;
        while let Some(page) = next_page(&mut pages).map_err(no_spool)? {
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
        self.snapshot = None;
        watch::follow(self, context, follower)
    }

    fn finish(&mut self, context: &Context) -> Result<(), CliError> {
        self.leases.release(self.is_followed, context)
    }
}

fn next_page(from: &mut BufReader<File>) -> io::Result<Option<RangeResponse>> {
    if from.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let mut page = vec![0; u32::from_le_bytes(length) as usize];
    from.read_exact(&mut page)?;
    RangeResponse::decode(Bytes::from(page)).map(Some).map_err(io::Error::other)
}

/// By a linearizable read of one key that the user may read.
fn newest_revision(client: &mut grpc::Client, prefix: &[u8]) -> Result<i64, Problem> {
    let request = RangeRequest {
        key: pages::bounds(prefix, None).0,
        count_only: true,
        ..RangeRequest::default()
    };
    let answer: RangeResponse = client.call("KV/Range", &request)?;
    Ok(answer.header.map_or(0, |header| header.revision))
}
