rule_files: [../../nightly/alerts.yml]
evaluation_interval: 5m
tests:
  - name: a night with problems, and then no night
    interval: 5m
    input_series:
      - series: haproof_night_end_timestamp_seconds{environment="blog"}
        values: 0x400
      - series: haproof_messages_waiting{environment="blog"}
        values: 1x12 0x12
      - series: haproof_problem_start_timestamp_seconds{environment="blog",severity="failed",subject="A"}
        values: 0x12 stale
      - series: haproof_problem_start_timestamp_seconds{environment="blog",severity="inconclusive",subject="B"}
        values: 0x12
      - series: haproof_problem_start_timestamp_seconds{environment="blog",severity="warning",subject="C"}
        values: 0x12
    alert_rule_test:
      - eval_time: 10m
        alertname: HaproofTestFailed
        exp_alerts:
          - exp_labels: {environment: blog, severity: critical, subject: A}
            exp_annotations: {summary: "blog: failed: A"}
      - {eval_time: 2h, alertname: HaproofTestFailed, exp_alerts: []}
      - eval_time: 10m
        alertname: HaproofTestInconclusive
        exp_alerts:
          - exp_labels: {environment: blog, severity: warning, subject: B}
            exp_annotations: {summary: "blog: inconclusive: B"}
      - eval_time: 10m
        alertname: HaproofWarning
        exp_alerts:
          - exp_labels: {environment: blog, severity: warning, subject: C}
            exp_annotations: {summary: "blog: see C"}
      - eval_time: 10m
        alertname: HaproofMessageNotDelivered
        exp_alerts:
          - exp_labels: {environment: blog, severity: warning}
            exp_annotations: {summary: "blog: the last night could not deliver a message"}
      - {eval_time: 90m, alertname: HaproofMessageNotDelivered, exp_alerts: []}
      - {eval_time: 29h, alertname: HaproofNightMissed, exp_alerts: []}
      - eval_time: 31h
        alertname: HaproofNightMissed
        exp_alerts:
          - exp_labels: {environment: blog, severity: critical}
            exp_annotations: {summary: "blog: no night has ended for 30 hours"}
      - {eval_time: 31h, alertname: HaproofMetricsMissing, exp_alerts: []}
      - eval_time: 36h
        alertname: HaproofMetricsMissing
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: Prometheus gets no metrics of haproof}
