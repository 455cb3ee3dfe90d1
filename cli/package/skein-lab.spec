# For cli/package/release, which defines the macros and has laid out the files.

# The programs may be for another architecture than that of the tools that would look at them.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: skein-lab
Version: %{skein_version}
Release: 1
Summary: %{skein_summary}
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= %{glibc}, skein, iproute, iptables, nftables, busybox, e2fsprogs, (docker-ce or moby-engine)
Recommends: curl

%description
%{skein_description}

%install
mkdir -p "%{buildroot}"
cp -a "%{skein_files}/." "%{buildroot}"

%files
/usr/bin/skein-lab
/usr/bin/skein-netsim
/usr/share/doc/skein-lab
/usr/share/skein-lab
