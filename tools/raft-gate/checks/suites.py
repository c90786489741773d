#!/usr/bin/env python3
"""Runs the test suite of a Redis client against raft-gate.

    tools/raft-gate/checks/suites.py redis-py PATH    redis-py: locks, pipelines and commands
    tools/raft-gate/checks/suites.py ioredis PATH     ioredis: the commands of the gate, pipelines, scripts
    tools/raft-gate/checks/suites.py cases PATH       compatibility-test-suite-for-redis

PATH is a checkout of the suite with its dependencies installed: for those in Python, in the
environment that runs this program. It starts three nodes and a gate of its own. With --gate it uses
a running gate or Redis server instead, and deletes all keys there.

A test that fails after the answer "unknown command" or "unknown subcommand" is about something that
the gate doesn't have: it is out of scope, as is what the suite itself skips. Every other failure
counts as one. The exit code is 1 if there is any.
"""

import argparse
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

from programs import Cluster, add_binaries, free_ports

# What the gate, and Redis, answer to what they don't have.
ABSENT = re.compile(r"unknown (?:sub)?command '?[^',\s]*'?", re.IGNORECASE)

PASSED, FAILED, OUT_OF_SCOPE = "passed", "failed", "out of scope"


class Result(NamedTuple):
    """How a test ended."""

    test: str
    outcome: str
    reason: str = ""


class Gate(NamedTuple):
    """Where the tests connect."""

    host: str
    port: int


def failure(test: str, text: str) -> Result:
    """The result of a test that has failed with this text."""
    absent = ABSENT.search(text)
    if absent:
        return Result(test, OUT_OF_SCOPE, absent.group())
    return Result(test, FAILED, text.strip())


# Some tests of redis-py connect to the default port, and some need servers of other kinds.
REDIS_PY_PLUGIN = """
import functools
import pytest
import redis

redis.Redis.__init__ = functools.partialmethod(redis.Redis.__init__, port={port})

def pytest_collection_modifyitems(items):
    for item in items:
        for kind in ("onlycluster", "redismod", "replica"):
            if item.get_closest_marker(kind):
                item.add_marker(pytest.mark.skip(reason=f"needs another server: {{kind}}"))
"""


def redis_py(checkout: Path, gate: Gate, directory: Path) -> Iterator[Result]:
    """Runs what redis-py tests with one server: its locks, pipelines and commands."""
    (directory / "gate_plugin.py").write_text(REDIS_PY_PLUGIN.format(port=gate.port))
    report = directory / "report.xml"
    url = f"redis://{gate.host}:{gate.port}/0"
    files = [f"tests/test_{name}.py" for name in ("lock", "pipeline", "commands")]
    # Other tracebacks take most of the time.
    options = ["-p", "gate_plugin", "--tb=native", "--redis-url", url, "--redis-mod-url", url]
    run(
        [sys.executable, "-m", "pytest", "-q", *options, f"--junitxml={report}", *files],
        checkout,
        PYTHONPATH=str(directory),
    )
    for case in ElementTree.parse(report).iter("testcase"):
        test = f"{case.get('classname', '').removeprefix('tests.')}.{case.get('name')}"
        skipped = case.find("skipped")
        broken = [part for part in case if part.tag in ("failure", "error")]
        if skipped is not None:
            yield Result(test, OUT_OF_SCOPE, skipped.get("message", ""))
        elif broken:
            text = broken[0].text or ""
            found = failure(test, text)
            reason = broken[0].get("message", "")
            yield found._replace(reason=reason) if found.outcome == FAILED else found
        else:
            yield Result(test, PASSED)


# redis-py hides the text of an error when the program prints it.
CASES = """
import runpy, redis
redis.RedisError.__repr__ = Exception.__repr__
runpy.run_path("redis_compatibility_test.py", run_name="__main__")
"""


def cases(checkout: Path, gate: Gate, _directory: Path) -> Iterator[Result]:
    """Runs the cases of compatibility-test-suite-for-redis with its own program."""
    address = ["--host", gate.host, "--port", str(gate.port)]
    options = ["--testfile", "cts.json", "--show-failed", *address]
    output = run([sys.executable, "-c", CASES, *options], checkout)
    # Several cases may have the same name.
    reasons: dict[str, list[str]] = {}
    broken = re.compile(r"^FailedTest\(name='(.*?)', reason=(.*)\)$", re.MULTILINE)
    for test, reason in broken.findall(output):
        reasons.setdefault(test, []).append(reason)
    ends = re.findall(r"^test: (.*?) (passed|failed|(?:\w+ )?skipped)$", output, re.MULTILINE)
    for test, end in ends:
        if end == "passed":
            yield Result(test, PASSED)
        elif end == "failed":
            yield failure(test, reasons[test].pop())
        else:
            yield Result(test, OUT_OF_SCOPE, end)


# The files of ioredis that need no other server, beside those for each command.
IOREDIS_FILES = [
    "autopipelining",
    "lazy_connect",
    "pipeline",
    "ready_check",
    "reply_mapping",
    "scripting",
    "select",
    "send_command",
    "string_numbers",
    "transaction",
    "transformer",
    "watch-exec",
]


# Some tests only say that something is undefined: the answers of the gate say why. Nobody waits for
# some of these answers, which would end the run. After each test, the suite tries to end all clients.
IOREDIS_SETUP = """
const {{ Socket }} = require("net");
const {{ DEFAULT_REDIS_OPTIONS }} = require({options});
Object.assign(DEFAULT_REDIS_OPTIONS, {{ host: {host}, port: {port} }});

const ABSENT = /unknown (sub)?command '(?!kill)[^']*'/i;
const {{ push }} = Socket.prototype;
const {{ emit }} = process;
let absent;
Socket.prototype.push = function (chunk, ...rest) {{
  absent ??= ABSENT.exec(chunk)?.[0];
  return push.call(this, chunk, ...rest);
}};
process.emit = function (event, reason, ...rest) {{
  const isAbsent = event === "unhandledRejection" && ABSENT.test(reason);
  return isAbsent || emit.call(this, event, reason, ...rest);
}};
exports.mochaHooks = {{
  beforeEach() {{ absent = undefined; }},
  afterEach() {{
    if (absent && this.currentTest.err) this.currentTest.err.absent = absent;
  }},
}};
"""


def ioredis(checkout: Path, gate: Gate, directory: Path) -> Iterator[Result]:
    """Runs what ioredis tests of the gate's commands. It has a file for each command."""
    options = json.dumps(str(checkout / "lib/redis/RedisOptions"))
    setup = directory / "setup.js"
    host = json.dumps(gate.host)
    setup.write_text(IOREDIS_SETUP.format(options=options, host=host, port=gate.port))
    words = ["node_modules/.bin/mocha", "--no-experimental-strip-types"]
    words += ["--require", "ts-node/register", "--require", str(setup)]
    # One test writes 600 MB, which says more about the disk than about the gate.
    words += ["--invert", "--grep", "large pipelines"]
    report = directory / "report.json"
    words += ["--reporter", "json", "--reporter-option", f"output={report}"]
    words += map(str, sorted((checkout / "test/helpers").glob("*.ts")))
    functional = checkout / "test/functional"
    files = [functional / f"{name}.ts" for name in IOREDIS_FILES]
    files += [functional / f"commands/{name}.ts" for name in sorted(commands_of(gate))]
    words += [str(file) for file in files if file.exists()]
    run(words, checkout, NODE_ENV="test", TS_NODE_TRANSPILE_ONLY="true")
    found = json.loads(report.read_text())
    for test in found["passes"]:
        yield Result(test["fullTitle"], PASSED)
    for test in found["pending"]:
        yield Result(test["fullTitle"], OUT_OF_SCOPE, "skipped")
    for test in found["failures"]:
        result = failure(test["fullTitle"], json.dumps(test["err"]))
        reason = test["err"].get("message", "")
        yield result._replace(reason=reason) if result.outcome == FAILED else result


def commands_of(gate: Gate) -> set[str]:
    """Asks the gate for the names of its commands."""
    with socket.create_connection(gate, timeout=10) as connection, connection.makefile() as lines:
        connection.sendall(b"COMMAND\r\nPING\r\n")
        names: set[str] = set()
        for line in lines:
            if line == "+PONG\r\n" or line == "+PONG\n":
                return names
            if line.strip().replace(".", "").isalpha():
                names.add(line.strip())
    raise ConnectionError("the gate has closed the connection")


def run(words: list[str], directory: Path, **environment: str) -> str:
    """Runs a program to its end, shows what it prints, and returns it."""
    with subprocess.Popen(
        words,
        cwd=directory,
        env=os.environ | environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        assert process.stdout is not None
        output = []
        for line in process.stdout:
            sys.stderr.write(line)
            output.append(line)
    return "".join(output)


SUITES: dict[str, Callable[[Path, Gate, Path], Iterator[Result]]] = {
    "redis-py": redis_py,
    "ioredis": ioredis,
    "cases": cases,
}


def main() -> int:
    """Runs a suite and prints how each test ended."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("suite", choices=SUITES)
    parser.add_argument("checkout", type=Path, help="where the suite lies")
    parser.add_argument("--gate", metavar="HOST:PORT", help="use this one; it loses all its keys")
    add_binaries(parser)
    arguments = parser.parse_args()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        if arguments.gate:
            host, _, port = arguments.gate.rpartition(":")
            gate = Gate(host, int(port))
        else:
            cluster = Cluster(arguments.binaries.resolve(), directory, stack)
            gate = Gate("127.0.0.1", free_ports(1)[0])
            cluster.gate("redis", gate.port, "--allow-flush")
        results = list(SUITES[arguments.suite](arguments.checkout.resolve(), gate, directory))
    for outcome in (PASSED, OUT_OF_SCOPE, FAILED):
        for result in results:
            if result.outcome == outcome:
                print(f"{outcome}: {result.test}", *filter(None, [result.reason]), sep="  ")
    counts = Counter(result.outcome for result in results)
    print(", ".join(f"{counts[outcome]} {outcome}" for outcome in (PASSED, FAILED, OUT_OF_SCOPE)))
    return 1 if counts[FAILED] or not counts[PASSED] else 0


if __name__ == "__main__":
    sys.exit(main())
