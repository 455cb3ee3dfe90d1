#!/bin/sh
# Installs or upgrades skein from a release. Nothing is changed until the download has been verified.
set -eu

usage() {
  cat <<'END'
Usage, as root: install.sh SOURCE [OPTION..] [--join CODE [FLAG..]]

  SOURCE          the URL or the folder of a release
  --format NAME   deb, rpm or tar [default: as skein was installed, or else what this system uses]
  --prefix DIR    where the tarball goes [default: /usr/local]; implies --format tar
  --join CODE     join a cluster; what follows goes to `skein service install`
END
}

fail() {
  echo "install.sh: $*" >&2
  exit 1
}

has() {
  command -v "$1" >/dev/null 2>&1
}

find_architecture() {
  [ "$(uname -s)" = Linux ] || fail "a node runs on Linux, and this is $(uname -s); the release has the client for macOS and Windows as an archive."
  architecture="$(uname -m)"
  # A Raspberry Pi may have a 64-bit kernel under a 32-bit system.
  case "$architecture-$(getconf LONG_BIT 2>/dev/null || true)" in
  *-32 | i?86-* | armv*) fail "this system is 32-bit, and skein needs a 64-bit one, such as Raspberry Pi OS (64-bit)." ;;
  x86_64-* | aarch64-*) ;;
  *) fail "skein runs on x86-64 and ARM64, and this is $architecture." ;;
  esac
}

# A second copy in another place would not be the one that the service runs.
usual_format() {
  if [ -x /usr/local/bin/skein ]; then
    echo tar
  elif has apt-get && has dpkg; then
    echo deb
  elif has dnf || has zypper; then
    echo rpm
  else
    echo tar
  fi
}

# Gets a file of the release into the working folder.
fetch() {
  status=0
  case "$source" in
  http://* | https://*)
    if has curl; then
      curl --fail --silent --show-error --location --connect-timeout 30 --speed-limit 1 --speed-time 60 \
        --output "$work/$1" "$source/$1" 2>"$work/error" || status=$?
    elif has wget; then
      wget -T 60 -t 1 -O "$work/$1" "$source/$1" 2>"$work/error" || status=$?
    else
      fail "there is neither curl nor wget; install one, or give a folder with the release."
    fi
    ;;
  *) cp "$source/$1" "$work/$1" 2>"$work/error" || status=$? ;;
  esac
  [ "$status" != 0 ] || return 0
  [ ! -s "$work/$1" ] || fail "the download of $source/$1 was cut short, so nothing was changed; run this again."
  fail "$source/$1 cannot be fetched ($(grep . "$work/error" | tail -n 1)), so nothing was changed."
}

# Sets `file` and `version`.
fetch_verified() {
  fetch SHA256SUMS
  listed="$(grep -E "^[0-9a-f]{64}  skein-[0-9][0-9A-Za-z.+-]*-linux-$architecture\\.$format(\\.gz)?\$" "$work/SHA256SUMS" | head -n 1)"
  [ -n "$listed" ] || fail "$source/SHA256SUMS lists no $format file for $architecture, so nothing was changed."
  file="${listed#*  }"
  version="${file#skein-}"
  version="${version%-linux-*}"
  fetch "$file"
  [ "$(cd "$work" && sha256sum "$file")" = "$listed" ] ||
    fail "$file does not match its checksum, so nothing was changed; it is damaged or incomplete at $source."
}

# An earlier release may not be able to read what a later one has stored.
refuse_older() {
  installed="$("$program" --version 2>/dev/null | cut -d ' ' -f 2)"
  # With a tilde, a version such as 1.0.0-rc1 sorts before 1.0.0.
  newest="$(printf '%s\n' "$installed" "$version" | tr - '~' | sort -V | tail -n 1 | tr '~' -)"
  [ "$newest" = "$version" ] || fail "skein $installed is installed, and $source has the older $version, so nothing was changed."
}

install_tar() {
  tar -xzf "$work/$file" -C "$work" --no-same-owner || fail "$file cannot be unpacked in $work, so nothing was changed."
  # It takes its place in one step, and only once it has run there.
  staged="$program.new"
  { mkdir -p "$prefix/bin" "$prefix/share" && cp "$work/skein/bin/skein" "$staged"; } 2>"$work/error" ||
    fail "$prefix cannot be written ($(tail -n 1 "$work/error")), so nothing was changed."
  "$staged" --version >/dev/null 2>&1 ||
    fail "the program does not run on this system, so nothing was changed; it needs glibc 2.28 or later."
  cp -R "$work/skein/share/." "$prefix/share"
  if cmp -s "$staged" "$program"; then return; fi
  sync "$staged"
  mv -f "$staged" "$program"
  if has systemctl && systemctl cat skein.service 2>/dev/null | grep -qF "ExecStart=$program "; then
    systemctl try-restart skein.service
  fi
}

# The package restarts the service.
install_package() {
  [ "$(id -u)" = 0 ] || fail "only root installs packages; use sudo, or --prefix DIR."
  # apt reads it as a user of its own.
  chmod a+rX "$work" "$work/$file"
  if [ "$format" = deb ]; then
    # Without a network, what is installed may do.
    apt-get update -qq || true
    # apt does not see a snap, and would add a second Docker that hides the containers of the first.
    if has snap && snap list docker >/dev/null 2>&1; then
      echo "Docker is a snap here, so no other engine is installed. skein doctor says how to replace it and keep its volumes."
      set -- --no-install-recommends
    fi
    # A new machine may be installing its first updates, and apt-get waits for their lock only if it is told to.
    DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=600 install -y -q "$@" "$work/$file"
  elif has dnf; then
    dnf install -y "$work/$file"
  else
    zypper --non-interactive install --allow-unsigned-rpm "$work/$file"
  fi || fail "the package manager has not installed $file, and says why above; --format tar does without it."
}

join() {
  if [ -f "${SKEIN_DATA_DIR:-/var/lib/skein}/cluster.json" ] || systemctl is-active --quiet skein.service 2>/dev/null; then
    echo "This machine belongs to a cluster already, so the code was not used."
    return
  fi
  if has podman && ! has docker; then systemctl enable --now podman.socket; fi
  "$program" service install --join "$@"
}

main() {
  source="" format="" prefix="" staged=""
  while [ $# -gt 0 ]; do
    case "$1" in
    --help) usage && return ;;
    --format | --prefix | --join) [ $# -ge 2 ] || fail "$1 needs a value; see --help." ;;
    -*) fail "there is no option $1; see --help." ;;
    *) [ -z "$source" ] || fail "there are two sources, $source and $1; see --help." ;;
    esac
    case "$1" in
    --join) shift && break ;;
    --format) format="$2" && shift ;;
    --prefix) prefix="$2" && shift ;;
    *) source="${1%/}" ;;
    esac
    shift
  done
  [ -n "$source" ] || fail "give the URL or the folder of a release; see --help."
  [ -z "$prefix" ] || [ "${format:=tar}" = tar ] || fail "--prefix is only for --format tar."
  case "${format:=$(usual_format)}" in
  tar) program="${prefix:=/usr/local}/bin/skein" ;;
  deb | rpm) program=/usr/bin/skein ;;
  *) fail "there is no format $format; there are deb, rpm and tar." ;;
  esac
  find_architecture

  umask 022
  work="$(mktemp -d)"
  trap 'rm -rf "$work" ${staged:+"$staged"}' EXIT
  trap 'exit 130' INT TERM
  fetch_verified
  refuse_older
  if [ "$format" = tar ]; then install_tar; else install_package; fi
  echo "$("$program" --version) is installed as $program."
  if [ $# -gt 0 ]; then join "$@"; fi
}

# In braces, so that a script that is cut short does nothing.
{ main "$@" </dev/null; }
