"""zoo.cfg, properties and options: precedence, Java's syntax, all keys of ZooKeeper, ranges, errors and warnings."""

from pathlib import Path

import pytest

from coordination.cli import build_parser
from coordination.properties import ConfigError, lines_of, parse_properties
from coordination.server.admin_config import PROMETHEUS, AdminSettings, LogSettings, MetricsSettings
from coordination.server.client_listeners import PortTakenError, listen
from coordination.server.server_config import ALL_WORDS, build
from tests.coordination.server.configurations import IN_MEMORY


def test_a_zoo_cfg() -> None:
    text = "# comment\ntickTime=500\ndataDir=/d\nclientPort=2182\n4lw.commands.whitelist=stat, ruok\nforceSync=no\n"
    config = build(parse_properties(text), {}, {})
    assert config.pipeline.tick_time_ms == 500
    assert (config.pipeline.min_session_timeout_ms, config.pipeline.max_session_timeout_ms) == (1000, 10_000)
    assert config.data_dir == Path("/d")
    assert config.port == 2182
    assert config.words == {"srvr", "stat", "ruok"}
    assert config.storage.force_sync is False
    assert config.diagnostics.unknown_keys == ()


def test_a_zoo_cfg_without_tick_time_gets_zookeepers_default() -> None:
    config = build({"clientPort": "2182"}, {}, IN_MEMORY)
    assert (config.pipeline.tick_time_ms, config.pipeline.max_session_timeout_ms) == (3000, 60_000)
    assert build({}, {}, IN_MEMORY).pipeline.tick_time_ms == 2000


def test_options_win_over_zoo_cfg_and_properties() -> None:
    config = build(
        {"clientPort": "1", "jute.maxbuffer": "1000", "4lw.commands.whitelist": "srvr", "dataDir": "/d"},
        {"jute.maxbuffer": "0x2000", "zookeeper.extendedTypesEnabled": "true"},
        {"port": 0, "words": "all", "data": Path("/e"), "min_session_timeout_ms": 100},
    )
    assert config.port == 0
    assert config.pipeline.frame_bytes_max == 0x2000
    assert config.pipeline.extended_types is True
    assert config.pipeline.min_session_timeout_ms == 100
    assert config.words == ALL_WORDS
    assert config.data_dir == Path("/e")


def test_zoo_cfg_wins_over_a_property_with_a_warning() -> None:
    zoo_cfg = {"skipACL": "no", "snapCount": "500", "extendedTypesEnabled": "true", "jute.maxbuffer": "1000"}
    properties = {"-Dzookeeper.skipACL": "yes", "snapCount": "500", "digest.enabled": "true", "jute.maxbuffer": "2000"}
    config = build(zoo_cfg, properties, IN_MEMORY)
    assert config.pipeline.auth.skip_acl is False
    assert config.pipeline.frame_bytes_max == 2000
    (warning,) = config.diagnostics.warnings
    assert warning.startswith("skipACL of the properties has no effect")


def test_a_key_that_an_option_overrides_is_not_unknown() -> None:
    config = build({"tickTime": "3000"}, {}, {**IN_MEMORY, "tick_time_ms": 2000})
    assert (config.pipeline.tick_time_ms, config.diagnostics.unknown_keys) == (2000, ())


@pytest.mark.parametrize(
    "words",
    [
        ("--port", "70000"),
        ("--port", "-1"),
        ("--tick-time", "inf"),
        ("--tick-time", "1e400s"),
        ("--max-session-timeout", "2147484s"),
    ],
)
def test_an_option_out_of_its_range_is_a_usage_error(
    words: tuple[str, str], capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="2"):
        build_parser().parse_args(["serve", "--in-memory", *words])
    assert f"argument {words[0]}: " in capsys.readouterr().err


def test_an_invalid_host_name_is_rejected() -> None:
    with pytest.raises(PortTakenError, match="is not a host name"):
        listen("a..b", 0)


def test_srvr_is_always_in_the_whitelist_and_isro_with_read_only_mode() -> None:
    """zkServer.sh needs srvr, and Java clients with read-only mode need isro."""
    assert build({"4lw.commands.whitelist": " stat,bogus ,,"}, {}, IN_MEMORY).words >= {"srvr", "stat"}
    assert build({"readonlymode.enabled": "true"}, {}, IN_MEMORY).words == {"srvr", "isro"}
    assert build({}, {}, IN_MEMORY).words == {"srvr"}
    assert build({"4lw.commands.whitelist": "*"}, {}, IN_MEMORY).words == ALL_WORDS


@pytest.mark.parametrize("number", ["-1", "0"])
def test_a_number_of_connections_below_1_is_no_limit(number: str) -> None:
    config = build({"maxClientCnxns": number, "maxCnxns": number}, {}, IN_MEMORY)
    assert config.client_port.connections_per_host_max == config.client_port.connections_max == 0


@pytest.mark.parametrize("prefix", ["", "zookeeper.", "-D", "-Dzookeeper."])
def test_a_property_may_have_the_prefix_or_not(prefix: str) -> None:
    config = build({}, {f"{prefix}snapCount": "77"}, IN_MEMORY)
    assert (config.storage.snap_count, config.diagnostics.unknown_keys) == (77, ())


DISTRIBUTED = """
# The number of milliseconds of each tick
tickTime=2000
initLimit=10
syncLimit=5
dataDir=/tmp/zookeeper
clientPort=2181
maxClientCnxns=60
autopurge.snapRetainCount=3
autopurge.purgeInterval=1
metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider
metricsProvider.httpHost=0.0.0.0
metricsProvider.httpPort=7000
metricsProvider.exportJvmInfo=true
admin.enableServer=true
admin.serverPort=8081
standaloneEnabled=true
reconfigEnabled=false
4lw.commands.whitelist=stat, ruok, conf, isro
authProvider.1=org.apache.zookeeper.server.auth.DigestAuthenticationProvider
"""


@pytest.mark.parametrize(
    ("text", "key", "value"),
    [
        ("a=1", "a", "1"),
        ("a : 1 ", "a", "1"),
        ("  a\t1", "a", "1"),
        ("a", "a", ""),
        ("a==1", "a", "=1"),
        ("a=1\\\n   2", "a", "12"),
        ("a\\=b=c", "a=b", "c"),
        ("a=c:\\\\d", "a", "c:\\d"),
        ("a=\\u0041\\tB", "a", "A\tB"),
        ("! no\n# no\n\na=1\na=2", "a", "2"),
        ("a=1\\", "a", "1"),
        ("a=\\u00zz", "a", "u00zz"),
        ("a=1\x85\u2028b", "a", "1\x85\u2028b"),
        ("\\\n#b=1\na=1", "a", "1"),
        ("a= 1\x85\x1c", "a", "1\x85"),
    ],
)
def test_lines_are_parsed_as_by_java(text: str, key: str, value: str) -> None:
    assert parse_properties(text) == {key: value}


def test_zookeepers_own_zoo_cfg_works_unchanged() -> None:
    config = build(parse_properties(DISTRIBUTED), {}, {})
    assert config.diagnostics.unknown_keys == ()
    assert config.diagnostics.warnings == ()
    assert config.admin == AdminSettings(port=8081)
    assert config.metrics == MetricsSettings(hosts=("0.0.0.0",), port=7000, allowed_hosts=None)
    assert (config.storage.purge_interval_h, config.storage.snap_retain_count) == (1, 3)


def test_admin_ports_are_off_by_default_and_on_loopback() -> None:
    assert build({}, {}, IN_MEMORY).admin is None
    assert build({}, {}, IN_MEMORY).metrics is None
    config = build({"admin.enableServer": "true", "metricsProvider.className": PROMETHEUS}, {}, IN_MEMORY)
    assert config.admin is not None
    assert config.metrics is not None
    assert {config.admin.host, *config.metrics.hosts} == {"127.0.0.1"}


def test_log_settings_have_logbacks_names() -> None:
    given = {"zookeeper.log.dir": "/l", "zookeeper.log.maxfilesize": "10MB", "zookeeper.log.maxbackupindex": "5"}
    given |= {"zookeeper.log.threshold": "WARN", "zookeeper.console.threshold": "OFF"}
    assert build({}, given, IN_MEMORY).log == LogSettings("warning", "off", Path("/l/zookeeper.log"), 10 << 20, 5)


def test_an_unknown_key_that_is_like_no_applied_one_is_only_logged() -> None:
    config = build({"noSuchKeyAtAll": "1", "initlimit": "5"}, {"zookeeper.flushdelay": "9"}, IN_MEMORY)
    assert config.diagnostics.unknown_keys == ("flushdelay", "initlimit", "noSuchKeyAtAll")


def test_a_missing_feature_is_a_warning() -> None:
    warnings = build({"largeRequestMaxBytes": "1000", "sslQuorum": "false"}, {}, IN_MEMORY).diagnostics.warnings
    assert [each.partition(" ")[0] for each in warnings] == ["largeRequestMaxBytes=1000"]


SETTINGS = Path(__file__).with_name("zookeeper_settings.txt").read_text().split()


def is_unknown(key: str, value: str) -> bool:
    try:
        return bool(build({}, {key: value}, IN_MEMORY).diagnostics.unknown_keys)
    except ConfigError as error:
        return "is unknown" in str(error)


def test_no_setting_of_zookeeper_3_9_is_unknown() -> None:
    """Every property that ZooKeeper reads, and every key in its administrator's guide, is used, logged or rejected."""
    assert len(SETTINGS) > 250
    assert [key for key in SETTINGS for value in ("1", "true") if is_unknown(key, value)] == []


def test_keys_without_effect_are_listed() -> None:
    config = build({"initLimit": "5", "clientPort": "0"}, {"zookeeper.maxResponseCacheSize": "9"}, IN_MEMORY)
    assert config.diagnostics.keys_without_effect == ("initLimit", "maxResponseCacheSize")
    assert config.diagnostics.unknown_keys == ()


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("connectionMaxTokens", "connection_throttle_tokens"),
        ("requestThrottleLimit", "request_throttle_max_requests"),
        ("throttledOpWaitTime", "throttled_op_wait_time"),
        ("ssl.hostnameVerifcation", "ssl.hostnameVerification"),
        ("skipAcl", "skipACL"),
        ("purgeInterval", "autopurge.purgeInterval"),
    ],
)
def test_names_of_the_guide_and_mistyped_keys_are_refused_with_a_hint(written: str, meant: str) -> None:
    with pytest.raises(ConfigError, match=f"{written} is unknown. Did you mean {meant}"):
        build({written: "1"}, {}, IN_MEMORY)


def test_lines_of_keys_are_counted_as_an_editor_counts_them() -> None:
    assert lines_of("# a\n\na=1\nb=\\\n  2\nzookeeper.c: 3\na=4\n") == {"a": 7, "b": 4, "zookeeper.c": 6}


def test_an_error_names_file_and_line() -> None:
    places = {"tickTime": "/etc/zoo.cfg:3"}
    with pytest.raises(ConfigError) as refused:
        build({"tickTime": "two"}, {}, IN_MEMORY, places=places)
    assert refused.value.located(places).startswith("/etc/zoo.cfg:3: tickTime=two is not")
    assert ConfigError("no data directory. Give").located(places) == "no data directory. Give"


def test_the_client_port_can_come_from_the_dynamic_file() -> None:
    dynamic = parse_properties("server.1=localhost:2888:3888:participant;127.0.0.1:2190\n")
    config = build({"dynamicConfigFile": "/d"}, {}, IN_MEMORY, dynamic=dynamic)
    assert (*config.hosts, config.port, config.diagnostics.unknown_keys) == ("127.0.0.1", 2190, ())
    assert build({"clientPort": "2191"}, {}, IN_MEMORY, dynamic=dynamic).port == 2191
    with pytest.raises(ConfigError, match="ensemble"):
        build({}, {}, IN_MEMORY, dynamic={**dynamic, "server.2": "h:1:2"})


def test_retention_below_three_is_three() -> None:
    config = build({"autopurge.snapRetainCount": "1"}, {}, IN_MEMORY)
    assert (config.storage.snap_retain_count, config.diagnostics.effective["autopurge.snapRetainCount"]) == (3, "3")


@pytest.mark.parametrize(
    ("cfg", "said"),
    [
        ({"clientPort": "65536"}, "clientPort=65536 is above 65535"),
        ({"tickTime": "0"}, "tickTime=0 is below"),
        ({"forceSync": "maybe"}, "forceSync=maybe"),
        ({"minSessionTimeout": "9", "maxSessionTimeout": "8"}, "is above maxSessionTimeout"),
        ({"server.1": "a:1:2", "server.2": "b:1:2"}, "ensemble"),
        ({"secureClientPort": "-1"}, "secureClientPort=-1 is below 0"),
        ({"snapCount": "1_000"}, "snapCount=1_000 is not a whole number"),
        ({"snapshot.compression.method": "lz4"}, "snapshot.compression.method=lz4 is neither"),
        ({"emulate353TTLNodes": "true"}, "emulate353TTLNodes=true: this server does not know"),
        ({"initLimit": "ten"}, "initLimit=ten is not a whole number"),
        ({"standaloneEnabled": "maybe"}, "standaloneEnabled=maybe is neither"),
        ({"audit.enable": "true", "audit.impl.class": "com.example.Mine"}, "loads no classes"),
        ({"tickTime": "2147483648"}, "tickTime=2147483648 is above"),
        ({"jute.maxbuffer": "-1"}, "jute.maxbuffer=-1 is below"),
        ({"maxClientCnxns": "many"}, "maxClientCnxns=many is not a whole number"),
        ({"log.threshold": "loud"}, "log.threshold=loud is not a log level"),
        ({"log.maxfilesize": "10 parsecs"}, "is not a size"),
        ({"metricsProvider.className": "com.example.Mine"}, "loads no classes"),
        ({"metricsProvider.className": PROMETHEUS, "metricsProvider.httpsPort": "1"}, "plain HTTP"),
        ({"admin.enableServer": "true", "admin.forceHttps": "true"}, "plain HTTP"),
        ({"admin.enableServer": "true", "admin.commandURL": "x"}, "admin.commandURL=x must begin"),
        ({"authProvider.1": "com.example.Mine"}, "loads no classes"),
    ],
)
def test_a_value_that_cannot_be_used_is_named_with_its_key(cfg: dict[str, str], said: str) -> None:
    with pytest.raises(ConfigError, match=said):
        build(cfg, {}, IN_MEMORY)


def test_a_data_directory_is_required_unless_in_memory() -> None:
    with pytest.raises(ConfigError, match="--data"):
        build({}, {}, {})


def test_a_key_with_the_prefix_of_a_java_property_is_not_dropped() -> None:
    with pytest.raises(ConfigError, match="Did you mean sessionRequireClientSASLAuth"):
        build({"zookeeper.sessionRequireClientSASLAuth": "true"}, {}, IN_MEMORY)
