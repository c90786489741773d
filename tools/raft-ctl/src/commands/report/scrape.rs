//! Scrapes a node's `/metrics` endpoint, which has metrics that its status reply lacks.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::Duration;

use raft_ops::config::{Address, is_loopback_host};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const MAX_RESPONSE_BYTES: u64 = 1 << 20;

const METRIC_PREFIXES: [&str; 2] = ["raft_", "process_"];

/// Scrapes the node that is reachable at `node_addr` and whose HTTP listener is bound to
/// `http_addr`.
pub(super) fn scrape_samples(
    node_addr: &Address,
    http_addr: &Address,
    timeout: Duration,
) -> io::Result<Vec<String>> {
    let host = metrics_host(&node_addr.host, &http_addr.host);
    let host = host.ok_or_else(|| io::Error::other("it is served only on the node's own host"))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let fetch_with_timeout =
        async { tokio::time::timeout(timeout, fetch_metrics(host, http_addr.port)).await };
    let response = runtime.block_on(fetch_with_timeout);
    // Don't wait for a DNS lookup that hangs.
    runtime.shutdown_background();
    let response = response.map_err(|_| ErrorKind::TimedOut)??;
    let is_sample = |line: &&str| METRIC_PREFIXES.iter().any(|prefix| line.starts_with(prefix));
    let samples: Vec<String> = response.lines().filter(is_sample).map(str::to_owned).collect();
    if samples.is_empty() {
        return Err(io::Error::other("the response has no metrics"));
    }
    Ok(samples)
}

async fn fetch_metrics(host: &str, port: u16) -> io::Result<String> {
    let mut stream = TcpStream::connect((host, port)).await?;
    // With HTTP/1.0, the response isn't chunked, and the server closes the connection after it.
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
    let mut response = String::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_string(&mut response).await?;
    Ok(response)
}

/// Returns the host to connect to, or `None` if the listener is bound to the loopback address of a
/// remote host.
fn metrics_host<'a>(node_host: &'a str, bind_host: &'a str) -> Option<&'a str> {
    if bind_host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
        return Some(node_host);
    }
    (is_loopback_host(node_host) || !is_loopback_host(bind_host)).then_some(bind_host)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn metrics_are_fetched_from_node_host() {
        assert_eq!(metrics_host("raft-1", "0.0.0.0"), Some("raft-1"));
        assert_eq!(metrics_host("raft-1", "10.0.0.1"), Some("10.0.0.1"));
        assert_eq!(metrics_host("localhost", "::1"), Some("::1"));
        assert_eq!(metrics_host("raft-1", "127.0.0.1"), None);
    }

    #[test]
    fn unresponsive_port_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string().parse().unwrap();
        let error = scrape_samples(&address, &address, Duration::from_millis(50)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    }
}
