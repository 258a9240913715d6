---
- name: Rebuild a lost cluster on empty hosts from its backup repository
  hosts: matriarch
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - role: matriarch
      matriarch_rebuild: true

- name: Configure HAProxy
  ansible.builtin.import_playbook: haproxy.yml
