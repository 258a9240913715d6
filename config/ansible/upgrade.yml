---
- name: Plan the rolling upgrade
  hosts: matriarch
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Find the outdated members and the primary
      ansible.builtin.import_role:
        name: matriarch
        tasks_from: upgrade_plan

# The plan fills both groups. Hosts are taken in the order of the pattern.
- name: Upgrade the standbys and witnesses, then the primary
  hosts: matriarch_upgrade_first:matriarch_upgrade_last
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Upgrade one member
      ansible.builtin.import_role:
        name: matriarch
        tasks_from: upgrade_member
