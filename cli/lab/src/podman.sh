#!/bin/sh
# Runs Podman's service on folders of its own, with what `tests/install` has unpacked: podman FOLDER
# It listens at FOLDER/docker.sock. What a reboot would clear is in FOLDER/exec.
set -eu
folder="$1"
root="${SKEIN_PODMAN_ROOT:-/usr/local/lib/skein/podman}"
libraries="$root/usr/lib/$(uname -m)-linux-gnu"
mkdir -p "$folder/exec" "$folder/dpkg" "$folder/tmp" "$folder/networks"
printf '#!/bin/sh\nexec %s --root %s "$@"\n' "$(command -v runc || echo /usr/sbin/runc)" "$folder/exec/runc" >"$folder/runc.new"
chmod +x "$folder/runc.new"
mv "$folder/runc.new" "$folder/runc"
cat >"$folder/containers.conf" <<END
[containers]
init_path = "$root/usr/bin/catatonit"
default_ulimits = []
[network]
network_config_dir = "$folder/networks"
cni_plugin_dirs = ["$root/usr/lib/cni", "/usr/lib/cni"]
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
tmp_dir = "$folder/exec/libpod"
image_copy_tmp_dir = "$folder/tmp"
conmon_path = ["$root/usr/bin/conmon"]
conmon_env_vars = ["LD_LIBRARY_PATH=$libraries"]
helper_binaries_dir = ["$root/usr/lib/podman", "/usr/lib/podman"]
runtime = "runc"
[engine.runtimes]
runc = ["$folder/runc"]
END
# Docker too speaks plain HTTP with a registry on loopback.
printf '[[registry]]\nlocation = "%s"\ninsecure = true\n' 127.0.0.1 localhost >"$folder/registries.conf"
export CONTAINERS_REGISTRIES_CONF="$folder/registries.conf"
# conmon leaves files where it runs.
cd "$folder"
echo $$ >"$folder/engine.pid"
# It asks dpkg about its helpers for each description of itself, which is slow unless dpkg knows nothing.
export DPKG_ADMINDIR="$folder/dpkg" CONTAINERS_CONF="$folder/containers.conf" LD_LIBRARY_PATH="$libraries"
exec "$root/usr/bin/podman" --root "$folder/data" --runroot "$folder/exec/run" --storage-driver overlay \
  system service --time 0 "unix://$folder/docker.sock"
