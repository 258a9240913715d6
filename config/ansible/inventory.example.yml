---
# One inventory describes one cluster. roles/matriarch/defaults/main.yml lists every variable.
all:
  vars:
    matriarch_package: /root/matriarch.deb
    matriarch_allow: [10.0.0.0/24]
    matriarch_backup:
      repository: /mnt/backups/main
    matriarch_settings:
      prune_schedule: daily 04:00

matriarch:
  hosts:
    db1: {ansible_host: 10.0.0.1}
    db2: {ansible_host: 10.0.0.2}
    db3: {ansible_host: 10.0.0.3}
    # w1: {ansible_host: 10.0.0.9, matriarch_witness: true}

matriarch_haproxy:
  hosts:
    lb1: {ansible_host: 10.0.0.10}
