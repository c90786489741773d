//! The options of `init` and `host`, which write a directory for each host of a cluster.

use std::net::Ipv6Addr;
use std::time::Duration;

use clap::{Args, Subcommand};
use raft_ops::config::{Address, DEFAULT_NAME};

use super::parse;

/// `init`
#[derive(Args, Debug)]
pub struct InitArgs {
    /// Where nodes and clients reach each node: HOST or HOST:PORT [default port: 3111]
    #[arg(required = true, value_name = "HOST", value_parser = parse_host)]
    pub hosts: Vec<Host>,
    /// The name of the cluster
    #[arg(long, default_value = DEFAULT_NAME)]
    pub name: String,
    /// How long certificates are valid
    #[arg(long, value_name = "TIME", value_parser = parse::long_duration, default_value = "365d")]
    pub valid: Duration,
    /// How long the CA is valid
    #[arg(long, value_name = "TIME", value_parser = parse::long_duration, default_value = "3650d")]
    pub ca_valid: Duration,
}

/// Write the directory for a new host of a cluster that `init` has set up.
#[derive(Subcommand, Debug)]
pub enum HostCommand {
    /// Add a node to raft.ini, and write the directory for its host
    ///
    /// Run this where you ran `init`. Then copy the directory to the host, and start the node in
    /// it. It joins the cluster by itself.
    Add {
        /// Where nodes and clients reach the node: HOST or HOST:PORT [default port: 3111]
        #[arg(value_parser = parse_host)]
        host: Host,
        /// How long its certificates are valid
        #[arg(long, value_name = "TIME", value_parser = parse::long_duration, default_value = "365d")]
        valid: Duration,
    },
    /// Write a node's directory again, for the host that replaces a lost one
    ///
    /// Run this where you ran `init`. Then copy the directory to the new host, and start the node
    /// in it. It replaces the old member by itself, once that has stopped. The keys stay the same.
    Replace {
        /// The node's id or label
        #[arg(value_name = "NODE")]
        replaced: String,
        /// The new host, if its address differs: HOST or HOST:PORT
        #[arg(value_parser = parse_host)]
        host: Option<Host>,
        /// How long its certificates are valid, if it has none yet
        #[arg(long, value_name = "TIME", value_parser = parse::long_duration, default_value = "365d")]
        valid: Duration,
    },
}

/// A host's name or IP address, and perhaps a port.
#[derive(Clone, Debug)]
pub struct Host {
    pub name: String,
    pub port: Option<u16>,
}

fn parse_host(text: &str) -> Result<Host, String> {
    if let Ok(Address { host, port }) = text.parse() {
        return Ok(Host { name: host, port: Some(port) });
    }
    let is_ipv6 = text.parse::<Ipv6Addr>().is_ok();
    let with_any_port = if is_ipv6 { format!("[{text}]:1") } else { format!("{text}:1") };
    match with_any_port.parse() {
        Ok(Address { host, .. }) => Ok(Host { name: host, port: None }),
        Err(_) => Err("must be a host name or an IP address, with an optional port, such as \
                       db1.example.com, 10.0.0.1:3111 or [::1]:3111"
            .to_owned()),
    }
}
