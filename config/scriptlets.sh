# shellcheck shell=sh
# What the Debian package and the RPM do to the services. `cargo xtask dist` copies this file into
# their scripts.

has_systemd() {
    [ -z "${DPKG_ROOT:-}" ] && [ -d /run/systemd/system ]
}

# Debian's wrapper obeys policy-rc.d.
invoke() {
    if [ -n "${DPKG_MAINTSCRIPT_NAME:-}" ]; then
        deb-systemd-invoke "$@"
    else
        systemctl "$@"
    fi
}

read_units() {
    ! has_systemd || systemctl --system daemon-reload || true
}

daemon_is_current() {
    pid=$(systemctl show --property=MainPID --value clusterd.service)
    [ "$(readlink "/proc/$pid/exe")" = /usr/bin/clusterd ]
}

may_restart() {
    clusterctl local may-restart
}

# Exit code 3 is an answer too: another voter is down.
new_daemon_answers() {
    daemon_is_current || return 1
    may_restart || [ $? -eq 3 ]
}

# Repeats a check for about 20 seconds, and prints its last output if it never passes.
eventually() {
    deadline=$(($(date +%s) + 20))
    until output=$("$1" 2>&1); do
        if [ "$(date +%s)" -ge "$deadline" ]; then
            [ -z "$output" ] || printf '%s\n' "$output" >&2
            return 1
        fi
        sleep 1
    done
}

# A reload validates the configuration with the new binary, in the unit's environment, and then
# re-executes the daemon. Unlike a restart, it leaves the old daemon running if validation fails.
reload_daemon() {
    eventually may_restart &&
        invoke reload clusterd.service &&
        eventually new_daemon_answers
}

# Moves a running clusterd to the new binary. Starts and enables nothing, and never restarts
# clusterd-guard, which would stop PostgreSQL.
after_installation() {
    read_units
    if has_systemd && systemctl --quiet is-active clusterd.service && ! daemon_is_current; then
        # A reload does not start the units that a new version wants.
        systemctl start clusterd-endpoint.socket || true
        # A failure here would leave the package unconfigured and block every other upgrade.
        if reload_daemon; then
            echo "matriarch: clusterd runs the new version; PostgreSQL was not restarted."
        else
            echo "matriarch: warning: could not move the running clusterd to the new version." >&2
            echo "Check 'clusterctl status' and 'journalctl -u clusterd', then run:" >&2
            echo "    clusterctl local may-restart && systemctl reload clusterd" >&2
        fi
    fi
}

# The daemon stops first: on the primary it switches over, which needs the guard.
stop_services() {
    has_systemd || return 0
    for unit in clusterd.service clusterd-guard.service clusterd-pooler.service clusterd-vip.service \
        clusterd-vip@primary.service clusterd-vip@read.service clusterd-endpoint.socket clusterd-attach.service; do
        [ "$(systemctl show --property=LoadState --value "$unit")" != not-found ] || continue
        # A unit that is masked or failed to load cannot be stopped, and need not be.
        invoke stop "$unit" || ! systemctl --quiet is-active "$unit" || return 1
    done
}

# Deletes no data, Raft state, configuration or secrets. The package does not own them, and the
# secrets may be the only way to read a backup.
disable_removed_units() {
    for unit in clusterd.service clusterd-guard.service; do
        link=${DPKG_ROOT:-}/etc/systemd/system/multi-user.target.wants/$unit
        # A link that still resolves belongs to a unit that was installed in another way.
        [ -e "$link" ] || rm -f "$link"
    done
    if [ -d "${DPKG_ROOT:-}/etc/clusterd" ]; then
        echo "matriarch: kept /etc/clusterd, the state directory and the PostgreSQL data."
    fi
}
