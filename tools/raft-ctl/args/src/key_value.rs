//! The options of the key-value commands.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use raft_state::kv::ExpiryPolicy;

use super::parse;

#[derive(Args, Debug)]
pub struct GetArgs {
    /// The keys
    #[arg(required = true, value_name = "KEY")]
    pub keys: Vec<OsString>,
    /// List all keys that start with KEY, like `scan KEY`
    #[arg(long)]
    pub prefix: bool,
    /// Print only the raw bytes of the value (single key only)
    #[arg(long, conflicts_with = "json")]
    pub raw: bool,
    /// Don't truncate values on a terminal; unprintable bytes are escaped
    #[arg(long)]
    pub full: bool,
    /// Print the values as of this log entry; exit code 1 if they are no longer retained
    #[arg(long, value_name = "INDEX", value_parser = parse::entry_index)]
    pub at: Option<u64>,
}

#[derive(Args, Debug)]
pub struct HistoryArgs {
    /// The key
    pub key: OsString,
    /// Don't truncate values to fit the terminal
    #[arg(long)]
    pub full: bool,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "raft-ctl put [OPTIONS] KEY VALUE|-\n       \
                      raft-ctl put [OPTIONS] KEY --file FILE",
    after_help = "With -, the value is read from standard input, byte for byte. In a script, write \
                  `put --literal -- KEY \"$VALUE\"`, which accepts any value. Without --ttl, the \
                  key becomes permanent, even if it had a TTL.\n\n\
                  The output shows the key's version, which starts at 1 and grows with each write."
)]
pub struct PutArgs {
    /// The key
    pub key: OsString,
    /// The value; - reads standard input
    #[arg(allow_negative_numbers = true)]
    pub value: Option<OsString>,
    /// Read the value from this file; - is standard input
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    pub file: Option<PathBuf>,
    /// Take VALUE literally, even if it is -, or @ and the name of a file
    #[arg(long)]
    pub literal: bool,
    /// Delete the key automatically after this time, for example 30s or 12h
    #[arg(long, value_name = "TIME", value_parser = parse::long_duration)]
    pub ttl: Option<Duration>,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "raft-ctl txn [OPTIONS] [TEXT|-|@FILE]",
    after_help = TXN_HELP
)]
pub struct TxnArgs {
    /// The transaction; - or nothing reads standard input, @FILE reads a file
    pub text: Option<OsString>,
}

const TXN_HELP: &str = "\
Example:
  raft-ctl txn 'if version(config) = 3 and number(stock) >= 10
                then put config new; incr changes
                else get config'

Statements end with ; or a newline. Put text with spaces between \"double quotation \
marks\"; other quotes become part of the text. Without `if`, the steps always run.

Conditions:  value(KEY) = TEXT    byte by byte: 10 is less than 9
             number(KEY) < N      integers, as for incr
             version(KEY) > N     modified(KEY) < INDEX
             exists(KEY)          absent(KEY)
             keys(PREFIX) < N     number of keys; any operator except !=
Operators:   =  !=  <  <=  >  >=
Steps:       get KEY              put KEY VALUE [for TIME]
             del KEY              incr KEY [BY]
             ttl KEY TIME         TIME: 30s, ever or session

An absent key has the number 0 and the version 0, and every comparison with its value is false. \
If a value isn't a number, number(KEY) rejects the whole transaction, unless \
an earlier condition is already false. value(KEY) rejects it if the key is a Redis collection, and an \
empty value would satisfy the condition. If any step is rejected, nothing is changed. In keys(PREFIX), \
N is at most 1,000. All such conditions together may count 1,024 keys, and = counts them twice.

Quoted text supports the escapes of --escaped. The TIME `session` deletes the key when the session \
of --client-id ends.

Exit code 1 if the conditions don't hold.";

#[derive(Args, Debug)]
#[command(
    after_help = "Once a key has expired, only reads with --consistency stale may still return it. \
         put and cas make a key permanent, unless a new TTL is given. incr keeps the TTL."
)]
pub struct TtlArgs {
    /// The key
    pub key: OsString,
    /// New TTL, counted from now, for example 30s or 12h; "ever" for no expiry
    #[arg(value_name = "TIME", value_parser = parse::expiry_policy)]
    pub time: Option<ExpiryPolicy>,
}

#[derive(Args, Debug)]
pub struct DeleteArgs {
    /// The keys
    #[arg(required = true, value_name = "KEY")]
    pub keys: Vec<OsString>,
    /// Delete all keys that start with KEY, in several transactions; --dry-run counts them
    #[arg(long)]
    pub prefix: bool,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "raft-ctl cas [OPTIONS] KEY OLD NEW\n       \
                      raft-ctl cas [OPTIONS] KEY NEW --absent\n       \
                      raft-ctl cas [OPTIONS] KEY NEW --version N",
    after_help = "OLD and NEW are values, or - for standard input. Leave out OLD with --old-file, \
                  and NEW with --file. If the key has a different value, nothing is changed, the \
                  current value is printed, and the exit code is 1. A swap removes the key's TTL."
)]
pub struct CasArgs {
    /// The key
    pub key: OsString,
    /// The expected value; with --absent or --version, the new value
    #[arg(allow_negative_numbers = true)]
    pub old: Option<OsString>,
    /// The new value
    #[arg(allow_negative_numbers = true)]
    pub new: Option<OsString>,
    /// Read NEW from this file; - is standard input
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Read OLD from this file; - is standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["absent", "version"])]
    pub old_file: Option<PathBuf>,
    /// Set the value only if the key doesn't exist
    #[arg(long, conflicts_with = "version")]
    pub absent: bool,
    /// Set the value only if the key has this version
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub version: Option<u64>,
    /// Take OLD and NEW literally, even if one is -, or @ and the name of a file
    #[arg(long)]
    pub literal: bool,
}

#[derive(Args, Debug)]
pub struct IncrementArgs {
    /// The key
    pub key: OsString,
    /// Number to add; may be negative
    #[arg(default_value = "1", allow_negative_numbers = true, value_parser = parse::delta)]
    pub by: i64,
}

/// Selects a key range and its order.
#[derive(Args, Debug)]
pub struct KeyRangeArgs {
    /// Only keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    pub prefix: OsString,
    /// Start of the key range (inclusive)
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    pub from: OsString,
    /// End of the key range (exclusive)
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    pub to: OsString,
    /// List the keys in reverse order
    #[arg(long)]
    pub reverse: bool,
}

#[derive(Args, Debug)]
pub struct ScanArgs {
    #[command(flatten)]
    pub keys: KeyRangeArgs,
    /// Print the keys as of this log entry; exit code 1 if they are no longer retained
    #[arg(long, value_name = "INDEX", value_parser = parse::entry_index)]
    pub at: Option<u64>,
    /// Print at most this many keys
    #[arg(long, value_name = "N", value_parser = parse::count)]
    pub limit: Option<u64>,
    /// Print keys without their values
    #[arg(long)]
    pub keys_only: bool,
    /// Don't truncate values to fit the terminal
    #[arg(long)]
    pub full: bool,
}
