//! Tests a continuous backup on SeaweedFS, a real S3 server, while the server, the archiver and the
//! leader fail in turn. See ../mod.rs for the terms.

use std::io::{self, Read};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::{env, fs, thread};

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, Process, WAIT_TIMEOUT, assert_contains, repo_path, run, wait_until,
};
use rustix::process::Signal;

use super::{Archive, MULTIPART_SIZE_MIB, put_mebibytes};

const S3_IDENTITIES_JSON: &str = r#"{"identities": [{"name": "test", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "test", "secretKey": "right"}]}]}"#;

/// The addresses of the server's components. Each also uses its port + 10,000.
struct SeaweedFs {
    master: SocketAddr,
    volume: SocketAddr,
    filer: SocketAddr,
    s3: SocketAddr,
}

impl SeaweedFs {
    fn new(cluster: &Cluster) -> SeaweedFs {
        fs::create_dir(cluster.directory().join("weed")).expect("failed to create the directory");
        fs::write(cluster.directory().join("s3.json"), S3_IDENTITIES_JSON)
            .expect("failed to write the file");
        let address = || SocketAddr::new(cluster.address(1).0, cluster.allocate_port());
        SeaweedFs { master: address(), volume: address(), filer: address(), s3: address() }
    }

    fn start(&self, cluster: &Cluster) -> Process {
        let line = format!(
            "exec weed server -dir=weed -ip={} -master.port={} -volume.port={} -filer.port={} \
             -s3 -s3.port={} -s3.config=s3.json -s3.port.iceberg=0 -master.peers=none \
             -master.volumeSizeLimitMB=100 -volume.max=50 -volume.minFreeSpace=0 \
             -master.telemetry=false \
             -filer.localSocket=filer.sock -s3.localSocket=s3.sock",
            self.s3.ip(),
            self.master.port(),
            self.volume.port(),
            self.filer.port(),
            self.s3.port()
        );
        let process = cluster.launch(shell_command(cluster, &line), "SeaweedFS");
        wait_until("SeaweedFS to listen", || TcpStream::connect(self.s3).is_ok());
        process
    }

    fn run_admin_command(&self, cluster: &Cluster, command: &str) {
        let line =
            format!("echo '{command}' | weed shell -master={} -filer={}", self.master, self.filer);
        run(&mut shell_command(cluster, &line)).expect_code(0);
    }
}

/// A shell that finds `weed`, and leaves all files in the cluster's directory.
fn shell_command(cluster: &Cluster, line: &str) -> Command {
    let bin_dir = repo_path("target/seaweedfs/bin");
    let path = format!("{}:{}", bin_dir.display(), env::var("PATH").unwrap_or_default());
    let mut command = Command::new("sh");
    command.args(["-c", line]).env("PATH", path).env("TMPDIR", cluster.directory());
    command.current_dir(cluster.directory());
    command
}

fn archive_at(endpoint: SocketAddr, secret: &str) -> Archive {
    Archive::in_bucket(&format!("http://{endpoint}")).with_env("AWS_SECRET_ACCESS_KEY", secret)
}

/// Starts a proxy that forwards only the first MiB from each client. The returned channel signals
/// when a client has reached that limit.
fn start_stalling_proxy(server: SocketAddr) -> io::Result<(SocketAddr, Receiver<()>)> {
    const LIMIT_BYTES: u64 = 1 << 20;
    let listener = TcpListener::bind((server.ip(), 0))?;
    let address = listener.local_addr()?;
    let (stalled_tx, stalled_rx) = channel();
    let forward = move |client: TcpStream| -> io::Result<()> {
        let upstream = TcpStream::connect(server)?;
        thread::scope(|scope| {
            scope.spawn(|| io::copy(&mut &upstream, &mut &client));
            if io::copy(&mut (&client).take(LIMIT_BYTES), &mut &upstream)
                .is_ok_and(|sent| sent == LIMIT_BYTES)
            {
                let _ = stalled_tx.send(());
            }
        });
        Ok(())
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let forward = forward.clone();
            thread::spawn(move || forward(client));
        }
    });
    Ok((address, stalled_rx))
}

#[test]
#[ignore = "needs SeaweedFS"]
fn all_periods_restore_after_server_archiver_and_leader_failures() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let server = SeaweedFs::new(&cluster);
    let mut server_process = server.start(&cluster);
    server.run_admin_command(&cluster, "s3.bucket.create -name backups");
    archive_at(server.s3, "wrong")
        .start_archiver(&cluster, "")
        .expect_exit(3, &["403 SignatureDoesNotMatch"]);
    let archive = archive_at(server.s3, "right");
    let mut client = cluster.client();

    put_mebibytes(&cluster, MULTIPART_SIZE_MIB);
    let (proxy, stalled_rx) = start_stalling_proxy(server.s3).unwrap();
    let mut archiver = archive_at(proxy, "right").start_archiver(&cluster, "");
    stalled_rx.recv_timeout(WAIT_TIMEOUT).expect("the upload of the full backup should stall");
    archiver.kill();
    archive.run(&cluster, "ls").expect_code(1);
    archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);

    server_process.freeze();
    client.put_until_acked("while-paused", "yes");
    archiver.wait_for_output("timeout");
    server_process.signal(Signal::CONT);
    archive.wait_until_caught_up(&cluster);

    server_process.kill();
    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    client.put_until_acked("while-down", "yes");
    archiver.wait_for_output("refused");
    cluster.start_all();
    let _server_process = server.start(&cluster);
    archive.wait_until_caught_up(&cluster);

    // Make the bucket read-only, as the server does when a bucket exceeds its quota.
    server.run_admin_command(
        &cluster,
        "fs.configure -locationPrefix=/buckets/backups/ -readOnly -apply",
    );
    let count_rejections =
        |archiver: &Process| archiver.output().matches("the server returned").count();
    archiver.kill();
    archiver = archive.start_archiver(&cluster, "");
    wait_until("the server to reject an upload", || {
        client.put_until_acked("while-full", "yes");
        count_rejections(&archiver) > 0
    });
    server.run_admin_command(
        &cluster,
        "fs.configure -locationPrefix=/buckets/backups/ -delete -apply",
    );
    cluster.ctl("snapshot trigger");
    archive.wait_until_caught_up(&cluster);

    assert_eq!(archive.periods(&cluster).len(), 1);
    archive.assert_all_periods_restore(&cluster);
    let keys = archive.run(&cluster, "export while").expect_code(0);
    assert_contains(&keys, &["while-paused", "while-down", "while-full"]);

    archiver.kill();
    archive.start_archiver(&cluster, "--keep 1s").wait_for_output("expired file");
    archive.run(&cluster, "verify").expect_code(0);
}
