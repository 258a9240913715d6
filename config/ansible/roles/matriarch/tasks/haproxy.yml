---
- name: Install HAProxy
  ansible.builtin.apt:
    name: haproxy
    update_cache: "{{ matriarch_apt_update }}"

- name: Write HAProxy's configuration
  ansible.builtin.template:
    src: haproxy.cfg.j2
    dest: /etc/haproxy/haproxy.cfg
    mode: "0644"
    validate: /usr/sbin/haproxy -c -f %s
  notify: Reload HAProxy

- name: Start HAProxy
  ansible.builtin.systemd:
    name: haproxy
    enabled: true
    state: started
