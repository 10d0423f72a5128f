# Alerting rules for Primer. Add this file to `rule_files` in prometheus.yml, and name the scrape job `primer`.
# PrimerAlarm covers the alarms shown on the dashboard, such as those for full queues, dead letters and certificates.
groups:
  - name: primer
    rules:
      # Every node in a cluster reports the same bridges. The `brokers` label deduplicates their alerts.
      - record: instance:brokers:primer
        expr: >
          primer_cluster_info{brokers!=""}
          or on (job, instance) label_replace(primer_build_info, "brokers", "$1", "instance", "(.*)")
      - alert: PrimerDown
        expr: up{job=~".*primer.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: "Check power and network connectivity, then run `systemctl status primer`."
      - alert: PrimerNotReady
        expr: primer_ready == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not ready and is refusing messages or clients"
          description: "See /readyz?verbose for the reason."
      - alert: PrimerLosesMessages
        expr: increase(primer_dropped_total{reason!~"offline|expired|session_ended|not_authorized|.*_by_rule"}[5m]) > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is dropping or refusing messages ({{ $labels.reason }})"
          description: "Run `primer top --sort drops` to see whose messages are affected."
      - alert: PrimerAlarm
        expr: primer_alarm{name!~"bridge_down|bridge_full"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Alarm {{ $labels.name }} is active on {{ $labels.instance }}"
          description: "Run `primer top --once` for the cause and a suggested fix."
      - alert: PrimerQueueWaits
        expr: primer_queue_oldest_seconds{queue!~"[$].*|bridge/.*"} > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Queue {{ $labels.queue }} on {{ $labels.instance }} has messages older than 1 hour"
          description: "Run `primer queue group ls {{ $labels.queue }}` to find the slow consumer group."
      - alert: PrimerBridgeDown
        expr: >
          max without (instance)
          (primer_bridge_down * on (job, instance) group_left (brokers) instance:brokers:primer) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Bridge {{ $labels.bridge }} on {{ $labels.brokers }} is disconnected"
          description: "Run `primer bridge test {{ $labels.bridge }}` to see which step fails."
      - alert: PrimerBridgeWaits
        expr: >
          max without (instance) ((primer_bridge_oldest_seconds unless primer_bridge_down == 1)
          * on (job, instance) group_left (brokers) instance:brokers:primer) > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Bridge {{ $labels.bridge }} on {{ $labels.brokers }} has messages older than 1 hour"
          description: "Run `primer bridge show {{ $labels.bridge }}` for its state, rates and estimated drain time."
      - alert: PrimerBridgeFills
        expr: >
          min without (instance)
          (primer_bridge_full_seconds * on (job, instance) group_left (brokers) instance:brokers:primer) < 6 * 3600
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "Outbox of bridge {{ $labels.bridge }} on {{ $labels.brokers }} will be full within 6 hours"
          description: "Restore the connection, increase `max_bytes`, or reduce the message rate."
      - alert: PrimerBridgeLosesMessages
        expr: increase(primer_bridge_dropped_total{reason!="expired"}[5m]) > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "Bridge {{ $labels.bridge }} on {{ $labels.instance }} is dropping messages ({{ $labels.reason }})"
          description: "Run `primer bridge show {{ $labels.bridge }}` to check its lanes and any missing ACL entries."
      - alert: PrimerDiskFills
        expr: predict_linear(primer_store_live_bytes[1h], 6 * 3600) > primer_store_limit_bytes
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} will reach its disk limit within 6 hours"
          description: "Drain the largest queues and sessions, or increase `storage.disk_limit`."
      - alert: PrimerWearsFlash
        expr: rate(primer_store_written_bytes_total[1h]) * 86400 > (primer_store_daily_budget_bytes > 0)
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is on track to exceed its daily write budget"
          description: "See the dashboard's Storage page to find which messages cause the writes."
      - alert: PrimerNodeLost
        expr: primer_cluster_nodes{state="stopped"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports that a cluster node is down"
          description: "Run `primer cluster status` for details."
      - alert: PrimerFilesRunOut
        expr: process_open_fds / process_max_fds > 0.9 and on (job, instance) primer_build_info
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is using over 90% of its file descriptors"
          description: "Increase `LimitNOFILE` in the systemd unit."
