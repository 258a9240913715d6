---
- name: Check the inventory and the hosts
  vars:
    problems: "{{ lookup('ansible.builtin.template', 'problems.j2', convert_data=false) | trim }}"
  ansible.builtin.assert:
    that: problems | length == 0
    fail_msg: "{{ problems }}"
    quiet: true
