# Sample Prometheus configuration: scrapes every member and loads the alerts in this directory.
#
#     promtool check config prometheus.yml
#
# List every member, including witnesses, because a failed member is reported by the others. There
# is no service discovery, so an unlisted member is not monitored.

global:
  # Three scrapes fit into the shortest alert delay, 30 s. A scrape reads only from memory and
  # touches neither PostgreSQL nor the disk.
  scrape_interval: 10s
  scrape_timeout: 5s
  evaluation_interval: 10s

rule_files:
  - alerts.yml

scrape_configs:
  # alerts.yml refers to this job name.
  - job_name: clusterd
    # The metrics path is the default, /metrics, and plain HTTP works after `clusterctl init`. With
    # security.tls_cert, or to send a token, uncomment these lines. `clusterctl tls ca` prints the
    # built-in CA.
    #scheme: https
    #tls_config:
    #  ca_file: /etc/prometheus/clusterd-ca.pem
    # With security.require_viewer, also send the output of
    # `clusterctl token create prometheus --role viewer`.
    #authorization:
    #  credentials_file: /etc/prometheus/clusterd-token
    static_configs:
      - targets:
          - db1.example:8008
          - db2.example:8008
          - db3.example:8008

#alerting:
#  alertmanagers:
#    - static_configs:
#        - targets: ["alertmanager.example:9093"]
