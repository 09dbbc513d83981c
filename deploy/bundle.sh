#!/usr/bin/env bash
# Builds a folder from which install.sh needs no internet access. Run it through `make bundle`.
# Arguments: Collegium's wheel, the role, the folder to write, and optionally a base model.
set -euo pipefail

wheel=$1 role=$2 out=$3 model=${4:-}
python=${PYTHON:-python3}

case "$role ${model:+with model}" in
  "council " | "node " | "hub " | "hospital "*) ;;
  *)
    echo "error: set ROLE to council, node, hub or hospital; only a hospital takes a MODEL" >&2
    exit 2
    ;;
esac

work=$(mktemp -d "$out.XXXXXX")
trap 'rm -rf "$work"' EXIT
bundle=$work/bundle
"$python" -m venv "$work/venv"
# Not `pip download`: some dependencies are published only as source, and building them needs the internet.
# Without --use-pep517, Debian 12's pip cannot build them.
"$work/venv/bin/pip" wheel --use-pep517 -c constraints.txt --wheel-dir "$bundle/wheels" \
  pip uv "${wheel}[$role]"

if [[ -n $model ]]; then
  echo "Fetching and testing $model ..."
  "$work/venv/bin/pip" install --quiet --no-index "$bundle"/wheels/uv-*.whl
  "$work/venv/bin/uv" pip install --quiet --no-config --no-cache --no-index --no-deps --python "$work/venv" "$bundle"/wheels/*.whl
  if [[ -d $model ]]; then source=(folder:model --folder "$model"); else source=("$model"); fi
  "$work/venv/bin/collegium" hospital fetch-model --source "${source[@]}" --model-cache "$work/cache"
  mkdir "$bundle/models"
  mv "$work"/cache/*/ "$bundle/models/$(basename "${model#*:}")"
fi

cp deploy/install.sh "$bundle"
echo "$role $("$python" -c 'import sysconfig; print(sysconfig.get_config_var("SOABI"))')" > "$bundle/TARGET"
(cd "$bundle" && find . -type f -print0 | LC_ALL=C sort -z | xargs -0 sha256sum) > "$work/SHA256SUMS"
mv "$work/SHA256SUMS" "$bundle"
rm -rf "$out"
mv "$bundle" "$out"
echo "Copy $out to the offline machine. Its checksum file has this SHA-256:"
sha256sum "$out/SHA256SUMS"
