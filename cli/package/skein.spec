# For cli/package/release, which defines the macros and has laid out the files.

# The program may be for another architecture than that of the tools that would look at it.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: skein
Version: %{skein_version}
Release: 1
Summary: %{skein_summary}
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= %{glibc}, nftables >= 1.0.1, iptables
Recommends: (podman or docker-ce or moby-engine), ca-certificates, e2fsprogs

%description
%{skein_description}

%install
mkdir -p "%{buildroot}"
cp -a "%{skein_files}/." "%{buildroot}"

%post
# The service is not started here, since that would found a cluster on a machine that may be meant to join one.
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  systemctl try-restart skein.service
fi
if [ "$1" = 1 ]; then
  echo "To begin a cluster: sudo skein service install"
  echo "To join one:        sudo skein service install --join CODE"
fi

%preun
# Without the program nothing could remove its containers and rules. The data stays.
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
  skein service uninstall --keep-data || echo "skein's containers and rules may be left; a reboot removes the rules" >&2
fi

%files
/usr/bin/skein
/usr/lib/systemd/system/libpod-.scope.d/skein.conf
/usr/lib/systemd/system/skein.service
/usr/share/bash-completion/completions/skein
/usr/share/doc/skein
/usr/share/fish/vendor_completions.d/skein.fish
/usr/share/man/man1/skein*
/usr/share/zsh/site-functions/_skein
