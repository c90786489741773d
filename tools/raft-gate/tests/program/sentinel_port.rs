//! Tests of the dedicated Sentinel port. A test that is named after a Redis client sends the
//! commands found in that client's source code, and checks the reply fields that the client reads.

use std::net::SocketAddr;

use crate::sentinel::run_commands;
use crate::support::{GateProcess, TestClient, start_cluster, wait_for};

const SENTINEL_FLAGS: [&str; 2] = ["--sentinel", "127.0.0.1:0"];
const GET_MASTER_ADDR: &str = "SENTINEL get-master-addr-by-name mymaster";
const LIST_SENTINELS: &str = "SENTINEL SENTINELS mymaster";

struct SentinelGate {
    gate: GateProcess,
    address: SocketAddr,
    data_port: u16,
}

impl SentinelGate {
    /// Starts a gate, and waits until the leader lists it.
    fn start(config: &str, flags: &[&str]) -> SentinelGate {
        let sentinel =
            SentinelGate::from_gate(GateProcess::start(config, &[&SENTINEL_FLAGS, flags].concat()));
        assert_ne!(sentinel.query("PING"), "");
        sentinel
    }

    fn from_gate(mut gate: GateProcess) -> SentinelGate {
        let data_port = gate.address().port();
        let output = gate.output();
        let address = output.split_whitespace().find_map(|word| word.strip_prefix("sentinel="));
        SentinelGate { address: address.unwrap().parse().unwrap(), gate, data_port }
    }

    fn query(&self, commands: &str) -> String {
        run_commands(TestClient::connect(self.address), commands)
    }

    #[track_caller]
    fn assert_reply_contains(&self, commands: &str, parts: &[&str]) {
        let text = self.query(commands);
        for part in parts {
            assert!(text.contains(part), "{part} isn't in {text}");
        }
    }

    /// Sends `commands` on a new connection, and waits for the confirmation of the last one, which
    /// must be the connection's first subscription.
    fn subscribe(&self, commands: &str) -> TestClient {
        let mut client = TestClient::connect(self.address);
        client.send(&format!("{commands}\n"));
        read_until(&mut client, ":1");
        client
    }

    fn master_addr(&self) -> String {
        format!("127.0.0.1 {}", self.data_port)
    }

    fn sentinel_addr_fields(&self) -> String {
        format!(" ip 127.0.0.1 port {} ", self.address.port())
    }
}

/// Reads up to a line that ends with this text. Returns the lines as [`run_commands`] does.
fn read_until(client: &mut TestClient, suffix: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    while lines.last().is_none_or(|line| !line.ends_with(suffix)) {
        let line = client.read_line();
        assert!(!line.is_empty() && !line.starts_with('-'), "{line:?} after {lines:?}");
        lines.push(line);
    }
    lines.retain(|line| !line.starts_with('$'));
    lines.join(" ")
}

/// Starts two gates that know of each other. The first one is the master.
fn start_pair(flags: &[&str]) -> [SentinelGate; 2] {
    let (config, _) = start_cluster();
    let gates = [(); 2].map(|()| SentinelGate::start(&config, flags));
    wait_for("the second gate", || (gates[0].query(LIST_SENTINELS) != "*0").then_some(()));
    gates
}

#[test]
fn jedis_gets_same_master_from_all_gates_and_is_notified_of_failover() {
    let [mut first, second] = start_pair(&[]);
    let handshake = format!("CLIENT SETINFO LIB-NAME jedis\n{GET_MASTER_ADDR}");
    for sentinel in [&first, &second] {
        assert_eq!(sentinel.query(&handshake), format!("+OK *2 {}", first.master_addr()));
    }
    let mut listener = second.subscribe("SUBSCRIBE +switch-master");
    first.gate.kill();
    let expected = format!(
        "*3 message +switch-master mymaster {} {}",
        first.master_addr(),
        second.master_addr()
    );
    assert_eq!(read_until(&mut listener, &second.master_addr()), expected);
}

#[test]
fn stackexchange_redis_detects_mode_and_is_notified_of_new_sentinel() {
    let (config, _) = start_cluster();
    let mut first = SentinelGate::start(&config, &[]);
    let handshake = "HELLO 3\nSENTINEL MASTERS\nINFO replication\nINFO server\nPING";
    first.assert_reply_contains(
        handshake,
        &[" mode sentinel modules ", " redis_mode:sentinel ", "+PONG"],
    );
    let topology = first.query(&format!("{GET_MASTER_ADDR}\nSENTINEL REPLICAS mymaster"));
    assert_eq!(topology, format!("*2 {} *0", first.master_addr()));
    assert_eq!(run_commands(first.gate.connect(), "ROLE"), "*3 master :0 *0");

    let mut listener = first.subscribe("SUBSCRIBE +sentinel");
    let second = SentinelGate::start(&config, &[]);
    let suffix = format!(" 127.0.0.1 {} @ mymaster {}", second.address.port(), first.master_addr());
    assert!(read_until(&mut listener, &suffix).starts_with("*3 message +sentinel sentinel "));
    // StackExchange.Redis treats the first word of that message as the master name.
    first.assert_reply_contains("SENTINEL SENTINELS sentinel", &[&second.sentinel_addr_fields()]);
}

#[test]
fn lettuce_is_notified_of_frozen_master_but_gets_no_application_messages() {
    let [mut first, mut second] = start_pair(&[]);
    let master = format!(" ip 127.0.0.1 port {} ", first.data_port);
    let topology = "HELLO 3\nCLIENT SETINFO lib-name Lettuce\nSENTINEL MASTER mymaster";
    second.assert_reply_contains(topology, &[" proto :3 ", "+OK", &master]);
    let mut listener = second.subscribe("HELLO 3\nPSUBSCRIBE *");
    // This makes Lettuce ask again, in case it has missed a fail-over while it was reconnecting.
    let prompt = read_until(&mut listener, &format!(" @ mymaster {}", first.master_addr()));
    assert!(prompt.starts_with(">4 pmessage * +sdown sentinel "), "{prompt}");
    assert_eq!(
        run_commands(second.gate.connect(), "PUBLISH news a\nPUBLISH +switch-master b"),
        ":0 :0"
    );
    first.gate.freeze();
    let mut next_message = || read_until(&mut listener, &second.master_addr());
    assert!(next_message().starts_with(">4 pmessage * +switch-master mymaster "));
    assert!(next_message().starts_with(">4 pmessage * +sdown sentinel "));
}

#[test]
fn node_redis_is_never_sent_to_a_master_that_has_just_exited() {
    let [mut first, second] = start_pair(&[]);
    let vouched_for = |gate: &SentinelGate| format!(" port {} flags master ", gate.data_port);
    let query = || second.query("SENTINEL MASTER mymaster");
    wait_for("the first master", || query().contains(&vouched_for(&first)).then_some(()));
    first.gate.kill();
    wait_for("the second master", || {
        let reply = query();
        assert!(!reply.contains(&vouched_for(&first)), "{reply}");
        reply.contains(&vouched_for(&second)).then_some(())
    });
}

#[test]
fn unknown_master_name_is_logged_with_the_setting() {
    let mut sentinel = SentinelGate::start(&start_cluster().0, &[]);
    sentinel.query(&format!("{GET_MASTER_ADDR}\nSENTINEL get-master-addr-by-name old-name"));
    sentinel.gate.wait_for_outputs(&["sentinel_name_unknown", "old-name", "SentinelNames"]);
}

#[test]
fn redisson_finds_two_sentinels_without_data_password() {
    let [first, second] = start_pair(&["--require-login"]);
    for (sentinel, other) in [(&first, &second), (&second, &first)] {
        let reply = sentinel.query(&format!("PING\n{GET_MASTER_ADDR}\nSENTINEL SLAVES mymaster"));
        assert_eq!(reply, format!("+PONG *2 {} *0", first.master_addr()));
        sentinel.assert_reply_contains(
            LIST_SENTINELS,
            &["*1 *10 name ", &other.sentinel_addr_fields(), " flags sentinel"],
        );
    }
}

#[test]
fn redisinsight_distinguishes_sentinel_and_data_ports() {
    let [mut first, second] = start_pair(&["--sentinel-on-redis-port", "no"]);
    assert!(first.gate.connect().call("sentinel masters").starts_with("-ERR unknown command"));
    // The master is flagged as disconnected while a roster is overdue.
    wait_for("a confirmed master", || {
        first.query("sentinel masters").contains(" flags master ").then_some(())
    });
    first.assert_reply_contains("sentinel masters", &[" name mymaster ", " num-slaves 0 "]);
    first.assert_reply_contains(LIST_SENTINELS, &[&second.sentinel_addr_fields()]);
}

#[test]
fn sentinel_port_allows_monitoring_but_not_data_or_client_commands() {
    let [first, second] = start_pair(&[]);
    let master = format!(
        "name=mymaster,status=ok,address=127.0.0.1:{},slaves=0,sentinels=2",
        first.data_port
    );
    second.assert_reply_contains("INFO sentinel", &["sentinel_masters:1", &master]);
    second.assert_reply_contains(
        "SENTINEL CKQUORUM mymaster\nROLE",
        &["+OK 2 usable", "*2 sentinel *1 mymaster"],
    );
    assert_eq!(second.query("INFO keyspace"), "");
    let forbidden_commands = "GET a,SET a b,MULTI,EVAL a 0,PUBLISH a b,SSUBSCRIBE a,CLIENT LIST,CLIENT TRACKING ON,CLIENT";
    for command in forbidden_commands.split(',') {
        second.assert_reply_contains(command, &["-ERR unknown command"]);
    }
    second.assert_reply_contains(
        &format!("PSUBSCRIBE{}", " a".repeat(1000)),
        &["-ERR too many subscriptions"],
    );
}

#[test]
fn gates_list_public_addresses_of_peers_with_same_master_name() {
    let (config, _) = start_cluster();
    let _jobs = SentinelGate::start(
        &config,
        &["--sentinel-names", "jobs", "--sentinel-address", "j.example:7"],
    );
    let only_on_loopback = SentinelGate::start(&config, &[]);
    let first = SentinelGate::start(&config, &["--sentinel-address", "a.example:7"]);
    let _second = SentinelGate::start(
        &config,
        &["--sentinel-announce", "b.example:8", "--sentinel-address", "b.example:7"],
    );
    let third = SentinelGate::start(&config, &["--sentinel-address", "c.example:7"]);
    only_on_loopback.assert_reply_contains(GET_MASTER_ADDR, &[&only_on_loopback.master_addr()]);
    assert_eq!(third.query(GET_MASTER_ADDR), "*2 a.example 7");
    let derived_addr = format!(" ip a.example port {} ", first.address.port());
    third.assert_reply_contains(
        LIST_SENTINELS,
        &["*2 *10 ", &derived_addr, " ip b.example port 8 "],
    );
}

#[test]
fn leaderless_gate_closes_connections_without_reply() {
    let flags = [SENTINEL_FLAGS, ["--timeout", "200ms"]].concat();
    let (gate, _node) = GateProcess::without_cluster("true", &flags);
    let mut sentinel = SentinelGate::from_gate(gate);
    // Another gate may have sent this client here.
    let mut worker = sentinel.gate.connect();
    worker.send("BLPOP jobs 0\n");
    assert_eq!(TestClient::connect(sentinel.address).read_to_end(), b"");
    assert_eq!(worker.read_to_end(), b"");
}

#[test]
fn sentinel_password_is_valid_only_on_sentinel_port() {
    let config = start_cluster().0
        + "[Gate]\nRedis = 127.0.0.1:0\nEtcd = off\nSentinelPasswordFile = word\n";
    let start = |setup, flags: &[&str]| {
        GateProcess::start_with_args(setup, &config, &[&SENTINEL_FLAGS, flags].concat())
    };
    let mut sentinel = SentinelGate::from_gate(start("umask 077; echo sesame >word", &[]));
    for login in ["AUTH sesame", "AUTH default sesame", "HELLO 3 AUTH default sesame"] {
        sentinel.assert_reply_contains(
            &format!("{login}\nPING\nRESET\nPING"),
            &["+PONG +RESET -NOAUTH"],
        );
    }
    for login in ["AUTH wrong", "AUTH default wrong", "AUTH ann sesame"] {
        sentinel.assert_reply_contains(
            &format!("{login}\n{GET_MASTER_ADDR}"),
            &["-WRONGPASS", "-NOAUTH"],
        );
    }
    assert!(sentinel.gate.connect().call("AUTH sesame").starts_with("-ERR"));

    // Exit code 78 is a configuration error.
    start("true", &["--check-config"]).expect_exit(78, &["can't be read"]);
    start("umask 077; echo >word", &["--check-config"]).expect_exit(78, &["must have 1 to"]);
    start("true", &["--check-config", "--redis", "off"]).expect_exit(78, &["which is off"]);
    let public_flags = ["--check-config", "--sentinel", "0.0.0.0:26379"];
    GateProcess::start_with_args("true", &config, &public_flags)
        .expect_exit(78, &["to a loopback address"]);
}

#[test]
fn clients_of_one_port_cannot_evict_clients_of_the_other() {
    let (config, _) = start_cluster();
    let gate = GateProcess::start(&config, &[SENTINEL_FLAGS, ["--max-clients", "4"]].concat());
    let mut sentinel = SentinelGate::from_gate(gate);
    let [mut oversized_client, _idle] =
        [(); 2].map(|()| sentinel.subscribe("SUBSCRIBE +switch-master"));
    assert_eq!(TestClient::connect(sentinel.address).read_to_end(), b"");
    assert_eq!(sentinel.gate.connect().call("CLIENT KILL TYPE pubsub"), ":0");
    let request = format!("*2\r\n$4\r\nPING\r\n$900000\r\n{}", "x".repeat(300_000));
    // The gate may close the connection before it has read the whole request.
    let _ = oversized_client.try_send(&request);
    sentinel.gate.wait_for_output("client_expelled");
    assert_eq!(sentinel.query("PING"), "+PONG");
}
