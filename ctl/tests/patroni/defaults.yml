# No bin_dir, no rewind role, a relative data_dir, and the spellings of older versions.
scope: shop
name: pg_1
restapi:
  listen: :8008
bootstrap:
  dcs:
    synchronous_mode: yes
    postgresql:
      parameters:
        wal_level: hot_standby
        wal_keep_segments: 10
        checkpoint_segments: 32
        stats_temp_directory: /run/stats
        archive_mode: on
        archive_command: archiver %p
        shared_preload_libraries: pg_stat_statements
  initdb:
  - encoding: utf-8
  pg_hba:
  - local replication all peer
  - host all all 10.0.0.0/8 md5
postgresql:
  listen: 127.0.0.1, 10.0.0.1:5433
  proxy_address: 10.0.0.1:6432
  data_dir: ./data/pg
  authentication:
    replication: {username: replicator, password: 1234}
tags:
  nofailover: yes
  failover_priority: 1
