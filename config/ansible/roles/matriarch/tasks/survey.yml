---
# Sets `matriarch_host` on every host, and changes nothing.

# PostgreSQL numbers the databases and relations that users create from 16384.
- name: Inspect the host
  ansible.builtin.shell:
    executable: /bin/bash
    cmd: |
      set -euo pipefail
      if [ "$(dpkg-query -W -f '${db:Status-Status}' matriarch 2>/dev/null)" = installed ]; then echo installed; fi
      if [ -e {{ matriarch_restore_drop_in }} ]; then echo restoring; fi
      if [ -e /etc/clusterd/clusterd.toml ]; then echo configured; exit 0; fi
      if [ -d /var/lib/clusterd ]; then find /var/lib/clusterd/ -type f -printf 'data\n' -quit; fi
      for base in /var/lib/postgresql/*/*/base {{ (matriarch_data_dir or '/nonexistent') | quote }}/base; do
        if [ -d "$base" ]; then
          find "$base" -mindepth 1 -printf '%f\n' | awk '$0 + 0 >= 16384 { found = 1 } END { if (found) print "data" }'
        fi
      done
  register: matriarch_found
  changed_when: false
  check_mode: false

- name: Read the cluster's status
  ansible.builtin.command: clusterctl status --output=json
  register: matriarch_status
  changed_when: false
  failed_when: false
  check_mode: false
  when: "'configured' in matriarch_found.stdout_lines"

- name: Record the findings
  vars:
    status: "{{ matriarch_status.stdout | from_json if matriarch_status.rc | default(1) == 0 else {} }}"
    members: "{{ [] if status.is_stale | default(false) else status.members | default([]) }}"
  ansible.builtin.set_fact:
    matriarch_host:
      host: "{{ inventory_hostname }}"
      name: "{{ matriarch_name }}"
      witness: "{{ matriarch_witness | bool }}"
      installed: "{{ 'installed' in matriarch_found.stdout_lines }}"
      configured: "{{ 'configured' in matriarch_found.stdout_lines }}"
      restoring: "{{ 'restoring' in matriarch_found.stdout_lines }}"
      has_data: "{{ 'data' in matriarch_found.stdout_lines }}"
      cluster_id: "{{ status.cluster_id | default('', true) }}"
      voters: "{{ members | selectattr('is_voter') | map(attribute='name') | list }}"
      peer: "{{ members | selectattr('name', 'eq', matriarch_name) | map(attribute='peer') | first | default('') }}"

# A host that was not inspected may hold the cluster, so its absence must not look like an empty host.
- name: Require every host of the cluster
  ansible.builtin.assert:
    that: groups['matriarch'] | difference(ansible_play_batch) | length == 0
    fail_msg: >-
      Could not inspect {{ groups['matriarch'] | difference(ansible_play_batch) | join(', ') }}.
      Every host of the group matriarch must be reachable and in the play, without --limit or serial.
    quiet: true
