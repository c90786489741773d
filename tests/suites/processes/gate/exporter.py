"""Lets redis_exporter scrape a server. The arguments are HOST PORT, and a free port for the exporter."""

import socket
import subprocess
import time
from http.client import HTTPConnection

from rounds import HOST, OTHER_PORT, PATIENCE, PORT, PREFIX, patient_client, wait_until

# These three lists have all metrics that the exporter's Grafana dashboard queries, and those of the slow log.
PRESENT = [
    "redis_blocked_clients",
    "redis_evicted_keys_total",
    "redis_last_slow_execution_duration_seconds",
    "redis_memory_max_bytes",
    "redis_uptime_in_seconds",
]
POSITIVE = [
    'redis_commands_duration_seconds_total{cmd="set"}',
    "redis_connected_clients",
    'redis_db_keys{db="db0"}',
    'redis_db_keys_expiring{db="db0"}',
    "redis_memory_used_bytes",
    "redis_net_input_bytes_total",
    "redis_net_output_bytes_total",
    "redis_slowlog_last_id",
    "redis_slowlog_length",
    "redis_up",
]
INCREASES = {
    'redis_commands_total{cmd="get"}': 5,
    'redis_commands_total{cmd="set"}': 2,
    "redis_expired_keys_total": 1,
    "redis_keyspace_hits_total": 3,
    "redis_keyspace_misses_total": 2,
}


def listens():
    assert exporter.poll() is None, "the exporter has ended"
    with socket.socket() as probe:
        return probe.connect_ex((HOST, OTHER_PORT)) == 0


def scrape():
    connection = HTTPConnection(HOST, OTHER_PORT, timeout=PATIENCE)
    connection.request("GET", "/metrics")
    page = connection.getresponse().read().decode()
    connection.close()
    assert 'redis_exporter_last_scrape_error{err=""} 0\n' in page, page
    samples = (line.rsplit(" ", 1) for line in page.splitlines() if line.startswith("redis_"))
    return {name: float(value) for name, value in samples}


def faults(before, after):
    yield from (f"{name} is missing" for name in [*PRESENT, *POSITIVE, *INCREASES] if name not in after)
    yield from (f"{name} is 0" for name in POSITIVE if after.get(name) == 0)
    for name, wanted in INCREASES.items():
        increase = after.get(name, 0) - before.get(name, 0)
        if increase != wanted:
            yield f"{name} has grown by {increase} instead of {wanted}"


def check():
    wait_until("the exporter to listen", listens)
    before = scrape()
    client = patient_client(PORT)
    client.config_set("slowlog-log-slower-than", 0)
    client.set(f"{PREFIX}present", "", ex=3600)
    client.set(f"{PREFIX}brief", "", px=1)
    for name in ["present"] * 3 + ["absent"] * 2:
        client.get(PREFIX + name)
    deadline = time.monotonic() + PATIENCE
    while found := list(faults(before, scrape())):
        assert time.monotonic() < deadline, found
        time.sleep(0.05)  # polls


exporter = subprocess.Popen(
    ["prometheus-redis-exporter", f"-redis.addr=redis://{HOST}:{PORT}", f"-web.listen-address={HOST}:{OTHER_PORT}"],
    stderr=subprocess.PIPE,
    text=True,
)
try:
    check()
finally:
    exporter.kill()
    log = exporter.communicate()[1]
    print(log, end="")
assert "level=info" in log and "level=error" not in log, "the exporter has logged an error"
print("ok")
