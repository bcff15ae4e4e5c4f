# Alert rules for Kafka, with a blind spot. docs/scenarios.md shows how to find it.
groups:
  - name: kafka
    rules:
      - alert: BrokerDown
        expr: up{job="kafka"} == 0
        for: 15s
        annotations:
          summary: "{{ $labels.pod }} does not answer"

      - alert: WritesRejected
        expr: sum(kafka_server_replicamanager_underminisrpartitioncount) > 0
        for: 10s
        annotations:
          summary: "{{ $value }} partitions have too few in-sync replicas"

      - alert: ConsumerBehind
        expr: sum by (consumergroup) (kafka_consumergroup_lag) > 3000
        for: 10s
        annotations:
          summary: "{{ $labels.consumergroup }} is {{ $value }} records behind"

      - alert: DiskAlmostFull
        expr: node_filesystem_avail_bytes / node_filesystem_size_bytes < 0.1
        for: 5m
