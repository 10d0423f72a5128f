# For `promtool test rules`: the bridge `office` is down in a cluster of three, and at a van that is alone.
rule_files: [../../../packaging/prometheus/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'primer_build_info{instance="a"}', values: 1x10 }
      - { series: 'primer_cluster_info{instance="a", brokers="a/1"}', values: 1x10 }
      - { series: 'primer_alarm{instance="a", name="bridge_down"}', values: 1x10 }
      - { series: 'primer_bridge_down{instance="a", bridge="office"}', values: 1x10 }
      - { series: 'primer_bridge_oldest_seconds{instance="a", bridge="office"}', values: 4000x10 }
      - { series: 'primer_build_info{instance="b"}', values: 1x10 }
      - { series: 'primer_cluster_info{instance="b", brokers="a/1"}', values: 1x10 }
      - { series: 'primer_alarm{instance="b", name="bridge_down"}', values: 1x10 }
      - { series: 'primer_bridge_down{instance="b", bridge="office"}', values: 1x10 }
      - { series: 'primer_bridge_oldest_seconds{instance="b", bridge="office"}', values: 4000x10 }
      - { series: 'primer_build_info{instance="c"}', values: 1x10 }
      - { series: 'primer_cluster_info{instance="c", brokers="a/1"}', values: 1x10 }
      - { series: 'primer_alarm{instance="c", name="bridge_down"}', values: 1x10 }
      - { series: 'primer_bridge_down{instance="c", bridge="office"}', values: 1x10 }
      - { series: 'primer_bridge_oldest_seconds{instance="c", bridge="office"}', values: 4000x10 }
      - { series: 'primer_build_info{instance="van"}', values: 1x10 }
      - { series: 'primer_cluster_info{instance="van", brokers=""}', values: 1x10 }
      - { series: 'primer_alarm{instance="van", name="bridge_down"}', values: 1x10 }
      - { series: 'primer_bridge_down{instance="van", bridge="office"}', values: 1x10 }
      - { series: 'primer_bridge_oldest_seconds{instance="van", bridge="office"}', values: 4000x10 }
    promql_expr_test:
      - expr: count by (alertname, brokers) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="PrimerBridgeDown", brokers="a/1"}', value: 1 }
          - { labels: '{alertname="PrimerBridgeDown", brokers="van"}', value: 1 }
