# Alerts for Prometheus: name this file under `rule_files`. See docs/operations/monitoring.md#alerts.
# One Prometheus job is one cluster.
groups:
  - name: lineside
    rules:
      # A dead gateway exports nothing, so no other rule notices it. Its job is found by name, or by what it exported lately.
      # Another gateway tells whether it has left on purpose.
      - alert: LinesideGatewayDown
        expr: |
          (
            up{job=~".*lineside.*"} == 0
              or (up == 0 and on (job, instance) last_over_time(lineside_models_ready[1d]))
          ) unless on (job, instance) (last_over_time(lineside_member_self[1d]) and on (node) lineside_member_left == 1)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The gateway at {{ $labels.instance }} does not respond"
          description: "Look there: systemctl status lineside"

      - alert: LinesideMetricsAbsent
        expr: absent(lineside_models_ready)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No gateway reports metrics"
          description: "All gateways are down, or Prometheus scrapes none."

      - alert: LinesideMachineDown
        expr: max by (job, node, name) (lineside_node_up) == 0 unless on (node) lineside_member_left == 1
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.name }} is down"
          description: "Is it switched on, and in the network? Then look there: systemctl status lineside"

      # Also a member that runs no models, which has no lineside_node_up.
      - alert: LinesideMembersDown
        expr: max by (job) (lineside_members{state="down"}) > 0
        for: 10s
        labels: { severity: warning }
        annotations:
          summary: "Members that are down: {{ $value }}"
          description: "Which ones: lineside members"

      # A drain or a shutdown is planned, but a machine that does not return is not.
      - alert: LinesideMembersLeft
        expr: max by (job) (lineside_members{state="left"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Members that were stopped and have not returned: {{ $value }}"
          description: "Which ones: lineside members"

      - alert: LinesideModelsMissing
        expr: max by (job) (lineside_models_expected - lineside_models_ready) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Model versions that no node serves: {{ $value }}"
          description: "Which ones, and why: lineside status"

      - alert: LinesideUpdateRejectsRequests
        expr: max by (job, model) (lineside_diagnostics{severity="problem", about="requests"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Most requests for {{ $labels.model }} are rejected since its update"
          description: "Details and remedy: lineside status"

      - alert: LinesideVersionsDiffer
        expr: max by (job, model) (lineside_diagnostics{severity="problem", about="versions"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Nodes serve different versions or contents of {{ $labels.model }}"
          description: "Which ones: lineside status"

      - alert: LinesideRequestsRejected
        expr: max by (job, model) (lineside_diagnostics{severity="warning", about="requests"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Most requests for {{ $labels.model }} are rejected"
          description: "The web UI of each gateway lists the last errors under Requests."

      - alert: LinesideJobsWaitForModel
        expr: max by (job, model) (lineside_diagnostics{about="waiting_jobs"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Jobs wait for {{ $labels.model }}, which no node serves"
          description: "Bring the model back, or cancel them: lineside jobs"

      - alert: LinesideWebhookFails
        expr: max by (job) (lineside_diagnostics{about="webhooks"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A webhook keeps failing"
          description: "Which receiver, and why: lineside status"

      - alert: LinesideUpstreamDown
        expr: min by (job, upstream) (lineside_upstream_up) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The upstream {{ $labels.upstream }} is down"
          description: "From which gateway, and why: lineside upstreams"

      # A rejected key, a spent budget, or a target that cannot stand in for its model.
      - alert: LinesideUpstreamProblem
        expr: |
          max by (job, about, model) (lineside_diagnostics{severity="problem", about=~"budgets|routes"}) > 0
            or (max by (job, about) (lineside_diagnostics{about="upstreams"}) > 0 unless on (job) lineside_upstream_up == 0)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "There is a problem with {{ $labels.about }}"
          description: "Which one, and why: lineside upstreams"

      - alert: LinesideUpstreamBudgetLow
        expr: |
          sum by (job, upstream, unit) (lineside_upstream_budget_used)
            / max by (job, upstream, unit) (lineside_upstream_budget_limit) > 0.9
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of today's {{ $labels.unit }} for {{ $labels.upstream }} are used"
          description: "The budget begins anew at midnight (UTC). Which routes use it: lineside upstreams"

      - alert: LinesideStationProblem
        expr: max by (job, model) (lineside_diagnostics{severity="problem", about="stations"}) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "A station with the model {{ $labels.model }} does not run, or its camera, PLC or model fails"
          description: "Which one, and why: lineside stations"

      - alert: LinesideStationWarning
        expr: max by (job, model) (lineside_diagnostics{severity="warning", about="stations"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A station with the model {{ $labels.model }} needs attention"
          description: "Which one, and why: lineside stations"

      - alert: LinesideStandbyNotReady
        expr: min by (job, station) (lineside_station_standby_ready) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The standby of {{ $labels.station }} could not take over"
          description: "Why: lineside stations"

      - alert: LinesideStationErrors
        expr: |
          sum by (job, station) (rate(lineside_station_results_total{verdict="error"}[5m]))
            / sum by (job, station) (rate(lineside_station_results_total[5m])) > 0.01
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the parts at {{ $labels.station }} get no verdict"
          description: "The reasons are in lineside_station_errors_total."

      - alert: LinesideStationMissesTriggers
        expr: sum by (job, station) (increase(lineside_station_missed_triggers_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.station }} was triggered while it was busy"
          description: "Compare the line's cycle time with lineside_station_duration_seconds."

      # The gateways test the shares and gaps: see docs/operations/quality.md.
      - alert: LinesideNokShareJumped
        expr: max by (job, model, station) (lineside_quality_warning{kind="nok_rise"}) == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ or $labels.station $labels.model }} finds far more NOK parts than usual"
          description: "Check the parts, the camera and the light. The shares: lineside status"

      - alert: LinesideNoNokParts
        expr: max by (job, model, station) (lineside_quality_warning{kind="nok_fall"}) == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ or $labels.station $labels.model }} finds no NOK part any more"
          description: "Check that it still rejects a bad part."

      - alert: LinesideStationSilent
        expr: max by (job, model, station) (lineside_quality_warning{kind="silent"}) == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.station }} was busy and gets no more parts"
          description: "Check the line and the trigger. Mute this alert outside the shifts."

      - alert: LinesideImagesDrift
        expr: max by (job, model, station) (lineside_quality_warning{kind="image_drift"}) == 1
        labels: { severity: warning }
        annotations:
          summary: "The images of {{ or $labels.station $labels.model }} are near a limit of their check"
          description: "Check the light and the lens. Which limit: lineside status"

      # Every problem of `lineside status`, also one that has no rule of its own.
      - alert: LinesideDegraded
        expr: max by (job) (lineside_degraded) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The cluster is degraded"
          description: "Why: lineside status"

      - alert: LinesideModelFails
        expr: |
          sum by (job, model) (rate(lineside_infer_requests_total{result=~"INTERNAL|INFERENCE_FAILED|LOST|MODEL_UNAVAILABLE|BUSY|DRAINING|UNREACHABLE|DEADLINE_EXCEEDED.*"}[5m]))
            > 0.05 * sum by (job, model) (rate(lineside_infer_requests_total[5m]))
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.model }} fails: {{ $value | humanize }} requests a second"
          description: "The last errors are on the page of each gateway, under Requests."

      - alert: LinesideFailovers
        expr: sum by (job) (rate(lineside_failovers_total[5m])) > 0.01 * sum by (job) (rate(lineside_infer_attempts_total[5m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A machine fails again and again; others answer for it"
          description: "Which one: lineside members"

      - alert: LinesideMemberProblem
        expr: max by (job, name, about) (lineside_member_problem) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.name }} cannot read its {{ $labels.about }}"
          description: "Why: lineside status"

      # These three cover every member, also one without a gateway: see docs/operations/disk-space.md.
      - alert: LinesideDiskLow
        expr: max by (job) (lineside_diagnostics{severity="warning", about="disk"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A disk is nearly full"
          description: "Which one: lineside status"

      - alert: LinesideDiskFull
        expr: max by (job) (lineside_diagnostics{severity="problem", about="disk"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A disk is full, so jobs, pushes and backups fail"
          description: "Which one: lineside status"

      - alert: LinesideRetentionCutShort
        expr: max by (job) (lineside_diagnostics{about="retention"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Records or their images are deleted early, or soon will be"
          description: "Where, and how long they are kept: lineside status"

      # Every node that serves the model has its sessions busy for 80 % of the time.
      - alert: LinesideModelNearCapacity
        expr: max by (job, model) (lineside_diagnostics{about="capacity"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.model }} is near its capacity"
          description: "Add a node, or raise its copies or instances. On which nodes: lineside status"

      - alert: LinesideJobStoreFull
        expr: max by (job) (lineside_diagnostics{about="job_store"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A job store is at its limits, or nearly"
          description: "Which one: lineside status"

      # Two backups in a row are missing at the default interval. Raise this with backup.interval.
      - alert: LinesideBackupStale
        expr: lineside_backup_age_seconds > 26 * 3600
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The newest backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} old"
          description: "Why: lineside status"

      # A member that has never had a backup exports no age. A replacement without its schedule is such a one.
      - alert: LinesideNoBackup
        expr: lineside_records_store_up unless on (job, instance) lineside_backup_age_seconds
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps records and has no backup"
          description: "Set backup.directory there."

      # Also a cluster of several members that has never had a second one.
      - alert: LinesideCaHostMissing
        expr: |
          max by (job) (lineside_ca_hosts) == 1
            and max by (job) (sum by (job, instance) (lineside_members{state!="revoked"})) > 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Only one CA host is running"
          description: "Start the other one, or add one: lineside certs add-host NAME"

      - alert: LinesideNoCaHost
        expr: max by (job) (lineside_ca_hosts) == 0 unless on (job) lineside_member_left{ca_host="true"} == 1
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "No CA host is running, so certificates start to expire within a week"
          description: "Start one, or replace it from its backup: lineside restore"

      - alert: LinesideCertificateNotRenewed
        expr: lineside_certificate_expiry_seconds < 3.5 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: "It renews by itself while a machine with the authority's key is on: lineside status"

      - alert: LinesideWebCertificateNotRenewed
        expr: lineside_web_certificate_expiry_seconds < 3.5 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The certificate for HTTPS of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: "Renew the files of your own certificate, or see that a machine with the authority's key is on."

      - alert: LinesideCredentialExpires
        expr: max by (job, about) (lineside_diagnostics{about=~"api_keys|https_certificate|ca_certificate"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A key or certificate expires soon, or has expired ({{ $labels.about }})"
          description: "Which one, and when: lineside status"

      - alert: LinesideKeyNotValid
        expr: sum by (job, instance) (rate(lineside_callers_refused_total{reason="key_not_valid"}[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Somebody uses an API key at {{ $labels.instance }} that is not valid"
          description: "Has one expired? lineside keys list"

      - alert: LinesideTrustDiffers
        expr: max by (job) (lineside_trust_list_number) != min by (job) (lineside_trust_list_number)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A gateway has missed a revocation"
          description: "Which one: lineside members"

      - alert: LinesideClockWrong
        expr: max by (job, name) (abs(lineside_clock_ahead_seconds)) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.name }} is off by {{ $value | humanizeDuration }}"
          description: "Look there: timedatectl"
