# Alerts for Primer. Name this file under `rule_files` in prometheus.yml, and call the job `primer`.
# PrimerAlarm covers the alarms of the dashboard, such as full queues, dead letters and certificates.
groups:
  - name: primer
    rules:
      # All nodes of a cluster report its bridges. The label `brokers` joins their alerts into one.
      - record: instance:brokers:primer
        expr: >
          primer_cluster_info{brokers!=""}
          or on (job, instance) label_replace(primer_build_info, "brokers", "$1", "instance", "(.*)")
      - alert: PrimerDown
        expr: up{job=~".*primer.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Check the power, the network, and `systemctl status primer`."
      - alert: PrimerNotReady
        expr: primer_ready == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses messages or clients"
          description: "/readyz?verbose has the reason."
      - alert: PrimerLosesMessages
        expr: increase(primer_dropped_total{reason!~"offline|expired|session_ended|not_authorized|.*_by_rule"}[5m]) > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} drops or refuses messages: {{ $labels.reason }}"
          description: "`primer top --sort drops` shows whose."
      - alert: PrimerAlarm
        expr: primer_alarm{name!~"bridge_down|bridge_full"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has the alarm {{ $labels.name }}"
          description: "`primer top --once` has the cause and a remedy."
      - alert: PrimerQueueWaits
        expr: primer_queue_oldest_seconds{queue!~"[$].*|bridge/.*"} > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has messages older than an hour in {{ $labels.queue }}"
          description: "`primer queue group ls NAME` shows the slow group."
      - alert: PrimerBridgeDown
        expr: >
          max without (instance)
          (primer_bridge_down * on (job, instance) group_left (brokers) instance:brokers:primer) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.brokers }} has no connection for the bridge {{ $labels.bridge }}"
          description: "`primer bridge test NAME` shows the step that fails."
      - alert: PrimerBridgeWaits
        expr: >
          max without (instance) ((primer_bridge_oldest_seconds unless primer_bridge_down == 1)
          * on (job, instance) group_left (brokers) instance:brokers:primer) > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.brokers }} has messages older than an hour for the bridge {{ $labels.bridge }}"
          description: "`primer bridge show NAME` has the state, the rates and the time to drain."
      - alert: PrimerBridgeFills
        expr: >
          min without (instance)
          (primer_bridge_full_seconds * on (job, instance) group_left (brokers) instance:brokers:primer) < 6 * 3600
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.brokers }} fills the outbox of the bridge {{ $labels.bridge }} within six hours"
          description: "Bring the connection back, raise max_bytes, or send less."
      - alert: PrimerBridgeLosesMessages
        expr: increase(primer_bridge_dropped_total{reason!="expired"}[5m]) > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} drops messages for the bridge {{ $labels.bridge }}: {{ $labels.reason }}"
          description: "`primer bridge show NAME` has the lanes, and the missing lines of the ACL file."
      - alert: PrimerDiskFills
        expr: predict_linear(primer_store_live_bytes[1h], 6 * 3600) > primer_store_limit_bytes
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reaches its disk limit within six hours"
          description: "Empty the longest queues and sessions, or raise storage.disk_limit."
      - alert: PrimerWearsFlash
        expr: rate(primer_store_written_bytes_total[1h]) * 86400 > (primer_store_daily_budget_bytes > 0)
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} writes faster than its daily budget allows"
          description: "The page Store shows for whose messages."
      - alert: PrimerNodeLost
        expr: primer_cluster_nodes{state="stopped"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} misses a node of its cluster"
          description: "See `primer cluster status`."
      - alert: PrimerFilesRunOut
        expr: process_open_fds / process_max_fds > 0.9 and on (job, instance) primer_build_info
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has used 90 % of its file descriptors"
          description: "Raise LimitNOFILE."
