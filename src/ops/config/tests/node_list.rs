//! Tests of `RAFT_NODES`, and of overrides for the node being started.

use super::*;

fn load_with_list(file: &str, list: &str) -> Result<LoadedConfig, Diagnostics> {
    parse("raft.ini", file.as_bytes(), &Overrides::default(), [("RAFT_NODES", list)])
}

fn format_nodes(loaded: &LoadedConfig) -> Vec<String> {
    let format_node = |node: &NodeConfig| format!("{} {} {}", node.id, node.label, node.address());
    loaded.config.nodes.iter().map(format_node).collect()
}

#[test]
fn node_list_is_equivalent_to_file() {
    let loaded = load_with_list("", "A=127.0.0.1:3111,B=127.0.0.1:3112,C=127.0.0.1:3113").unwrap();
    assert_eq!(loaded.config, load_config(&three_node_ini("")));
    assert_eq!(loaded.config, load_config(&loaded.effective()));
    assert!(loaded.effective().contains("; environment RAFT_NODES\nPort = 3112\n"));
    assert_eq!(loaded.warnings, []);
}

#[test]
fn labels_are_optional_and_empty_entry_skips_an_id() {
    let loaded = load_with_list("", "one:1, ,\n raft-2 = [fd00::2]:2,three:3,").unwrap();
    assert_eq!(format_nodes(&loaded), ["1 node1 one:1", "3 raft-2 [fd00::2]:2", "4 node4 three:3"]);
}

#[test]
fn node_list_replaces_file_nodes_but_keeps_their_other_keys() {
    let file = three_node_ini("") + "Priority = 7\n";
    let loaded = load_with_list(&file, ",,C=moved:9").unwrap();
    assert_eq!(format_nodes(&loaded), ["3 C moved:9"]);
    assert_eq!(loaded.priority(loaded.config.nodes[0].id), 7);
    assert_eq!(load_with_list(&file, "").unwrap().config, load_config(&file));

    let errors = load_with_list("[Node.B]\nPriority = 7\n", "A=one:1").unwrap_err().to_string();
    assert!(errors.contains("[Node.B] isn't listed in RAFT_NODES"), "{errors}");
}

#[test]
fn variables_and_flags_for_one_node_override_the_list() {
    let environment = [("RAFT_NODES", "one:1,two:2,three:3"), ("RAFT_NODE_NODE1_PORT", "11")];
    let mut overrides = Overrides {
        node: Some("2".to_owned()),
        host: Some("other".to_owned()),
        set: vec!["Node.Listen=0.0.0.0".to_owned()],
        ..Overrides::default()
    };
    let loaded = parse("raft.ini", b"", &overrides, environment).unwrap();
    assert_eq!(format_nodes(&loaded), ["1 node1 one:11", "2 node2 other:2", "3 node3 three:3"]);
    let has_listen = loaded.config.nodes.iter().map(|node| node.listen.is_some());
    assert_eq!(Vec::from_iter(has_listen), [false, true, false]);

    (overrides.node, overrides.host) = (None, None);
    let errors = parse("raft.ini", b"", &overrides, environment).unwrap_err().format_list();
    let expected =
        "--set Node.Listen=0.0.0.0: error: applies to a single node; select that node with -n";
    assert_eq!(errors, expected);
}

#[test]
fn each_node_list_error_is_reported_once() {
    let too_many_nodes: String = (1..=65).map(|port| format!("host:{port},")).collect();
    let id_too_large = ",".repeat(70_000) + "host:1";
    for (list, expected) in [
        ("one", "RAFT_NODES: error: node 1, \"one\": the address must be HOST:PORT; the port is"),
        ("A=http://one:1", "the address must be HOST:PORT, without a scheme"),
        ("7=one:1", "wrong label: a label must not be all digits"),
        ("a-1=one:1,A_1=two:1", "node 2, \"A_1=two:1\": node 1 has the label a-1"),
        ("one:1,one:1", "RAFT_NODES: error: nodes node1 and node2 have the same address"),
        (",", "there are no nodes"),
        (&too_many_nodes, "there are 65 nodes"),
        (&id_too_large, "node 70001, \"host:1\": the number must be"),
    ] {
        let errors = load_with_list("", list).unwrap_err();
        assert!(errors.format_list().contains(expected), "{errors}");
        assert_eq!(errors.error_count(), 1, "{errors}");
    }
}
