//! Runs the scenarios of `networks.py`: failing DNS, hosts with two addresses, NAT, bad links, and
//! a stranger's host.

use std::path::Path;

use raft_test_cluster::harness::{PreviousRelease, binary_path, isolated_command, repo_path, run};

fn run_script(name: &str) {
    run_script_with(name, None);
}

fn run_script_with(name: &str, old_programs: Option<&Path>) {
    let gate_binary = binary_path("raft-gate");
    let mut script = isolated_command(Path::new("python3"));
    script.arg(repo_path("tests/suites/processes/node/networks.py"));
    script.arg(gate_binary.parent().expect("the path has a parent")).arg(name);
    let output = run(script.args(old_programs));
    assert_eq!(output.code, 0, "{}", output.combined());
}

#[test]
#[ignore = "needs root and python3"]
fn clients_work_while_the_first_name_server_is_dead() {
    run_script("slow_dns");
}

#[test]
#[ignore = "needs root and python3"]
fn cluster_recovers_from_a_network_cut_while_dns_is_down() {
    run_script("dns_down");
}

#[test]
#[ignore = "needs root and python3"]
fn nodes_connect_from_the_address_that_their_peers_admit() {
    run_script("two_addresses");
}

#[test]
#[ignore = "needs root and python3"]
fn client_behind_nat_does_not_dial_private_addresses() {
    run_script("nat");
}

#[test]
#[ignore = "needs root, python3 and iptables"]
fn host_that_loses_packets_is_named_until_it_is_repaired() {
    run_script("lossy_host");
}

#[test]
#[ignore = "needs root, python3, iptables and --full"]
fn transfer_advice_avoids_lossy_links_between_followers() {
    run_script("five_nodes");
}

#[test]
#[ignore = "needs root, python3 and iptables"]
fn link_that_is_down_is_named_on_every_host() {
    run_script("cut_link");
}

#[test]
#[ignore = "needs root, python3 and --full"]
fn saturated_links_are_not_reported_as_lossy() {
    run_script("saturated_links");
}

#[test]
#[ignore = "needs root, python3, idle CPUs and --full"]
fn overload_of_a_link_with_a_short_queue_is_not_blamed_on_the_disks() {
    run_script("full_link_with_short_queue");
}

#[test]
#[ignore = "needs root and python3"]
fn plain_cluster_admits_new_members_but_no_stranger() {
    run_script("strangers");
}

#[test]
#[ignore = "needs root and python3"]
fn member_repairs_its_log_from_any_address() {
    run_script("repair_from_elsewhere");
}

#[test]
#[ignore = "needs root and python3"]
fn own_hosts_are_served_with_names_several_addresses_and_ipv6() {
    run_script("own_hosts");
}

#[test]
#[ignore = "needs root and python3"]
fn switch_to_tls_neither_admits_nor_locks_out_strangers_unasked() {
    run_script("switch_to_tls");
}

#[test]
#[ignore = "needs root, python3 and the git history"]
fn upgrade_keeps_other_hosts_served_if_mode_off_is_written_out() {
    run_script_with("upgrade", PreviousRelease::built().raft_binary().parent());
}
