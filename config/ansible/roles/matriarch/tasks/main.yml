---
- name: Survey the hosts
  ansible.builtin.import_tasks: survey.yml

- name: Check that the hosts can form this cluster
  ansible.builtin.import_tasks: preflight.yml

- name: Install and configure
  ansible.builtin.import_tasks: install.yml

# With one configured host, `init` finishes an interrupted run and otherwise changes nothing.
- name: Create the cluster
  ansible.builtin.include_tasks: init.yml
  when:
    - not ansible_check_mode
    - matriarch_configured | length <= 1
    - inventory_hostname == matriarch_contact

# The loop adds one member at a time, each with a fresh join string.
- name: Add the new members
  ansible.builtin.include_tasks: join.yml
  loop: "{{ groups['matriarch'] | reject('eq', matriarch_contact) | list }}"
  when:
    - inventory_hostname == item
    - not ansible_check_mode
    - matriarch_name not in matriarch_host.voters

- name: Apply the settings and take the first backup
  ansible.builtin.include_tasks: cluster.yml
  when:
    - not ansible_check_mode
    - inventory_hostname == matriarch_contact
