---
# Path of matriarch_VERSION_ARCH.deb on the control node. Required.
matriarch_package: ""
# Packages for the database hosts: the server and any extensions.
matriarch_postgres_packages: [postgresql]
# Whether to refresh apt's package lists before installing.
matriarch_apt_update: true

# Per host. These apply when the host becomes a member.
matriarch_name: "{{ inventory_hostname_short }}"
matriarch_address: "{{ ansible_host | default(inventory_hostname) }}"
matriarch_witness: false
# Empty: clusterctl finds PostgreSQL, and uses /var/lib/postgresql/MAJOR/main.
matriarch_bin_dir: ""
matriarch_data_dir: ""

# These apply when the cluster is created.
matriarch_cluster: main
matriarch_preset: lan
# Client networks. Empty: the subnet of the first host. They become the settings hba.9000 and up,
# which matriarch_settings can change later.
matriarch_allow: []
# The password of the role app. Empty: generated.
matriarch_app_password: ""

# The [backup] table of clusterd.toml. Empty: no backups.
matriarch_backup: {}
matriarch_backup_schedule: daily 02:00
# The [bootstrap.restore] table, for rebuild.yml.
matriarch_restore: {}
# Other tables of clusterd.toml, such as {tags: {nofailover: true}}.
matriarch_config: {}
# Cluster settings, such as {parameters.max_connections: 200}.
matriarch_settings: {}
# Files in /etc/clusterd that only postgres may read, as {NAME: CONTENT}: credentials and keys.
matriarch_secret_files: {}

# Virtual IP addresses that lead straight to the primary and to a standby, and their DNS names or load
# balancers. An empty value does not remove one.
matriarch_primary_vip: ""
matriarch_primary_names: []
matriarch_read_vip: ""
matriarch_read_names: []

# Whether every database host runs PgBouncer. false does not disable it.
matriarch_endpoint: false
# Its virtual IP address, and the names for its certificates. Empty: none.
matriarch_endpoint_vip: ""
matriarch_endpoint_names: []
# Its pool mode, session or transaction, and the roles that use transaction pooling in session mode.
# Both empty: a new pooler uses session pooling, and an existing one keeps its mode.
matriarch_endpoint_pool_mode: ""
matriarch_endpoint_transaction_roles: []

# Time limit for a restore or a clone.
matriarch_timeout: 1h
# Time limit for the cluster to become healthy.
matriarch_health_timeout: 5min
# Whether upgrade.yml switches over before it upgrades the primary.
matriarch_upgrade_switchover: true

matriarch_haproxy_write_bind: ":5000"
matriarch_haproxy_read_bind: ":5001"
matriarch_haproxy_maxconn: 1000
