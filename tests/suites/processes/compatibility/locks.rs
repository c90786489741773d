//! Tests that the clients of this and the previous release respect each other's locks.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use raft_client::{AsyncClient, Lock};
use raft_test_cluster::harness::{Cluster, ClusterSpec, PreviousRelease, WAIT_TIMEOUT, run};
use tokio::runtime::Runtime;

const TTL: Duration = Duration::from_secs(600);

#[test]
#[ignore = "needs the git history"]
fn old_and_new_clients_hold_a_lock_one_at_a_time() {
    let build = PreviousRelease::built();
    let cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let (options, path) = (cluster.retrying_options(), cluster.directory().join("holders"));
    fs::write(&path, "").unwrap();
    let old_count = AtomicUsize::new(2);
    // Each holder writes its token when it begins, and again when it ends.
    let record = |token: u64| {
        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, format!("{text}{token}\n")).unwrap();
    };
    let run_old_client = || {
        let script = r#"for _ in 1 2; do echo $RAFT_LOCK_TOKEN >> "$0"; sleep 0.01; done"#;
        for _ in 0..15 {
            let mut command = build.raft_ctl(&cluster);
            run(command.args(["lock", "job", "--", "sh", "-c", script]).arg(&path)).expect_code(0);
        }
        old_count.fetch_sub(1, Ordering::Relaxed);
    };
    let runtime = Runtime::new().unwrap();
    let client = runtime.block_on(AsyncClient::connect(options.clone())).unwrap();
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(run_old_client);
            scope.spawn(|| {
                while old_count.load(Ordering::Relaxed) > 0 {
                    let lock = runtime.block_on(client.lock("job", "", TTL)).unwrap();
                    record(lock.token());
                    assert!(
                        runtime
                            .block_on(client.holder("job"))
                            .unwrap()
                            .is_some_and(|it| it.key == lock.key())
                    );
                    record(lock.token());
                }
            });
        }
        while old_count.load(Ordering::Relaxed) > 0 {
            let mut lock = Lock::enqueue(options.clone(), b"job", b"", TTL).unwrap();
            lock.acquire_within(WAIT_TIMEOUT).unwrap();
            record(lock.token());
            lock.renew().unwrap();
            record(lock.token());
            lock.release().unwrap();
        }
    });
    let text = fs::read_to_string(&path).unwrap();
    let tokens = Vec::from_iter(text.lines().map(|line| line.parse::<u64>().unwrap()));
    assert!(tokens.is_sorted() && tokens.len() > 60, "{tokens:?}");
    assert!(tokens.chunk_by(u64::eq).all(|run| run.len() == 2), "{tokens:?}");
}
