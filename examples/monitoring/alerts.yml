groups:
  - name: swarm
    rules:
      # Without a quorum, managers refuse credentials, so the swarm's series disappear.
      - alert: SwarmUnavailable
        expr: absent(swarmd_managers)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The swarm has no quorum, or Prometheus cannot reach a manager

      - alert: SwarmQuorumAtRisk
        expr: swarmd_managers_reachable <= swarmd_quorum_size and swarmd_managers_reachable < swarmd_managers
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: If one more manager is lost, the swarm cannot accept changes

      - alert: NodeDown
        expr: swarmd_node_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.node_name }} is not ready

      - alert: NodeNotScraped
        expr: up == 0 and on (node_name) swarmd_node_ready == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node_name }} is ready, but its metrics are missing

      - alert: SwarmProblem
        expr: max by (type, name, id) (swarmd_problem)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.type }} {{ $labels.name }} has a problem: run swarmctl status"

      - alert: NodeCertificateExpires
        # Nodes renew their certificates between 50 % and 80 % of the lifetime, which is 90 days by default.
        expr: swarmd_node_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} expires within 7 days

      - alert: RootCaExpires
        expr: swarmd_root_ca_expiry_timestamp_seconds - time() < 90 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The root CA expires within 90 days

  - name: services
    rules:
      - alert: ServiceMissingReplicas
        expr: swarmd_service_running_replicas < swarmd_service_desired_replicas
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Service {{ $labels.service }} runs only {{ $value }} of its tasks

      - alert: RolloutPaused
        expr: swarmd_service_rollout_state{state=~"paused|rollback_paused"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The rollout of {{ $labels.service }} is paused

      - alert: JobFailed
        expr: swarmd_job_last_run_failed == 1
        labels: {severity: warning}
        annotations:
          summary: The last run of {{ $labels.service }} failed

      - alert: BackupTooOld
        # For daily backups. It also fires if backups are on and none has completed yet.
        expr: time() - swarmd_backup_last_success_timestamp_seconds > 26 * 3600
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: No complete backup in 26 hours

  - name: resources
    rules:
      - alert: ContainerNearMemoryLimit
        expr: >-
          container_memory_working_set_bytes{name!="", container_label_com_docker_stack_namespace!~".+-rehearsal-[0-9]+"}
          / (container_spec_memory_limit_bytes > 0) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} uses more than 90 % of its memory limit"

      - alert: DiskAlmostFull
        expr: container_fs_usage_bytes{id="/"} / container_fs_limit_bytes{id="/"} > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The data root of {{ $labels.instance }} is more than 90 % full
