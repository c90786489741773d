"""Runs the commands of docs/guide/tutorials/tutorial.md from "Three hosts" on. It needs root.

Before the tutorial stops its nodes, this also runs its continuation in docs/guide/how-to/gates.md.

    python3 tests/suites/processes/manual/tutorial.py target/debug

Each host is a network namespace and a directory, which stand-ins for ssh and scp enter.
Every command must succeed, and one that ends in `# prints TEXT` must print that.
With `# shows TEXT`, its output must contain that.
With `# fails with TEXT`, it must fail, and its output must contain that.
"""

import os
import re
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]
TUTORIAL = ROOT / "docs/guide/tutorials/tutorial.md"
GATES = ROOT / "docs/guide/how-to/gates.md"
DEADLINE_SECONDS = 600

BEFORE = r"""
homes=$PWD
hosts=(10.0.0.{1,2,3})
mount -t tmpfs tmpfs /run
ip link set lo up
ip link add switch up type bridge
ip address add 10.0.0.100/24 dev switch
for host in "${hosts[@]}"; do
  mkdir $host
  ip netns add $host
  ip link add port${host##*.} up master switch type veth peer name eth0 netns $host
  ip -n $host address add $host/24 dev eth0
  ip -n $host link set eth0 up
  ip -n $host link set lo up
done

ssh() {
  # Like ssh, this returns only when no process holds the command's output open.
  env -C "$homes/$1" ip netns exec "$1" sh -c "${*:2}" 2>&1 | cat || return
  # A killed node is gone before a reader has typed the next command.
  while [[ $2 == kill*node.pid* && -e /proc/$(<"$homes/$1/node.pid") ]]; do sleep 0.1; done
}
scp() { local to=${!#}; cp "${@:1:$#-1}" "$homes/${to/://}"; }
expect() { [ "$1" = "$2" ] || { echo "error: it printed '$1' instead of '$2'"; exit 1; }; }
expect_part() { [[ $1 == *"$2"* ]] || { echo "error: '$2' isn't in '$1'"; exit 1; }; }

mkdir -p clone/target
cd clone
ln -s "$1" target/release
cp "$2" raft.ini
# The tutorial's first part leaves the data of another cluster behind.
for n in 1 2 3 4 5; do target/release/raft -c raft.ini -n $n 2>/dev/null & done
target/release/raft-ctl wait --applied 1
kill $(jobs -p); wait
set -v
"""

AFTER = """
for host in "${hosts[@]}"; do
  while [ -n "$(ip netns pids $host)" ]; do sleep 0.1; done
done
expect "$(ss -Hltn)" ""
# With the nodes down and no name to compare, only its address gives the first part's data away.
grep -v '^Name' hosts.ini >unnamed.ini
expect_part "$(raft-ctl -c unnamed.ini -n 3 log verify 2>&1)" "its node had the address"
"""


def expect_output(line: re.Match[str]) -> str:
    check = "expect" if line[2] == "prints" else "expect_part"
    command = f"! {line[1]} 2>&1" if line[2] == "fails with" else line[1]
    return f'printed=$({command}); {check} "$printed" {shlex.quote(line[3])}'


def commands() -> str:
    _, tutorial = TUTORIAL.read_text().split("\n## Three hosts\n")
    steps, stop = tutorial.split("\n### Stop\n")
    _, gates = GATES.read_text().split("\n## Try it on three hosts\n")
    text = steps + gates.split("\n## ")[0] + stop
    script = ""
    for language, block in re.findall(r"```(\w*)\n(.*?)```", text, re.DOTALL):
        assert language in ("ini", "sh"), f"this block wouldn't be tested:\n{block}"
        script += block if language == "sh" else f"echo {shlex.quote(block)} >hosts.ini\n"
    script, checks = re.subn(r"(?m)^(.*?) +# (prints|shows|fails with) (.*)$", expect_output, script)
    assert checks, "the page names no output"
    return script


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    # In these namespaces the commands reach no other host, and leave no process behind.
    command = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    command += ["bash", "-euo", "pipefail", "-c", BEFORE + commands() + AFTER, "tutorial"]
    command += [os.path.abspath(sys.argv[1]), str(ROOT / "raft.ini")]
    # No answer comes too late only because the machine is busy.
    patience = ["RAFT_TIMEOUT", "ETCDCTL_COMMAND_TIMEOUT"]
    variables = {"PATH": os.environ["PATH"], **dict.fromkeys(patience, "60s")}
    with tempfile.TemporaryDirectory() as homes:
        try:
            subprocess.run(command, cwd=homes, env=variables, timeout=DEADLINE_SECONDS, check=True)
        except subprocess.SubprocessError:
            for log in sorted(Path(homes).glob("*/*.log")):
                print(f"== {log.relative_to(homes)}\n{log.read_text()}")
            sys.exit("error: the last command failed or timed out")


if __name__ == "__main__":
    main()
