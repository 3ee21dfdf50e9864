# For `promtool test rules`: each alert of examples/monitoring fires when it should, and not in the cases beside it.
rule_files:
  - ../../examples/monitoring/alerts.yml

tests:
  - name: an exporter that goes away
    interval: 1m
    input_series:
      - { series: 'echomq_up{instance="a"}', values: "1x10 stale" }
    alert_rule_test:
      - { eval_time: 14m, alertname: EchoMQExporterMissing }
      - eval_time: 17m
        alertname: EchoMQExporterMissing
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: No EchoMQ exporter is being scraped, so no other EchoMQ alert can fire.

  - name: a failover, and an outage
    interval: 1m
    input_series:
      - { series: 'echomq_up{instance="failover"}', values: "1 1 1 0 1" }
      - { series: 'echomq_up{instance="outage"}', values: "1 0 0 0 0" }
    alert_rule_test:
      - eval_time: 3m
        alertname: EchoMQServerDown
        exp_alerts:
          - exp_labels: { severity: critical, instance: outage }
            exp_annotations:
              summary: The exporter outage cannot read its server. Its log says why.

  - name: work that waits
    interval: 1m
    input_series:
      - { series: 'echomq_claimable_jobs{queue="unserved"}', values: "3x10" }
      - { series: 'echomq_oldest_age_seconds{queue="unserved"}', values: "600x10" }
      - { series: 'echomq_workers{queue="unserved"}', values: "0x10" }
      - { series: 'echomq_paused{queue="unserved"}', values: "0x10" }

      - { series: 'echomq_claimable_jobs{queue="unfired"}', values: "0x10" }
      - { series: 'echomq_late_seconds{queue="unfired"}', values: "120x10" }
      - { series: 'echomq_workers{queue="unfired"}', values: "0x10" }
      - { series: 'echomq_paused{queue="unfired"}', values: "0x10" }

      - { series: 'echomq_claimable_jobs{queue="idle"}', values: "0x10" }
      - { series: 'echomq_late_seconds{queue="idle"}', values: "0x10" }
      - { series: 'echomq_workers{queue="idle"}', values: "0x10" }
      - { series: 'echomq_paused{queue="idle"}', values: "0x10" }

      - { series: 'echomq_late_seconds{queue="paused"}', values: "120x10" }
      - { series: 'echomq_workers{queue="paused"}', values: "0x10" }
      - { series: 'echomq_paused{queue="paused"}', values: "1x10" }

      - { series: 'echomq_claimable_jobs{queue="busy"}', values: "900x10" }
      - { series: 'echomq_oldest_age_seconds{queue="busy"}', values: "200x10" }
      - { series: 'echomq_late_seconds{queue="busy"}', values: "1x10" }
      - { series: 'echomq_workers{queue="busy"}', values: "2x10" }
      - { series: 'echomq_paused{queue="busy"}', values: "0x10" }

      - { series: 'echomq_oldest_age_seconds{queue="behind"}', values: "600x10" }
      - { series: 'echomq_late_seconds{queue="behind"}', values: "120x10" }
      - { series: 'echomq_workers{queue="behind"}', values: "2x10" }
      - { series: 'echomq_paused{queue="behind"}', values: "0x10" }
    alert_rule_test:
      - { eval_time: 1m, alertname: EchoMQNoWorker }
      - eval_time: 10m
        alertname: EchoMQNoWorker
        exp_alerts:
          - exp_labels: { severity: critical, queue: unserved }
            exp_annotations:
              summary: Work waits in queue unserved, and no live worker serves it.
          - exp_labels: { severity: critical, queue: unfired }
            exp_annotations:
              summary: Work waits in queue unfired, and no live worker serves it.
      - eval_time: 10m
        alertname: EchoMQJobsWaitTooLong
        exp_alerts:
          - exp_labels: { severity: warning, queue: behind }
            exp_annotations:
              summary: A job in queue behind has waited 10m 0s for a free worker.
      - eval_time: 10m
        alertname: EchoMQScheduleLate
        exp_alerts:
          - exp_labels: { severity: warning, queue: behind }
            exp_annotations:
              summary: Scheduled work in queue behind is 2m 0s overdue.

  - name: deaths, old and new, and a server that comes back empty
    interval: 1m
    input_series:
      - { series: 'echomq_deaths_total{queue="old"}', values: "7x30" }
      - { series: 'echomq_deaths_total{queue="emptied"}', values: "7x9 0x20" }
      - { series: 'echomq_deaths_total{queue="new"}', values: "7x9 8x20" }
    alert_rule_test:
      - eval_time: 12m
        alertname: EchoMQJobsDie
        exp_alerts:
          - exp_labels: { severity: warning, queue: new }
            exp_annotations:
              summary: Jobs in queue new have died in the last 10 minutes.
      - { eval_time: 25m, alertname: EchoMQJobsDie }

  - name: failures that are many, a small share, and few
    interval: 1m
    input_series:
      - { series: 'echomq_failed_attempts_total{queue="many", name="a"}', values: "0+2x20" }
      - { series: 'echomq_failed_attempts_total{queue="many", name="b"}', values: "0+3x20" }
      - { series: 'echomq_completed_total{queue="many"}', values: "0+15x20" }
      - { series: 'echomq_failed_attempts_total{queue="share", name="a"}', values: "0+5x20" }
      - { series: 'echomq_completed_total{queue="share"}', values: "0+100x20" }
      - { series: 'echomq_failed_attempts_total{queue="few", name="a"}', values: "0+0.5x20" }
      - { series: 'echomq_completed_total{queue="few"}', values: "0x20" }
    alert_rule_test:
      - eval_time: 20m
        alertname: EchoMQManyAttemptsFail
        exp_alerts:
          - exp_labels: { severity: warning, queue: many }
            exp_annotations:
              summary: In queue many, 25% of attempts fail.
