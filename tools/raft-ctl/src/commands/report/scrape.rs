//! Fetches a node's page `/metrics`, which has figures that its status lacks.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::Duration;

use raft_ops::config::Address;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The most that is read of a page.
const MAX_PAGE_BYTES: u64 = 1 << 20;

/// What the names of a node's metrics begin with.
const PREFIXES: [&str; 2] = ["raft_", "process_"];

/// The samples of the node that is reached at `node`, and binds `http`.
pub(super) fn samples(
    node: &Address,
    http: &Address,
    timeout: Duration,
) -> io::Result<Vec<String>> {
    let host = host_of(&node.host, &http.host);
    let host = host.ok_or_else(|| io::Error::other("it is served only on the node's own host"))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let fetch_in_time = async { tokio::time::timeout(timeout, fetch(host, http.port)).await };
    let answer = runtime.block_on(fetch_in_time);
    // This doesn't wait for a look-up of the name that hangs.
    runtime.shutdown_background();
    let answer = answer.map_err(|_| ErrorKind::TimedOut)??;
    let is_sample = |line: &&str| PREFIXES.iter().any(|prefix| line.starts_with(prefix));
    let samples: Vec<String> = answer.lines().filter(is_sample).map(str::to_owned).collect();
    if samples.is_empty() {
        return Err(io::Error::other("the answer has no metrics"));
    }
    Ok(samples)
}

async fn fetch(host: &str, port: u16) -> io::Result<String> {
    let mut stream = TcpStream::connect((host, port)).await?;
    // With HTTP/1.0, the answer isn't chunked, and the connection ends after it.
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
    let mut answer = String::new();
    stream.take(MAX_PAGE_BYTES).read_to_string(&mut answer).await?;
    Ok(answer)
}

/// The host to connect to. `None` for the loopback address of another machine.
fn host_of<'a>(node: &'a str, bound: &'a str) -> Option<&'a str> {
    if bound.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
        return Some(node);
    }
    let is_loopback =
        |host: &str| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    (is_loopback(node) || !is_loopback(bound)).then_some(bound)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn the_page_is_fetched_from_the_machine_of_its_node() {
        assert_eq!(host_of("raft-1", "0.0.0.0"), Some("raft-1"));
        assert_eq!(host_of("raft-1", "10.0.0.1"), Some("10.0.0.1"));
        assert_eq!(host_of("localhost", "::1"), Some("::1"));
        assert_eq!(host_of("raft-1", "127.0.0.1"), None);
    }

    #[test]
    fn a_port_that_never_answers_times_out() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string().parse().unwrap();
        let error = samples(&address, &address, Duration::from_millis(50)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    }
}
