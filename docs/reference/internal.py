"""What the reference leaves out, or describes only once. Whatever it does list is promised to users."""

INTERNAL_EVENTS = set(
    """
    assignment_planned assignment_written broker_continued brokers_sampled client_checked config_written
    coordination_taken_over coordination_voted fault_unnoticed load_limited move_ended partitions_checked
    records_given_up registration_ended replicas_copying request_fault_armed request_fault_disarmed scenario_ended
    scenario_started session_timeout_changed stop_began znodes_read
    """.split()  # noqa: SIM905
)
"""The events that only feed brokerdemo's own reports."""

INTERNAL = {
    # --- Python
    "Acl": "host is_allowed is_prefixed name operation principal resource_type",  # see its docstring
    "Client": "has_delivered",
    "Cluster": "awaited emit last_check place unique_topics watches",
    "ClusterError": "from_json to_json",
    "Checked": "raw",
    "Count": "as_json",
    "RequestFault": "rule tally",
    "Scenario": (
        "accepted alerts arguments away certificates cluster_prefix cluster_text coordination declared_protocol"
        " declared_readers external_thresholds group_protocol has_default_timeout inapplicable kafka_version kind_of"
        " load_per_s metrics needs readers repeat replaced_externally seed settings spec story thresholds timeout_ms"
        " topic_flags topics up_fields vary with_behaviour"
    ),
    "Seen": "is_known",
    "SelectedRequest": "blocking client group nth owner request times topic",
    "StateChanges": "end publish",
    "TopicRecord": "as_json headers key offset partition position topic topic_partition value",  # see its docstring
    "TreeWatch": "recheck",
    "WatchStream": "recheck",
    "ZooKeeper": "behind_proxy for_test",
    "ZooKeeperFault": "count_reply count_request in_progress pid trigger",
    # --- events
    "BrokerFenced": "deleted_znode has_session",
    "BrokerLost": "zxid",
    "ClusterStarting": "min_insync_replicas transactions_min_isr version",
    "ConfigApplied": "mzxid delay_ms",
    "ConfigRejected": "mzxid version",
    "ControllerResigned": "deleted_znode",
    "FaultHealed": "part_of",
    "FaultInjected": (
        "at checks_partitions conditions controller coordination_leader counts_acks damage delay_ms direction disk"
        " earlier exit follows injected_with jitter_ms led log part_of peers probed registered rule session_timeout_ms"
        " strike together znode"
    ),
    "FaultRecovered": "checking",
    "FollowerStarted": "high_watermark isr log_end_offset",
    "IsrApplied": "state_version",
    "IsrChanged": "high_watermark log_end_offset size_bytes state_version write_ms",
    "LeaderStarted": "high_watermark log_end_offset state_version transactions",
    "LogTruncated": "high_watermark",
    "RecordsChecked": "acks check end_offsets longest_gap_ms prober_ns",
    # --- JSON
    "ActiveFault": "damage exit log part_of strike tally znode",
    "BrokerStatus": "changed_by endangers_records port_changes",
    "FaultReport": (
        "awaited_broker certificate_ms conditions coordination_leader_before degraded exit exited_ms groups handed_over"
        " last_check last_stop lost_brokers next_fault part_of probed refused seq strike"
    ),
    "Gap": "may_grow",
    "MomentsReport": "later_outages shared_with was_only_slow",
    "PartitionStatus": "elected_leader last_leader last_leader_damage",
    "ReplicaMovesReport": "is_removed is_scheduled",
    "Status": "supervisor",
    "StopReport": "changes is_sequel",
    "UpReply": "socket where_ms",
    "UsersReport": "written",
}
"""The members without a leading underscore, and the keys of JSON objects, that are not promised, by class."""

INTERNAL_KEYS = ("certainty",)
"""The keys that are not promised in any event or object."""

COMMON_FIELDS = {
    "broker": "The id of a broker. In an event of a broker, it is that of the sender.",
    "client_id": "The `client.id` of a Kafka client.",
    "cluster": "The name of the cluster.",
    "connect": "The connect string of the coordination service.",
    "controller_epoch": "The epoch of the controller.",
    "epoch": "The epoch of the controller, or of the leader of the coordination servers.",
    "fault": "The id of a fault, such as `f3`.",
    "files": "The names of the damaged files.",
    "from": "The broker that had the role before the fault.",
    "group": "The id of a consumer group.",
    "host": "The host at which clients reach a broker.",
    "id": "The id of a broker.",
    "in_ms": "The time until the moves begin.",
    "is_ongoing": "True if the outage has not ended.",
    "isr": "The broker ids of a partition's in-sync replicas.",
    "key": "The name of a setting.",
    "kind": "The kind of a fault, such as `kill`, `pause`, `cut`, `slow`, `disk` or `request`.",
    "leader_epoch": "The leader epoch of a partition.",
    "mode": "`embedded` if the cluster runs its own coordination service, and `external` with `--connect`.",
    "ms": "How long it took or lasted.",
    "name": "The name of the topic or the setting.",
    "partition": "The number of a partition or, where it is a string, its name, such as `demo/0`.",
    "pid": "The id of a process in the operating system.",
    "port": "The port on which a process serves clients.",
    "process": "The name of a process, such as `broker 3`, `coordination:2` or `prober`.",
    "rack": "The rack of a broker, or an empty string.",
    "reason": "The cause, in words that may change.",
    "resource_type": "The kind of the resource that an ACL protects.",
    "rss_mib": "The resident memory of a process in MiB, or null if it is not known.",
    "schema": "The name and the version of the object's format.",
    "scope": "The scope of settings, such as `cluster`, `broker:3` or `topic:orders`.",
    "session_timeout_ms": "The session timeout of the brokers.",
    "target": "The process that a fault hits: a broker id, or the name of a coordination server.",
    "to": "The broker that has the role now.",
    "topic": "The name of a topic.",
    "uptime_ms": "The time since the start.",
    "value": "The value of a setting.",
    "why": "The cause, in words that may change.",
    "znode": "The path of a znode.",
}
"""The keys that mean the same in every event and object, unless they have a docstring there."""

SHOWN_AS = {
    "Event": "Mapping[str, Any]",
    "FaultBlock": "AbstractAsyncContextManager[Fault]",
    "JSON": "Mapping[str, Any]",
    "LastingFault": "AbstractContextManager",
    "Milliseconds": "float | None",
    "Process": "Service | subprocess.Popen",
    "ReadLock": "Lock",
    "Strategy": "Callable[[Sequence[ServiceInstance]], ServiceInstance]",
    "Story": "Callable[..., Awaitable[None]]",
    "Verdict": "str",
    "Watch": "AbstractAsyncContextManager[Seen]",
    "WriteLock": "Lock",
}
"""What a signature shows in place of a type that users cannot import."""
