---
# The primary may have changed since the plan was made.
- name: Require a healthy cluster
  ansible.builtin.command:
    argv: "{{ matriarch_wait + ['--output=json'] }}"
  register: matriarch_health
  changed_when: false
  check_mode: false

- name: Switch over
  when:
    - (matriarch_health.stdout | from_json).primary == matriarch_name
    - matriarch_upgrade_switchover | bool
    - matriarch_databases | length > 1
  block:
    - name: Move the primary to an upgraded standby
      ansible.builtin.command:
        argv: [clusterctl, switchover, --yes, "--from={{ matriarch_name }}", --reason=Ansible upgrade]
      changed_when: true

    - name: Wait until the former primary streams
      ansible.builtin.command:
        argv: "{{ matriarch_wait }}"
      changed_when: false

- name: Install the package
  ansible.builtin.apt:
    deb: "{{ matriarch_package_copy }}"

# The package only warns if it could not do this. Unlike a restart, a reload leaves the old daemon
# running if the new one rejects the configuration.
- name: Move the daemon to the new binary
  ansible.builtin.shell:
    cmd: |
      set -e
      if {{ matriarch_daemon_is_current }}; then exit 0; fi
      clusterctl local may-restart
      systemctl reload clusterd
      for attempt in $(seq 30); do
        if {{ matriarch_daemon_is_current }}; then exit 0; fi
        sleep 1
      done
      echo "clusterd still runs the old binary; see journalctl -u clusterd" >&2
      exit 1
  register: matriarch_reload
  changed_when: matriarch_reload.stdout | length > 0

# The other members may not have noticed yet that this daemon is down.
- name: Wait until this member reports a healthy cluster
  ansible.builtin.command:
    argv: "{{ matriarch_wait + ['--endpoints=' ~ matriarch_host.peer] }}"
  changed_when: false
