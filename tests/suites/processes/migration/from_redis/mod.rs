//! Tests that migrate data from a real Redis server into a cluster and back. They read the imported
//! data through a gate.

mod data;
mod sources;

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use raft_test_cluster::harness::{Cluster, ClusterSpec, Process, assert_contains, run, wait_until};
use redis::{Connection, Value};
use rustix::process::Signal;

use self::data::{RandomWriter, assert_same_keyspace, dump_keyspace, write_large_collections};
use crate::gate::{Gate, cluster_with_gate, redis_query};

/// A running `redis-server` or `valkey-server`, with a connection to it.
struct RedisServer {
    _process: Process,
    address: String,
    client: Connection,
}

impl RedisServer {
    /// Starts `redis-server`, which saves its dumps in the cluster's directory.
    fn start(cluster: &Cluster, options: &str) -> RedisServer {
        RedisServer::launch(cluster, Path::new("redis-server"), options)
    }

    fn launch(cluster: &Cluster, program: &Path, options: &str) -> RedisServer {
        let (host, port) = (cluster.address(1).0, cluster.allocate_port());
        let mut command = Command::new(program);
        let args = format!(
            "--bind {host} --port {port} --protected-mode no --dbfilename {host}:{port}.rdb \
             --repl-diskless-sync-delay 0 --stream-node-max-entries 4 {options}"
        );
        command.args(["--save", ""]).args(args.split_whitespace());
        let mut process = cluster.launch(command, "redis-server");
        process.wait_for_output("Ready to accept");
        let address = format!("{host}:{port}");
        let client = redis::Client::open(format!("redis://{address}")).expect("invalid Redis URL");
        RedisServer {
            _process: process,
            address,
            client: client.get_connection().expect("failed to connect to Redis"),
        }
    }

    /// Sends `commands`, which are separated by `; ` and must succeed. Returns the last reply.
    #[track_caller]
    fn execute(&mut self, commands: &str) -> Value {
        commands
            .split("; ")
            .fold(Value::Nil, |_, command| redis_query(&mut self.client, command).expect(command))
    }

    fn populate(&mut self) {
        RandomWriter::new().write(&mut self.client, 300);
        write_large_collections(&mut self.client);
    }

    /// Starts `raft-ctl import --follow` on this server, and waits until a write has arrived
    /// through the replication stream.
    fn start_following(&mut self, cluster: &Cluster, gate: &Gate, flags: &str) -> Process {
        let mut import =
            cluster.start_ctl(&format!("import --from redis://{} --follow{flags}", self.address));
        import.wait_for_output("following:");
        self.wait_for_import(gate, &mut import);
        import
    }

    /// Writes a random marker to Redis, and waits until it is visible through the gate.
    fn wait_for_import(&mut self, gate: &Gate, import: &mut Process) {
        let (marker, mut gate_client) = (rand::random::<u64>(), gate.connect());
        self.execute(&format!("SET mark {marker}"));
        wait_until("the import to catch up", || {
            assert!(import.is_running());
            redis_query(&mut gate_client, "GET mark") == Ok(Some(marker))
        });
    }
}

#[test]
#[ignore = "needs redis-server and redis-cli"]
fn import_and_export_preserve_types_databases_and_ttls() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut redis =
        RedisServer::start(&cluster, "--enable-debug-command yes --maxmemory-policy allkeys-lfu");
    redis.populate();
    cluster.ctl("put expired old");
    redis.execute("DEBUG SET-ACTIVE-EXPIRE 0; SET expired 1 PX 1; SAVE");
    wait_until("the key to expire", || redis.execute("EXISTS expired") == Value::Int(0));
    let expected = dump_keyspace(&mut redis.client);
    cluster.ctl(&format!("import {}.rdb --overwrite", redis.address));
    assert_same_keyspace(&expected, &dump_keyspace(&mut gate.connect()));

    assert_contains(&cluster.ctl(&format!("import {}.rdb", redis.address)), &["keys already"]);

    // This setting is stored under an internal key, which must not be exported to Redis.
    assert_eq!(redis_query(&mut gate.connect(), "CONFIG SET notify-keyspace-events Ex"), Ok(()));
    let commands_path = cluster.directory().join("commands");
    let mut export = cluster.ctl_command("export --format redis");
    run(export.stdout(File::create(&commands_path).unwrap())).expect_code(0);
    let mut target = RedisServer::start(&cluster, "--enable-debug-command yes");
    target.execute("SET large:list replaced");
    let mut redis_cli = Command::new("redis-cli");
    redis_cli.args(["-u", &format!("redis://{}", target.address), "--pipe"]);
    assert_contains(
        &run(redis_cli.stdin(File::open(commands_path).unwrap())).expect_code(0),
        &["errors: 0,"],
    );
    assert_same_keyspace(&expected, &dump_keyspace(&mut target.client));
    // The digest includes keys that have expired, until a scan makes Redis delete them.
    for database in [15, 1, 0] {
        redis.execute(&format!("SELECT {database}; SCAN 0 COUNT 1000000"));
    }
    for line in ["DEBUG DIGEST", "XINFO GROUPS large:stream"] {
        assert_eq!(redis.execute(line), target.execute(line));
    }
}

#[test]
#[ignore = "needs redis-server"]
fn import_scans_over_tls_with_login_if_replication_is_denied() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let (host, port) = (cluster.address(1).0, cluster.allocate_port());
    let certificate = rcgen::generate_simple_self_signed([host.to_string()]).unwrap();
    fs::write(cluster.directory().join("redis.pem"), certificate.cert.pem()).unwrap();
    fs::write(cluster.directory().join("redis.key"), certificate.signing_key.serialize_pem())
        .unwrap();
    let tls_args = "--tls-cert-file redis.pem --tls-key-file redis.key --tls-auth-clients no";
    let mut redis = RedisServer::start(&cluster, &format!("--tls-port {port} {tls_args}"));
    redis.populate();
    redis.execute("ACL SETUSER ann on >se@cret ~* +@read +info +select");
    let import = |login: &str, suffix: &str| {
        cluster.try_ctl(&format!("import --from rediss://{login}@{host}:{port}{suffix}"))
    };
    for (login, suffix, expected_error) in [
        ("ann:se%40cret", "", "certificate"),
        ("ann:secret", " --from-ca redis.pem", "WRONGPASS"),
        ("ann:se%40cret", " --from-ca redis.pem --follow", "--follow needs the commands PSYNC"),
    ] {
        // The output must not contain the password in either spelling ("cret").
        let output = import(login, suffix);
        assert!(
            output.code != 0
                && output.stderr.contains(expected_error)
                && !output.combined().contains("cret"),
            "{output:?}"
        );
    }
    let mut expected = dump_keyspace(&mut redis.client);
    import("ann:se%40cret", "/15 --from-ca redis.pem").expect_code(0);
    let all_databases = expected.clone();
    expected.retain(|(database, _), _| *database == 15);
    assert_same_keyspace(&expected, &dump_keyspace(&mut gate.connect()));
    import("ann:se%40cret", " --from-ca redis.pem").expect_code(0);
    assert_same_keyspace(&all_databases, &dump_keyspace(&mut gate.connect()));
}

#[test]
#[ignore = "needs redis-server"]
fn unsupported_data_is_reported_before_anything_is_written() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut redis = RedisServer::start(&cluster, "--databases 20 --repl-diskless-sync no");
    let long_key = "k".repeat(5000);
    redis.execute(&format!(
        "SET good 1; SET {long_key} 1; SETRANGE long 2000000 x; GEOADD places 1 2 a"
    ));
    let library = "#!lua name=tools\nredis.register_function('f', function() end)";
    redis::cmd("FUNCTION").arg("LOAD").arg(library).exec(&mut redis.client).unwrap();
    let script = "for n = 1, 3000 do redis.call('rpush', 'late', n) end";
    redis::cmd("EVAL").arg(script).arg(0).exec(&mut redis.client).unwrap();
    redis::cmd("RPUSH").arg("late").arg(vec![7_u8; 17 << 20]).exec(&mut redis.client).unwrap();
    redis.execute("SELECT 17; SET far 1");
    let import_command = format!("import --from redis://{}", redis.address);
    let output = cluster.try_ctl(&import_command);
    let expected_errors =
        ["\"kkkk", "\"long\"", "\"late\"", "name=tools", "no database 17", "GEOADD"];
    assert_contains(&output.stderr, &expected_errors);
    output.expect_code(6);
    assert!(dump_keyspace(&mut gate.connect()).is_empty());
    cluster.ctl(&format!("{import_command} --skip-unsupported"));
    assert_eq!(
        redis_query(&mut gate.connect(), "KEYS *"),
        Ok(["good", "places"].map(String::from))
    );

    let bus_port = cluster.allocate_port();
    let shard =
        RedisServer::start(&cluster, &format!("--cluster-enabled yes --cluster-port {bus_port}"));
    let output = cluster.try_ctl(&format!("import --from redis://{}", shard.address));
    assert_contains(&output.stderr, &["a node of a Redis Cluster"]);
}

#[test]
#[ignore = "needs redis-server"]
fn follow_applies_each_write_once_despite_failovers_and_disconnects() {
    let (mut cluster, gate) = cluster_with_gate(&ClusterSpec::DEFAULT);
    let mut redis = RedisServer::start(&cluster, "--repl-backlog-size 64mb");
    redis.populate();
    let mut import = cluster.start_ctl(&format!("import redis://{} --follow", redis.address));
    let mut writer = RandomWriter::new();
    wait_until("the initial copy", || {
        writer.write(&mut redis.client, 1);
        !import.is_running() || import.output().contains("following:")
    });
    redis.execute("SELECT 1; FLUSHDB; SELECT 0");
    for _ in 0..2 {
        redis.wait_for_import(&gate, &mut import);
        let leader = cluster.wait_for_leader();
        let mut increments = redis::pipe();
        (0..5000).for_each(|_| _ = increments.incr("count", 1));
        increments.exec(&mut redis.client).unwrap();
        cluster.node(leader).kill();
        writer.write(&mut redis.client, 100);
        assert_eq!(redis.execute("CLIENT KILL TYPE replica"), Value::Int(1));
        writer.write(&mut redis.client, 100);
        cluster.start_node(leader);
    }
    // Write a set with more members than one command may change in the cluster, and a key that only
    // Redis may expire while the import runs.
    redis::cmd("SADD").arg("many").arg(Vec::from_iter(0..160_000)).exec(&mut redis.client).unwrap();
    redis
        .execute("SINTERSTORE many many large:set; SET session 1 EX 3000; SET old 1 EX 2147483647");
    redis.wait_for_import(&gate, &mut import);
    // While the import runs, it postpones each expiry by years.
    assert!(redis_query::<u64>(&mut gate.connect(), "TTL session").unwrap() > 30_000_000);
    writer.write(&mut redis.client, 100);
    import.signal(Signal::TERM);
    import.expect_exit(0, &["resumed without a gap"]);
    assert_same_keyspace(&dump_keyspace(&mut redis.client), &dump_keyspace(&mut gate.connect()));
    assert_eq!(redis_query(&mut gate.connect(), "GET count"), Ok(10_000));
}

#[test]
#[ignore = "needs redis-server"]
fn follow_changes_neither_the_keys_nor_the_ttls_of_clients() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut redis = RedisServer::start(&cluster, "");
    for command in ["INCR balance", "RENAME session balance", "FLUSHALL"] {
        redis.execute("FLUSHALL; SET session 1 EX 3000; SET balance 10; SET hits 1 EX 3000");
        redis.execute("SET renewed 1 EX 3000");
        let mut import = redis.start_following(&cluster, &gate, " --replace --all");
        cluster.ctl("put balance 99");
        cluster.ctl("put licence 1 --ttl 200d");
        cluster.ctl("incr hits");
        cluster.ctl("ttl renewed 200d");
        redis.execute(command);
        import.expect_exit(1, &["\"balance\", but so has a client"]);
        assert_eq!(cluster.ctl("get balance"), "99\n");
        let ttl = |key| redis_query::<i64>(&mut gate.connect(), &format!("TTL {key}")).unwrap();
        assert!(["licence", "renewed"].map(ttl).iter().all(|ttl| *ttl > 199 * 86_400));
        assert!(["session", "hits"].map(ttl).iter().all(|ttl| (1..3200).contains(ttl)));
    }
    let mut import = redis.start_following(&cluster, &gate, " --replace --all --overwrite");
    cluster.ctl("put balance 99");
    redis.execute("SET balance 10");
    import.shut_down();
    assert_eq!(cluster.ctl("get balance"), "10\n");
}

#[test]
#[ignore = "needs redis-server"]
fn repeated_import_restores_the_ttls_that_a_killed_follow_has_postponed() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut redis = RedisServer::start(&cluster, "");
    redis::cmd("RPUSH").arg("large").arg(Vec::from_iter(0..2500)).exec(&mut redis.client).unwrap();
    redis.execute("SET string 1; SADD small a; SET renewed 1");
    let keys = ["large", "small", "string", "renewed"];
    keys.iter().for_each(|key| drop(redis.execute(&format!("EXPIRE {key} 3000"))));
    redis.start_following(&cluster, &gate, "").kill();
    cluster.ctl("ttl renewed 200d");

    let output = cluster.try_ctl(&format!("import --from redis://{}", redis.address));
    assert_contains(&output.stderr, &["1 key differs", "\"renewed\": its time to live"]);
    let ttls =
        keys.map(|key| redis_query::<i64>(&mut gate.connect(), &format!("TTL {key}")).unwrap());
    assert!(ttls[..3].iter().all(|ttl| (1..3200).contains(ttl)) && ttls[3] > 3200, "{ttls:?}");
}

#[test]
#[ignore = "needs redis-server"]
fn hyperloglogs_are_followed_and_compared_regardless_of_cache_and_encoding() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut redis = RedisServer::start(&cluster, "--hll-sparse-max-bytes 100");
    redis.execute("PFADD copied ann ben; PFCOUNT copied");
    let mut import = redis.start_following(&cluster, &gate, "");
    // The first key is dense only in Redis, and the `PFADD` of the second is too long to forward as
    // one command.
    for (key, count) in [("some", 200), ("many", 30_000)] {
        redis::cmd("PFADD").arg(key).arg(Vec::from_iter(0..count)).exec(&mut redis.client).unwrap();
    }
    redis.execute("PFADD copied eve; PFMERGE merged copied some");
    let count_commands = ["PFCOUNT copied", "PFCOUNT some", "PFCOUNT many", "PFCOUNT merged"];
    let counts = count_commands.map(|command| redis.execute(command));
    redis.wait_for_import(&gate, &mut import);
    import.signal(Signal::TERM);
    import.expect_exit(0, &[]);
    assert!(!import.output().contains("PFADD"), "{}", import.output());
    assert_eq!(
        count_commands.map(|command| redis_query::<Value>(&mut gate.connect(), command).unwrap()),
        counts
    );

    redis.execute("PFADD copied joe");
    let output = cluster.try_ctl(&format!("import --from redis://{} --compare", redis.address));
    assert_contains(&output.stderr, &["1 key differs", "\"copied\": its value differs"]);
}

#[test]
#[ignore = "needs redis-server"]
fn import_fails_if_source_replica_has_lost_its_primary() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut primary = RedisServer::start(&cluster, "");
    let replica_args = format!("--replicaof {}", primary.address.replace(':', " "));
    let mut replica = RedisServer::start(&cluster, &replica_args);
    wait_until("the replica's link", || {
        redis_query::<String>(&mut replica.client, "INFO")
            .unwrap()
            .contains("master_link_status:up")
    });
    let import_command = format!("import --from redis://{}", replica.address);
    let mut import = cluster.start_ctl(&format!("{import_command} --follow"));
    import.wait_for_output("following:");
    // All keys with a TTL arrive through the replication stream, and they fill more than one page.
    let mut sessions = redis::pipe();
    (0..10_100).for_each(|key| _ = sessions.set_ex(key, 1, 3000));
    sessions.exec(&mut primary.client).unwrap();
    primary.wait_for_import(&gate, &mut import);
    drop(primary);
    import.wait_for_output("without a link to its primary");
    import.signal(Signal::TERM);
    import.expect_exit(3, &["may have had later writes"]);
    let mut ttl_queries = redis::pipe();
    (0..10_100).for_each(|key| _ = ttl_queries.ttl(key));
    let ttls: Vec<i64> = ttl_queries.query(&mut gate.connect()).unwrap();
    assert!(ttls.iter().all(|seconds| (1..3200).contains(seconds)));
    let output = cluster.try_ctl(&import_command);
    assert!(output.code == 3 && output.stderr.contains("without a link"), "{output:?}");
}

#[test]
#[ignore = "needs redis-server"]
fn follow_fails_on_gap_or_unknown_command_and_can_be_restarted() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut redis = RedisServer::start(&cluster, "--repl-backlog-size 16kb");
    redis.execute("SET session 1 EX 3000; RPUSH queue old");
    let mut import = redis.start_following(&cluster, &gate, "");
    // Redis replicates GEOADD as ZADD.
    redis.execute(
        "SET last 1; GEOADD places 1 2 a; GEOSEARCHSTORE near places FROMMEMBER a BYRADIUS 1 km",
    );
    import.expect_exit(1, &["\"GEOSEARCHSTORE\" \"near\" can't be applied"]);
    assert_eq!(redis_query(&mut gate.connect(), "GET last"), Ok(1));
    assert!(redis_query::<u64>(&mut gate.connect(), "TTL session").unwrap() < 3200);

    redis.execute("DEL queue places near");
    let mut import = redis.start_following(&cluster, &gate, " --replace --all --yes");
    import.freeze();
    redis.execute("CLIENT KILL TYPE replica");
    (0..100).for_each(|_| drop(redis.execute(&format!("SET filler {}", "x".repeat(10_000)))));
    import.signal(Signal::CONT);
    assert_ne!(import.wait(), 0);
    assert_contains(&import.output(), &["repl-backlog-size", "--replace"]);

    let mut import = redis.start_following(&cluster, &gate, " --replace --all --yes");
    redis.execute("RPUSH queue new");
    import.shut_down();
    assert_same_keyspace(&dump_keyspace(&mut redis.client), &dump_keyspace(&mut gate.connect()));
}
