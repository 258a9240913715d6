# Packages the files that `cargo xtask dist` has staged. rpmbuild derives the required libraries and
# symbol versions from the binaries.

# The binaries are already stripped, and the man pages compressed.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none

Name: matriarch
Version: @VERSION@
Release: @RELEASE@.el9
Summary: High-availability cluster manager for PostgreSQL
License: Apache-2.0
Requires: findutils, iproute, systemd, util-linux
# Not Recommends: dnf would install the distribution's PostgreSQL beside that of PGDG.
Suggests: ca-certificates, haproxy, keepalived, pgbouncer >= 1.26.2, postgresql-server

%description
Matriarch runs a PostgreSQL cluster with automatic failover, fencing, backups
and point-in-time recovery. Its members agree through Raft, so it needs no
external consensus store.

Installing the package starts nothing. Run "clusterctl init" on the first host
and "clusterctl join" on the others.

%install
mkdir -p "%{buildroot}"
cp -a "%{_sourcedir}/." "%{buildroot}"

%post
. ../scriptlets.sh
after_installation

# $1 is the number of versions that remain installed, so 0 means a removal and not an upgrade.
%preun
. ../scriptlets.sh
if [ "$1" -eq 0 ]; then
    stop_services
fi

%postun
. ../scriptlets.sh
if [ "$1" -eq 0 ]; then
    disable_removed_units
    read_units
fi

%files
/usr/bin/*
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/man/man1/*
/usr/share/matriarch
/usr/share/zsh/site-functions/*
%doc /usr/share/doc/matriarch
%license /usr/share/licenses/matriarch
