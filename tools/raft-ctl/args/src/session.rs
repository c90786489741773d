//! The options of `session`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Subcommand;

use super::parse;

#[derive(Subcommand, Debug)]
pub enum SessionCommand {
    /// Open a session, or keep it alive if it is open
    #[command(after_help = OPEN_HELP)]
    Open {
        /// A name that no other client uses
        name: OsString,
        /// Expire after this long without a write, for example 30s or 10m (default and maximum: 1h)
        #[arg(long = "ttl", value_name = "TIME", value_parser = parse::session_timeout)]
        session_timeout: Option<Duration>,
    },
    /// List the cluster's sessions
    #[command(alias = "list")]
    Ls,
    /// Close a session, and delete the keys that are bound to it
    ///
    /// Afterwards, requests in this session have no effect, not even with sequence number 1.
    /// `session open` with the same name starts a new session.
    Close {
        /// Name of the session
        name: OsString,
    },
}

const OPEN_HELP: &str = "\
Number the requests from 2 on: --client-id NAME --seq 2. Number 1 opens a session by itself \
if the cluster remembers none, so it would be executed again after this one has expired.

Open the session again in time, with the same --ttl, to keep it alive while nothing changes. \
If that prints `open; use it with ...`, the previous session has expired, and the cluster no \
longer knows its numbers: requests that are repeated with them are executed again.";
