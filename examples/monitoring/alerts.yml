# Alerts on the metrics of `echomq prometheus`. List this file under `rule_files`, and set the limits to suit your jobs.
groups:
  - name: echomq
    rules:
      - alert: EchoMQExporterMissing
        expr: absent(echomq_up)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: No EchoMQ exporter is being scraped, so no other EchoMQ alert can fire.

      - alert: EchoMQServerDown
        expr: echomq_up == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The exporter {{ $labels.instance }} cannot read its server. Its log says why.

      - alert: EchoMQNoWorker
        expr: (echomq_claimable_jobs > 0 or echomq_late_seconds > 0) and echomq_workers == 0 and echomq_paused == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Work waits in queue {{ $labels.queue }}, and no live worker serves it.

      - alert: EchoMQJobsWaitTooLong
        expr: echomq_oldest_age_seconds > 300 and echomq_workers > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A job in queue {{ $labels.queue }} has waited {{ $value | humanizeDuration }} for a free worker.

      - alert: EchoMQScheduleLate
        expr: echomq_late_seconds > 60 and echomq_workers > 0 and echomq_paused == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Scheduled work in queue {{ $labels.queue }} is {{ $value | humanizeDuration }} overdue.

      - alert: EchoMQJobsDie
        expr: increase(echomq_deaths_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: Jobs in queue {{ $labels.queue }} have died in the last 10 minutes.

      - alert: EchoMQManyAttemptsFail
        expr: |
          (sum without (name) (increase(echomq_failed_attempts_total[10m])) >= 10)
            / (sum without (name) (increase(echomq_failed_attempts_total[10m])) + increase(echomq_completed_total[10m]))
            > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: In queue {{ $labels.queue }}, {{ $value | humanizePercentage }} of attempts fail.
