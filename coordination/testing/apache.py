"""Runs Apache ZooKeeper on the loopback interface, standalone or as an ensemble. Needs Java and Maven.

* The jars are downloaded once, into the user's cache directory. An interrupted download leaves nothing behind.
* The ports are random. If another program takes one before the server binds it, the start is retried.
* A server counts as ready once its reply to `srvr` includes its mode.
"""

import fcntl
import functools
import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import islice
from pathlib import Path

from coordination.ports import unused_ports
from coordination.testing.process import Process, ServerDied, environment_path

VERSION = os.environ.get("ZOOKEEPER_VERSION", "3.9.5")
# A server needs more than the ZooKeeper artifact: metrics, compression and logging libraries.
LIBRARIES = (
    ("org.apache.zookeeper", "zookeeper", VERSION),
    ("org.xerial.snappy", "snappy-java", "1.1.10.5"),
    ("io.dropwizard.metrics", "metrics-core", "4.1.12.1"),
    ("commons-cli", "commons-cli", "1.5.0"),
    ("ch.qos.logback", "logback-classic", "1.3.14"),
)
COPY_GOAL = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
FETCH_TIMEOUT_S = 300.0
READY_TIMEOUT_S = 60.0
PROBE_TIMEOUT_S = 5.0
# The polling interval while waiting for a server to start.
LOOK_EVERY_S = 0.02
STARTS = 3

# JVM options for a fast start in tests. Benchmarks pass their own options to get the optimising compiler.
QUICK_JVM = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m")
LOGBACK = """<configuration>
  <appender name="OUT" class="ch.qos.logback.core.ConsoleAppender">
    <encoder><pattern>%d{HH:mm:ss.SSS} %-5level %logger{0} %msg%n</pattern></encoder>
  </appender>
  <root level="WARN"><appender-ref ref="OUT"/></root>
</configuration>
"""


def cache_dir() -> Path:
    """Return the directory in which the downloaded ZooKeeper jars are cached."""
    return environment_path("XDG_CACHE_HOME", Path.home() / ".cache") / "brokerdemo" / f"zookeeper-{VERSION}"


def _pom(libraries: Sequence[tuple[str, str, str]]) -> str:
    dependencies = "".join(
        f"<dependency><groupId>{group}</groupId><artifactId>{name}</artifactId><version>{version}</version></dependency>"
        for group, name, version in libraries
    )
    return (
        "<project><modelVersion>4.0.0</modelVersion><groupId>brokerdemo</groupId><artifactId>peer</artifactId>"
        f"<version>1</version><packaging>pom</packaging><dependencies>{dependencies}</dependencies></project>\n"
    )


def _fetch() -> Path:
    """Return the directory with ZooKeeper's jars, downloading them on first use."""
    return fetch(cache_dir(), LIBRARIES)


def fetch(home: Path, libraries: Sequence[tuple[str, str, str]]) -> Path:
    """Download Java libraries and their dependencies with Maven, unless they are already in `home`.

    Args:
        home: The cache directory for this set of libraries.
        libraries: (group, artifact, version) tuples.

    Returns:
        The directory that contains the jars.

    Raises:
        subprocess.CalledProcessError: Maven failed.
        subprocess.TimeoutExpired: Maven took longer than five minutes.
    """
    jars = home / "lib"
    home.mkdir(parents=True, exist_ok=True)
    with (home / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # parallel test runs download once
        if jars.exists():
            return jars
        with tempfile.TemporaryDirectory(dir=home) as scratch:
            pom, new = Path(scratch, "pom.xml"), Path(scratch, "lib")
            pom.write_text(_pom(libraries))
            subprocess.run(
                ["mvn", "-q", "-B", "-f", str(pom), COPY_GOAL, f"-DoutputDirectory={new}", "-DincludeScope=runtime"],
                check=True,
                capture_output=True,
                text=True,
                timeout=FETCH_TIMEOUT_S,
            )
            Path(new, "logback.xml").write_text(LOGBACK)
            new.rename(jars)
    return jars


@functools.cache
def why_unavailable() -> str | None:
    """Return the reason why Apache ZooKeeper cannot run on this machine, or None if it can.

    The first call downloads ZooKeeper if it is not cached, which takes up to a minute.
    """
    for program, package in (("java", "a Java runtime"), ("mvn", "Maven")):
        if shutil.which(program) is None:
            return f"Apache ZooKeeper {VERSION} needs {package}, and there is no `{program}` on the PATH"
    try:
        _fetch()
    except subprocess.TimeoutExpired:
        return f"Apache ZooKeeper {VERSION} could not be fetched within {FETCH_TIMEOUT_S:g} s"
    except subprocess.CalledProcessError as error:
        reason = next((line for line in error.stdout.splitlines() if "ERROR" in line), "no reason given")
        return f"Apache ZooKeeper {VERSION} could not be fetched: {reason}"
    except OSError as error:
        return f"Apache ZooKeeper {VERSION} could not be fetched: {error}"
    return None


def ask(port: int, word: str) -> str:
    """Send a four letter word to the local server on `port`. Return the reply, or an empty string if there is none."""
    try:
        with socket.create_connection(("127.0.0.1", port), PROBE_TIMEOUT_S) as connection:
            connection.sendall(word.encode())
            return b"".join(iter(functools.partial(connection.recv, 65536), b"")).decode(errors="replace")
    except OSError:
        return ""


def free_ports(count: int) -> list[int]:
    """Return `count` distinct TCP ports that are currently free."""
    return list(islice(unused_ports("127.0.0.1"), count))


type Program = Callable[[Path], Sequence[str]]
"""A function that maps a zoo.cfg path to a server's command line, like `java_command` or `server.member_command`."""


def java_command(config: Path, jvm: Sequence[str] = QUICK_JVM) -> list[str]:
    """Return the command line that runs Apache ZooKeeper with the zoo.cfg file `config` and the JVM options `jvm`."""
    jars = _fetch()
    command = ["java", *jvm, f"-Dlogback.configurationFile={jars / 'logback.xml'}"]
    command += ["-Dzookeeper.admin.enableServer=false", "-cp", f"{jars}/*"]
    return [*command, "org.apache.zookeeper.server.quorum.QuorumPeerMain", str(config)]


class Member(Process):
    """One server process of an `Ensemble`.

    Attributes:
        port: The client port.
        data_dir: The data directory.
        config: The path of the server's zoo.cfg.
    """

    def __init__(self, home: Path, port: int, settings: Mapping[str, str], my_id: int | None, program: Program) -> None:
        self.port = port
        self.data_dir = home / "data"
        self.data_dir.mkdir(parents=True)
        if my_id is not None:
            (self.data_dir / "myid").write_text(f"{my_id}\n")
        self.config = home / "zoo.cfg"
        self.settings = "".join(
            f"{k}={v}\n" for k, v in {"dataDir": self.data_dir, "clientPort": port, **settings}.items()
        )
        """The initial content of the server's zoo.cfg. A reconfig changes the file but not this text."""
        self.config.write_text(self.settings)
        super().__init__(program(self.config), home / "output")

    def replace(self, program: Program) -> None:
        """Stop the server, start `program` with the same configuration and data, and wait until it is ready."""
        self.stop()
        self.command = list(program(self.config))
        self.start()
        self.await_ready()

    @property
    def connect(self) -> str:
        """This server's connect string, `127.0.0.1:PORT`."""
        return f"127.0.0.1:{self.port}"

    def mode(self) -> str:
        """Return the server's mode, such as `leader`, `follower` or `standalone`, or "" if it is not serving."""
        lines = ask(self.port, "srvr").splitlines()
        return next((line.partition(": ")[2] for line in lines if line.startswith("Mode: ")), "")

    def await_ready(self) -> None:
        """Wait until the server is serving clients.

        Raises:
            ServerDied: The server exited, or was not ready within about a minute.
        """
        for _ in range(int(READY_TIMEOUT_S / LOOK_EVERY_S)):
            if self.mode():
                return
            if self.ended_within(LOOK_EVERY_S):
                raise self.died("Apache ZooKeeper ended before it was ready")
        raise self.died(f"Apache ZooKeeper was not ready within {READY_TIMEOUT_S:g} s")

    def restart(self) -> None:
        """Kill the server if it is running, start it with the same port and data, and wait until it is ready."""
        self.kill()
        self.start()
        self.await_ready()


class Ensemble:
    """A running ensemble or standalone server. Create it with `ensemble` or `standalone`.

    Attributes:
        members: The server processes in order of their ids, voters first.
    """

    def __init__(self, members: list[Member]) -> None:
        self.members = members

    @property
    def connect(self) -> str:
        """The connect string that lists all members."""
        return ",".join(member.connect for member in self.members)

    def leader(self) -> Member:
        """Return the current leader, or the only member if the server is standalone.

        Raises:
            LookupError: There is currently no leader.
        """
        for member in self.members:
            if member.is_running and member.mode() in ("leader", "standalone"):
                return member
        raise LookupError("no member of the ensemble leads at the moment")

    def kill(self) -> None:
        """Kill every member with SIGKILL."""
        for member in self.members:
            member.kill()

    def restart(self) -> None:
        """Kill every member, restart them all with the same ports and data, and wait until they are ready."""
        self.kill()
        self.serve()

    def serve(self) -> None:
        """Start every member and wait until all are ready."""
        for member in self.members:
            member.start()
        for member in self.members:
            member.await_ready()

    def stop(self) -> None:
        """Stop every member with SIGTERM."""
        for member in self.members:
            member.stop()


def _settings(tick_time_ms: int, more: Mapping[str, str]) -> dict[str, str]:
    return {
        "clientPortAddress": "127.0.0.1",
        "tickTime": str(tick_time_ms),
        "minSessionTimeout": "100",
        "maxSessionTimeout": "60000",
        "maxClientCnxns": "0",
        "4lw.commands.whitelist": "*",
        "admin.enableServer": "false",
        **more,
    }


@contextmanager
def ensemble(
    size: int,
    *,
    tick_time_ms: int = 2000,
    settings: Mapping[str, str] | None = None,
    jvm: Sequence[str] = QUICK_JVM,
    program: Program | Sequence[Program] | None = None,
    observers: int = 0,
) -> Iterator[Ensemble]:
    """Start an ensemble in a temporary directory. Stop it and delete its data when the `with` block exits.

    Args:
        size: The number of voting members.
        tick_time_ms: ZooKeeper's `tickTime`.
        settings: Additional zoo.cfg entries, which override the defaults.
        jvm: Options for the JVM.
        program: The server to run instead of Apache ZooKeeper, such as `server.member_command`. Pass a sequence to
            choose one for each member.
        observers: The number of observers, in addition to the voters.

    Yields:
        The `Ensemble`, once all members are ready.

    Raises:
        ServerDied: The ensemble failed to start in three attempts.
    """
    voters, size = size, size + observers
    java: Program = functools.partial(java_command, jvm=jvm)
    programs = [program or java] * size if program is None or callable(program) else list(program)
    with tempfile.TemporaryDirectory(prefix="zookeeper-") as scratch:
        for attempt in range(STARTS):
            home = Path(scratch, str(attempt))
            ports = free_ports(3 * size)
            common = _settings(tick_time_ms, settings or {})
            if size > 1:
                common = {"initLimit": "10", "syncLimit": "5", **common}
                for i in range(size):
                    _, quorum, election = ports[3 * i : 3 * i + 3]
                    role = ":observer" if i >= voters else ""
                    common[f"server.{i + 1}"] = f"127.0.0.1:{quorum}:{election}{role}"
            members = [
                Member(home / str(i + 1), ports[3 * i], common, i + 1 if size > 1 else None, each)
                for i, each in enumerate(programs)
            ]
            zoo = Ensemble(members)
            try:
                zoo.serve()
            except ServerDied:
                zoo.stop()
                if attempt == STARTS - 1:
                    raise
                continue
            try:
                yield zoo
            finally:
                zoo.stop()
            return


@contextmanager
def standalone(
    *, tick_time_ms: int = 2000, settings: Mapping[str, str] | None = None, jvm: Sequence[str] = QUICK_JVM
) -> Iterator[Ensemble]:
    """Start a standalone Apache ZooKeeper server for a `with` block. The arguments are the same as for `ensemble`."""
    with ensemble(1, tick_time_ms=tick_time_ms, settings=settings, jvm=jvm) as zoo:
        yield zoo
