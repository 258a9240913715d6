---
# A reload returns before the daemon has rejoined. The next host must wait until this one has a new
# admin socket and sees the other voters, or the cluster could lose its quorum. A voter that stays
# down only delays the run, and a daemon that is stopped is not started.
- name: Reload clusterd
  ansible.builtin.shell:
    cmd: |
      set -e
      systemctl --quiet is-active clusterd || exit 0
      opened() { stat -c %z /var/lib/clusterd/admin.sock 2>/dev/null || true; }
      before=$(opened)
      systemctl reload clusterd
      for attempt in $(seq 30); do
        sleep 1
        if [ "$(opened)" != "$before" ] && clusterctl local may-restart; then exit 0; fi
      done
      if [ "$(opened)" = "$before" ]; then
        echo "clusterd has not reloaded; see journalctl -u clusterd" >&2; exit 1
      fi
  changed_when: true
  throttle: 1
  when: matriarch_host.configured

- name: Reload HAProxy
  ansible.builtin.systemd:
    name: haproxy
    state: reloaded
