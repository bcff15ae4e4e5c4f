"""Serves rows of samples at /metrics, for a broker and for the exporter. Requires the extra `metrics`."""

import socket
from collections.abc import Awaitable, Callable, Iterable, Mapping
from traceback import print_exception

import trio
from prometheus_client import CollectorRegistry, Metric, ProcessCollector, generate_latest
from prometheus_client.registry import Collector

from brokerdemo.common.series import SERIES, Row
from coordination.http_server import metrics_application, serve_http


class _Rows(Collector):
    def __init__(self, rows: Iterable[Row]) -> None:
        self._rows = rows

    def collect(self) -> Iterable[Metric]:
        metrics = {
            name: Metric(name.removesuffix("_total"), series.meaning, "counter" if name.endswith("_total") else "gauge")
            for name, series in SERIES.items()
        }
        for prefix, labels, values in self._rows:
            for name, value in values.items():
                if value is not None:
                    metrics[prefix + name].add_sample(prefix + name, labels, value)
        return [metric for metric in metrics.values() if metric.samples]


def exposition(rows: Iterable[Row]) -> bytes:
    """Render the rows, and the usage of this process, in Prometheus's text format."""
    registry = CollectorRegistry()
    registry.register(_Rows(rows))
    ProcessCollector(registry=registry)
    return generate_latest(registry)


async def serve(listener: socket.socket, collect: Callable[[Mapping[str, str]], Awaitable[list[Row]]]) -> None:
    """Serve until cancelled. `collect` gets the headers of a scrape. Errors go to the process's stderr."""
    one_at_a_time = trio.CapacityLimiter(1)  # many scrapes may have queued up during a pause

    async def render(headers: Mapping[str, str]) -> bytes:
        # Rendering takes much longer than collecting, so a thread does it while the event loop goes on.
        return await trio.to_thread.run_sync(exposition, await collect(headers), limiter=one_at_a_time)

    await serve_http(metrics_application(render, (), print_exception), listener, print_exception)
