"""Reads and checks a user's rule files."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

lazy import yaml

from brokerdemo.common.errors import ClusterError, Code
from coordination.text_files import TextFileError, read_text
lazy from brokerdemo.testing.harness.alerts import prometheus, selectors

SCRAPE_INTERVAL: Final = "5s"


@dataclass(frozen=True, slots=True)
class AlertOptions:
    """The rule files, and how to scrape. `targets` replaces the cluster's list of endpoints. Raises ClusterError."""

    files: tuple[Path, ...]
    interval_ms: int
    labels: Mapping[str, str] = field(default_factory=dict)
    targets: Path | None = None

    def __post_init__(self) -> None:
        if self.interval_ms < 100:
            raise ClusterError(Code.USAGE, "the scrape interval must be at least 100ms")
        for name, value in self.labels.items():
            # A label such as `__address__` would redirect the scrapes, and `instance` tells the targets apart.
            if not value or name == "instance" or not re.fullmatch(r"(?!__)[A-Za-z_]\w*", name, re.ASCII):
                why = (
                    "it needs a value, and a name like `my_label2` that is not `instance` and does not begin with `__`"
                )
                raise ClusterError(Code.USAGE, f"the label {name!r} cannot be added", why, "env=production")


class Rules:
    """Rule files that Prometheus accepts. Raises ClusterError for a mistake in one, or if Prometheus is missing."""

    def __init__(self, options: AlertOptions) -> None:
        files = [(text, path) for path in dict.fromkeys(options.files) for text in plain_rule_files(path)]
        for text, path in files:
            prometheus.check_rules(text, path)
        self.options, self.texts = options, [text for text, _path in files]
        with prometheus.running({}, self.texts) as ask:
            rules = [rule for group in ask("rules", {})["groups"] for rule in group["rules"]]
        self._names = sorted({rule["name"] for rule in rules if rule["type"] == "alerting"})
        if not self._names:
            raise ClusterError(Code.USAGE, f"there is no alerting rule in {', '.join(map(str, options.files))}")
        self.selectors = dict(selectors.of_each([rule["query"] for rule in rules]))

    def check_name(self, name: str) -> None:
        """Raise ClusterError unless there is an alert of this name."""
        if name not in self._names:
            raise ClusterError(
                Code.USAGE, f"there is no alert named {name}", f"the rules have {', '.join(self._names)}"
            )


def plain_rule_files(path: Path) -> list[str]:
    """Return the text of a plain rule file for each document that has rules. Raise ClusterError if there is none."""
    try:
        # Nodes keep each scalar as it was written, whereas loading would turn the label value `no` into False.
        documents = list(yaml.compose_all(read_text(path), yaml.SafeLoader))
    except TextFileError as error:
        raise ClusterError(Code.USAGE, str(error)) from None
    except (yaml.YAMLError, RecursionError) as error:
        raise ClusterError(
            Code.USAGE, f"{path} is not YAML", str(error).replace("<unicode string>", path.name)
        ) from None
    if texts := [yaml.serialize(rules, allow_unicode=True) for it in documents for rules in _rules_in(it)]:
        return texts
    raise ClusterError(Code.USAGE, f"{path} has no rules", "it has neither `groups` nor a PrometheusRule")


def _rules_in(document: yaml.Node) -> Iterator[yaml.Node]:
    """Yield a plain rule file, or the `spec` of each PrometheusRule. Other manifests, such as a Service, have none."""
    fields = {str(key.value): it for key, it in document.value} if isinstance(document, yaml.MappingNode) else {}
    if document.value and ("kind" not in fields or fields["kind"].value == "PrometheusRule"):
        yield fields.get("spec", document)
    elif isinstance(fields.get("items"), yaml.SequenceNode):  # as from `kubectl get -o yaml`
        yield from (rules for item in fields["items"].value for rules in _rules_in(item))
