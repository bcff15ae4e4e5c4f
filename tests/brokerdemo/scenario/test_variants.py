"""What `--vary` and `vary=` may name, and which declarations are refused. No cluster starts here."""

from typing import Literal

import pytest

from brokerdemo.common.errors import ClusterError
from brokerdemo.scenario.declare import scenario
from brokerdemo.scenario.discovery import find, load_file
from brokerdemo.scenario.external_run import split_thresholds
from brokerdemo.scenario.variants import parse_flags, variants_of


async def story(
    cluster,
    size: int = 1,
    kinds: tuple[Literal["a", "b"], ...] = ("a",),
    eager=False,
    label=None,
    version: str | None = None,
):
    return size, kinds, eager, label


def variants(*flags, running="", **declared):
    return variants_of(scenario(**declared)(story), parse_flags(flags), running=running)


@pytest.mark.parametrize(
    ("flag", "read", "expected"),
    [
        ("brokers=2, 7", lambda it: (it.brokers, it.topic_flags), [(2, ["demo:6:2"]), (7, ["demo:6:3"])]),
        ("session_timeout=500ms,1.5s", lambda it: it.session_timeout_ms, [500, 1500]),
        ("certificates=true,False", lambda it: it.certificates, [True, False]),
        ("like-kafka=false,true", lambda it: it.session_timeout_ms, [1500, 9000]),
        ("load=0,50/s", lambda it: it.load_per_s, [0, 50]),
        ("partitions=1,60", lambda it: it.topic_flags, [["demo:1:3"], ["demo:60:3"]]),
        ("replication-factor=2", lambda it: it.topic_flags, [["demo:6:2"]]),
        ("racks=a+b", lambda it: it.spec.options.racks, [("a", "b")]),
        ("reassign.delay=2s", lambda it: it.settings, [{"reassign.delay.ms": "2000"}]),
        ("size=3", lambda it: it.arguments, [{"size": 3}]),
        ("kinds=b,a+b", lambda it: it.arguments["kinds"], [("b",), ("a", "b")]),
        ("eager=false,true", lambda it: it.arguments["eager"], [False, True]),
        ("version=3.10,none", lambda it: it.arguments["version"], ["3.10", None]),
        ("label=1.5,x", lambda it: it.arguments["label"], [1.5, "x"]),
    ],
)
def test_each_value_changes_the_scenario(flag, read, expected):
    assert list(map(read, variants(flag, settings={"reassign.delay.ms": "1"}))) == expected


def test_a_value_is_converted_to_the_type_behind_an_alias():
    type Ids = tuple[int, ...]

    @scenario()
    async def typed(cluster, ids: Ids = (1,)): ...

    assert [it.arguments["ids"] for it in variants_of(typed, parse_flags(["ids=1+2,3"]))] == [(1, 2), (3,)]


def test_an_annotation_may_exist_only_for_a_type_checker():
    type Amount = Undefined  # noqa: F821

    @scenario()
    async def typed(cluster: Undefined, count: int = 1, size: Undefined = 1, amount: Amount = 1): ...  # noqa: F821

    (variant,) = variants_of(typed, parse_flags(["count=2", "size=3", "amount=4"]))
    assert variant.arguments == {"count": 2, "size": 3, "amount": 4}


def test_the_command_line_replaces_a_declared_name_and_combines_with_the_others():
    found = variants(
        "session-timeout=2s", "label=len", vary={"session_timeout": ["1s", "3s"], "size": [1, 2], "label": [len, max]}
    )
    assert [it.full_name for it in found] == [f"story[size={n},session-timeout=2s,label=len]" for n in (1, 2)]
    assert found[0].arguments["label"] is len


async def test_a_variant_passes_its_arguments():
    assert await variants("size=3")[0](None, eager=True) == (3, ("a",), True, None)


@pytest.mark.parametrize(
    ("flags", "running", "says"),
    [
        (["sesion-timeout=1s"], "", "did you mean session-timeout?"),
        (["session-timeout=1s,fast"], "", "session-timeout=fast"),
        (["session-timeout=1s,10ms"], "", "out of bounds"),
        (["brokers=3,2", "replication-factor=3"], "", "brokers=2 replication-factor=3: topic demo cannot have 3"),
        (["brokers=3,3"], "", "different values"),
        (["brokers=3,"], "", "lacks a name or a value"),
        (["brokers"], "", "lacks a name or a value"),
        (["brokers=3", "brokers=4"], "", "given twice"),
        (["partitions=0"], "", "at least 1"),
        (["size=1.5"], "", "a whole number"),
        (["kinds=a+c"], "", "choose from a, b"),
        (["eager=maybe"], "", "choose from true, false"),
        (["min.insync.replica=1"], "", "cannot be set"),
        (["min.insync.replicas=1,two"], "", "cannot be set"),
        (["num.io.threads=1,2"], "", "no effect"),
        (["sasl=ann:secret"], "", "nothing named sasl"),
        ([f"{name}={','.join(map(str, range(1, 12)))}" for name in ("size", "load")], "", "the limit is 100"),
        (["brokers=3"], "--bootstrap", "cannot change the running cluster of --bootstrap"),
        (["partitions=3"], "--on", "cannot change the running cluster of --on"),
    ],
)
def test_a_wrong_name_or_value_is_refused(flags, running, says):
    with pytest.raises((ValueError, ClusterError)) as refused:
        variants(*flags, running=running)
    assert says in str(refused.value)
    assert "secret" not in str(refused.value)


def test_load_topics_settings_and_parameters_can_vary_on_an_external_cluster():
    assert len(variants("load=1,2", "partitions=3", "min.insync.replicas=1,2", "size=2", running="--bootstrap")) == 4


def test_only_external_thresholds_replace_a_limit():
    limits = {"writable_ms": "max<1", "detect_ms": "max<2", "serve_ms": "max<3"}
    declared = scenario(thresholds=limits, external_thresholds={"detect_ms": "max<9", "serve_ms": []})(story)
    judged, skipped = ([it.label for it in part] for part in split_thresholds(declared))
    assert (judged, skipped) == (["detect_ms max<9", "writable_ms max<1"], ["detect_ms max<2", "serve_ms max<3"])


IMPORT = "from brokerdemo.scenario import scenario\n"
SWEEP = "@scenario()\nasync def sweep(cluster): ...\n"


@pytest.mark.parametrize(
    "source",
    [
        SWEEP * 2,
        "for _ in range(2):\n    " + SWEEP.replace("\n", "\n    "),
        "def make():\n    " + SWEEP.replace("\n", "\n    ") + "return sweep\nsweep = make()\nsweep = make()\n",
    ],
)
def test_a_scenario_must_not_replace_another_of_its_name(source, tmp_path):
    (tmp_path / "mine.py").write_text(IMPORT + source)
    with pytest.raises(ClusterError, match="declares sweep more than once"):
        load_file(tmp_path / "mine.py")


def test_a_name_that_two_files_declare_is_ambiguous(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "scenarios").mkdir()
    for name in ("one", "other"):
        (tmp_path / "scenarios" / f"{name}.py").write_text(IMPORT + SWEEP)
    with pytest.raises(ClusterError, match=r"both one\.py and other\.py"):
        find("sweep")
