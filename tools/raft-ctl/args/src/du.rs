//! The options of `du`, which shows the space used per key prefix.

use std::ffi::OsString;

use clap::Args;

/// `du`
#[derive(Args, Debug)]
pub struct DuArgs {
    /// Only keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    pub prefix: OsString,
    #[command(flatten)]
    pub grouping: GroupingArgs,
}

#[derive(Args, Debug)]
pub struct GroupingArgs {
    /// Number of key components to group by, after PREFIX
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u32).range(1..))]
    pub depth: u32,
    /// Characters that end a key component
    #[arg(long, value_name = "CHARS", default_value = "/:", value_parser = parse_delimiters)]
    pub delimiter: String,
    /// Print at most this many prefixes
    #[arg(long, value_name = "N", default_value_t = 20,
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub limit: u32,
}

/// Accepts only ASCII: keys are split bytewise, so each delimiter must be a single byte.
fn parse_delimiters(text: &str) -> Result<String, String> {
    if text.is_ascii() && !text.is_empty() {
        Ok(text.to_owned())
    } else {
        Err("expected ASCII characters, for example / or :".to_owned())
    }
}
