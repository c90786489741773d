//! Tests of when the gate disconnects a client to which it has posed as a replica.

use std::time::Instant;

use super::{ClientId, Harness, encode_pipeline};
use crate::cluster::HealthError;

impl Harness {
    /// Connects a client that sends `commands` during an outage, which then ends.
    fn connect_during_outage(&mut self, commands: &str) -> ClientId {
        self.gate.env.health().record_failure(HealthError::NoLeader, Instant::now());
        let client = self.connect();
        self.send(client, &encode_pipeline(commands));
        assert!(!self.is_dismissed(client), "the outage hasn't ended");
        self.gate.env.health().record_success();
        client
    }

    fn is_dismissed(&mut self, client: ClientId) -> bool {
        self.gate.reconnect_outdated_clients();
        self.gate.clients[client.slot].is_closing
    }
}

#[test]
fn only_the_last_reported_role_counts() {
    for (during_outage, afterwards, is_dismissed) in [
        ("MULTI; INFO replication; EXEC", "PING", true),
        ("HELLO 3 AUTH bot bot-token", "INFO server", true),
        ("ROLE", "INFO replication", false),
    ] {
        let mut harness = Harness::with_users();
        let client = harness.connect_during_outage(&format!("AUTH bot-token; {during_outage}"));
        harness.send(client, &encode_pipeline(afterwards));
        assert_eq!(harness.is_dismissed(client), is_dismissed, "{during_outage}");
    }
}

#[test]
fn pending_login_gets_its_reply() {
    let mut harness = Harness::with_users();
    let client = harness.connect_during_outage("HELLO 2");
    harness.feed(client, &encode_pipeline("AUTH bot-token"));
    assert!(harness.is_dismissed(client) && !harness.gate.clients[client.slot].is_killed);
    harness.assert_replies(client, "+OK");
}

#[test]
fn long_pipeline_delays_the_disconnection_only_if_it_writes() {
    let mut harness = Harness::new();
    let client = harness.connect_during_outage("ROLE");
    harness.send(client, &encode_pipeline(&["INCR a"; 100].join("; ")));
    assert!(!harness.is_dismissed(client));
    harness.advance_time(harness.gate.timeout());
    harness.send(client, &encode_pipeline(&["GET a"; 100].join("; ")));
    assert!(harness.is_dismissed(client));
}
