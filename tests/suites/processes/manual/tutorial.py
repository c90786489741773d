"""Runs the commands of docs/guide/tutorials/tutorial.md from "Three hosts" on. It needs root.

Before the tutorial stops its nodes, this also runs its continuation in docs/guide/how-to/gates.md.
It first runs the README's section with three hosts, and adds and replaces a host as in membership.md.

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
README = ROOT / "README.md"
MEMBERSHIP = ROOT / "docs/guide/how-to/membership.md"
DEADLINE_SECONDS = 600

BEFORE = r"""
homes=$PWD
hosts=(10.0.0.{1..5})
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

# These pages assume that the programs are installed.
INSTALLED = r"""
(
PATH=$PWD/target/release:$PATH
{init}
is_voter() {{ raft-ctl members ls --json | python3 -c '
import json, sys
status = json.load(sys.stdin)
sys.exit(bool(status["change"]) or status["voters_up"] != 4
         or all(member["address"] != sys.argv[1] for member in status["members"]))' $1:3111; }}
{add}
until is_voter 10.0.0.4; do sleep 0.1; done
kill -9 $(ip netns pids 10.0.0.3)
{replace}
until is_voter 10.0.0.5; do sleep 0.1; done
{revoke}
for n in 3 4; do
  expect "$(raft-ctl -n $n get greeting)" hello
done
expect_part "$(! ssh 10.0.0.4 'cd node-4; raft-ctl -n 4 get greeting')" "permission denied"
expect_part "$(! raft-ctl user disable 2>&1)" RequirePermissions
)
for host in "${{hosts[@]}}"; do
  while pids=$(ip netns pids $host); [ -n "$pids" ]; do kill -9 $pids || true; sleep 0.1; done
  rm -r "$homes/$host"/node-*
done
"""

AFTER = """
for host in "${hosts[@]}"; do
  while [ -n "$(ip netns pids $host)" ]; do sleep 0.1; done
done
expect "$(ss -Hltn)" ""
# With the nodes down and no name to compare, only its address gives the first part's data away.
cd ..
grep -v '^Name' example/raft.ini | sed 's,^Mode.*,&\\nDirectory = example/tls,' >unnamed.ini
expect_part "$(raft-ctl -c unnamed.ini -n 3 log verify 2>&1)" "its node had the address"
"""


def expect_output(line: re.Match[str]) -> str:
    check = "expect" if line[2] == "prints" else "expect_part"
    command = f"! {line[1]} 2>&1" if line[2] == "fails with" else line[1]
    return f'printed=$({command}); {check} "$printed" {shlex.quote(line[3])}'


def section(page: Path, heading: str) -> str:
    _, rest = page.read_text().split(f"\n## {heading}\n")
    return rest.split("\n## ")[0]


def shell_blocks(text: str) -> list[str]:
    blocks = re.findall(r"```(\w*)\n(.*?)```", text, re.DOTALL)
    for language, block in blocks:
        assert language == "sh", f"this block wouldn't be tested:\n{block}"
    return [block for _, block in blocks]


def commands() -> str:
    (init,) = shell_blocks(section(README, "Run it on three hosts"))
    add, replace, revoke = shell_blocks(section(MEMBERSHIP, "Hosts that init has set up"))
    steps, stop = section(TUTORIAL, "Three hosts").split("\n### Stop\n")
    script = INSTALLED.format(init=init, add=add, replace=replace, revoke=revoke)
    script += "".join(shell_blocks(steps + section(GATES, "Try it on three hosts") + stop))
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
            for log in sorted(Path(homes).glob("10.*/**/*.log")):
                print(f"== {log.relative_to(homes)}\n{log.read_text()}")
            sys.exit("error: the last command failed or timed out")


if __name__ == "__main__":
    main()
