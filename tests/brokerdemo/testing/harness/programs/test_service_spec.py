"""Tests the description of a service that `certify`, `explore` and `watch` share."""

from unittest.mock import Mock

import pytest

from brokerdemo.cluster.up_options import TopicSpec
from brokerdemo.common.errors import ClusterError
from brokerdemo.pytest_plugin.certify_fixture import Certify
from brokerdemo.pytest_plugin.explored_run import Options
from brokerdemo.testing.harness.control.cluster import Cluster
from brokerdemo.testing.harness.programs.feed import Feed
from brokerdemo.testing.harness.programs.service_spec import ServiceSpec


def test_topics_get_their_own_shape_or_the_declared_one_or_the_default():
    declared = [TopicSpec.parse("audit:4:1"), TopicSpec.parse("rejected:5:2")]
    service = ServiceSpec.parse(reads="orders,refunds:2", writes=["invoices,rejected"], topics=declared, brokers=2)
    shapes = [(topic.name, topic.partitions, topic.rf) for topic in service.topics]
    assert shapes == [("orders", 3, 2), ("refunds", 2, 2), ("invoices", 1, 2), ("rejected", 5, 2), ("audit", 4, 1)]
    assert list(map(str, service.expectations)) == ["invoices,rejected=orders"]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"reads": ["a", "a:2"]}, "named twice"),
        ({"reads": "a", "writes": "b,a"}, "a is both the input and an output"),
        ({"reads": "a,b", "feeds": [Feed()] * 3}, "3 sets of records for 2 input topics"),
        ({"writes": "b", "feed": "curl", "encode": "avro"}, "which a feed replaces"),
        ({"reads": "a", "writes": "b", "id_of": "key", "id_field": "id"}, "defined twice"),
        ({"reads": "payments", "id_of": "key"}, "--reads payments --writes invoices"),
        ({"reads": "a", "writes": "b", "id_of": "c=key"}, "name a or b"),
        ({"reads": "a", "accept": "everything"}, "no finding 'everything'"),
    ],
)
def test_a_description_that_contradicts_itself_is_an_error(arguments, error):
    with pytest.raises(ClusterError, match=error):
        ServiceSpec.parse(**arguments)


def test_the_marker_explore_takes_every_option_of_a_watch():
    options = Options.parse(first=True, reads="orders", id_field="id", group="shop")
    assert (options.first, options.service) == (True, {"reads": "orders", "id_field": "id", "group": "shop"})


@pytest.mark.parametrize(
    ("function", "name"),
    [
        (Cluster(Mock()).watch, "encode"),
        (Options.parse, "service"),
        (lambda **options: Certify(Mock(), {}, Mock(), Mock())("true", **options), "deliver"),
    ],
)
def test_an_option_that_a_tool_lacks_is_refused(function, name):
    with pytest.raises(TypeError, match=f"unexpected keyword argument '{name}'"):
        function(**{name: "cat"})
