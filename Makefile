# Collegium: development tasks. `make help` lists them.

SHELL := /bin/bash
PYTHON ?= $(firstword $(foreach name,python3.11 python3.12 python3.13,$(if $(shell $(name) -c 'print(1)' 2> /dev/null),$(name))) python3)
VENV := .venv
BIN := $(VENV)/bin
EVM := contracts/evm
# Forge's npm launcher always exits with 0; this wrapper forwards the real exit code.
FORGE := node script/forge.mjs

SLITHER := $(CURDIR)/var/slither
DASHBOARD := orchestrator/dashboard
OIDC_PROVIDER := tests/oidc
ESLINT := tests/eslint
TOOLS := var/tools
VERSION := $(shell sed -n 's/^version = "\(.*\)"/\1/p' pyproject.toml)
WHEEL := dist/collegium-$(VERSION)-py3-none-any.whl

SEED ?= 1
# Settable only on make's command line: many environments define these names for other purposes.
PROXY :=
SYSTEM :=
DEEP :=
SUITE := core
FOLDER ?= var/demo
PYTEST_ARGS ?=
ONLY ?=
DATA ?=
MODEL ?=
ROLE ?= hospital
COLUMN ?=
ENGINE ?= podman
BUILD_OPTIONS ?=
IMAGES ?= hub node hospital

# A run starts hundreds of Python processes. Keep the bytecode cache, so that they do not all recompile.
unexport PYTHONDONTWRITEBYTECODE

comma := ,

.DEFAULT_GOAL := help

.PHONY: help
help: ## show this list
	@grep -hE '^[a-z][a-z0-9-]*:.*## ' $(MAKEFILE_LIST) | awk -F':.*## ' '{printf "  make %-9s %s\n", $$1, $$2}'

# The extra `dev` includes `demo`. Bytecode is left to the first import, because most modules are never used.
$(VENV)/.demo: EXTRA := demo
$(VENV)/.ready: EXTRA := dev
$(VENV)/.demo $(VENV)/.ready: pyproject.toml constraints.txt
	@test -x $(BIN)/pip || $(PYTHON) -c 'import sys; sys.exit(not (3, 11) <= sys.version_info < (3, 14))' || { \
	  echo "error: Collegium needs Python 3.11, 3.12 or 3.13, but $(PYTHON) is another version; set PYTHON=/path/to/python" >&2; \
	  exit 1; }
	test -x $(BIN)/pip || $(PYTHON) -m venv $(VENV)
	$(BIN)/python -I deploy/install_packages.py --torch -e '.[$(EXTRA)]'
	touch $(VENV)/.demo $@

%/node_modules/.ready: %/package.json %/package-lock.json
	cd $* && npm ci --no-audit --no-fund --loglevel=error
	touch $(@D)/.demo $@

%/node_modules/.demo: %/package.json %/package-lock.json
	cd $* && npm ci --omit=dev --no-audit --no-fund --loglevel=error
	touch $@

# Install the Debian packages $(1) if any is missing.
require_packages = dpkg -s $(1) > /dev/null 2>&1 || { apt-get update -qq && apt-get install -y -qq --no-install-recommends $(1); }

.PHONY: setup
setup: $(VENV)/.ready $(addsuffix /node_modules/.ready,$(EVM) $(DASHBOARD) $(OIDC_PROVIDER) $(ESLINT)) ## install all dependencies below this folder; SYSTEM=1 adds the programs that the longer suites need (Debian, root, micromamba)
ifdef SYSTEM
	@# The longer suites import some modules only in sandboxes, which cannot save bytecode. Some templates are not valid Python.
	$(BIN)/python -W ignore -m compileall -qq -j 0 -x /tests/ $(VENV)/lib || true
	$(call require_packages,$(shell cat tests/system-packages.txt))
	test -x var/s3/bin/minio || micromamba create --quiet --yes --prefix $(CURDIR)/var/s3 --channel conda-forge minio-server
endif

.PHONY: demo
demo: $(VENV)/.demo $(addsuffix /node_modules/.demo,$(EVM) $(DASHBOARD)) ## run a whole consortium on this machine; DATA=file, ONE_ROW_PER_PERSON=1, MODEL=folder-or-name, PRIVATE=1, POISON=1, MONEY=1, BASELINES=1, PROXY=1, KEEP=1, SEED=n, FOLDER=dir
	$(BIN)/collegium demo --out $(FOLDER) --seed $(SEED) \
	  $(if $(DATA),--data '$(DATA)') $(if $(MODEL),--model '$(MODEL)') $(foreach column,$(COLUMN),--column '$(column)') \
	  $(if $(ONE_ROW_PER_PERSON),--one-row-per-person) $(if $(PROXY),--proxy) $(if $(PRIVATE),--private) \
	  $(if $(POISON),--malicious) $(if $(MONEY),--money) $(if $(BASELINES),--baselines) $(if $(KEEP),--keep)

RUN_SUITES = $(if $(DEEP),COLLEGIUM_DEEP=1 FOUNDRY_PROFILE=deep PYTEST_TIMEOUT=14400) \
  $(BIN)/python -m tests.suites $(SUITE) $(PYTEST_ARGS)

.PHONY: test
test: setup ## run the checks and the core tests; SUITE=name,… or SUITE=all runs others (see CONTRIBUTING.md); DEEP=1 takes hours; PYTEST_ARGS=…
ifneq ($(filter core all,$(subst $(comma), ,$(SUITE))),)
	@# In parallel, because mypy uses only one core.
	mkdir -p var; $(MAKE) check > var/check.log 2>&1 & checks=$$!; $(RUN_SUITES); tested=$$?; \
	  wait $$checks; checked=$$?; cat var/check.log; exit $$((tested || checked))
else
	$(RUN_SUITES)
endif

.PHONY: check
check: setup ## check formatting, lint, types and import rules; DEEP=1 adds Slither's analysis of the contracts
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(ESLINT)/node_modules/.bin/eslint --config $(ESLINT)/config.mjs .
	cd $(EVM) && $(FORGE) fmt --check
	$(BIN)/mypy
	$(BIN)/lint-imports
ifdef DEEP
	test -x $(SLITHER)/bin/slither || $(PYTHON) -m venv $(SLITHER)
	$(SLITHER)/bin/pip install --quiet 'slither-analyzer==0.11.6'
	cd $(EVM) && PATH="$(CURDIR)/$(EVM)/node_modules/.bin:$$PATH" $(SLITHER)/bin/slither . --config-file slither.config.json --fail-high
endif

.PHONY: format
format: setup ## format Python and Solidity, and apply ruff's automatic fixes
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .
	cd $(EVM) && $(FORGE) fmt

.PHONY: bench
bench: setup ## run the benchmarks and compare them with their targets; ONLY=gas,incentives,aggregation,verify,artifacts,chain,sse,pages,inner,learning,demo,rivals,wan,skew,attacks,privacy,clinical,gpu,speed,intake,defaults,writing; DATA=folder of data sets; SEEDS=n; writes var/bench/NAME.json
	DATA=$(DATA) $(BIN)/python -m tests.bench $(if $(ONLY),--only $(ONLY))

# Not with --quiet, which hides the warnings from --strict.
.PHONY: docs
docs: setup ## build the documentation site into var/site; broken links are errors
	$(BIN)/mkdocs build --strict

.PHONY: generate
generate: setup ## rewrite the committed files that derive from the code: contract artifacts, OpenAPI schema, reference pages
	cd $(EVM) && npm run --silent artifacts
	$(BIN)/python -m tests.support.api_description
	$(BIN)/python -m tier_local.nvflare.patches.message_rules > docs/reference/nvflare-messages.md
	$(BIN)/python -W ignore::RuntimeWarning -m contracts.task.compatibility > docs/reference/incompatible-settings.md
	$(BIN)/python -m collegium.cli.reference > docs/reference/cli.md
	$(BIN)/python -m tests.support.reference_pages

$(TOOLS)/.containers: $(TOOLS)/.ready
	$(call require_packages,podman buildah runc catatonit netavark aardvark-dns iptables mmdebstrap)
	touch $@

# CPU builds, in separate prefixes because each has its own libggml. Ollama has no converter for safetensors since 0.34.1.
var/servers/.ready:
	micromamba create --quiet --yes --prefix $(CURDIR)/$(@D)/ollama --channel conda-forge 'ollama=0.24=cpu*'
	micromamba create --quiet --yes --prefix $(CURDIR)/$(@D)/llama.cpp --channel conda-forge 'llama.cpp>=9222=cpu*'
	touch $@

$(TOOLS)/.ready: deploy/tools.txt
	$(PYTHON) -m venv --clear $(TOOLS)
	$(TOOLS)/bin/pip install --quiet -r $<
	touch $@

# Remove build/ first, or setuptools packs stale files. The fixed date makes the wheel reproducible.
.PHONY: wheel
wheel: $(DASHBOARD)/node_modules/.ready ## build the wheel into dist/, with the dashboard's browser libraries
	rm -rf build dist/*.whl
	SOURCE_DATE_EPOCH=315532800 $(PYTHON) -m pip wheel --quiet --no-deps --wheel-dir dist .
	rm -rf build

.PHONY: bundle
bundle: wheel ## build a folder in dist/ for installing without internet access; ROLE=hospital, MODEL=hub:NAME
	PYTHON=$(PYTHON) deploy/bundle.sh $(WHEEL) '$(ROLE)' 'dist/collegium-$(ROLE)' '$(MODEL)'

.PHONY: release
release: $(addprefix sbom-,hub node hospital verify) ## build the wheel and a CycloneDX SBOM for each role into dist/

# The SBOM lists what is actually installed: the wheel with one extra, in an empty environment.
sbom-%: wheel $(TOOLS)/.ready
	$(PYTHON) -m venv --clear --without-pip var/release/$*
	$(TOOLS)/bin/python -I deploy/install_packages.py --python var/release/$*/bin/python '$(WHEEL)[$*]'
	$(TOOLS)/bin/cyclonedx-py environment var/release/$* --pyproject pyproject.toml --output-reproducible \
	  --output-file dist/collegium-$(VERSION)-$*.cdx.json

.PHONY: images
images: wheel $(EVM)/node_modules/.ready ## build the hub, node and hospital container images; IMAGES=hub, ENGINE=docker, BUILD_OPTIONS=…
	install -m 755 $(EVM)/node_modules/@foundry-rs/anvil-*/bin/anvil dist/anvil
	for role in $(IMAGES); do \
	  $(ENGINE) build $(BUILD_OPTIONS) --file deploy/containers/Containerfile --target $$role \
	    --tag localhost/collegium-$$role:$(VERSION) . || exit; \
	done

.PHONY: clean
clean: ## remove run and build output; keep the virtual environment and the model cache
	rm -rf var/demo var/release dist $(EVM)/out $(EVM)/cache .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
