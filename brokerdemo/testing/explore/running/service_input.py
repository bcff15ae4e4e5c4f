"""Turns the description of a service into the input of every run, and into the form in which records are compared."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cached_property

from brokerdemo.testing.explore.planning.offers import offered_records
from brokerdemo.testing.harness.programs.feed import FIRST_NUMBER, Feed
from brokerdemo.testing.harness.programs.service_spec import DELIVERED, ServiceSpec
from brokerdemo.testing.harness.programs.user_commands import encoded
from brokerdemo.testing.judge.identifiers import Identifiers
from brokerdemo.testing.judge.matching import TopicRecord


@dataclass(frozen=True)
class ServiceInput:
    """The first `records` inputs of a service. The methods raise ClusterError (usage) if a user's command fails."""

    service: ServiceSpec
    records: int

    @cached_property
    def feeds(self) -> dict[str, Feed]:
        """What our producer writes to each input topic. The user's encoder is called only once for all runs."""
        if self.service.deliver or not self.records:
            return {}
        encode = self.service.encode
        feeds = self.service.feeds.items()
        return {topic: self._encoded(feed, topic, encode) if encode else feed for topic, feed in feeds}

    def _encoded(self, feed: Feed, topic: str, encode: str | Callable[[bytes], bytes]) -> Feed:
        texts = map(feed.record, range(self.records + 1))  # odd input needs one more value
        templates = tuple((key, encoded(encode, topic, value)) for key, value in texts)
        return replace(feed, templates=templates, is_binary=True)

    @cached_property
    def _identifiers(self) -> Identifiers:
        numbers = range(FIRST_NUMBER, FIRST_NUMBER + self.records) if self.service.feed.is_numbered else range(0)
        return self.service.identifiers(lambda: numbers)

    def comparable(self, record: TopicRecord) -> TopicRecord:
        """Return a record decoded, and tagged with its ids, unless the user has not named its topic."""
        service = self.service
        is_input = record.topic in (service.reads or [DELIVERED])
        named = service.output_topics or [topic.name for topic in service.topics]
        if not is_input and record.topic not in named:
            return record
        return self._identifiers.tagged(record, is_input=is_input)

    def of_topics(self) -> list[list[TopicRecord]]:
        """Return the records of each input topic, as our producer stores them in a run."""
        partitions = {topic.name: topic.partitions for topic in self.service.topics}
        stored = (feed.records(topic, partitions[topic], self.records) for topic, feed in self.feeds.items())
        return [list(map(self.comparable, records)) for records in stored]

    def offered(self) -> list[TopicRecord]:
        """Return the records that the feed command delivers."""
        topic = next(iter(self.service.reads), DELIVERED)
        records = offered_records(map(self.service.feed.record, range(self.records)))
        return [self.comparable(record._replace(topic=topic))._replace(topic=record.topic) for record in records]
