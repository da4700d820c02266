# Tests of alerts.yml: `just alerts`. Each check lists all alerts that fire at that time.
rule_files: [alerts.yml]
evaluation_interval: 10s
tests:
  - name: a healthy cluster beside a dead target of another kind
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x20 }
      - { series: 'lineside_models_expected', values: 2x20 }
      - { series: 'lineside_degraded', values: 0x20 }
      - { series: 'lineside_members{state="down"}', values: 0x20 }
      - { series: 'up{job="edge", instance="press:8080"}', values: 1x20 }
      - { series: 'up{job="printer", instance="office:9100"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (alertname, model) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []

  - name: the only gateway dies
    interval: 1m
    input_series:
      - { series: 'up{job="edge", instance="press:8080"}', values: 1 1 0x20 }
      - { series: 'lineside_models_ready{job="edge", instance="press:8080"}', values: 2 2 stale }
    promql_expr_test:
      - expr: count by (alertname, model) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname, model) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="LinesideGatewayDown"}', value: 1 }
          - { labels: '{alertname="LinesideMetricsAbsent"}', value: 1 }

  - name: one of two gateways has never responded
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x20 }
      - { series: 'up{job="lineside", instance="weld:8080"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (alertname, model) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="LinesideGatewayDown"}', value: 1 }

  - name: a machine is down
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x20 }
      - { series: 'lineside_members{state="down"}', values: 0 1 1 0 }
      - { series: 'lineside_node_up{node="1", name="weld"}', values: 1 0 0 1 }
    promql_expr_test:
      - expr: count by (alertname, model) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="LinesideMachineDown"}', value: 1 }
          - { labels: '{alertname="LinesideMembersDown"}', value: 1 }
      - expr: count by (alertname, model) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: []

  - name: a model does not load
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x20 }
      - { series: 'lineside_models_expected', values: 3x20 }
      - { series: 'lineside_degraded', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname, model) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count by (alertname, model) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="LinesideModelsMissing"}', value: 1 }
          - { labels: '{alertname="LinesideDegraded"}', value: 1 }

  - name: an update rejects requests and is rolled back
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x20 }
      - { series: 'lineside_diagnostics{severity="problem", about="requests", model="part"}', values: _ 1 stale }
    promql_expr_test:
      - expr: count by (alertname, model) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="LinesideUpdateRejectsRequests", model="part"}', value: 1 }
      - expr: count by (alertname, model) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []

  - name: a slow update ends in differing versions
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x20 }
      - { series: 'lineside_diagnostics{severity="warning", about="versions", model="part"}', values: 1 1 1 stale }
      - { series: 'lineside_diagnostics{severity="problem", about="versions", model="part"}', values: _ _ _ 1 }
    promql_expr_test:
      - expr: count by (alertname, model) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count by (alertname, model) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="LinesideVersionsDiffer", model="part"}', value: 1 }

  - name: warnings fire when they last
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x20 }
      - { series: 'lineside_diagnostics{severity="warning", about="requests", model="part"}', values: 1x5 }
      - { series: 'lineside_diagnostics{severity="warning", about="waiting_jobs", model="gone"}', values: 1x5 }
      - { series: 'lineside_diagnostics{severity="warning", about="webhooks"}', values: 1x5 }
    promql_expr_test:
      - expr: count by (alertname, model) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname, model) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="LinesideRequestsRejected", model="part"}', value: 1 }
          - { labels: '{alertname="LinesideJobsWaitForModel", model="gone"}', value: 1 }
          - { labels: '{alertname="LinesideWebhookFails"}', value: 1 }

  - name: an upstream is down for one gateway, then rejects its key, and then works
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x20 }
      - { series: 'lineside_upstream_up{upstream="hq", instance="press:8080"}', values: 1x20 }
      - { series: 'lineside_upstream_up{upstream="hq", instance="weld:8080"}', values: 0x3 1x16 }
      - { series: 'lineside_diagnostics{severity="problem", about="upstreams"}', values: 1x7 stale }
    promql_expr_test:
      - expr: count by (alertname, upstream) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="LinesideUpstreamDown", upstream="hq"}', value: 1 }
      - expr: count by (alertname, upstream) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - { labels: '{alertname="LinesideUpstreamProblem"}', value: 1 }
      - expr: count by (alertname, upstream) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []

  - name: two gateways use up one budget
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x20 }
      - { series: 'lineside_upstream_budget_limit{upstream="hq", unit="tokens", instance="press:8080"}', values: 100x5 }
      - { series: 'lineside_upstream_budget_limit{upstream="hq", unit="tokens", instance="weld:8080"}', values: 100x5 }
      - { series: 'lineside_upstream_budget_used{upstream="hq", unit="tokens", instance="press:8080"}', values: 40 50x4 }
      - { series: 'lineside_upstream_budget_used{upstream="hq", unit="tokens", instance="weld:8080"}', values: 40 45 50x3 }
      - { series: 'lineside_diagnostics{severity="problem", about="budgets"}', values: _ _ 1x3 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="LinesideUpstreamBudgetLow"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="LinesideUpstreamBudgetLow"}', value: 1 }
          - { labels: '{alertname="LinesideUpstreamProblem"}', value: 1 }

  - name: one station loses its camera for a while, and another misses a trigger
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x20 }
      - { series: 'lineside_diagnostics{severity="problem", about="stations", model="part"}', values: _ _ 1x2 stale }
      - { series: 'lineside_station_results_total{station="press", verdict="ok"}', values: 0 60x3 120+60x15 }
      - { series: 'lineside_station_results_total{station="press", verdict="error"}', values: 0 0 60 120 180x16 }
      - { series: 'lineside_station_results_total{station="weld", verdict="nok"}', values: 0+600x20 }
      - { series: 'lineside_station_results_total{station="weld", verdict="error"}', values: 0 0 2x18 }
      - { series: 'lineside_station_missed_triggers_total{station="weld"}', values: 0 0 1x18 }
    promql_expr_test:
      - expr: count by (alertname, station) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname, station) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="LinesideStationProblem"}', value: 1 }
          - { labels: '{alertname="LinesideStationErrors", station="press"}', value: 1 }
          - { labels: '{alertname="LinesideStationMissesTriggers", station="weld"}', value: 1 }
      - expr: count by (alertname, station) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: []

  - name: one standby restarts, and another stays away
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x20 }
      - { series: 'lineside_station_standby_ready{station="press"}', values: 1 0 0 1x17 }
      - { series: 'lineside_station_standby_ready{station="weld"}', values: 1 0x19 }
    promql_expr_test:
      - expr: count by (alertname, station) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - { labels: '{alertname="LinesideStandbyNotReady", station="weld"}', value: 1 }

  - name: one backup is fresh, one grows stale, and a member with records has none
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x90 }
      - { series: 'lineside_records_store_up{instance="press"}', values: 1x90 }
      - { series: 'lineside_backup_age_seconds{instance="press"}', values: 40000+60x90 }
      - { series: 'lineside_backup_age_seconds{instance="weld"}', values: 93000+60x90 }
      - { series: 'lineside_records_store_up{instance="paint"}', values: 1x90 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="LinesideBackupStale", instance="weld"}', value: 1 }
          - { labels: '{alertname="LinesideNoBackup", instance="paint"}', value: 1 }

  - name: one of two CA hosts leaves, and later the other
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x120 }
      - { series: 'lineside_members{instance="paint", state="alive"}', values: 3x39 2x39 1x40 }
      - { series: 'lineside_members{instance="paint", state="left"}', values: 0x39 1x39 2x40 }
      - { series: 'lineside_ca_hosts{instance="paint"}', values: 2x39 1x39 0x40 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 75m
        exp_samples:
          - { labels: '{alertname="LinesideCaHostMissing"}', value: 1 }
          - { labels: '{alertname="LinesideMembersLeft"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 95m
        exp_samples:
          - { labels: '{alertname="LinesideNoCaHost"}', value: 1 }
          - { labels: '{alertname="LinesideMembersLeft"}', value: 1 }

  - name: the only CA host, which has a gateway and a standby, is drained
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready{job="lineside", instance="weld:8080"}', values: 2x30 }
      - { series: 'up{job="lineside", instance="press:8080"}', values: 1 1 0x28 }
      - { series: 'lineside_member_self{job="lineside", instance="press:8080", node="1"}', values: 1 1 stale }
      - { series: 'lineside_member_left{instance="weld:8080", node="1", ca_host="true"}', values: 0 0 1x28 }
      - { series: 'lineside_node_up{node="1", name="press"}', values: 1 1 0x28 }
      - { series: 'lineside_members{state="left"}', values: 0 0 1x28 }
      - { series: 'lineside_ca_hosts', values: 1 1 0x28 }
      - { series: 'lineside_diagnostics{severity="warning", about="stations", model="part"}', values: _ _ 1x28 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="LinesideMembersLeft", severity="warning"}', value: 1 }
          - { labels: '{alertname="LinesideStationWarning", severity="warning"}', value: 1 }

  - name: a disk and a job store fill, and a key expires
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x20 }
      - { series: 'lineside_diagnostics{severity="warning", about="retention"}', values: 1x9 stale }
      - { series: 'lineside_diagnostics{severity="warning", about="job_store"}', values: 1x9 stale }
      - { series: 'lineside_diagnostics{severity="warning", about="api_keys"}', values: 1x9 stale }
      - { series: 'lineside_diagnostics{severity="warning", about="disk"}', values: 1x9 stale }
      - { series: 'lineside_diagnostics{severity="problem", about="disk"}', values: _x10 1x10 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="LinesideRetentionCutShort"}', value: 1 }
          - { labels: '{alertname="LinesideJobStoreFull"}', value: 1 }
          - { labels: '{alertname="LinesideCredentialExpires"}', value: 1 }
          - { labels: '{alertname="LinesideDiskLow"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="LinesideDiskFull"}', value: 1 }

  - name: a model is busy for long, and another for a moment
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x20 }
      - { series: 'lineside_diagnostics{severity="warning", about="capacity", model="weld"}', values: 1x9 stale }
      - { series: 'lineside_diagnostics{severity="warning", about="capacity", model="part"}', values: _x3 1x2 stale }
    promql_expr_test:
      - expr: count by (alertname, model) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="LinesideModelNearCapacity", model="weld"}', value: 1 }

  - name: a single machine needs no second CA host
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x60 }
      - { series: 'lineside_members{state="alive"}', values: 1x60 }
      - { series: 'lineside_members{state="revoked"}', values: 1x60 }
      - { series: 'lineside_ca_hosts', values: 1x60 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples: []

  - name: the NOK share jumps at one of two gateways, another falls to zero, and a station falls silent
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready', values: 2x20 }
      - { series: 'lineside_quality_warning{instance="a", model="weld", kind="nok_rise"}', values: 0 0 1x3 0x10 }
      - { series: 'lineside_quality_warning{instance="b", model="weld", kind="nok_rise"}', values: 0x20 }
      - { series: 'lineside_quality_warning{model="seam", station="belt", kind="nok_fall"}', values: 0 0 1x3 0x10 }
      - { series: 'lineside_quality_warning{model="weld", station="press", kind="silent"}', values: 0 0 1x3 0x10 }
      - { series: 'lineside_quality_warning{model="weld", station="press", kind="image_drift"}', values: 0 0 1x3 0x10 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname, model, station) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="LinesideNokShareJumped", model="weld"}', value: 1 }
          - { labels: '{alertname="LinesideNoNokParts", model="seam", station="belt"}', value: 1 }
          - { labels: '{alertname="LinesideImagesDrift", model="weld", station="press"}', value: 1 }
          - { labels: '{alertname="LinesideStationSilent", model="weld", station="press"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: []
    alert_rule_test:
      - alertname: LinesideNokShareJumped
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, model: weld }
            exp_annotations:
              summary: weld finds far more NOK parts than usual
              description: "Check the parts, the camera and the light. The shares: lineside status"

  - name: two clusters neither disturb nor hide each other
    interval: 1m
    input_series:
      - { series: 'lineside_models_ready{job="leipzig"}', values: 2x90 }
      - { series: 'lineside_trust_list_number{job="leipzig"}', values: 1x90 }
      - { series: 'lineside_trust_list_number{job="brno"}', values: 2x90 }
      - { series: 'lineside_ca_hosts{job="leipzig"}', values: 2x90 }
      - { series: 'lineside_ca_hosts{job="brno"}', values: 0x90 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - { labels: '{alertname="LinesideNoCaHost", job="brno"}', value: 1 }
