---
# Runs on one database host, once every host is a member.
- name: Wait until the cluster is healthy
  ansible.builtin.command:
    argv: "{{ matriarch_wait }}"
  changed_when: false

- name: List the backups
  ansible.builtin.command: clusterctl backup list --output=json
  register: matriarch_backups
  changed_when: false
  when: matriarch_backup | length > 0

# Unlike a scheduled backup, this reports its failure.
- name: Take the first backup
  ansible.builtin.command: clusterctl backup create --reason=Ansible
  changed_when: true
  when: matriarch_backup and not matriarch_backups.stdout | from_json

- name: Apply the cluster settings
  vars:
    settings: "{{ ({'backup_schedule': matriarch_backup_schedule} if matriarch_backup else {}) | combine(matriarch_settings) }}"
  ansible.builtin.command:
    argv: "{{ lookup('ansible.builtin.template', 'settings-command.j2', convert_data=false) | from_json }}"
  register: matriarch_applied
  changed_when: matriarch_applied.rc == 0 and (matriarch_applied.stdout | from_json).changes | length > 0
  when: settings | length > 0

- name: Enable the endpoint
  when: matriarch_endpoint | bool or direct | length > 0
  vars:
    direct: >-
      {{ [matriarch_primary_vip] | select | map('regex_replace', '^', '--primary-vip=') | list
      + matriarch_primary_names | map('regex_replace', '^', '--primary-name=') | list
      + [matriarch_read_vip] | select | map('regex_replace', '^', '--read-vip=') | list
      + matriarch_read_names | map('regex_replace', '^', '--read-name=') | list }}
    vip: "{{ ['--vip=' ~ matriarch_endpoint_vip] if matriarch_endpoint_vip else ['--no-vip'] }}"
    names: "{{ matriarch_endpoint_names | map('regex_replace', '^', '--name=') | list }}"
    mode: >-
      {{ [matriarch_endpoint_pool_mode] | select | map('regex_replace', '^', '--pool-mode=') | list
      + matriarch_endpoint_transaction_roles | map('regex_replace', '^', '--transaction-role=') | list }}
    pooler: "{{ (['--pooler'] if direct else []) + vip + names + mode if matriarch_endpoint | bool else [] }}"
    enable: "{{ ['clusterctl', 'endpoint', 'enable', '--yes', '--reason=Ansible', '--output=json'] + direct + pooler }}"
  block:
    - name: Compare the options of the endpoint
      ansible.builtin.command:
        argv: "{{ enable + ['--dry-run'] }}"
      register: matriarch_endpoint_plan
      changed_when: false

    # Without a change, this still verifies every host.
    - name: Start the endpoint
      ansible.builtin.command:
        argv: "{{ enable }}"
      changed_when: (matriarch_endpoint_plan.stdout | from_json).changes | length > 0
