//! Tests with certificates from a company's own CA, created with the commands in
//! docs/guide/how-to/company-ca.md.

use raft_client::ClientAuthFiles;
use raft_ops::config::CertificateNames;
use raft_test_cluster::harness::{
    assert_contains, binary_path, isolated_command, number_after, run,
};
use redis::Commands;

use super::*;
use crate::gate::Gate;

const BILLING_SPEC: ClusterSpec = ClusterSpec { name: "billing", ..BASE_SPEC };

/// The code blocks in docs/guide/how-to/company-ca.md.
struct GuideSnippets {
    settings: String,
    make_ca: String,
    trust_ca: String,
    issue_certs: String,
    permissions: String,
    /// Settings that accept both the built-in certificate names and the company's.
    transition_settings: String,
}

impl GuideSnippets {
    fn read() -> GuideSnippets {
        let guide = include_str!("../../../../docs/guide/how-to/company-ca.md");
        let mut blocks = guide.split("```").skip(1).step_by(2).map(|block| {
            block.lines().skip(1).map(|line| format!("{}\n", line.trim())).collect::<String>()
        });
        let [settings, make_ca, trust_ca, issue_certs, permissions, transition_settings] =
            std::array::from_fn(|_| blocks.next().expect("code block not found"));
        GuideSnippets { settings, make_ca, trust_ca, issue_certs, permissions, transition_settings }
    }

    /// Runs shell commands that may call the guide's `issue` function.
    #[track_caller]
    fn run(&self, cluster: &Cluster, commands: &str) {
        let (function, _) =
            self.issue_certs.split_once("\nfor ").expect("a loop follows the function");
        run_shell(cluster, &format!("{function}\n{commands}"));
    }

    /// Creates a cluster with the guide's settings and files. No node is started.
    fn create_cluster(&self, spec: &ClusterSpec) -> Cluster {
        let cluster = Cluster::new(spec);
        cluster.append_config(&self.settings);
        let issue = match spec.node_count {
            1 => self.issue_certs.replace("1 2 3", "1"),
            _ => self.issue_certs.clone(),
        };
        let output = run_shell(&cluster, &[&self.make_ca[..], &self.trust_ca, &issue].concat());
        assert_contains(&output, &["node 1", "user admin", "user invoices"]);
        cluster
    }
}

#[track_caller]
fn run_shell(cluster: &Cluster, commands: &str) -> String {
    let mut shell = isolated_command("sh".as_ref());
    shell
        .current_dir(cluster.directory())
        .env("RAFT_TIMEOUT", format!("{}s", WAIT_TIMEOUT.as_secs()));
    shell.arg("-ec").arg(format!("PATH=${{0%/*}}:$PATH\n{commands}")).arg(binary_path("raft-ctl"));
    run(&mut shell).expect_code(0)
}

/// Asserts that `raft-ctl` exits with `code` and prints all of `texts`. Code 1 is a negative
/// result, 2 is invalid input, and 6 is a rejection.
///
/// A rejected client retries until its timeout. On a busy host the timeout may expire before any
/// response arrives, so the command is repeated.
#[track_caller]
fn assert_ctl_fails(cluster: &Cluster, args: &str, code: i32, texts: &[&str]) {
    wait_until("a rejection", || {
        let (actual_code, output) = try_ctl(cluster, &format!("{args} --timeout 300ms"));
        print!("{args}: exit {actual_code}: {output}");
        assert_ne!(actual_code, 0);
        actual_code == code && texts.iter().all(|expected| output.contains(expected))
    });
}

#[test]
#[ignore = "needs openssl"]
fn documented_external_ca_setup_works() {
    let guide = GuideSnippets::read();
    let mut cluster = guide.create_cluster(&BILLING_SPEC);
    cluster.start_all();
    run_shell(&cluster, &guide.permissions);
    assert_ctl_fails(&cluster, "--cert tls/invoices.pem put other 1", 6, &["invoices"]);
    assert_ctl_fails(&cluster, "tls issue user-bob", 2, &["company's CA", "nothing was written"]);
    let gate = Gate::start_with(&cluster, &["--cert", "tls/invoices.pem"]);
    assert_eq!(gate.connect().incr("billing/next", 1), Ok(2));

    let (rules, (host, port)) = ("DNS:raft-{node}.example.com", cluster.address(1));
    let get_command = format!("raft-ctl -e {host}:{port} --ca tls/ca.pem get billing/next");
    assert_eq!(run_shell(&cluster, &format!("{get_command} --node-names {rules}")), "2\n");
    wait_until("a rejection", || {
        let output = run_shell(&cluster, &format!("! {get_command} --timeout 300ms 2>&1"));
        output.contains("DNS:raft-1.example.com") && output.contains("NodeNames")
    });

    let files =
        ClientAuthFiles { ca: Some(ca_only_files(&cluster).ca), ..ClientAuthFiles::default() };
    let names = CertificateNames::default().with_nodes(rules).expect("the rule is valid");
    let auth = files.load_with(None, names).expect("failed to load the credentials");
    let mut client = raft_client::Client::from_setup(cluster.retrying_options().with_auth(&auth));
    client.put(b"key", b"value").expect("the admin should be allowed to write");
}

#[test]
#[ignore = "needs openssl"]
fn certificates_matching_no_name_rule_are_rejected() {
    let guide = GuideSnippets::read();
    let mut cluster = guide.create_cluster(&ClusterSpec { node_count: 1, ..BILLING_SPEC });
    cluster.start_all();
    for name in [
        "DNS:www.example.com",
        "DNS:*.example.com",
        "DNS:raft-2.example.com",
        "DNS:node-1.billing.raft.internal",
        "DNS:user-admin.billing.raft.internal",
        "URI:spiffe://example.com/billing/other/admin",
        "URI:ann@example.com",
    ] {
        guide.run(&cluster, &format!("issue admin '{name}' serverAuth,clientAuth"));
        let texts = ["neither a node nor a user", name, "CN:admin", "UserNames"];
        assert_ctl_fails(&cluster, "--cert tls/admin.pem get key", 6, &texts);
        assert_ctl_fails(&cluster, "tls check --json", 1, &texts);
    }

    // A reload that changes the name rules also revokes the identity of a connected client.
    let mut watch = cluster.start_ctl("--cert tls/invoices.pem watch key");
    wait_until("the watch", || {
        ctl(&cluster, "put key seen");
        watch.output().contains("seen")
    });
    cluster.replace_in_config("billing/{user}", "sales/{user}");
    assert!(try_reload(&mut cluster, 1));
    cluster.node(1).wait_for_output("no longer identifies user invoices");
    watch.kill();
    assert_ctl_fails(
        &cluster,
        "--cert tls/invoices.pem get key",
        6,
        &["neither a node nor a user"],
    );

    cluster.replace_in_config("DNS:raft-{node}", "DNS:db-{node}");
    assert_ctl_fails(&cluster, "get key", 6, &["dialed node 1", "DNS:raft-1.example.com"]);
    assert!(!try_reload(&mut cluster, 1), "the node's own certificate would match no rule");
    cluster.node(1).wait_for_output("use its own certificate, with DNS:db-1.example.com");
}

#[test]
#[ignore = "needs openssl"]
fn node_accepts_common_name_types_and_key_formats() {
    let guide = GuideSnippets::read();
    let mut cluster = guide.create_cluster(&ClusterSpec { node_count: 1, ..BILLING_SPEC });
    let (host, config) = (cluster.address(1).0, cluster.config());
    let sign = "openssl req -x509 -key tls/node-1.key -out tls/node-1.pem -CA company/issuing.pem \
                -CAkey company/issuing.key -addext basicConstraints=CA:FALSE";
    let append_chain = "cat company/issuing.pem >> tls/node-1.pem";
    for (rule, commands) in [
        ("IP:{host}", format!("issue node-1 DNS:x.example.com,IP:{host} serverAuth,clientAuth")),
        // RSA in PKCS #1, no subject, and no extended key usage.
        (
            "URI:spiffe://example.com/raft/{node}",
            format!(
                "openssl genrsa -traditional -out tls/node-1.key 2048
                 {sign} -subj / -addext subjectAltName=critical,URI:spiffe://example.com/raft/1; {append_chain}"
            ),
        ),
        // RSA in PKCS #8, no alternative name, and the whole chain without line breaks at the ends.
        (
            "1=CN:Database One",
            format!(
                "openssl pkey -in tls/node-1.key -out key; cat key > tls/node-1.key
                 {sign} -subj '/O=Example/CN=Database One'
                 printf %s \"$(cat company/issuing.pem)\" \"$(cat company/root.pem)\" >> tls/node-1.pem"
            ),
        ),
        // Only the intermediate CA is trusted.
        (
            "email:db{node}@example.com",
            format!(
                "{sign} -subj /CN=x -addext subjectAltName=email:db1@EXAMPLE.com
                 cp company/issuing.pem tls/ca.pem"
            ),
        ),
    ] {
        cluster.write_config(&config.replace("DNS:raft-{node}.example.com", rule));
        guide.run(&cluster, &commands);
        assert_contains(&ctl(&cluster, "tls show"), &["node 1"]);
        cluster.start_node(1);
        ctl(&cluster, "put key value");
        cluster.node(1).kill();
    }
    for usage in ["serverAuth", "clientAuth"] {
        guide.run(&cluster, &format!("issue node-1 email:db1@example.com {usage}"));
        assert_ctl_fails(&cluster, "tls show --json", 1, &["isn't for this purpose"]);
    }
}

#[test]
#[ignore = "needs openssl"]
fn running_cluster_switches_to_external_ca_without_failed_requests() {
    let guide = GuideSnippets::read();
    let mut cluster = cluster_with_permissions(&BILLING_SPEC);
    let original_config = cluster.config();
    let mut gate = Gate::start_with(&cluster, &["--require-login=false"]);
    let term = |cluster: &Cluster| number_after(&ctl(cluster, "status --json"), "\"term\":");
    let (first_term, mut redis) = (term(&cluster), gate.connect());
    let (stop, write_count) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)));
    let (should_stop, shared_count) = (stop.clone(), write_count.clone());
    let writer = thread::spawn(move || {
        while !should_stop.load(Ordering::Relaxed) {
            assert_eq!(redis.incr("n", 1), Ok(shared_count.fetch_add(1, Ordering::Relaxed) + 1));
        }
    });
    let mut reload_all_under_load = |cluster: &mut Cluster| {
        assert!(cluster.ids().all(|id| try_reload(cluster, id)));
        let reload_count = |gate: &Gate| gate.process.output().matches(" reloaded ").count();
        let previous_reloads = reload_count(&gate);
        gate.process.signal(Signal::HUP);
        wait_until("the gate to reload", || reload_count(&gate) > previous_reloads);
        let target = write_count.load(Ordering::Relaxed) + 20;
        wait_until("writes", || {
            writer.is_finished() || write_count.load(Ordering::Relaxed) >= target
        });
    };

    run_shell(&cluster, &format!("{}cp tls/client.* company", guide.make_ca));
    cluster.append_config(&guide.transition_settings);
    reload_all_under_load(&mut cluster);
    run_shell(&cluster, &guide.trust_ca);
    reload_all_under_load(&mut cluster);
    run_shell(&cluster, &guide.issue_certs);
    reload_all_under_load(&mut cluster);
    ctl(&cluster, "--cert company/client.pem user ls");
    assert_ctl_fails(&cluster, "tls revoke ca", 2, &["would no longer be accepted", "--keep"]);
    run_shell(&cluster, "cp tls/ca.pem company/both.pem");
    ctl(&cluster, "tls revoke ca --keep company/root.pem");
    let (_, names) = guide.settings.split_once("require\n").expect("the names follow the mode");
    cluster.write_config(&format!("{original_config}{names}"));
    reload_all_under_load(&mut cluster);

    stop.store(true, Ordering::Relaxed);
    writer.join().expect("each increment was applied once");
    assert!(!gate.process.output().contains("not_reloaded"));
    assert_eq!(term(&cluster), first_term, "unexpected election");
    assert_ctl_fails(
        &cluster,
        "--ca company/both.pem --cert company/client.pem user ls",
        6,
        &["CAs"],
    );
}
