---
# Runs on a host that is not a voter yet. The join string is a credential: it travels on stdout and
# stdin, in tasks that are not logged.
- name: Create a join string
  ansible.builtin.command: clusterctl invite
  delegate_to: "{{ matriarch_contact }}"
  register: matriarch_invite
  # The members may still be reloading.
  until: matriarch_invite.rc == 0
  retries: 5
  delay: 2
  changed_when: true
  # Unlike failed_when, this also applies after the last retry.
  ignore_errors: true
  no_log: true

- name: Run clusterctl join
  ansible.builtin.command:
    argv: "{{ ['clusterctl', 'join', '-'] + matriarch_host_flags + (['--witness'] if matriarch_host.witness else []) }}"
    stdin: "{{ matriarch_invite.stdout }}"
  register: matriarch_join
  changed_when: matriarch_join.rc == 0 and (matriarch_join.stdout | from_json).changed
  failed_when: false
  no_log: true
  when: matriarch_invite.rc == 0

- name: Report why the host did not join
  vars:
    result: "{{ matriarch_join if matriarch_invite.rc == 0 else matriarch_invite }}"
  ansible.builtin.fail:
    msg: "{{ result.stderr | default(result.msg, true) }}"
  when: result.rc != 0
