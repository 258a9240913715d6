---
# Runs on one host, and only after every host was found empty or this one is the only member.

# A new repository cannot be listed, nor can any with put-only credentials. So only a backup that is
# listed stops the run.
- name: List the backups that the new cluster's repository already holds
  vars:
    credentials: "{{ matriarch_backup.read_credentials | default(matriarch_backup.credentials) | default('') }}"
  ansible.builtin.command:
    argv: >-
      {{ ['runuser', '-u', 'postgres', '--', 'clusterd-backup', 'list', '--json', '--repository=' ~ matriarch_backup.repository]
         + (['--credentials=' ~ credentials] if credentials else []) }}
    chdir: /
  register: matriarch_old_backups
  changed_when: false
  failed_when: false
  when: matriarch_backup and not matriarch_host.configured

- name: Require an unused repository
  ansible.builtin.assert:
    that: matriarch_old_backups.stdout | default('[]', true) | from_json | length == 0
    fail_msg: >-
      matriarch_backup.repository holds the backups of another cluster. Choose a new, empty one.
      To restore those backups, use rebuild.yml.
    quiet: true

# `init` generates only the secrets that are missing.
- name: Provide the application's password
  ansible.builtin.copy:
    content: "{{ matriarch_app_password }}"
    dest: /etc/clusterd/app-password
    mode: "0600"
  no_log: true
  when: matriarch_app_password | string | length > 0 and not matriarch_host.configured

# The output contains a join string.
- name: Run clusterctl init
  ansible.builtin.command:
    argv: >-
      {{ ['clusterctl', 'init', '--cluster=' ~ matriarch_cluster, '--preset=' ~ matriarch_preset] + matriarch_host_flags
         + [matriarch_allow] | flatten | map('regex_replace', '^', '--allow=') | list }}
  register: matriarch_init
  changed_when: matriarch_init.rc == 0 and (matriarch_init.stdout | from_json).changed
  failed_when: false
  no_log: true

- name: Report why init failed
  ansible.builtin.fail:
    msg: "{{ matriarch_init.stderr | default(matriarch_init.msg, true) }}"
  when: matriarch_init.rc != 0

# The old repository is not needed again, and must not be required by a later start.
- name: Remove the restore configuration
  ansible.builtin.file:
    path: "{{ matriarch_restore_drop_in }}"
    state: absent
  when: matriarch_rebuild | default(false)
