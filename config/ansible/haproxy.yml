---
- name: Route clients to the cluster
  hosts: matriarch_haproxy
  become: true
  gather_facts: false
  tasks:
    - name: Configure HAProxy
      ansible.builtin.import_role:
        name: matriarch
        tasks_from: haproxy
