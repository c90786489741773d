//! The options of `import`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use raft_state::kv::ExpiryPolicy;

use super::parse;

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("input").args(["file", "from"]).required(true))]
#[command(
    override_usage = "raft-ctl import [OPTIONS] FILE\n       raft-ctl import [OPTIONS] --from URL"
)]
pub struct ImportArgs {
    /// JSON lines, dump.rdb, or an etcd or Consul export; - for standard input
    file: Option<PathBuf>,
    /// redis://HOST:PORT[/DATABASE], etcd://HOST:PORT, or a file
    ///
    /// rediss:// and etcds:// connect with TLS. To authenticate, put USER@ or USER:PASSWORD@ before
    /// the host.
    #[arg(long, value_name = "URL")]
    from: Option<PathBuf>,
    /// Keep replicating the server's changes until Ctrl-C
    #[arg(long)]
    pub follow: bool,
    /// Also replace existing keys that differ from the source
    #[arg(long)]
    pub overwrite: bool,
    /// First delete the cluster's keys in a range: --prefix, --all, or the URL's database
    #[arg(long)]
    pub replace: bool,
    /// Make --replace delete all keys of the cluster
    #[arg(long, requires = "replace", conflicts_with = "prefix")]
    pub all: bool,
    /// Continue even if parts of the source can't be imported
    #[arg(long)]
    pub skip_unsupported: bool,
    /// Only compare the source with the cluster
    #[arg(long, conflicts_with_all = ["follow", "overwrite", "replace"])]
    pub compare: bool,
    /// Import only the keys with this prefix; not for Redis
    #[arg(long, value_name = "PREFIX")]
    pub prefix: Option<OsString>,
    /// TTL for leased keys in an etcdctl export; "ever" for no expiry
    #[arg(long, value_name = "TIME", value_parser = parse::expiry_policy)]
    pub lease_ttl: Option<ExpiryPolicy>,
    /// File with the password for the server; or set RAFT_FROM_PASSWORD
    #[arg(long, value_name = "FILE")]
    pub from_password_file: Option<PathBuf>,
    /// CA certificates of the server (default: the system's trust store)
    #[arg(long, value_name = "FILE")]
    pub from_ca: Option<PathBuf>,
    /// Client certificate to present to the server
    #[arg(long, value_name = "FILE", requires = "from_key")]
    pub from_cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    pub from_key: Option<PathBuf>,
    /// Number of connections
    #[arg(
        long,
        value_name = "N",
        default_value_t = 4,
        value_parser = clap::value_parser!(u16).range(1..=256)
    )]
    pub clients: u16,
}

impl ImportArgs {
    /// The file or the URL. A URL may contain a password.
    pub fn input(&self) -> &Path {
        self.from.as_ref().or(self.file.as_ref()).expect("clap requires either FILE or --from")
    }

    /// The value of `--prefix`. It is empty if the option is absent, so that every key matches.
    pub fn prefix_bytes(&self) -> Vec<u8> {
        self.prefix.as_ref().map_or(Vec::new(), |prefix| prefix.as_bytes().to_vec())
    }

    /// Whether JSON lines are written as they arrive, without prior validation or a final
    /// comparison.
    pub fn is_streaming(&self) -> bool {
        self.from.is_none()
            && self.prefix.is_none()
            && !(self.replace || self.skip_unsupported || self.compare)
    }
}
