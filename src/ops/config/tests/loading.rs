//! Tests that load valid configuration files.

use raft_model::{ClusterId, NodeId};

use super::*;

#[test]
fn original_python_config_loads_unchanged() {
    let config = load_config(ORIGINAL_INI);
    let expected = ClusterConfig {
        debug: true,
        election_timeout: Duration::from_secs(12),
        heartbeat_interval: Duration::from_millis(5),
        storage_class: StorageClass::Memory,
        data_directory: PathBuf::from("./datasets/raft"),
        node_count: Some(5),
        ..ClusterConfig::default()
    };
    assert_eq!(config.cluster, expected);
    assert_eq!(config.cluster.name, "raft");
    let nodes: Vec<String> = config
        .nodes
        .iter()
        .map(|node| format!("{} {} {} {:?}", node.id, node.label, node.address(), node.role))
        .collect();
    assert_eq!(
        nodes,
        [
            "1 A 127.0.0.1:3111 Voter",
            "2 B 127.0.0.1:3112 Voter",
            "3 C 127.0.0.1:3113 Voter",
            "4 D 127.0.0.1:3114 Voter",
            "5 E 127.0.0.1:3115 Voter",
        ]
    );
}

#[test]
fn shipped_config_has_defaults_and_no_warnings() {
    let loaded = load(SHIPPED_INI).unwrap();
    assert_eq!(loaded.warnings, []);
    let expected = ClusterConfig { node_count: Some(5), ..ClusterConfig::default() };
    assert_eq!(loaded.config.cluster, expected);
    let mut original = load_config(ORIGINAL_INI);
    original.cluster = expected;
    assert_eq!(loaded.config, original, "the same nodes at the same addresses");
}

#[test]
fn minimal_config_uses_defaults() {
    let config = load_config("[Nodes]\nNode1=A\n[Node.A]\nHost=h\nPort=1");
    assert_eq!(config.cluster, ClusterConfig::default());
    assert_eq!(config.storage, StorageConfig::default());
    assert_eq!(config.snapshot, SnapshotConfig::default());
    assert_eq!(config.client, ClientConfig::default());
    assert!(config.cluster.pre_vote && config.cluster.check_quorum);
    assert!(!config.cluster.lease_reads);
    assert_eq!(config.storage.sync, SyncPolicy::Always);
    assert_eq!(config.storage.segment_size, 64 << 20);
    assert_eq!(config.snapshot.min_log_size, 64 << 20);
    assert_eq!(config.snapshot.log_ratio, AUTO_LOG_RATIO);
    assert_eq!(config.client.max_value_size, 1 << 20);
    assert_eq!(config.cluster.shutdown_timeout, Duration::from_secs(5));
}

/// Sets most keys to a value that isn't their default.
const ALL_KEYS_INI: &str = "\
[Cluster]
Debug = on
Name = 100%% of it
ClusterId = 00112233445566778899aabbccddeeff
ElectionTimeout = 2s
HeartbeatInterval = 100
PreVote = no
CheckQuorum = 1
LeaseReads = YES
ShutdownTimeout = 1m
StorageClass = InMemoryStorage
DataDirectory = /var/lib/raft
MaxInflightBytes = 1MiB
MaxBatchBytes = 2MiB
MaxUnpersistedBytes = 32MiB
RecentBytes = 128MiB
NodeCount = 3
AutoJoin = on
FormCluster = off
RequirePermissions = on
MaxFeatureLevel = 13
MaxArchiveAge = 5m
[Storage]
SegmentSize = 16MiB
Sync = none
MinFreeSpace = 1GB
MaxMemory = 3GiB
[Snapshot]
MinLogSize = 1GiB
LogRatio = 2
KeepEntries = 7
MaxLagSize = 2GiB
MaxAge = 1h
[Client]
MaxConnections = 64
MaxValueSize = 64KiB
RequestTimeout = 250ms
MaxScriptTime = 30s
[Tls]
Mode = Prefer
Directory = /etc/raft/tls
Ca = /etc/ssl/our-ca.pem
Certificate = two.pem
Key = two.key
Revoked = /etc/ssl/our.crl
NodeNames = DNS:{host}, 2=CN:Node Two
UserNames = email:{user}@example.org
[Gate]
ClientNames = ann=CN:Ann
Redis = [::1]:7000
Etcd = 0.0.0.0:7001
EtcdUrls = http://10.0.0.1:7001/, https://ten.example.org
Timeout = 1s
MaxClients = 50
AllowFlush = yes
RequireLogin = on
RedisSocket = /run/gate.sock
Sentinel = [::1]:7002
SentinelNames = cache,jobs
SentinelAddress = 10.0.0.1:7000
SentinelAnnounce = 10.0.0.1:7002
SentinelPasswordFile = /etc/raft/sentinel
SentinelOnRedisPort = off
Certificate = gate.pem
Key = gate.key
ClientCa = clients.pem
MaxTxnOps = 256
[Nodes]
Node10 = ten
Node2 = two
Node700 = n-7_0.0
[Node.ten]
Host = ten.example.org
Port = 65535
Role = learner
[Node.two]
Id = 2
Label = two
Host = [2001:DB8::2]
Port = 1
DataDirectory = /srv/two
Listen = [::]:4000
Http = [::]:8111
Priority = 1000
[Node.n-7_0.0]
Host = 10.0.0.7
Port = 3111
Listen = 0.0.0.0
";

#[test]
fn every_key_sets_its_field() {
    let loaded = load(ALL_KEYS_INI).unwrap();
    let (config, gate) = (&loaded.config, loaded.gate());
    let cluster = &config.cluster;
    assert!(cluster.debug && cluster.check_quorum && cluster.lease_reads && !cluster.pre_vote);
    assert_eq!(cluster.name, "100% of it");
    assert_eq!(cluster.cluster_id, Some(ClusterId(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff)));
    assert_eq!(cluster.election_timeout, Duration::from_secs(2));
    assert_eq!(cluster.heartbeat_interval, Duration::from_millis(100));
    assert_eq!(cluster.shutdown_timeout, Duration::from_secs(60));
    assert_eq!(cluster.storage_class, StorageClass::Memory);
    assert_eq!(cluster.data_directory, Path::new("/var/lib/raft"));
    assert_eq!((cluster.max_inflight_bytes, cluster.max_batch_bytes), (1 << 20, 2 << 20));
    assert_eq!((cluster.max_unpersisted_bytes, cluster.recent_bytes), (32 << 20, 128 << 20));
    let settings = loaded.common_settings();
    assert!(settings.auto_join && !settings.form_cluster);
    assert_eq!(settings.max_feature_level, Some(13));
    assert_eq!(settings.max_archive_age, MaxArchiveAge::Limit(Duration::from_secs(300)));
    let storage = StorageConfig {
        segment_size: 16 << 20,
        sync: SyncPolicy::None,
        min_free_space: 1_000_000_000,
    };
    assert_eq!(config.storage, storage);
    assert_eq!(loaded.max_memory(), Some(3 << 30));
    let snapshot = SnapshotConfig {
        min_log_size: 1 << 30,
        log_ratio: 2,
        keep_entries: 7,
        max_lag_size: 2 << 30,
        max_age: Duration::from_secs(3600),
    };
    assert_eq!(config.snapshot, snapshot);
    let client = ClientConfig {
        max_connections: 64,
        max_value_size: 64 << 10,
        request_timeout: Duration::from_millis(250),
    };
    assert_eq!(gate.etcd, Some("0.0.0.0:7001".parse().unwrap()));
    assert_eq!(gate.etcd_urls, ["http://10.0.0.1:7001", "https://ten.example.org"]);
    assert_eq!(config.client, client);
    assert_eq!(loaded.max_script_time(), Duration::from_secs(30));
    assert_eq!(gate.redis, Some("[::1]:7000".parse().unwrap()));
    assert_eq!((gate.timeout, gate.max_clients), (Duration::from_secs(1), 50));
    assert!(gate.allow_flush && gate.require_login && !gate.sentinel_on_redis_port);
    assert_eq!(gate.redis_socket, Some(PathBuf::from("/run/gate.sock")));
    assert_eq!(gate.sentinel, Some("[::1]:7002".parse().unwrap()));
    assert_eq!(gate.sentinel_names, ["cache", "jobs"]);
    assert_eq!(gate.sentinel_address.as_ref().unwrap().to_string(), "10.0.0.1:7000");
    assert_eq!(gate.sentinel_announce.as_ref().unwrap().to_string(), "10.0.0.1:7002");
    assert_eq!(gate.sentinel_password_file, Some(PathBuf::from("/etc/raft/sentinel")));
    assert_eq!(gate.certificate, Some(PathBuf::from("gate.pem")));
    assert_eq!(gate.key, Some(PathBuf::from("gate.key")));
    assert_eq!(gate.client_ca, Some(PathBuf::from("clients.pem")));
    assert_eq!(gate.max_txn_ops, 256);
    let tls = loaded.tls();
    assert_eq!((tls.mode, tls.directory.as_path()), (TlsMode::Prefer, Path::new("/etc/raft/tls")));
    assert_eq!(tls.ca_file(), Path::new("/etc/ssl/our-ca.pem"));
    let node2 = NodeId::new(2).unwrap();
    assert_eq!(tls.node_files(node2), (PathBuf::from("two.pem"), PathBuf::from("two.key")));
    assert_eq!(tls.revoked_file(), Path::new("/etc/ssl/our.crl"));
    assert_eq!(tls.names.names_for_node(NodeId::new(10).unwrap()), ["DNS:ten.example.org"]);
    let names = ["email:bob@example.org", "CN:Ann"].map(str::to_owned);
    let users = [&tls.names, &gate.client_names].map(|rules| rules.match_user(&names).unwrap().0);
    assert_eq!(users, ["bob", "ann"]);
    assert_eq!(loaded.http(node2), Some(&"[::]:8111".parse().unwrap()));
    assert_eq!(loaded.http(NodeId::new(10).unwrap()), None, "HTTP is off by default");
    assert_eq!([node2, NodeId::new(10).unwrap()].map(|id| loaded.priority(id)), [1000, 0]);
}

#[test]
fn tls_files_default_to_tls_directory() {
    let loaded = load(&three_node_ini("[Tls]\nMode = off\nDirectory = keys")).unwrap();
    let tls = loaded.tls();
    assert_eq!(tls.mode, TlsMode::Off);
    assert_eq!(tls.ca_file(), Path::new("keys/ca.pem"));
    let (certificate, key) = tls.node_files(NodeId::new(3).unwrap());
    assert_eq!((certificate, key), ("keys/node-3.pem".into(), "keys/node-3.key".into()));
    let (certificate, key) = tls.client_files();
    assert_eq!((certificate, key), ("keys/client.pem".into(), "keys/client.key".into()));
    assert_eq!(tls.revoked_file(), Path::new("keys/revoked.pem"));
}

#[test]
fn nodes_are_sorted_by_id_and_found_by_id_or_label() {
    let config = load_config(ALL_KEYS_INI);
    let ids: Vec<u16> = config.nodes.iter().map(|node| node.id.number()).collect();
    assert_eq!(ids, [2, 10, 700]);
    let node2 = config.node("two").unwrap();
    assert_eq!(config.node("2"), Some(node2));
    assert_eq!(config.node_by_id(NodeId::new(2).unwrap()), Some(node2));
    assert_eq!(config.node("10").unwrap().role, Role::Learner);
    for unknown in ["", "0", "3", "Two", "-1", "70000"] {
        assert_eq!(config.node(unknown), None, "{unknown}");
    }
}

#[test]
fn listen_address_defaults_to_advertised_address() {
    let config = load_config(ALL_KEYS_INI);
    let addresses = |name: &str| {
        let node = config.node(name).unwrap();
        (node.address().to_string(), node.listen_address().to_string())
    };
    let pair = |address: &str, listen: &str| (address.to_owned(), listen.to_owned());
    assert_eq!(addresses("two"), pair("[2001:db8::2]:1", "[::]:4000"));
    assert_eq!(addresses("ten"), pair("ten.example.org:65535", "ten.example.org:65535"));
    assert_eq!(addresses("700"), pair("10.0.0.7:3111", "0.0.0.0:3111"));
}

#[test]
fn data_directory_defaults_to_node_id_subdirectory() {
    let config = load_config(ALL_KEYS_INI);
    let directory = |name: &str| config.data_directory(config.node(name).unwrap());
    assert_eq!(directory("ten"), Path::new("/var/lib/raft/10"));
    assert_eq!(directory("two"), Path::new("/srv/two"));
}

#[test]
fn effective_config_round_trips() {
    for text in [ORIGINAL_INI, SHIPPED_INI, ALL_KEYS_INI] {
        let loaded_config = load(text).unwrap();
        let reloaded = load(&loaded_config.effective()).unwrap();
        let node2 = NodeId::new(2).unwrap();
        assert_eq!(loaded_config.node_settings(node2), reloaded.node_settings(node2));
        assert_eq!(loaded_config.gate(), reloaded.gate());
    }
}

#[test]
fn reload_takes_the_reloadable_keys_and_reports_changes_of_the_others() {
    let id = NodeId::new(1).unwrap();
    let settings = |keys: &str| {
        let text = format!("[Nodes]\nNode1 = A\n[Node.A]\nHost = 127.0.0.1\nPort = 7001\n{keys}");
        load(&text).unwrap().node_settings(id)
    };
    let reloadable = "Priority = 3\n[Cluster]\nAutoJoin = on\nMaxArchiveAge = off\n\
        MaxFeatureLevel = 14\nShutdownTimeout = 1s\n[Storage]\nMaxMemory = 1GiB\n\
        [Client]\nMaxConnections = 1\nMaxScriptTime = 1s\n[Tls]\nMode = allow";
    let in_force = "the new limits for clients, AutoJoin, MaxArchiveAge, MaxFeatureLevel, \
        MaxMemory, Priority, ShutdownTimeout and addresses are in force";
    let restart = "; other changes need a restart";
    for (keys, is_taken, remark) in [
        (reloadable, true, ""),
        ("Listen = 0.0.0.0", true, restart),
        ("Http = 127.0.0.1:7101", false, restart),
        ("[Cluster]\nName = other", false, restart),
        ("[Storage]\nAppend = auto", false, restart),
        ("[Snapshot]\nMinLogSize = 64MiB", false, restart),
        ("[Cluster]\nFormCluster = off", false, ""),
    ] {
        let mut running = settings("");
        assert_eq!(running.reload(settings(keys), id), format!("{in_force}{remark}"), "{keys}");
        assert_eq!(running, settings(if is_taken { keys } else { "" }), "{keys}");
    }
}

#[test]
fn strangers_are_served_only_if_that_is_written_out() {
    for (keys, is_open) in [
        ("", false),
        ("Mode = off", true),
        ("Mode = off\nPlaintextHosts = cluster", false),
        ("Mode = allow", false),
        ("Mode = prefer", false),
        ("Mode = prefer\nPlaintextHosts = Any", true),
        ("Mode = require\nPlaintextHosts = any", false),
    ] {
        let loaded = load(&format!("{SHIPPED_INI}[Tls]\n{keys}")).unwrap();
        assert_eq!(loaded.tls().serves_strangers(), is_open, "{keys}");
        assert_eq!(load(&loaded.effective()).unwrap().tls(), loaded.tls(), "{keys}");
    }
    assert!(load(&format!("{SHIPPED_INI}[Tls]\nMode = off\nPlaintextHosts = own")).is_err());
}

#[test]
fn min_log_size_is_explicit_even_with_its_default_value() {
    for (section, is_explicit) in [("", false), ("[Snapshot]\nMinLogSize = 64MiB", true)] {
        let loaded = load(&format!("{SHIPPED_INI}{section}")).unwrap();
        assert_eq!(loaded.has_explicit_min_log_size(), is_explicit);
        assert_eq!(load(&loaded.effective()).unwrap().has_explicit_min_log_size(), is_explicit);
    }
}

#[test]
fn effective_config_reports_disk_requirement() {
    let custom_settings =
        "[Snapshot]\nMinLogSize = 256MiB\nLogRatio = 4\nKeepEntries = 10000\nMaxLagSize = 1GiB";
    for (settings, requirement) in [
        ("", "5 times the data + 512 MiB; 256 MiB more stay free."),
        (
            custom_settings,
            "11 times the data + 1792 MiB + what is written during a snapshot + 10000 entries of any size;",
        ),
    ] {
        let effective = load(&three_node_ini(settings)).unwrap().effective();
        assert!(
            effective.contains(&format!("\n; Disk of each node: up to {requirement}")),
            "{effective}"
        );
    }
}

#[test]
fn effective_config_reports_value_origins() {
    let overrides = Overrides {
        set: vec!["Client.RequestTimeout=250".to_owned()],
        node: Some("A".to_owned()),
        port: Some("4000".to_owned()),
        ..Overrides::default()
    };
    let text = three_node_ini("[Cluster]\nName = 5%%");
    let variables = [("RAFT_SNAPSHOT_LOGRATIO", "8")];
    let loaded = parse("etc/raft.ini", text.as_bytes(), &overrides, variables).unwrap();
    let effective = loaded.effective();
    for expected in [
        "[Cluster]\nDebug = False\n; etc/raft.ini:2\nName = 5%%\nAutoJoin = False\nFormCluster = True\nRequirePermissions = False\nElectionTimeout = 500ms\n",
        "\n; MinLogSize = 64MiB\n; environment RAFT_SNAPSHOT_LOGRATIO\nLogRatio = 8\n",
        "\n; --set Client.RequestTimeout=250\nRequestTimeout = 250ms\n",
        "\n[Node.A]\nLabel = A\nId = 1\n; etc/raft.ini:8\nHost = 127.0.0.1\n; --port 4000\nPort = \
         4000\nRole = voter\n",
    ] {
        assert!(effective.contains(expected), "{expected}\nisn't in\n{effective}");
    }
    assert_eq!(load(&effective).unwrap().config, loaded.config);
}

#[test]
fn nodes_hash_is_stable_across_versions() {
    assert_eq!(load_config(SHIPPED_INI).nodes_hash(), 0x7db3_dd7b_c7c6_e406);
    assert_eq!(load_config(SHIPPED_INI).nodes_hash(), load_config(ORIGINAL_INI).nodes_hash());
}

#[test]
fn nodes_hash_covers_only_settings_that_peers_must_share() {
    let hash_after_replace = |from: &str, to: &str| {
        assert!(SHIPPED_INI.contains(from), "{from}");
        load_config(&SHIPPED_INI.replacen(from, to, 1)).nodes_hash()
    };
    let baseline = load_config(SHIPPED_INI).nodes_hash();
    assert_eq!(hash_after_replace("ElectionTimeout = 500ms", "ElectionTimeout = 3s"), baseline);
    assert_eq!(hash_after_replace("Port = 3111\n", "Port = 3111\nListen = 0.0.0.0\n"), baseline);
    let mut seen_hashes = vec![baseline];
    for (from, to) in [
        ("Name = raft", "Name = craft"),
        ("Port = 3111\n", "Port = 3110\n"),
        ("Port = 3111\n", "Port = 3111\nRole = learner\n"),
        ("Host = 127.0.0.1", "Host = localhost"),
        ("Node5 = E", "Node6 = E"),
    ] {
        let hash = hash_after_replace(from, to);
        assert!(!seen_hashes.contains(&hash), "{to}");
        seen_hashes.push(hash);
    }
}

#[test]
fn reference_page_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guide/reference/raft-ini.md");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, reference()).unwrap();
    }
    let page = std::fs::read_to_string(&path).unwrap();
    assert!(
        page == reference(),
        "docs/guide/reference/raft-ini.md is out of date; run with UPDATE_GOLDEN=1"
    );
}

#[test]
fn config_loads_from_disk() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("raft.ini");
    std::fs::write(&path, format!("\u{feff}{}", ORIGINAL_INI.replace('\n', "\r\n"))).unwrap();
    let loaded = crate::config::load(&path, &Overrides::default(), EMPTY_ENV).unwrap();
    assert_eq!(loaded.config, load_config(ORIGINAL_INI));
}

#[test]
fn missing_file_error_keeps_its_source() {
    let path = Path::new("no/such/raft.ini");
    let error = crate::config::load(path, &Overrides::default(), EMPTY_ENV).unwrap_err();
    assert_eq!(
        error.to_string(),
        "no/such/raft.ini: error: can't be read: No such file or directory (os error 2); -c names \
         another file\n1 error; nothing was started"
    );
    assert!(std::error::Error::source(&error).is_some());
}

#[test]
fn unusual_settings_cause_warnings() {
    assert_eq!(
        load_warnings(ORIGINAL_INI),
        "raft.ini:6:19: warning: ElectionTimeout = 12s: when the leader fails, writes stop for \
         up to 24s or longer\n    6 | ElectionTimeout = 12000"
    );
    let text = three_node_ini("[Cluster]\nElectionTimeout = 40\nHeartbeatInterval = 10");
    assert_eq!(
        load_warnings(&text),
        "raft.ini:2:19: warning: ElectionTimeout = 40ms with HeartbeatInterval = 10ms: two late \
         heartbeats start an election; 10 heartbeats are recommended\n    2 | ElectionTimeout = 40\n\
         raft.ini:2:19: warning: ElectionTimeout = 40ms: a slow sync or a busy host will start \
         elections\n    2 | ElectionTimeout = 40"
    );
    let text = three_node_ini("") + "Role = learner";
    assert_eq!(
        load_warnings(&text),
        "raft.ini: warning: 2 voters tolerate no more failures than 1 do; an odd number is better"
    );
    let text = three_node_ini("").replacen("127.0.0.1", "0.0.0.0", 1);
    assert!(
        load_warnings(&text).contains("raft.ini:7:8: warning: Host = 0.0.0.0: nobody can connect")
    );
    let text = three_node_ini("").replacen("127.0.0.1", "10.0.0.1", 1);
    assert!(load_warnings(&text).contains(
        "raft.ini:10:8: warning: Host = 127.0.0.1: the nodes on other hosts can't reach that"
    ));
}
