//! Moving from a real Redis into a cluster, and back.

mod data;
mod sources;

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use raft_test_cluster::harness::{Cluster, Process, Shape, assert_contains, run, wait_until};
use redis::{Connection, Value};
use rustix::process::Signal;

use self::data::{Writer, assert_same, content, write_large};
use crate::gate::{Gate, ask, cluster_with_gate};

struct Redis {
    _process: Process,
    address: String,
    client: Connection,
}

impl Redis {
    /// It saves its dumps in the directory of the cluster.
    fn start(cluster: &Cluster, options: &str) -> Redis {
        Redis::launch(cluster, Path::new("redis-server"), options)
    }

    fn launch(cluster: &Cluster, program: &Path, options: &str) -> Redis {
        let (host, port) = (cluster.address(1).0, cluster.another_port());
        let mut command = Command::new(program);
        let usual = format!(
            "--bind {host} --port {port} --protected-mode no --dbfilename {host}:{port}.rdb \
             --repl-diskless-sync-delay 0 --stream-node-max-entries 4 {options}"
        );
        command.args(["--save", ""]).args(usual.split_whitespace());
        let mut process = cluster.launch(command, "redis-server");
        process.wait_for_output("Ready to accept");
        let address = format!("{host}:{port}");
        let client = redis::Client::open(format!("redis://{address}")).expect("it is a URL");
        Redis { _process: process, address, client: client.get_connection().expect("it accepts") }
    }

    /// Sends commands that must succeed, and returns the last reply.
    #[track_caller]
    fn ask(&mut self, lines: &str) -> Value {
        lines.split("; ").fold(Value::Nil, |_, line| ask(&mut self.client, line).expect(line))
    }

    fn fill(&mut self) {
        Writer::new().write(&mut self.client, 300);
        write_large(&mut self.client);
    }

    /// Starts to follow it, and waits until a write has arrived through the stream.
    fn follow(&mut self, cluster: &Cluster, gate: &Gate, flags: &str) -> Process {
        let mut import =
            cluster.start_ctl(&format!("import --from redis://{} --follow{flags}", self.address));
        import.wait_for_output("following:");
        self.catch_up(gate, &mut import);
        import
    }

    fn catch_up(&mut self, gate: &Gate, import: &mut Process) {
        let (mark, mut gate) = (rand::random::<u64>(), gate.connect());
        self.ask(&format!("SET mark {mark}"));
        wait_until("the import to catch up", || {
            assert!(import.runs());
            ask(&mut gate, "GET mark") == Ok(Some(mark))
        });
    }
}

#[test]
#[ignore = "needs redis-server and redis-cli"]
fn a_dump_comes_in_and_goes_back_with_types_databases_and_times_to_live() {
    let (cluster, gate) = cluster_with_gate(&Shape::LONE);
    let mut redis =
        Redis::start(&cluster, "--enable-debug-command yes --maxmemory-policy allkeys-lfu");
    redis.fill();
    // As an interrupted import leaves it.
    cluster.ctl("put expired fragment");
    redis.ask("DEBUG SET-ACTIVE-EXPIRE 0; SET expired 1 PX 1; SAVE");
    wait_until("the key to expire", || redis.ask("EXISTS expired") == Value::Int(0));
    let expected = content(&mut redis.client);
    cluster.ctl(&format!("import {}.rdb", redis.address));
    assert_same(&expected, &content(&mut gate.connect()));

    // This setting is a key of the store, but mustn't become one of Redis.
    assert_eq!(ask(&mut gate.connect(), "CONFIG SET notify-keyspace-events Ex"), Ok(()));
    let commands = cluster.directory().join("commands");
    let mut export = cluster.ctl_command("export --format redis");
    run(export.stdout(File::create(&commands).unwrap())).expect(0);
    let mut other = Redis::start(&cluster, "--enable-debug-command yes");
    other.ask("SET large:list replaced");
    let mut load = Command::new("redis-cli");
    load.args(["-u", &format!("redis://{}", other.address), "--pipe"]);
    assert_contains(&run(load.stdin(File::open(commands).unwrap())).expect(0), &["errors: 0,"]);
    assert_same(&expected, &content(&mut other.client));
    // The digest includes keys that have expired, until a scan makes Redis delete them.
    for database in [15, 1, 0] {
        redis.ask(&format!("SELECT {database}; SCAN 0 COUNT 1000000"));
    }
    for line in ["DEBUG DIGEST", "XINFO GROUPS large:stream"] {
        assert_eq!(redis.ask(line), other.ask(line));
    }
}

#[test]
#[ignore = "needs redis-server"]
fn a_redis_that_refuses_replicas_is_scanned_with_tls_and_a_login() {
    let (cluster, gate) = cluster_with_gate(&Shape::LONE);
    let (host, port) = (cluster.address(1).0, cluster.another_port());
    let made = rcgen::generate_simple_self_signed([host.to_string()]).unwrap();
    fs::write(cluster.directory().join("redis.pem"), made.cert.pem()).unwrap();
    fs::write(cluster.directory().join("redis.key"), made.signing_key.serialize_pem()).unwrap();
    let tls = "--tls-cert-file redis.pem --tls-key-file redis.key --tls-auth-clients no";
    let mut redis = Redis::start(&cluster, &format!("--tls-port {port} {tls}"));
    redis.fill();
    redis.ask("ACL SETUSER ann on >se@cret ~* +@read +info +select");
    let import = |login: &str, rest: &str| {
        cluster.try_ctl(&format!("import --from rediss://{login}@{host}:{port}{rest}"))
    };
    for (login, rest, why) in [
        ("ann:se%40cret", "", "certificate"),
        ("ann:secret", " --from-ca redis.pem", "WRONGPASS"),
        ("ann:se%40cret", " --from-ca redis.pem --follow", "--follow needs the commands PSYNC"),
    ] {
        let ran = import(login, rest);
        assert!(
            ran.code != 0 && ran.errors.contains(why) && !ran.all().contains("cret"),
            "{ran:?}"
        );
    }
    let mut expected = content(&mut redis.client);
    import("ann:se%40cret", "/15 --from-ca redis.pem").expect(0);
    let all = expected.clone();
    expected.retain(|(database, _), _| *database == 15);
    assert_same(&expected, &content(&mut gate.connect()));
    let ran = import("ann:se%40cret", " --from-ca redis.pem");
    assert_contains(&ran.errors, &["its keys were read one by one"]);
    ran.expect(0);
    assert_same(&all, &content(&mut gate.connect()));
}

#[test]
#[ignore = "needs redis-server"]
fn what_the_cluster_cannot_take_is_named_before_anything_is_written() {
    let (cluster, gate) = cluster_with_gate(&Shape::LONE);
    let mut redis = Redis::start(&cluster, "--databases 20 --repl-diskless-sync no");
    let long_key = "k".repeat(5000);
    redis.ask(&format!(
        "SET good 1; SET {long_key} 1; SETRANGE long 2000000 x; GEOADD places 1 2 a"
    ));
    let library = "#!lua name=tools\nredis.register_function('f', function() end)";
    redis::cmd("FUNCTION").arg("LOAD").arg(library).exec(&mut redis.client).unwrap();
    let script = "for n = 1, 3000 do redis.call('rpush', 'late', n) end";
    redis::cmd("EVAL").arg(script).arg(0).exec(&mut redis.client).unwrap();
    redis::cmd("RPUSH").arg("late").arg(vec![7_u8; 17 << 20]).exec(&mut redis.client).unwrap();
    redis.ask("SELECT 17; SET far 1");
    let import = format!("import --from redis://{}", redis.address);
    let ran = cluster.try_ctl(&import);
    let named = ["\"kkkk", "\"long\"", "\"late\"", "name=tools", "no database 17", "GEOADD"];
    assert_contains(&ran.errors, &named);
    ran.expect(6);
    assert!(content(&mut gate.connect()).is_empty());
    cluster.ctl(&format!("{import} --skip-unsupported"));
    assert_eq!(ask(&mut gate.connect(), "KEYS *"), Ok(["good", "places"].map(String::from)));

    let bus = cluster.another_port();
    let shard = Redis::start(&cluster, &format!("--cluster-enabled yes --cluster-port {bus}"));
    let ran = cluster.try_ctl(&format!("import --from redis://{}", shard.address));
    assert_contains(&ran.errors, &["a node of a Redis Cluster"]);
}

#[test]
#[ignore = "needs redis-server"]
fn following_applies_each_write_once_through_killed_leaders_and_lost_links() {
    let (mut cluster, gate) = cluster_with_gate(&Shape::USUAL);
    let mut redis = Redis::start(&cluster, "--repl-backlog-size 64mb");
    redis.fill();
    let mut import = cluster.start_ctl(&format!("import redis://{} --follow", redis.address));
    let mut writer = Writer::new();
    wait_until("the copy", || {
        writer.write(&mut redis.client, 1);
        !import.runs() || import.output().contains("following:")
    });
    redis.ask("SELECT 1; FLUSHDB; SELECT 0");
    for _ in 0..2 {
        redis.catch_up(&gate, &mut import);
        let leader = cluster.wait_for_leader();
        let mut counting = redis::pipe();
        (0..5000).for_each(|_| _ = counting.incr("count", 1));
        counting.exec(&mut redis.client).unwrap();
        cluster.node(leader).kill();
        writer.write(&mut redis.client, 100);
        assert_eq!(redis.ask("CLIENT KILL TYPE replica"), Value::Int(1));
        writer.write(&mut redis.client, 100);
        cluster.start_node(leader);
    }
    // More than a call may change, and one that only Redis may let expire.
    redis::cmd("SADD").arg("many").arg(Vec::from_iter(0..160_000)).exec(&mut redis.client).unwrap();
    redis.ask("SINTERSTORE many many large:set; SET session 1 EX 3000; SET old 1 EX 2147483647");
    redis.catch_up(&gate, &mut import);
    assert!(ask::<u64>(&mut gate.connect(), "TTL session").unwrap() > 30_000_000);
    writer.write(&mut redis.client, 100);
    import.signal(Signal::TERM);
    import.ends_with(0, &["goes on without a gap"]);
    assert_same(&content(&mut redis.client), &content(&mut gate.connect()));
    assert_eq!(ask(&mut gate.connect(), "GET count"), Ok(10_000));
}

#[test]
#[ignore = "needs redis-server"]
fn hyperloglogs_are_followed_and_compared_whatever_their_cache_and_encoding() {
    let (cluster, gate) = cluster_with_gate(&Shape::LONE);
    let mut redis = Redis::start(&cluster, "--hll-sparse-max-bytes 100");
    redis.ask("PFADD copied ann ben; PFCOUNT copied");
    let mut import = redis.follow(&cluster, &gate, "");
    // The first is dense only in Redis, and the second is too long for one call.
    for (key, count) in [("some", 200), ("many", 30_000)] {
        redis::cmd("PFADD").arg(key).arg(Vec::from_iter(0..count)).exec(&mut redis.client).unwrap();
    }
    redis.ask("PFADD copied eve; PFMERGE merged copied some");
    let lines = ["PFCOUNT copied", "PFCOUNT some", "PFCOUNT many", "PFCOUNT merged"];
    let counts = lines.map(|line| redis.ask(line));
    redis.catch_up(&gate, &mut import);
    import.signal(Signal::TERM);
    import.ends_with(0, &[]);
    assert!(!import.output().contains("PFADD"), "{}", import.output());
    assert_eq!(lines.map(|line| ask::<Value>(&mut gate.connect(), line).unwrap()), counts);

    redis.ask("PFADD copied joe");
    let ran = cluster.try_ctl(&format!("import --from redis://{} --compare", redis.address));
    assert_contains(&ran.errors, &["1 key differs", "\"copied\": its value differs"]);
}

#[test]
#[ignore = "needs redis-server"]
fn a_replica_without_its_primary_is_neither_switched_from_nor_imported() {
    let (cluster, gate) = cluster_with_gate(&Shape::LONE);
    let mut primary = Redis::start(&cluster, "");
    let of = format!("--replicaof {}", primary.address.replace(':', " "));
    let mut replica = Redis::start(&cluster, &of);
    wait_until("the replica's link", || {
        ask::<String>(&mut replica.client, "INFO").unwrap().contains("master_link_status:up")
    });
    let from = format!("import --from redis://{}", replica.address);
    let mut import = cluster.start_ctl(&format!("{from} --follow"));
    import.wait_for_output("following:");
    // The only times to live come through the stream, and fill more than a page.
    let mut sessions = redis::pipe();
    (0..10_100).for_each(|key| _ = sessions.set_ex(key, 1, 3000));
    sessions.exec(&mut primary.client).unwrap();
    primary.catch_up(&gate, &mut import);
    drop(primary);
    import.wait_for_output("without a link to its primary");
    import.signal(Signal::TERM);
    import.ends_with(3, &["may have had later writes"]);
    let mut asking = redis::pipe();
    (0..10_100).for_each(|key| _ = asking.ttl(key));
    let left: Vec<i64> = asking.query(&mut gate.connect()).unwrap();
    assert!(left.iter().all(|seconds| (1..3200).contains(seconds)));
    let ran = cluster.try_ctl(&from);
    assert!(ran.code == 3 && ran.errors.contains("without a link"), "{ran:?}");
}

#[test]
#[ignore = "needs redis-server"]
fn following_ends_clearly_at_a_gap_or_an_unknown_command_and_can_be_repeated() {
    let (cluster, gate) = cluster_with_gate(&Shape::LONE);
    let mut redis = Redis::start(&cluster, "--repl-backlog-size 16kb");
    redis.ask("SET session 1 EX 3000; RPUSH queue old");
    let mut import = redis.follow(&cluster, &gate, "");
    // Redis replicates GEOADD as ZADD.
    redis.ask(
        "SET last 1; GEOADD places 1 2 a; GEOSEARCHSTORE near places FROMMEMBER a BYRADIUS 1 km",
    );
    import.ends_with(1, &["\"GEOSEARCHSTORE\" \"near\" can't be applied"]);
    assert_eq!(ask(&mut gate.connect(), "GET last"), Ok(1));
    assert!(ask::<u64>(&mut gate.connect(), "TTL session").unwrap() < 3200);

    redis.ask("DEL queue places near");
    let mut import = redis.follow(&cluster, &gate, " --replace --yes");
    import.freeze();
    redis.ask("CLIENT KILL TYPE replica");
    (0..100).for_each(|_| drop(redis.ask(&format!("SET filler {}", "x".repeat(10_000)))));
    import.signal(Signal::CONT);
    assert_ne!(import.wait(), 0);
    assert_contains(&import.output(), &["repl-backlog-size", "--replace"]);

    let mut import = redis.follow(&cluster, &gate, " --replace --yes");
    redis.ask("RPUSH queue new");
    import.shut_down();
    assert_same(&content(&mut redis.client), &content(&mut gate.connect()));
}
