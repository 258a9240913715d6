---
# Unlike the systemd module, this does not start a daemon that is stopped.
- name: Reload clusterd
  ansible.builtin.command: systemctl try-reload-or-restart clusterd  # noqa: command-instead-of-module
  changed_when: true
  throttle: 1
  when: matriarch_host.configured

- name: Reload HAProxy
  ansible.builtin.systemd:
    name: haproxy
    state: reloaded
