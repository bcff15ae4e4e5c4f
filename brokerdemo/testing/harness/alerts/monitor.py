"""`Monitor`: runs Prometheus beside a cluster, follows its alerts, and waits for them."""

import threading
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from typing import NamedTuple

import trio

from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.cluster.prometheus_files import configuration
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.kafka.client import real_time as time
from brokerdemo.testing.harness.alerts import prometheus
from brokerdemo.testing.harness.alerts.history import Alert, History, Period
from brokerdemo.testing.harness.alerts.rules import Rules
from brokerdemo.testing.harness.observation.observer import LONGEST, WITHIN, ClusterObserver


class Alerts(NamedTuple):
    """The result of `alerts`."""

    fired: list[Alert]
    """The alerts that have fired, the earliest first."""
    not_judged: Mapping[str, str]
    """The reason for each rule that is left out, such as the series that it needs, by name."""


class Monitor:
    """An async context manager. Its entry waits until Prometheus has scraped every target, and evaluated the rules."""

    def __init__(self, cluster: ClusterObserver, rules: Rules) -> None:
        self._cluster, self.rules, self._stack = cluster, rules, ExitStack()
        self.history = History(rules.selectors, rules.options.interval_ms)
        self._poll_s = min(0.25, rules.options.interval_ms / 4000)
        self._down = ["it has found no targets"]

    async def __aenter__(self) -> None:
        await self._cluster.refresh()
        options, stopped = self.rules.options, threading.Event()
        if not (targets := options.targets or self._cluster.place.prometheus_targets).exists():
            raise ClusterError(Code.USAGE, "the cluster has no metrics", "", "up --metrics, or brokers(metrics=True)")
        with ExitStack() as stack:
            settings = configuration(targets.absolute(), interval_ms=options.interval_ms, labels=options.labels)
            ask = stack.enter_context(prometheus.running(settings, self.rules.texts))
            # A blocking test has no event loop between its calls.
            threading.Thread(target=self._follow, args=(ask, stopped), daemon=True).start()
            stack.callback(stopped.set)
            if not await self.until(lambda: not self._down, self.deadline_ns(LONGEST) + self.history.interval_ns):
                raise ClusterError(Code.SCENARIO_BROKEN, "Prometheus cannot scrape the cluster", self._down[0])
            await self._outlast(intervals=1)  # a rate needs two samples
            self._stack, self.history.began_ns = stack.pop_all(), time.monotonic_ns()

    async def __aexit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        self.history.began_ns = 0
        self._stack.close()

    def _follow(self, ask: prometheus.Ask, stopped: threading.Event) -> None:
        history, client, searched = self.history, ControlClient(self._cluster._client.socket_path), None
        while not stopped.wait(self._poll_s):
            with suppress(OSError, ClusterError):  # the history then has a gap
                groups, now_ns = ask("rules", {})["groups"], time.monotonic_ns()
                targets = ask("targets", {})["activeTargets"]
                scraped = max((it["lastScrape"] for it in targets if it["health"] == "up"), default="")
                if (stamps := [scraped, *(group["lastEvaluation"] for group in groups)]) != searched:
                    history.unmatched = {it for it in history.unmatched if not ask("series", {"match[]": it})}
                    searched = stamps
                for name, state in dict.fromkeys(history.observe(groups, scraped, now_ns)):
                    event = {"event": "alert_changed", "source": "prometheus", "alert": name, "state": state}
                    client.call(verbs.emit(event=event))
                down = [f"{it['scrapeUrl']}: {it['lastError']}" for it in targets if it["health"] != "up"]
                self._down = down if targets else self._down

    def deadline_ns(self, within: str) -> int:
        return time.monotonic_ns() + self._cluster._timeout_ms(within) * NS_PER_MS

    async def until(self, holds: Callable[[], object], deadline_ns: float) -> bool:
        """Wait until a condition holds, or until the deadline. Return whether it holds."""
        while not holds() and time.monotonic_ns() < deadline_ns:  # noqa: ASYNC110 - Prometheus has to be asked
            await trio.sleep(self._poll_s)
        return bool(holds())

    async def _outlast(self, intervals: int) -> None:
        t_ns = time.monotonic_ns() + intervals * self.history.interval_ns
        if not await self.until(
            lambda: self.history.evidence_ns > t_ns, self.deadline_ns(WITHIN) + 2 * self.history.gap_ns
        ):
            raise ClusterError(Code.SCENARIO_BROKEN, "not judged: Prometheus is not scraping or not evaluating")

    async def settle(self, *, cleared: bool = False) -> None:
        """Let the rules see the present state, and give pending alerts their chance. Raise ClusterError if they do not.

        With `cleared`, also give all alerts some time to clear.
        """
        await self._outlast(intervals=2)
        pending_by_ns, cleared_by_ns = self.deadline_ns(LONGEST), self.deadline_ns(WITHIN) if cleared else 0

        def is_settled() -> bool:
            active = [alert for alert in self.history.of(Period(self.history.began_ns)) if alert.cleared_ns is None]
            may_fire = any(it.fired_ns is None and it.pending_ns + it.for_ns < pending_by_ns for it in active)
            return not may_fire and not (active and time.monotonic_ns() < cleared_by_ns)

        await self.until(is_settled, pending_by_ns + self.history.gap_ns)

    def fired(self, period: Period, name: str = "") -> list[Alert]:
        """Return the alerts that have fired. Raise ClusterError if there is none, and that proves nothing."""
        doubts = self.history.doubts(period, time.monotonic_ns(), name, wants_silence=not name)
        if not (fired := self.history.fired(period, name)) and doubts:
            raise ClusterError(Code.SCENARIO_BROKEN, f"not judged: {doubts[0]}")
        return fired
