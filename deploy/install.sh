#!/usr/bin/env bash
# Installs or upgrades Collegium in /opt/collegium, from a source checkout or from an offline bundle.
set -euo pipefail

prefix=/opt/collegium
python=${PYTHON:-python3}
here=$(dirname "$(realpath "$0")")

fail() {
  echo "error: $*" >&2
  exit 2
}

require_packages() {
  local package missing=()
  for package in "$@"; do
    [[ $(dpkg-query -W -f '${db:Status-Status}' "$package" 2> /dev/null) == installed ]] || missing+=("$package")
  done
  ((${#missing[@]})) || return 0
  command -v apt-get > /dev/null || fail "without apt-get, install from a bundle or by hand: see docs/how-to/deploy-network.md"
  apt-get update -qq
  apt-get install -y --no-install-recommends "${missing[@]}"
}

install_from_source() {
  cd "$here/.."
  require_packages python3-venv acl
  # Triton compiles a Python module when PyTorch or a trainer first runs one of its GPU kernels.
  [[ $role != hospital ]] || require_packages gcc libc6-dev python3-dev
  if [[ $role == hub ]]; then
    # Only for the dashboard's browser libraries.
    command -v npm > /dev/null || require_packages npm
  else
    export COLLEGIUM_NO_DASHBOARD=1
  fi
  [[ -x $prefix/bin/pip ]] || "$python" -I -m venv "$prefix"
  # Setuptools would pack the stale files of an earlier build.
  rm -rf build
  local packages=(".[$role]")
  [[ $role != hospital ]] || packages=(--torch ".[hospital]")
  "$prefix/bin/python" -I deploy/install_packages.py "${packages[@]}"
}

install_from_bundle() {
  cd "$here"
  [[ -z $(find . ! -type f ! -type d) ]] || fail "links or special files were added to the bundle: copy it again"
  find . -type f ! -path ./SHA256SUMS -print0 | LC_ALL=C sort -z | xargs -0 sha256sum | diff SHA256SUMS - >&2 ||
    fail "the files above differ from the bundle that was built: copy it again, into a new folder"
  local target
  target="$role $("$python" -I -c 'import sysconfig; print(sysconfig.get_config_var("SOABI"))')"
  [[ $target == "$(< TARGET)" ]] || fail "the bundle is for '$(< TARGET)', not for '$target': build another"
  # Debian's Python has no pip of its own, so pip runs from its wheel. It installs uv, which is faster.
  [[ -x $prefix/bin/python ]] || "$python" -I -m venv --without-pip "$prefix"
  "$prefix/bin/python" "$(echo wheels/pip-*.whl)/pip" --isolated install --quiet --no-index --force-reinstall wheels/uv-*.whl
  # Two builds of Collegium can have the same version number.
  "$prefix/bin/uv" pip install --quiet --no-config --no-index --no-deps --python "$prefix" \
    --reinstall-package collegium wheels/*.whl
  if [[ -d models ]]; then
    local model
    model=$(echo models/*)
    rm -rf "${prefix:?}/$model"
    cp -r --parents --no-preserve=mode "$model" "$prefix"
    echo "To use the bundle's base model: collegium hospital init --invite FILE --model $prefix/$model"
  fi
}

create_database() {
  require_packages postgresql
  systemctl start postgresql
  cd /
  runuser -u postgres -- psql --quiet --set ON_ERROR_STOP=1 << 'SQL'
SELECT 'CREATE USER collegium' WHERE NOT EXISTS (SELECT FROM pg_roles WHERE rolname = 'collegium') \gexec
SELECT 'CREATE DATABASE collegium OWNER collegium'
  WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = 'collegium') \gexec
SQL
}

case "$*" in
  council | node | hospital | hub | "hub --postgresql") role=$1 ;;
  "hub --builtin-chain" | "hub --postgresql --builtin-chain" | "hub --builtin-chain --postgresql")
    [[ ! -d $here/wheels ]] || fail "a bundle has no Anvil: omit --builtin-chain, and copy anvil to $prefix/bin"
    role=$1
    ;;
  *) fail "usage: $0 council | node | hospital | hub [--postgresql] [--builtin-chain]" ;;
esac
((EUID == 0)) || fail "only root can write $prefix; docs/how-to/deploy-network.md shows how to install without root"
if systemctl is-active --quiet 'collegium-*.service' 2> /dev/null; then
  fail "running services would mix old and new code: first run systemctl stop 'collegium-*'"
fi

# The services' users must be able to read the installation.
umask 022
if [[ $role == hub && ! -x /usr/sbin/nginx ]]; then
  require_packages nginx-light
  # The hub runs its own nginx. Debian's would serve a default page on port 80.
  systemctl disable --now nginx || echo "warning: could not disable Debian's nginx service" >&2
fi
# The services cannot save bytecode. Links into uv's cache could have modes that keep them from reading.
export UV_COMPILE_BYTECODE=1 UV_NO_CACHE=1
if [[ -d $here/wheels ]]; then install_from_bundle; else install_from_source; fi
# uv leaves this file writable by every user.
rm -f "$prefix/.lock"
ln -sf "$prefix/bin/collegium" /usr/local/bin/
[[ $* != *--builtin-chain* ]] || "$prefix/bin/python" -I -c 'from deploy.hub.builtin_chain.anvil import ensure_anvil; ensure_anvil()'
[[ $* != *--postgresql* ]] || create_database
echo "Installed $("$prefix/bin/collegium" --version) for the role $role."
