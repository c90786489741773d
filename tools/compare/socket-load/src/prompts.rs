//! Prompts Valkey's replicas to tell their primary what they have synced.
//!
//! For `WAITAOF`, the primary asks its replicas right after the write, and they answer before they
//! sync it. They report again only for a later `WAITAOF`, or once a second. So when all clients
//! wait, they wait for that timer. Prompts take processor time, but show whether such stalls have
//! lowered a figure.

use std::io::Write;
use std::net::{Ipv4Addr, TcpStream};
use std::thread;
use std::time::Duration;

use crate::Result;

/// The primary's own question. A replica sends its answer to the primary, whoever has asked.
const PROMPT: &[u8] = b"REPLCONF GETACK *\r\n";

/// The time between two prompts, which go to the replicas in turn.
const INTERVAL: Duration = Duration::from_micros(250);

/// Starts a thread that prompts the replicas at these ports until the process ends.
pub fn start(ports: &[u16]) -> Result<()> {
    let mut replicas = Vec::new();
    for port in ports {
        let replica = TcpStream::connect((Ipv4Addr::LOCALHOST, *port))?;
        replica.set_nodelay(true)?;
        replicas.push(replica);
    }
    thread::spawn(move || {
        for mut replica in replicas.iter().cycle() {
            thread::sleep(INTERVAL);
            if let Err(error) = replica.write_all(PROMPT) {
                eprintln!("cannot prompt a replica: {error}");
                std::process::exit(1);
            }
        }
    });
    Ok(())
}
