//! The options of `log wire`, which decodes a captured connection.

use std::path::PathBuf;

use clap::Args;

const WIRE_HELP: &str = "\
FILE holds the raw bytes of one direction of a connection without TLS, from the handshake or any \
later frame on. Each line begins with the offset of its message. Tokens and values are omitted, \
unless the reason for a rejection quotes one. Exit code 7 if a message is invalid or truncated.

Examples:
  socat -r sent -R received TCP-LISTEN:4111,bind=127.0.0.1 TCP:127.0.0.1:3111
  raft-ctl log wire sent
  tail -c +1 -f received | raft-ctl log wire -";

/// `log wire`
#[derive(Args, Debug)]
#[command(after_long_help = WIRE_HELP)]
pub struct WireArgs {
    /// Capture file saved by socat or tcpflow, or - for standard input
    pub file: PathBuf,
    /// Omit heartbeats and their replies
    #[arg(long)]
    pub no_heartbeats: bool,
}
