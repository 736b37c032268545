# One job for the whole swarm. Replace swarm.example.com:2376 with the address of the API port.
# Relative paths start at the directory of this file.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: swarmd
    tls_config: &credential
      ca_file: tls/docker/ca.pem
      cert_file: tls/docker/cert.pem
      key_file: tls/docker/key.pem
    http_sd_configs:
      - url: https://swarm.example.com:2376/swarmd/metrics/targets
        refresh_interval: 30s
        tls_config: *credential
