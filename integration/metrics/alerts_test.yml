# For promtool: every example rule fires when it should, and none fires in a healthy swarm.
rule_files: [../../examples/monitoring/alerts.yml]
evaluation_interval: 1m
tests:
  - name: healthy
    interval: 1m
    input_series:
      - {series: swarmd_managers, values: 1x90}
      - {series: swarmd_managers_reachable, values: 1x90}
      - {series: swarmd_quorum_size, values: 1x90}
      - {series: 'swarmd_node_ready{node_name="w1"}', values: 1 0 1x88}
      - {series: 'up{node_name="w1"}', values: 1 0 1x88}
      - {series: swarmd_node_certificate_expiry_timestamp_seconds, values: 2000000x90}
      - {series: swarmd_root_ca_expiry_timestamp_seconds, values: 600000000x90}
      - {series: 'swarmd_service_running_replicas{service="web"}', values: 1 1 2x88}
      - {series: 'swarmd_service_desired_replicas{service="web"}', values: 2x90}
      - {series: 'swarmd_service_rollout_state{service="web", state="completed"}', values: 1x90}
      - {series: 'swarmd_job_last_run_failed{service="report"}', values: 0x90}
      - {series: swarmd_backup_last_success_timestamp_seconds, values: 60x90}
      - {series: 'container_memory_working_set_bytes{name="unlimited"}', values: 95x90}
      - {series: 'container_spec_memory_limit_bytes{name="unlimited"}', values: 0x90}
      - {series: 'container_fs_usage_bytes{id="/"}', values: 50x90}
      - {series: 'container_fs_limit_bytes{id="/"}', values: 100x90}
    promql_expr_test:
      - expr: max_over_time(ALERTS{alertstate="firing"}[2h])
        eval_time: 85m
        exp_samples: []

  - name: failing
    interval: 1m
    input_series:
      - {series: swarmd_managers, values: 3x90}
      - {series: swarmd_managers_reachable, values: 2x90}
      - {series: swarmd_quorum_size, values: 2x90}
      - {series: 'swarmd_node_ready{node_name="w1"}', values: 0x90}
      - {series: 'up{node_name="w1"}', values: 0x90}
      - {series: 'swarmd_node_ready{node_name="w2"}', values: 1x90}
      - {series: 'up{node_name="w2"}', values: 0x90}
      - {series: 'swarmd_problem{type="service", name="web", id="a", kind="failed"}', values: 1x9 stale}
      - {series: 'swarmd_problem{type="service", name="web", id="a", kind="crash-loop"}', values: _x10 1x80}
      - {series: swarmd_node_certificate_expiry_timestamp_seconds, values: 86400x90}
      - {series: swarmd_root_ca_expiry_timestamp_seconds, values: 86400x90}
      - {series: 'swarmd_service_running_replicas{service="web"}', values: 1x90}
      - {series: 'swarmd_service_desired_replicas{service="web"}', values: 2x90}
      - {series: 'swarmd_service_rollout_state{service="web", state="paused"}', values: 1x90}
      - {series: 'swarmd_job_last_run_failed{service="report"}', values: 1x90}
      - {series: swarmd_backup_last_success_timestamp_seconds, values: -100000x90}
      - {series: 'container_memory_working_set_bytes{name="db"}', values: 95x90}
      - {series: 'container_spec_memory_limit_bytes{name="db"}', values: 100x90}
      - {series: 'container_fs_usage_bytes{id="/"}', values: 95x90}
      - {series: 'container_fs_limit_bytes{id="/"}', values: 100x90}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 85m
        exp_samples:
          - {labels: '{alertname="SwarmQuorumAtRisk"}', value: 1}
          - {labels: '{alertname="NodeDown"}', value: 1}
          - {labels: '{alertname="NodeNotScraped"}', value: 1}
          - {labels: '{alertname="SwarmProblem"}', value: 1}
          - {labels: '{alertname="NodeCertificateExpires"}', value: 1}
          - {labels: '{alertname="RootCaExpires"}', value: 1}
          - {labels: '{alertname="ServiceMissingReplicas"}', value: 1}
          - {labels: '{alertname="RolloutPaused"}', value: 1}
          - {labels: '{alertname="JobFailed"}', value: 1}
          - {labels: '{alertname="BackupTooOld"}', value: 1}
          - {labels: '{alertname="ContainerNearMemoryLimit"}', value: 1}
          - {labels: '{alertname="DiskAlmostFull"}', value: 1}
    alert_rule_test:
      - alertname: SwarmProblem # although its kind has changed
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, type: service, name: web, id: a}
            exp_annotations: {summary: "service web has a problem: run swarmctl status"}

  - name: no quorum
    interval: 1m
    input_series:
      - {series: swarmd_managers, values: 3x4 stale}
    alert_rule_test:
      - alertname: SwarmUnavailable
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "The swarm has no quorum, or Prometheus cannot reach a manager"}
