---
# Internal values. Most of them read `matriarch_host`, which survey.yml sets on every host.
matriarch_drop_ins: /etc/clusterd/clusterd.toml.d
matriarch_restore_drop_in: "{{ matriarch_drop_ins }}/60-ansible-restore.toml"
matriarch_package_copy: /var/cache/matriarch.deb

matriarch_hosts: "{{ groups['matriarch'] | map('extract', hostvars, 'matriarch_host') | list }}"
matriarch_databases: "{{ matriarch_hosts | rejectattr('witness') | list }}"
matriarch_configured: "{{ matriarch_hosts | selectattr('configured') | list }}"
# The hosts that reach a member with a quorum.
matriarch_connected: "{{ matriarch_hosts | selectattr('voters') | list }}"
# The host that runs the commands for the whole cluster, including `init`.
matriarch_contact: >-
  {{ (matriarch_connected + matriarch_configured + matriarch_databases)
     | rejectattr('witness') | map(attribute='host') | first | default('') }}

matriarch_host_flags: >-
  {{ ['--output=json', '--name=' ~ matriarch_name, '--address=' ~ matriarch_address, '--timeout=' ~ matriarch_timeout]
     + (['--bin-dir=' ~ matriarch_bin_dir] if matriarch_bin_dir and not matriarch_host.witness else [])
     + (['--data-dir=' ~ matriarch_data_dir] if matriarch_data_dir and not matriarch_host.witness else []) }}
matriarch_wait: [clusterctl, wait, --healthy, "--timeout={{ matriarch_health_timeout }}"]

# Succeeds if the running daemon is the installed binary. The path of a replaced one ends in "(deleted)".
matriarch_daemon_is_current: >-
  test "$(readlink "/proc/$(systemctl show --property=MainPID --value clusterd)/exe")" = /usr/bin/clusterd

# Checks a drop-in ($1) together with the host's other files before it is installed as $0.
matriarch_check_drop_in: >-
  set -e; [ -e /etc/clusterd/clusterd.toml ] || exit 0;
  copy=$(mktemp -d); trap 'rm -r "$copy"' EXIT;
  cp -pRL /etc/clusterd/clusterd.toml {{ matriarch_drop_ins }} "$copy";
  install -m 600 "$1" "$copy/clusterd.toml.d/$0";
  clusterd --config "$copy/clusterd.toml" --check-config
