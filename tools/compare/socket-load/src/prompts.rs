//! Prompts Valkey's replicas to report their synced offset to their primary.
//!
//! For `WAITAOF`, the primary requests an acknowledgement right after the write, and the replicas
//! respond before they have synced it. They report again only for a later `WAITAOF`, or once a
//! second. So when all clients are waiting, they stall until that timer fires. Prompts cost CPU
//! time, but show whether such stalls have lowered a result.

use std::io::Write;
use std::net::{Ipv4Addr, TcpStream};
use std::thread;
use std::time::Duration;

use crate::Result;

/// The request that the primary itself uses. A replica sends its acknowledgement to the primary,
/// regardless of who sent the request.
const PROMPT: &[u8] = b"REPLCONF GETACK *\r\n";

/// The time between two prompts, which go to the replicas round-robin.
const INTERVAL: Duration = Duration::from_micros(250);

/// Spawns a thread that prompts the replicas at `ports` until the process exits.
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
