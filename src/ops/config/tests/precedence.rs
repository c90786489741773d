//! Tests of overrides and their precedence: flags > environment > file > defaults.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use super::*;

/// Returns the overrides for one `--set` flag per value.
fn overrides_from_flags(values: &[&str]) -> Overrides {
    Overrides {
        set: values.iter().map(|value| (*value).to_owned()).collect(),
        ..Overrides::default()
    }
}

pub(super) fn load_with(
    text: &str,
    overrides: &Overrides,
    variables: &[(&str, &str)],
) -> LoadedConfig {
    parse("raft.ini", text.as_bytes(), overrides, variables.iter().copied())
        .unwrap_or_else(|errors| panic!("{errors}"))
}

pub(super) fn load_errors_with(
    text: &str,
    overrides: &Overrides,
    variables: &[(&str, &str)],
) -> String {
    match parse("raft.ini", text.as_bytes(), overrides, variables.iter().copied()) {
        Ok(_) => panic!("expected an error"),
        Err(errors) => errors.to_string(),
    }
}

#[test]
fn each_layer_overrides_the_previous_one() {
    let default_file = three_node_ini("");
    let file = three_node_ini("[Cluster]\nElectionTimeout = 1s");
    let variables = [("RAFT_CLUSTER_ELECTIONTIMEOUT", "2s")];
    let flags =
        overrides_from_flags(&["Cluster.ElectionTimeout=3s", "Cluster.electiontimeout = 4s"]);
    let no_flags = Overrides::default();
    let timeout = |loaded: LoadedConfig| loaded.config.cluster.election_timeout;
    assert_eq!(timeout(load_with(&default_file, &no_flags, &[])), Duration::from_millis(500));
    assert_eq!(timeout(load_with(&file, &no_flags, &[])), Duration::from_secs(1));
    assert_eq!(timeout(load_with(&file, &no_flags, &variables)), Duration::from_secs(2));
    assert_eq!(timeout(load_with(&file, &flags, &variables)), Duration::from_secs(4));
}

#[test]
fn node_settings_can_be_overridden() {
    let variables = [("RAFT_NODE_A_PORT", "4001"), ("RAFT_NODE_B_PORT", "4002")];
    let overrides = Overrides {
        set: vec!["Node.B.Port=5002".to_owned(), "Node.C.Port=5003".to_owned()],
        node: Some("3".to_owned()),
        host: Some("::1".to_owned()),
        port: Some("6003".to_owned()),
        data: Some("/srv/c".to_owned()),
    };
    let config = load_with(&three_node_ini(""), &overrides, &variables).config;
    let addresses: Vec<String> =
        config.nodes.iter().map(|node| node.address().to_string()).collect();
    assert_eq!(addresses, ["127.0.0.1:4001", "127.0.0.1:5002", "[::1]:6003"]);
    let directory = config.data_directory(config.node("C").unwrap());
    assert_eq!(directory.to_str(), Some("/srv/c"));
}

#[test]
fn label_punctuation_becomes_underscores_in_variables() {
    let text = three_node_ini("").replace("= A", "= db-1.x").replace("Node.A", "Node.db-1.x");
    let loaded = load_with(
        &text,
        &overrides_from_flags(&["Node.db-1.x.Role=learner"]),
        &[("RAFT_NODE_DB_1_X_PORT", "9")],
    );
    assert_eq!(loaded.config.node("1").unwrap().port, 9);
    assert_eq!(loaded.config.node("1").unwrap().role, Role::Learner);
}

#[test]
fn non_config_variables_are_ignored() {
    let variables = [
        "RAFT_CONFIG",
        "RAFT_ENDPOINTS",
        "RAFT_NODE",
        "RAFT_OUTPUT",
        "RAFT_JSON",
        "RAFT_TIMEOUT",
        "RAFT_CONSISTENCY",
        "RAFT_CLIENT_ID",
        "RAFT_SEQ",
        "RAFT_YES",
        "RAFT_DRY_RUN",
        "RAFT_LOG",
        "raft_cluster_name",
        "PATH",
    ]
    .map(|name| (name, "x"));
    let loaded = load_with(&three_node_ini(""), &Overrides::default(), &variables);
    assert_eq!(loaded.warnings, []);
}

#[test]
fn unknown_variable_causes_warning_unless_it_is_a_near_miss() {
    let variables = [
        ("RAFT_CLUSTER_ELECTIONTIMOUT", "1s"),
        ("RAFT_NODE_D_PORT", "1"),
        ("RAFT_NODE_A_PROT", "1"),
    ];
    assert_eq!(
        load_errors_with(&three_node_ini(""), &Overrides::default(), &variables),
        "environment RAFT_CLUSTER_ELECTIONTIMOUT: error: no setting has this name; rename it to \
         RAFT_CLUSTER_ELECTIONTIMEOUT, or unset it\n\
         environment RAFT_NODE_A_PROT: error: no setting has this name; rename it to \
         RAFT_NODE_A_PORT, or unset it\n\
         environment RAFT_NODE_D_PORT: warning: no key has this name, so it has no effect\n\
         2 errors; nothing was started"
    );
    let loaded = load_with(&three_node_ini(""), &Overrides::default(), &variables[1..2]);
    assert_eq!(loaded.warnings.len(), 1);
}

/// The variables that Kubernetes sets in each pod for the service `raft-node-a`, whose port is
/// named `peer`.
const KUBERNETES_ENV: &[(&str, &str)] = &[
    ("RAFT_NODE_A_SERVICE_HOST", "10.96.0.7"),
    ("RAFT_NODE_A_SERVICE_PORT", "3111"),
    ("RAFT_NODE_A_SERVICE_PORT_PEER", "3111"),
    ("RAFT_NODE_A_PORT", "tcp://10.96.0.7:3111"),
    ("RAFT_NODE_A_PORT_3111_TCP", "tcp://10.96.0.7:3111"),
    ("RAFT_NODE_A_PORT_3111_TCP_PROTO", "tcp"),
    ("RAFT_NODE_A_PORT_3111_TCP_PORT", "3111"),
    ("RAFT_NODE_A_PORT_3111_TCP_ADDR", "10.96.0.7"),
];

/// The variables that Docker sets for a link to the container `db` with the alias `raft-cluster`.
const DOCKER_ENV: &[(&str, &str)] = &[
    ("RAFT_CLUSTER_PORT", "tcp://172.17.0.5:3111"),
    ("RAFT_CLUSTER_PORT_3111_TCP", "tcp://172.17.0.5:3111"),
    ("RAFT_CLUSTER_NAME", "/web/raft-cluster"),
    ("RAFT_CLUSTER_ENV_LANG", "C"),
];

#[test]
fn service_links_are_ignored_with_one_warning_per_service() {
    let text = three_node_ini("");
    for (variables, expected) in [
        (
            KUBERNETES_ENV,
            "environment RAFT_NODE_A_PORT: warning: ignored with 7 others: Kubernetes or a Docker \
             link sets it for a service, whose variables begin with RAFT_NODE_A",
        ),
        (
            &KUBERNETES_ENV[3..4],
            "environment RAFT_NODE_A_PORT: warning: ignored: Kubernetes or a Docker link sets it \
             for a service, whose variables begin with RAFT_NODE_A",
        ),
        (
            &[("RAFT_NODE_A_PORT", "udp://[fd00::7]:53")],
            "environment RAFT_NODE_A_PORT: warning: ignored: Kubernetes or a Docker link sets it \
             for a service, whose variables begin with RAFT_NODE_A",
        ),
        (
            DOCKER_ENV,
            "environment RAFT_CLUSTER_ENV_LANG: warning: ignored with 3 others: Kubernetes or a \
             Docker link sets it for a service, whose variables begin with RAFT_CLUSTER",
        ),
    ] {
        let loaded = load_with(&text, &Overrides::default(), variables);
        assert_eq!(loaded.config, load_config(&text));
        assert_eq!(format_warnings(&loaded), [expected]);
    }
}

#[test]
fn overrides_apply_alongside_service_links() {
    let mut variables = KUBERNETES_ENV.to_vec();
    // Turn `RAFT_NODE_A_PORT` into a real override.
    variables[3].1 = "4001";
    variables.push(("RAFT_NODE_A_HOST", "10.0.0.1"));
    let loaded = load_with(&three_node_ini(""), &Overrides::default(), &variables);
    assert_eq!(loaded.config.node("A").unwrap().address().to_string(), "10.0.0.1:4001");
    let link_warnings =
        loaded.warnings.iter().filter(|warning| warning.message.contains("Kubernetes"));
    assert_eq!(link_warnings.count(), 1, "{:?}", loaded.warnings);
    for invalid in ["tcp://10.96.0.7", "tcp://a:3111", "http://10.96.0.7:80", "99999", "3111/tcp"] {
        let errors = load_errors_with(
            &three_node_ini(""),
            &Overrides::default(),
            &[("RAFT_NODE_A_PORT", invalid), ("RAFT_CLUSTER_NAME", "/web/other")],
        );
        let expected = format!(
            "environment RAFT_NODE_A_PORT: error: Port = {invalid}: must be 1..65535\n1 error; \
             nothing was started"
        );
        assert_eq!(errors, expected);
    }
}

#[test]
fn override_errors_name_their_source() {
    let overrides = Overrides {
        set: ["Cluster.ElectionTimeout=abc", "Cluster.Nmae=x", "Clutser.Name=x", "Name=x"]
            .into_iter()
            .chain(["Node.Z.Port=1", "Nodes.Node4=D", "", "Node.A.Port"])
            .map(str::to_owned)
            .collect(),
        node: Some("A".to_owned()),
        port: Some("70000".to_owned()),
        ..Overrides::default()
    };
    assert_eq!(
        load_errors_with(&three_node_ini(""), &overrides, &[("RAFT_CLUSTER_DEBUG", "maybe")]),
        "environment RAFT_CLUSTER_DEBUG: error: Debug = maybe: must be True or False (or yes, no, \
         on, off, 1, 0)\n\
         --set Name=x: error: must be Section.Key=Value, such as Cluster.ElectionTimeout=500ms\n\
         --set : error: must be Section.Key=Value, such as Cluster.ElectionTimeout=500ms\n\
         --set Node.A.Port: error: must be Section.Key=Value, such as \
         Cluster.ElectionTimeout=500ms\n\
         --set Cluster.ElectionTimeout=abc: error: ElectionTimeout = abc: must be a duration of \
         10ms..1h, such as 150ms, 2s or 5m; a bare number is milliseconds\n\
         --port 70000: error: Port = 70000: must be 1..65535\n\
         --set Cluster.Nmae=x: error: unknown key \"Nmae\" in [Cluster]; did you mean \"Name\"?\n\
         --set Clutser.Name=x: error: unknown section [Clutser]; did you mean [Cluster]?\n\
         --set Node.Z.Port=1: error: unknown section [Node.Z]; did you mean [Node.A]?\n\
         --set Nodes.Node4=D: error: only the file and RAFT_NODES can list nodes\n\
         10 errors; nothing was started"
    );
}

#[test]
fn per_node_flags_require_a_node() {
    let mut overrides = Overrides { data: Some("/x".to_owned()), ..Overrides::default() };
    assert_eq!(
        load_errors_with(&three_node_ini(""), &overrides, &[]),
        "--data /x: error: applies to a single node; select that node with -n\n1 error; nothing \
         was started"
    );
    overrides.node = Some("7".to_owned());
    assert_eq!(
        load_errors_with(&three_node_ini(""), &overrides, &[]),
        "--data /x: error: there is no node 7 in [Nodes]\n1 error; nothing was started"
    );
}

#[test]
fn non_utf8_variable_is_an_error_only_if_used() {
    let text = three_node_ini("");
    let non_utf8 = OsStr::from_bytes(b"\xff");
    let no_flags = Overrides::default();
    let variables = [(OsStr::new("RAFT_OTHER"), non_utf8), (non_utf8, non_utf8)];
    assert!(parse("raft.ini", text.as_bytes(), &no_flags, variables).is_ok());
    let variables = [(OsStr::new("RAFT_CLUSTER_NAME"), non_utf8)];
    let errors = parse("raft.ini", text.as_bytes(), &no_flags, variables).unwrap_err();
    assert_eq!(
        errors.format_list(),
        "environment RAFT_CLUSTER_NAME: error: Name: the value isn't UTF-8"
    );
}

#[test]
fn conflict_across_layers_is_reported_at_explicit_value() {
    let errors = load_errors_with(
        &three_node_ini(""),
        &Overrides::default(),
        &[("RAFT_CLUSTER_HEARTBEATINTERVAL", "1s")],
    );
    assert_eq!(
        errors,
        "environment RAFT_CLUSTER_HEARTBEATINTERVAL: error: ElectionTimeout = 500ms with \
         HeartbeatInterval = 1s: must be at least 3 heartbeats, 3s\n1 error; nothing was started"
    );
}

#[test]
fn override_values_are_trimmed() {
    let text = "[Nodes]\nNode1 = A\n[Node.A]\nHost = h\nPort = 1\n";
    let node = Some("1".to_owned());
    let overrides = Overrides { node, data: Some(" x ".to_owned()), ..Overrides::default() };
    let loaded = load_with(text, &overrides, &[("RAFT_CLUSTER_NAME", " here ")]);
    assert_eq!(loaded.config.cluster.name, "here");
    assert!(loaded.effective().contains("\nDataDirectory = x\n"), "{}", loaded.effective());
}

#[test]
fn gate_settings_can_be_overridden() {
    let file = three_node_ini("[Gate]\nRedis = off\nMaxClients = 5\nTimeout = 1s");
    let variables = [("RAFT_GATE_MAXCLIENTS", "6"), ("RAFT_GATE_TIMEOUT", "2s")];
    let loaded = load_with(&file, &overrides_from_flags(&["Gate.Timeout=3s"]), &variables);
    let gate = loaded.gate();
    assert_eq!((gate.redis, gate.max_clients), (None, 6));
    assert_eq!(gate.timeout, Duration::from_secs(3));
    let expected = "\n[Gate]\n; raft.ini:2\nRedis = off\nSentinelNames = mymaster\n\
                 SentinelOnRedisPort = True\n\
                 Etcd = 127.0.0.1:2379\n; --set Gate.Timeout=3s\nTimeout = 3s\n; \
                 environment RAFT_GATE_MAXCLIENTS\nMaxClients = 6\nMaxTxnOps = 128\n\
                 AllowFlush = False\n";
    assert!(!loaded.effective().contains("RequireLogin"), "a copy would open the gate");
    assert!(loaded.effective().contains(expected), "{}", loaded.effective());
}
