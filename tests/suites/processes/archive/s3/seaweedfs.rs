//! An archive on a real server for S3, SeaweedFS, while everything fails in turn.

use std::io::{self, Read};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::{env, fs, thread};

use raft_test_cluster::harness::{
    Cluster, PATIENCE, Process, Shape, assert_contains, in_project, run, wait_until,
};
use rustix::process::Signal;

use super::{Archive, TWO_PARTS_MEBIBYTES, put_mebibytes};

const IDENTITIES: &str = r#"{"identities": [{"name": "test", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "test", "secretKey": "right"}]}]}"#;

/// Where the parts of the server listen. Each also takes the port that is 10,000 higher.
struct Server {
    master: SocketAddr,
    volume: SocketAddr,
    filer: SocketAddr,
    s3: SocketAddr,
}

impl Server {
    fn new(cluster: &Cluster) -> Server {
        fs::create_dir(cluster.directory().join("weed")).expect("it can be made");
        fs::write(cluster.directory().join("s3.json"), IDENTITIES).expect("it can be written");
        let address = || SocketAddr::new(cluster.address(1).0, cluster.another_port());
        Server { master: address(), volume: address(), filer: address(), s3: address() }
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
        let process = cluster.launch(shell(cluster, &line), "SeaweedFS");
        wait_until("SeaweedFS to listen", || TcpStream::connect(self.s3).is_ok());
        process
    }

    fn administer(&self, cluster: &Cluster, command: &str) {
        let line =
            format!("echo '{command}' | weed shell -master={} -filer={}", self.master, self.filer);
        run(&mut shell(cluster, &line)).expect(0);
    }
}

/// A shell that finds `weed`, and leaves all files in the cluster's directory.
fn shell(cluster: &Cluster, line: &str) -> Command {
    let installed = in_project("target/seaweedfs/bin");
    let path = format!("{}:{}", installed.display(), env::var("PATH").unwrap_or_default());
    let mut command = Command::new("sh");
    command.args(["-c", line]).env("PATH", path).env("TMPDIR", cluster.directory());
    command.current_dir(cluster.directory());
    command
}

fn archive_at(endpoint: SocketAddr, secret: &str) -> Archive {
    Archive::in_bucket(&format!("http://{endpoint}")).with_variable("AWS_SECRET_ACCESS_KEY", secret)
}

/// Forwards only the first mebibyte that each client sends. The receiver hears of one that has sent it.
fn choking_proxy(server: SocketAddr) -> io::Result<(SocketAddr, Receiver<()>)> {
    const BYTES: u64 = 1 << 20;
    let listener = TcpListener::bind((server.ip(), 0))?;
    let address = listener.local_addr()?;
    let (choked, receiver) = channel();
    let forward = move |client: TcpStream| -> io::Result<()> {
        let upstream = TcpStream::connect(server)?;
        thread::scope(|scope| {
            scope.spawn(|| io::copy(&mut &upstream, &mut &client));
            if io::copy(&mut (&client).take(BYTES), &mut &upstream).is_ok_and(|sent| sent == BYTES)
            {
                let _ = choked.send(());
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
    Ok((address, receiver))
}

#[test]
#[ignore = "needs SeaweedFS"]
fn all_that_is_offered_restores_after_server_archiver_and_leader_have_failed() {
    let mut cluster = Cluster::elected(&Shape::STEADY);
    let server = Server::new(&cluster);
    let mut weed = server.start(&cluster);
    server.administer(&cluster, "s3.bucket.create -name backups");
    archive_at(server.s3, "wrong")
        .follow(&cluster, "")
        .ends_with(3, &["403 SignatureDoesNotMatch"]);
    let archive = archive_at(server.s3, "right");
    let mut client = cluster.client();

    put_mebibytes(&cluster, TWO_PARTS_MEBIBYTES);
    let (proxy, choked) = choking_proxy(server.s3).unwrap();
    let mut archiver = archive_at(proxy, "right").follow(&cluster, "");
    choked.recv_timeout(PATIENCE).expect("the archiver is in the middle of its base");
    archiver.kill();
    archive.run(&cluster, "ls").expect(1);
    archiver = archive.follow(&cluster, "");
    archive.wait_until_complete(&cluster);

    weed.freeze();
    client.put_until_done("while-paused", "yes");
    archiver.wait_for_output("timeout");
    weed.signal(Signal::CONT);
    archive.wait_until_complete(&cluster);

    weed.kill();
    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    client.put_until_done("while-down", "yes");
    archiver.wait_for_output("refused");
    cluster.start_all();
    let _weed = server.start(&cluster);
    archive.wait_until_complete(&cluster);

    // That is what the server does to a bucket above its quota.
    server.administer(&cluster, "fs.configure -locationPrefix=/buckets/backups/ -readOnly -apply");
    let refusals = |archiver: &Process| archiver.output().matches("the server answers").count();
    archiver.kill();
    archiver = archive.follow(&cluster, "");
    wait_until("the server to refuse", || {
        client.put_until_done("while-full", "yes");
        refusals(&archiver) > 0
    });
    server.administer(&cluster, "fs.configure -locationPrefix=/buckets/backups/ -delete -apply");
    cluster.ctl("snapshot trigger");
    archive.wait_until_complete(&cluster);

    assert_eq!(archive.periods(&cluster).len(), 1);
    archive.assert_all_offers_restore(&cluster);
    let keys = archive.run(&cluster, "export while").expect(0);
    assert_contains(&keys, &["while-paused", "while-down", "while-full"]);

    archiver.kill();
    archive.follow(&cluster, "--keep 1s").wait_for_output("expired file");
    archive.run(&cluster, "verify").expect(0);
}
