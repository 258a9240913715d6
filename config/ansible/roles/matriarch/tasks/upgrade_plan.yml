---
- name: Survey the hosts
  ansible.builtin.import_tasks: survey.yml

- name: Require a package and a member
  ansible.builtin.assert:
    that:
      - matriarch_package | length > 0
      - matriarch_name in matriarch_host.voters
    fail_msg: >-
      {{ 'This host is not a member of a cluster with a quorum; see `clusterctl status`, or run site.yml.'
         if matriarch_package else 'Set matriarch_package to the path of the new Debian package.' }}
    quiet: true

- name: Find the primary of a healthy cluster
  ansible.builtin.command:
    argv: "{{ matriarch_wait + ['--output=json'] }}"
  register: matriarch_health
  changed_when: false
  check_mode: false

- name: Copy the package
  ansible.builtin.copy:
    src: "{{ matriarch_package }}"
    dest: "{{ matriarch_package_copy }}"
    mode: "0644"
  check_mode: false

# An interrupted run may have installed the package without reloading the daemon.
- name: Compare the package with the installed and the running version
  ansible.builtin.shell:
    cmd: |
      set -e
      if [ "$(dpkg-deb --field {{ matriarch_package_copy }} Package)" != matriarch ]; then
        echo "matriarch_package is not a package of Matriarch" >&2; exit 1
      fi
      new=$(dpkg-deb --field {{ matriarch_package_copy }} Version)
      old=$(dpkg-query -W -f '${Version}' matriarch)
      if dpkg --compare-versions "$new" lt "$old"; then
        echo "cannot downgrade from $old to $new" >&2; exit 1
      fi
      [ "$new" = "$old" ] && {{ matriarch_daemon_is_current }} || echo outdated
  register: matriarch_version
  changed_when: false
  check_mode: false

- name: Order the outdated members
  ansible.builtin.group_by:
    key: matriarch_upgrade_{{ 'last' if (matriarch_health.stdout | from_json).primary == matriarch_name else 'first' }}
  changed_when: false
  when: matriarch_version.stdout == 'outdated'
