---
- name: Build or extend the cluster
  hosts: matriarch
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - matriarch

- name: Configure HAProxy
  ansible.builtin.import_playbook: haproxy.yml
