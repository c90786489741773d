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
        /// Expire after this time without a change, for example 30s or 10m (default and maximum: 1h)
        #[arg(long = "ttl", value_name = "TIME", value_parser = parse::session_timeout)]
        session_timeout: Option<Duration>,
    },
    /// List the sessions that the cluster remembers
    #[command(alias = "list")]
    Ls,
    /// Close a session, and delete the keys that are bound to it
    ///
    /// From then on its numbers have no effect, number 1 included: `session open` with the same
    /// name begins a new session.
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
