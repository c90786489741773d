//! The options of `session`. A session gives each write of a client a sequence number, so that a
//! retried write takes effect only once.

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
        /// Expire after this long without a write, at most 1h [default: 1h for a new session]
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
Start at sequence number 2: --client-id NAME --seq 2. Number 1 opens a session implicitly \
if none exists, so that request would be executed again after the session has expired.

To keep an idle session alive, open it again before it expires. It keeps its TTL, unless you give \
--ttl. If that prints `open; use it with ...`, the previous session has expired, and the cluster no \
longer knows its sequence numbers: retried requests are executed again.";
