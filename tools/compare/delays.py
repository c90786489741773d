"""A delay on every link and on every sync, for all programs alike. delay.c does the waiting."""

import os
import subprocess
import sys
from pathlib import Path

# Set in the environment of the process that has the delays.
MARK = "COMPARE_IS_DELAYED"

# In a new network namespace, what is sent to 127.0.0.1 leaves through the device delay0. It is
# delivered when it comes back from there. So the programs keep their addresses.
DETOUR = """
ip link set lo up
ip tuntap add delay0 mode tun
ip link set delay0 mtu 65000 txqueuelen 10000 up
echo 1 >/proc/sys/net/ipv4/conf/delay0/route_localnet
echo 1 >/proc/sys/net/ipv4/conf/delay0/accept_local
ip route add 127.0.0.1 dev delay0 src 127.0.0.1 table 100
ip rule add preference 1 iif lo table 100
ip rule add preference 2 table local
ip rule delete preference 0
exec "$@"
"""


def prefix(link_ms: float, sync_ms: float, directory: Path) -> list[str]:
    """Builds delay.c, and returns the words that give these delays to the command after them."""
    program = str(directory / "delay")
    subprocess.run(["cc", "-O2", Path(__file__).with_name("delay.c"), "-o", program], check=True)
    return [program, f"{link_ms * 1000:.0f}", f"{sync_ms * 1000:.0f}"]


def impose(link_ms: float, sync_ms: float, directory: Path) -> None:
    """Starts this script again with these delays, unless it has them. Its children inherit them."""
    if MARK in os.environ or not (link_ms or sync_ms):
        return
    command = [*prefix(link_ms, sync_ms, directory), sys.executable, *sys.argv]
    if link_ms:
        command = ["unshare", "--map-root-user", "--net", "sh", "-ec", DETOUR, "sh", *command]
    os.execvpe(command[0], command, os.environ | {MARK: "1"})
