# Alerting rules of Prometheus for the metrics of haproof's nights.
groups:
  - name: haproof
    rules:
      - alert: HaproofTestFailed
        expr: haproof_problem_start_timestamp_seconds{severity="failed"}
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.environment }}: failed: {{ $labels.subject }}"
      - alert: HaproofTestInconclusive
        expr: haproof_problem_start_timestamp_seconds{severity="inconclusive"}
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.environment }}: inconclusive: {{ $labels.subject }}"
      - alert: HaproofWarning
        expr: haproof_problem_start_timestamp_seconds{severity="warning"}
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.environment }}: see {{ $labels.subject }}"
      - alert: HaproofNightMissed
        # A day, and the longest that a check and a drill may take.
        expr: time() - haproof_night_end_timestamp_seconds > 30 * 3600
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.environment }}: no night has ended for 30 hours"
      - alert: HaproofMetricsMissing
        expr: absent(haproof_night_end_timestamp_seconds)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Prometheus gets no metrics of haproof"
      - alert: HaproofMessageNotDelivered
        expr: haproof_messages_waiting > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.environment }}: the last night could not deliver a message"
