# Alert rules for Prometheus. They work with coordination servers and with Apache ZooKeeper 3.9.
# The scrape job must be named "zookeeper". docs/operations.md says what to do about each alert.
groups:
  - name: zookeeper
    rules:
      - alert: ZooKeeperServerDown
        expr: up{job="zookeeper"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not responding"

      - alert: ZooKeeperNoLeader
        expr: sum by (job) (looking_count{job="zookeeper"}) > 0 unless count by (job) (leader_uptime{job="zookeeper"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The ensemble has no leader: clients cannot write"

      - alert: ZooKeeperFollowerMissing
        expr: synced_followers{job="zookeeper"} + 1 < quorum_size{job="zookeeper"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Only {{ $value }} voters are in sync with the leader"

      - alert: ZooKeeperElectionsRepeat
        expr: increase(looking_count{job="zookeeper"}[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has lost its leader several times in 15 minutes"

      - alert: ZooKeeperSyncsPending
        expr: pending_syncs{job="zookeeper"} > 100
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} sync requests are pending on the leader"

      - alert: ZooKeeperDiskSlow
        expr: rate(fsynctime_sum{job="zookeeper"}[5m]) / rate(fsynctime_count{job="zookeeper"}[5m]) > 100
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value }} ms to sync its transaction log"

      - alert: ZooKeeperRequestsQueue
        expr: outstanding_requests{job="zookeeper"} > 1000
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} outstanding requests"

      - alert: ZooKeeperDescriptorsShort
        expr: open_file_descriptor_count{job="zookeeper"} / max_file_descriptor_count{job="zookeeper"} > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running out of file descriptors and will soon refuse connections"
