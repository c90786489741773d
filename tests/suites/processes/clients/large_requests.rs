//! Tests of the memory for requests that are still arriving.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use bytes::Bytes;
use raft_test_cluster::harness::{Cluster, ClusterSpec, number_after, raw, wait_until};
use raft_wire::{Consistency, RequestBody};

const MIB: usize = 1 << 20;

fn peak_memory_mib(cluster: &mut Cluster, id: u16) -> u64 {
    let path = format!("/proc/{}/status", cluster.node(id).pid().as_raw_nonzero());
    let status = fs::read_to_string(path).expect("failed to read the process's status");
    number_after(&status, "VmHWM:") >> 10
}

fn connect_nonblocking(cluster: &Cluster, id: u16) -> TcpStream {
    let mut stream = raw::connect_with_hello(cluster, id);
    raw::read_hello_reply(&mut stream).expect("the node has rejected the hello");
    stream.set_nonblocking(true).expect("failed to make the socket non-blocking");
    stream
}

/// A request that the node rejects once it has all of it.
fn invalid_write(bytes: usize) -> RequestBody {
    RequestBody::Write(Bytes::from(vec![0xff; bytes]))
}

/// Sends the request on each of 100 connections, in alternating pieces, and waits for the replies.
fn send_interleaved(cluster: &Cluster, id: u16, body: &RequestBody) {
    let frame = raw::repeat_request(1, body);
    let mut senders: Vec<_> =
        (0..100).map(|_| (connect_nonblocking(cluster, id), &frame[..])).collect();
    wait_until("the replies", || {
        loop {
            let mut has_sent = false;
            senders.retain_mut(|(stream, unsent)| {
                let result = if unsent.is_empty() {
                    stream.read(&mut [0])
                } else {
                    stream.write(&unsent[..unsent.len().min(MIB / 8)])
                };
                match result {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => true,
                    Ok(0) | Err(_) => panic!("the node has closed a connection: {result:?}"),
                    Ok(_) if unsent.is_empty() => false,
                    Ok(count) => {
                        (*unsent, has_sent) = (&unsent[count..], true);
                        true
                    }
                }
            });
            if !has_sent {
                return senders.is_empty();
            }
        }
    });
}

#[test]
fn large_requests_of_many_clients_take_bounded_memory() {
    let mut cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    let (leader, follower) = (cluster.wait_for_leader(), cluster.wait_for_followers()[0]);
    let query = Bytes::from(vec![0xff; 2 * MIB]);
    let read = RequestBody::Read { consistency: Consistency::Stale, query };
    for (id, body) in [(leader, invalid_write(2 * MIB)), (follower, read)] {
        let before = peak_memory_mib(&mut cluster, id);
        send_interleaved(&cluster, id, &body);
        let growth = peak_memory_mib(&mut cluster, id) - before;
        assert!(growth < 130, "node {id} grew by {growth} MiB for 200 MiB of requests");
    }
}

#[test]
fn clients_that_stall_in_large_requests_give_way() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    // Two of these take all but 32 KiB of the budget.
    let frame = raw::repeat_request(1, &invalid_write(16 * MIB - (16 << 10)));
    let mut stalled = [(); 2].map(|()| connect_nonblocking(&cluster, 1));
    for stream in &mut stalled {
        stream.write_all(&frame[..1000]).expect("failed to send the beginning of the request");
    }
    let mut is_any_closed = || {
        let mut results = stalled.iter_mut().map(|stream| stream.read(&mut [0]));
        results.any(|result| !result.is_err_and(|error| error.kind() == ErrorKind::WouldBlock))
    };
    let mut client = cluster.client();
    client.put_until_acked("small", "value");
    assert_eq!(client.get("small").as_deref(), Some("value"));
    assert!(!is_any_closed(), "small requests need none of the budget");
    client.put_until_acked("large", &"v".repeat(MIB / 4));
    wait_until("a stalled client to be disconnected", is_any_closed);
}

#[test]
fn large_writes_beyond_the_budget_complete_with_tls() {
    let mut cluster = Cluster::with_tls(&ClusterSpec::SINGLE_NODE, "require");
    cluster.start_all();
    cluster.ctl("--timeout 60s put key value");
    let load = "--clients 48 --depth 1 --requests 48 --keys 4 --value-size 1MiB";
    let report = cluster.ctl(&format!("--timeout 60s bench put --json --no-limits {load}"));
    assert_eq!(number_after(&report, "\"errors\":"), 0, "{report}");
}
