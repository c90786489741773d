"""Runs a node and a gate on one host, and real clients there and on another. It needs root.

    python3 tests/suites/processes/gate/default_login.py stranger target/debug
    python3 tests/suites/processes/gate/default_login.py upgrade target/debug OLD_PROGRAMS

Each host is a network namespace. They reach no other host, and leave no process behind.
"""

import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

DEADLINE_SECONDS = 60
GATE = "10.0.0.1"
HERE, ELSEWHERE = "", "ip netns exec stranger"
REDIS = f"redis-cli -h {GATE}"
ETCD = f"etcdctl --endpoints {GATE}:2379 --dial-timeout 1m --command-timeout 1m"
RANGE = '{"key":"aw=="}'
ADVICE = "Clients on other hosts must log in"

CONFIG = """
[Cluster]
DataDirectory = data
NodeCount = 1
[Nodes]
Node1 = A
[Node.A]
Host = 127.0.0.1
Port = 3111
[Gate]
Redis = 0.0.0.0:6379
RedisSocket = redis.sock
Sentinel = 0.0.0.0:26379
Etcd = 0.0.0.0:2379
Timeout = 1m
"""

# Prints the response to a request for the URL in the first argument, with the body in the second.
HTTP_CLIENT = """
import http.client, sys
host, path = sys.argv[1].split("/", 1)
connection = http.client.HTTPConnection(host)
connection.request("POST" if sys.argv[2:] else "GET", "/" + path, *sys.argv[2:])
response = connection.getresponse()
print(response.status, response.read().decode())
"""
HTTP = f"{sys.executable} -IS client.py {GATE}:2379"


def run(command: str) -> str:
    return subprocess.run(
        command.split(),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    ).stdout


def expect(host: str, command: str, text: str) -> None:
    output = run(f"{host} {command}")
    assert text in output, f"{host} {command}: no {text!r} in {output!r}"


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)


def start(name: str, command: str) -> subprocess.Popen[bytes]:
    with Path(f"{name}.log").open("a") as log:
        return subprocess.Popen(command.split(), stdout=log, stderr=log)


def wait_for_log(name: str, text: str, count: int = 1) -> None:
    wait_until(
        f"{text} in {name}.log",
        lambda: Path(f"{name}.log").read_text().count(text) >= count,
    )


def ctl(arguments: str) -> str:
    command = f"bin/raft-ctl -t {DEADLINE_SECONDS}s {arguments}"
    return subprocess.check_output(command.split(), text=True).strip()


def install(programs: str) -> None:
    Path("bin").unlink(missing_ok=True)
    Path("bin").symlink_to(programs)


def create_hosts() -> None:
    Path("client.py").write_text(HTTP_CLIENT)
    script = f"""mount -t tmpfs tmpfs /run
        ip link set lo up
        ip netns add stranger
        ip link add eth0 up type veth peer name eth0 netns stranger
        ip address add {GATE}/24 dev eth0
        ip -n stranger address add 10.0.0.2/24 dev eth0
        ip -n stranger link set eth0 up"""
    subprocess.run(["sh", "-ec", script], check=True)


def expect_served(host: str) -> None:
    expect(host, f"{REDIS} set k v", "OK")
    expect(host, f"{ETCD} put k v", "OK")
    expect(host, f"{HTTP}/v3/kv/range {RANGE}", '"value":"dg=="')


def expect_rejected(host: str, advice: str) -> None:
    expect(host, f"{REDIS} get k", f"NOAUTH Authentication required. {advice}")
    expect(host, f"{ETCD} get k", f"user name is empty. {advice}")
    expect(host, f"{HTTP}/v3/kv/range {RANGE}", f"user name is empty. {advice}")


def stranger(programs: str) -> None:
    create_hosts()
    install(programs)
    Path("raft.ini").write_text(CONFIG)
    gate = start("gate", "bin/raft-gate")
    wait_for_log("gate", " open_to_others ", 2)
    wait_for_log("gate", "tokens to this address without encryption", 2)
    expect_rejected(ELSEWHERE, ADVICE)
    start("node", "bin/raft -n 1")
    wait_for_log("gate", "cluster_serves")

    # All watches of anonymous clients share a feed, which a stranger's stream now starts.
    start("stranger", f"{ELSEWHERE} {ETCD} watch k")
    wait_for_log("stranger", ADVICE)
    start("watch", f"{ETCD} watch --rev 1 k")
    expect_served(HERE)
    wait_for_log("watch", "PUT")
    expect(HERE, "redis-cli get k", "v")
    expect(HERE, "redis-cli -s redis.sock get k", "v")

    expect_rejected(ELSEWHERE, ADVICE)
    expect(ELSEWHERE, f"{REDIS} hello 3", ADVICE)
    expect(ELSEWHERE, f"{REDIS} auth default guess", "WRONGPASS")
    expect(ELSEWHERE, f"{ETCD} --user root:guess get k", "authentication failed")
    for path in "watch", "maintenance/snapshot":
        body = '{"create_request":{"key":"aw=="}}' if path == "watch" else "{}"
        expect(ELSEWHERE, f"{HTTP}/v3/{path} {body}", ADVICE)
    # What gives no access to data needs no login.
    expect(ELSEWHERE, f"{HTTP}/readyz", "200 ok")
    expect(
        ELSEWHERE, f"{REDIS} -p 26379 sentinel get-master-addr-by-name mymaster", "6379"
    )
    expect(ELSEWHERE, f"{REDIS} -p 26379 get k", "unknown command")

    ctl("user add app")
    token = ctl("user token app")
    expect(ELSEWHERE, f"{REDIS} -a {token} set k v", "OK")
    expect(ELSEWHERE, f"{ETCD} --user app:{token} put k v", "OK")

    Path("raft.ini").write_text(f"{CONFIG}RequireLogin = False\n")
    gate.send_signal(signal.SIGUSR2)
    wait_for_log("gate", "RequireLogin is False: anyone who can reach this address", 2)


def upgrade(programs: str, old_programs: str) -> None:
    create_hosts()
    install(old_programs)
    config, setting = f"[Tls]\nMode = require\n{CONFIG}", "RequireLogin = False\n"
    Path("raft.ini").write_text(config)
    ctl("tls init")
    node, gate = start("node", "bin/raft -n 1"), start("gate", "bin/raft-gate")
    for arguments in (
        "role set root --admin",
        "user add admin --role root",
        "user enable admin",
    ):
        ctl(arguments)
    wait_for_log("gate", "cluster_serves")
    expect(HERE, f"{programs}/raft-gate --check-config", "write RequireLogin = False")

    def restart_gate(text: str) -> None:
        Path("raft.ini").write_text(text)
        starts = Path("gate.log").read_text().count("cluster_serves")
        gate.send_signal(signal.SIGUSR2)
        wait_for_log("gate", "cluster_serves", starts + 1)

    restart_gate(config + setting)
    expect_served(ELSEWHERE)
    install(programs)
    restart_gate(config + setting)
    assert os.path.samefile(f"/proc/{gate.pid}/exe", f"{programs}/raft-gate")
    expect_served(ELSEWHERE)

    # The default holds even though the node is still the old one.
    restart_gate(config)
    admin_advice = "This gate's own user is an admin"
    expect_rejected(ELSEWHERE, ADVICE)
    expect_rejected(HERE, admin_advice)
    expect(HERE, "redis-cli -s redis.sock get k", admin_advice)

    restart_gate(config + setting)
    node.terminate()
    node.wait()
    start("node", "bin/raft -n 1")
    name = "the gate 0.0.0.0:6379 on host 127.0.0.1 (user admin)"
    wait_until(
        "health to name the gate", lambda: name in run("bin/raft-ctl health --json")
    )
    expect_served(ELSEWHERE)


def main() -> None:
    if (sys.argv[1:2], len(sys.argv)) not in ((["stranger"], 3), (["upgrade"], 4)):
        sys.exit(__doc__)
    programs = [os.path.abspath(directory) for directory in sys.argv[2:]]
    # Process 1 of the new namespaces runs the scenario.
    scenario = f"runpy.run_path({os.path.abspath(__file__)!r})[{sys.argv[1]!r}]"
    command = [
        "unshare",
        "--net",
        "--pid",
        "--mount-proc",
        "--kill-child",
        sys.executable,
    ]
    command += ["-c", f"import runpy; {scenario}(*{programs!r})"]
    with tempfile.TemporaryDirectory() as home:
        variables = {"PATH": os.environ["PATH"]}
        if (
            subprocess.run(command, cwd=home, env=variables, check=False).returncode
            != 0
        ):
            for log in sorted(Path(home).glob("*.log")):
                print(f"== {log.name}\n{log.read_text()}")
            sys.exit("error: the scenario failed")


if __name__ == "__main__":
    main()
