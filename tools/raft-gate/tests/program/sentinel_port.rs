//! The Sentinel port. The tests that are named after a client send what its source does, and check what that
//! reads from the replies.

use std::net::SocketAddr;

use crate::sentinel::replies;
use crate::support::{Client, Gate, cluster, wait_for};

const WITH_PORT: [&str; 2] = ["--sentinel", "127.0.0.1:0"];
const WHO_IS_MASTER: &str = "SENTINEL get-master-addr-by-name mymaster";
const OTHERS: &str = "SENTINEL SENTINELS mymaster";

struct Sentinel {
    gate: Gate,
    address: SocketAddr,
    data_port: u16,
}

impl Sentinel {
    /// Starts a gate, and waits until the leader lists it.
    fn start(file: &str, flags: &[&str]) -> Sentinel {
        let sentinel = Sentinel::of(Gate::start(file, &[&WITH_PORT, flags].concat()));
        assert_ne!(sentinel.ask("PING"), "");
        sentinel
    }

    fn of(mut gate: Gate) -> Sentinel {
        let data_port = gate.address().port();
        let output = gate.output();
        let address = output.split_whitespace().find_map(|word| word.strip_prefix("sentinel="));
        Sentinel { address: address.unwrap().parse().unwrap(), gate, data_port }
    }

    fn ask(&self, commands: &str) -> String {
        replies(Client::connect(self.address), commands)
    }

    #[track_caller]
    fn expect(&self, commands: &str, parts: &[&str]) {
        let text = self.ask(commands);
        for part in parts {
            assert!(text.contains(part), "{part} isn't in {text}");
        }
    }

    /// The last command must be the connection's first subscription.
    fn subscribe(&self, commands: &str) -> Client {
        let mut client = Client::connect(self.address);
        client.send(&format!("{commands}\n"));
        read_through(&mut client, ":1");
        client
    }

    fn as_master(&self) -> String {
        format!("127.0.0.1 {}", self.data_port)
    }

    fn as_listed(&self) -> String {
        format!(" ip 127.0.0.1 port {} ", self.address.port())
    }
}

/// Reads up to a line that ends with this text. Returns the lines as [`replies`] does.
fn read_through(client: &mut Client, end: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    while lines.last().is_none_or(|line| !line.ends_with(end)) {
        let line = client.line();
        assert!(!line.is_empty() && !line.starts_with('-'), "{line:?} after {lines:?}");
        lines.push(line);
    }
    lines.retain(|line| !line.starts_with('$'));
    lines.join(" ")
}

/// The master and another gate, which know each other.
fn pair(flags: &[&str]) -> [Sentinel; 2] {
    let (file, _) = cluster();
    let gates = [(); 2].map(|()| Sentinel::start(&file, flags));
    wait_for("the second gate", || (gates[0].ask(OTHERS) != "*0").then_some(()));
    gates
}

#[test]
fn jedis_gets_one_master_from_all_gates_and_hears_of_its_death() {
    let [mut first, second] = pair(&[]);
    let greeting = format!("CLIENT SETINFO LIB-NAME jedis\n{WHO_IS_MASTER}");
    for sentinel in [&first, &second] {
        assert_eq!(sentinel.ask(&greeting), format!("+OK *2 {}", first.as_master()));
    }
    let mut listener = second.subscribe("SUBSCRIBE +switch-master");
    first.gate.kill();
    let expected =
        format!("*3 message +switch-master mymaster {} {}", first.as_master(), second.as_master());
    assert_eq!(read_through(&mut listener, &second.as_master()), expected);
}

#[test]
fn stackexchange_redis_finds_the_mode_and_hears_of_a_new_sentinel() {
    let (file, _) = cluster();
    let mut first = Sentinel::start(&file, &[]);
    let handshake = "HELLO 3\nSENTINEL MASTERS\nINFO replication\nINFO server\nPING";
    first.expect(handshake, &[" mode sentinel modules ", " redis_mode:sentinel ", "+PONG"]);
    let topology = first.ask(&format!("{WHO_IS_MASTER}\nSENTINEL REPLICAS mymaster"));
    assert_eq!(topology, format!("*2 {} *0", first.as_master()));
    assert_eq!(replies(first.gate.connect(), "ROLE"), "*3 master :0 *0");

    let mut listener = first.subscribe("SUBSCRIBE +sentinel");
    let second = Sentinel::start(&file, &[]);
    let end = format!(" 127.0.0.1 {} @ mymaster {}", second.address.port(), first.as_master());
    assert!(read_through(&mut listener, &end).starts_with("*3 message +sentinel sentinel "));
    // It takes the first word of that message for the master's name.
    first.expect("SENTINEL SENTINELS sentinel", &[&second.as_listed()]);
}

#[test]
fn lettuce_hears_of_a_silent_master_and_nothing_of_the_application() {
    let [mut first, mut second] = pair(&[]);
    let master = format!(" ip 127.0.0.1 port {} ", first.data_port);
    let topology = "HELLO 3\nCLIENT SETINFO lib-name Lettuce\nSENTINEL MASTER mymaster";
    second.expect(topology, &[" proto :3 ", "+OK", &master]);
    let mut listener = second.subscribe("HELLO 3\nPSUBSCRIBE *");
    assert_eq!(replies(second.gate.connect(), "PUBLISH news a\nPUBLISH +switch-master b"), ":0 :0");
    first.gate.freeze();
    let mut next = || read_through(&mut listener, &second.as_master());
    assert!(next().starts_with(">4 pmessage * +switch-master mymaster "));
    assert!(next().starts_with(">4 pmessage * +sdown sentinel "));
}

#[test]
fn redisson_finds_two_sentinels_that_need_no_password_of_the_data() {
    let [first, second] = pair(&["--require-login"]);
    for (asked, other) in [(&first, &second), (&second, &first)] {
        let start = asked.ask(&format!("PING\n{WHO_IS_MASTER}\nSENTINEL SLAVES mymaster"));
        assert_eq!(start, format!("+PONG *2 {} *0", first.as_master()));
        asked.expect(OTHERS, &["*1 *10 name ", &other.as_listed(), " flags sentinel"]);
    }
}

#[test]
fn redisinsight_tells_the_two_ports_apart() {
    let [mut first, second] = pair(&["--sentinel-on-redis-port", "no"]);
    assert!(first.gate.connect().ask("sentinel masters").starts_with("-ERR unknown command"));
    first.expect("sentinel masters", &[" name mymaster ", " flags master ", " num-slaves 0 "]);
    first.expect(OTHERS, &[&second.as_listed()]);
}

#[test]
fn the_port_serves_monitoring_and_reaches_neither_data_nor_other_clients() {
    let [first, second] = pair(&[]);
    let master = format!(
        "name=mymaster,status=ok,address=127.0.0.1:{},slaves=0,sentinels=2",
        first.data_port
    );
    second.expect("INFO sentinel", &["sentinel_masters:1", &master]);
    second.expect("SENTINEL CKQUORUM mymaster\nROLE", &["+OK 2 usable", "*2 sentinel *1 mymaster"]);
    assert_eq!(second.ask("INFO keyspace"), "");
    let others = "GET a,SET a b,MULTI,EVAL a 0,PUBLISH a b,SSUBSCRIBE a,CLIENT LIST,CLIENT TRACKING ON,CLIENT";
    for command in others.split(',') {
        second.expect(command, &["-ERR unknown command"]);
    }
    second.expect(&format!("PSUBSCRIBE{}", " a".repeat(1000)), &["-ERR too many subscriptions"]);
}

#[test]
fn gates_list_their_public_addresses_and_only_those_with_the_same_name() {
    let (file, _) = cluster();
    let _jobs =
        Sentinel::start(&file, &["--sentinel-names", "jobs", "--sentinel-address", "j.example:7"]);
    let only_on_loopback = Sentinel::start(&file, &[]);
    let first = Sentinel::start(&file, &["--sentinel-address", "a.example:7"]);
    let _second = Sentinel::start(
        &file,
        &["--sentinel-announce", "b.example:8", "--sentinel-address", "b.example:7"],
    );
    let third = Sentinel::start(&file, &["--sentinel-address", "c.example:7"]);
    only_on_loopback.expect(WHO_IS_MASTER, &[&only_on_loopback.as_master()]);
    assert_eq!(third.ask(WHO_IS_MASTER), "*2 a.example 7");
    let derived = format!(" ip a.example port {} ", first.address.port());
    third.expect(OTHERS, &["*2 *10 ", &derived, " ip b.example port 8 "]);
}

#[test]
fn a_gate_without_a_leader_closes_connections_without_a_reply() {
    let flags = [WITH_PORT, ["--timeout", "200ms"]].concat();
    let (gate, _node) = Gate::without_cluster("true", &flags);
    let mut sentinel = Sentinel::of(gate);
    // Another gate may have sent this client here.
    let mut worker = sentinel.gate.connect();
    worker.send("BLPOP jobs 0\n");
    assert_eq!(Client::connect(sentinel.address).rest(), b"");
    assert_eq!(worker.rest(), b"");
}

#[test]
fn the_password_opens_only_the_sentinel_port() {
    let file =
        cluster().0 + "[Gate]\nRedis = 127.0.0.1:0\nEtcd = off\nSentinelPasswordFile = word\n";
    let start = |shell, flags: &[&str]| Gate::run(shell, &file, &[&WITH_PORT, flags].concat());
    let mut sentinel = Sentinel::of(start("echo sesame >word", &[]));
    for login in ["AUTH sesame", "AUTH default sesame", "HELLO 3 AUTH default sesame"] {
        sentinel.expect(&format!("{login}\nPING\nRESET\nPING"), &["+PONG +RESET -NOAUTH"]);
    }
    for login in ["AUTH wrong", "AUTH default wrong", "AUTH ann sesame"] {
        sentinel.expect(&format!("{login}\n{WHO_IS_MASTER}"), &["-WRONGPASS", "-NOAUTH"]);
    }
    assert!(sentinel.gate.connect().ask("AUTH sesame").starts_with("-ERR"));

    start("true", &["--check-config"]).ends_with(78, &["can't be read"]);
    start("echo >word", &["--check-config"]).ends_with(78, &["must have 1 to"]);
    start("true", &["--check-config", "--redis", "off"]).ends_with(78, &["which is off"]);
    let public = ["--check-config", "--sentinel", "0.0.0.0:26379"];
    Gate::run("true", &file, &public).ends_with(78, &["to a loopback address"]);
}

#[test]
fn the_clients_of_one_port_cannot_drive_out_those_of_the_other() {
    let (file, _) = cluster();
    let gate = Gate::start(&file, &[WITH_PORT, ["--max-clients", "4"]].concat());
    let mut sentinel = Sentinel::of(gate);
    let [mut heavy, _idle] = [(); 2].map(|()| sentinel.subscribe("SUBSCRIBE +switch-master"));
    assert_eq!(Client::connect(sentinel.address).rest(), b"");
    assert_eq!(sentinel.gate.connect().ask("CLIENT KILL TYPE pubsub"), ":0");
    let request = format!("*2\r\n$4\r\nPING\r\n$900000\r\n{}", "x".repeat(300_000));
    // The gate may close the connection before it has read all of it.
    let _ = heavy.try_send(&request);
    sentinel.gate.wait_for_output("client_expelled");
    assert_eq!(sentinel.ask("PING"), "+PONG");
}
