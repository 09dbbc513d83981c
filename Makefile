# Collegium: development tasks. `make help` lists them.

SHELL := /bin/bash
PYTHON ?= $(firstword $(foreach name,python3.11 python3.12 python3.13,$(if $(shell $(name) -c 'print(1)' 2> /dev/null),$(name))) python3)
# pip installs torch from its configured index. TORCH_INDEX adds another, such as PyTorch's CPU-only index.
TORCH_INDEX ?=
VENV := .venv
BIN := $(VENV)/bin
EVM := contracts/evm
# Forge's npm launcher always exits with 0; this wrapper forwards the real exit code.
FORGE := node script/forge.mjs

SLITHER := $(CURDIR)/var/slither
DASHBOARD := orchestrator/dashboard
OIDC_PROVIDER := tests/oidc
TOOLS := var/tools
VERSION := $(shell sed -n 's/^version = "\(.*\)"/\1/p' pyproject.toml)
WHEEL := dist/collegium-$(VERSION)-py3-none-any.whl

SEED ?= 1
# Settable only on make's command line: many environments define PROXY for another purpose.
PROXY :=
FOLDER ?= var/demo
PYTEST_ARGS ?=
ONLY ?=
DATA ?=
MODEL ?=
ROLE ?= hospital
COLUMN ?=
DEPLOYMENT ?= deployment.json
OUT ?= var/explorer
ENGINE ?= podman
BUILD_OPTIONS ?=
IMAGES ?= hub node hospital

# A run starts hundreds of Python processes. Keep the bytecode cache, so that they do not all recompile.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help

.PHONY: help
help: ## show this list
	@grep -hE '^[a-z][a-z0-9-]*:.*## ' $(MAKEFILE_LIST) | awk -F':.*## ' '{printf "  make %-22s %s\n", $$1, $$2}'

$(VENV)/.ready: pyproject.toml constraints.txt
	@test -x $(BIN)/pip || $(PYTHON) -c 'import sys; sys.exit(not (3, 11) <= sys.version_info < (3, 14))' || { \
	  echo "error: Collegium needs Python 3.11, 3.12 or 3.13, but $(PYTHON) is another version; set PYTHON=/path/to/python" >&2; \
	  exit 1; }
	test -x $(BIN)/pip || $(PYTHON) -m venv $(VENV)
	$(BIN)/pip install --quiet --upgrade 'pip>=25'
	$(BIN)/pip install --quiet $(if $(TORCH_INDEX),--extra-index-url $(TORCH_INDEX)) -c constraints.txt -e '.[dev]'
	touch $@

%/node_modules/.ready: %/package.json %/package-lock.json
	cd $* && npm ci --no-audit --no-fund --loglevel=error
	touch $@

.PHONY: setup
setup: $(VENV)/.ready $(EVM)/node_modules/.ready $(DASHBOARD)/node_modules/.ready \
  $(OIDC_PROVIDER)/node_modules/.ready ## install all dependencies into .venv and three node_modules folders

# Install the Debian packages $(1) if any is missing.
require_packages = dpkg -s $(1) > /dev/null 2>&1 || { apt-get update -qq && apt-get install -y -qq --no-install-recommends $(1); }

TEST_PACKAGES := acl chromium curl iproute2 jq munge nginx-light pgbouncer postgresql slurm-client slurmctld slurmd systemd tinyproxy-bin

.PHONY: test-deps
test-deps: s3-server ## install the system programs that some tests need (Debian, as root; MinIO needs micromamba)
	$(call require_packages,$(TEST_PACKAGES))

.PHONY: s3-server
s3-server: ## install MinIO into var/s3 with micromamba; the S3 tests are skipped without it
	test -x var/s3/bin/minio || micromamba create --quiet --yes --prefix $(CURDIR)/var/s3 --channel conda-forge minio-server

.PHONY: demo
demo: setup ## run a whole consortium on this machine; DATA=file, MODEL=folder-or-name, PRIVATE=1, POISON=1, MONEY=1, BASELINES=1, PROXY=1, KEEP=1, SEED=n, FOLDER=dir
	$(BIN)/collegium demo --folder $(FOLDER) --seed $(SEED) \
	  $(if $(DATA),--data '$(DATA)') $(if $(MODEL),--model '$(MODEL)') $(foreach column,$(COLUMN),--column '$(column)') \
	  $(if $(PROXY),--proxy) $(if $(PRIVATE),--private) \
	  $(if $(POISON),--poison) $(if $(MONEY),--money) $(if $(BASELINES),--baselines) $(if $(KEEP),--keep)

.PHONY: test
test: setup ## run all checks and the default test suites
	$(MAKE) --jobs=2 --output-sync=target check test-contracts
	$(MAKE) test-python

# A file's tests run in one process, because they share expensive fixtures.
BY_FILE := --dist loadfile --no-loadscope-reorder
# Slowest suites first.
TESTS := $(addprefix tests/,e2e/test_tabular_task.py integration faults chain browser/test_live.py property unit)

.PHONY: test-python
test-python: setup ## run the Python tests in four processes, except those marked `slow` or `fault`
	$(BIN)/pytest -m 'not slow and not fault' --numprocesses 4 $(BY_FILE) $(TESTS) $(PYTEST_ARGS)

# These would take CI too close to its time limit.
LONG_TESTS := tests/e2e/test_operator_guide.py $(addprefix tests/integration/,orchestrator/test_schemathesis.py \
  tier_local/test_train_document.py tier_local/workers/test_slurm.py)

# Two processes only: most of these tests start many of their own.
.PHONY: test-slow
test-slow: setup ## run most tests marked `slow`: a whole consortium, with and without privacy, and deployed NVFlare federations
	$(BIN)/pytest -m 'slow and not fault' --numprocesses 2 $(BY_FILE) $(addprefix tests/,e2e integration chain) \
	  $(addprefix --ignore=,$(LONG_TESTS)) $(PYTEST_ARGS)

.PHONY: test-long
test-long: setup ## run the other slow tests, which CI leaves out: the operator guide, API fuzzing, the training tutorial, Slurm
	$(BIN)/pytest --numprocesses 2 $(BY_FILE) $(LONG_TESTS) $(PYTEST_ARGS)

.PHONY: test-dashboard
test-dashboard: setup ## run user workflows in Chromium against real contracts; check every page with axe-core, by keyboard and at 390 px
	$(BIN)/pytest --numprocesses 2 --dist loadfile tests/browser --ignore=tests/browser/test_live.py $(PYTEST_ARGS)

.PHONY: test-bench
test-bench: setup ## run every benchmark once in a tiny form; a crash, a hang or no result fails, a missed target does not
	$(BIN)/pytest --numprocesses 2 --maxschedchunk 1 tests/bench $(PYTEST_ARGS)

.PHONY: examples
examples: setup ## run the small form of every reproduction in examples/; downloads 0.5 GB of models
	$(BIN)/pytest --numprocesses 2 --maxschedchunk 1 tests/examples/test_small_forms.py tests/examples/test_inputs.py $(PYTEST_ARGS)

.PHONY: example
example: setup ## run one reproduction in full; EXAMPLE=its folder in examples/, DATA=its data set
	@test -f 'examples/$(EXAMPLE)/run.py' || { echo "error: set EXAMPLE to one of: $(patsubst examples/%/run.py,%,$(wildcard examples/*/run.py))" >&2; exit 2; }
	$(BIN)/python examples/$(EXAMPLE)/run.py $(if $(DATA),--data '$(DATA)')

.PHONY: test-faults
test-faults: setup ## run all fault-injection tests: killed processes, reorganisations, RPC, disk, clock and database faults
	$(MAKE) --jobs=3 --output-sync=target test-faults-worker test-faults-api test-faults-infra
	$(MAKE) test-faults-networks
	$(MAKE) test-faults-under-load

# The first three fault suites run in parallel, because their processes mostly wait for each other.
FAULTS := COLLEGIUM_NO_SKIPS=1 $(BIN)/pytest
WORKER_FAULTS := tests/faults/test_killed_workers.py
API_FAULTS := tests/faults/test_killed_api.py tests/faults/test_reorganisations.py
NETWORK_FAULTS := tests/e2e/test_misbehaving_networks.py
LOAD_FAULTS := tests/faults/test_busy_machine.py

.PHONY: test-faults-worker
test-faults-worker: setup ## kill the worker at every commit of a round
	$(FAULTS) $(WORKER_FAULTS) $(PYTEST_ARGS)

.PHONY: test-faults-api
test-faults-api: setup ## kill the API at every commit and during uploads; test chain reorganisations
	$(FAULTS) $(API_FAULTS) $(PYTEST_ARGS)

.PHONY: test-faults-infra
test-faults-infra: setup ## inject faults into the chain, Flower daemons, RPC, disk, clock, database, demo and hospitals
	$(FAULTS) tests/faults $(addprefix --ignore=,$(WORKER_FAULTS) $(API_FAULTS) $(LOAD_FAULTS)) $(PYTEST_ARGS)
	$(FAULTS) tests/integration tests/e2e --ignore=$(NETWORK_FAULTS) -m fault $(PYTEST_ARGS)

.PHONY: test-faults-networks
test-faults-networks: setup ## test networks that poison, are late or submit a broken file, through both real tiers
	$(FAULTS) $(NETWORK_FAULTS) $(PYTEST_ARGS)

.PHONY: test-faults-under-load
test-faults-under-load: setup ## run a round with 20 busy processes per core; run this alone, as it slows everything else
	$(FAULTS) $(LOAD_FAULTS) $(PYTEST_ARGS)

.PHONY: test-network
test-network: setup ## partition the network while a task runs (network namespaces, as root)
	COLLEGIUM_NO_SKIPS=1 $(BIN)/pytest tests/network $(PYTEST_ARGS)

DEPLOY_PACKAGES := acl curl iproute2 nginx-light postgresql python3-pip python3-venv systemd tinyproxy-bin

.PHONY: test-deploy
test-deploy: setup ## follow the deployment, offline and backup guides on isolated machines with systemd (namespaces, as root; installs packages)
	$(call require_packages,$(DEPLOY_PACKAGES))
	COLLEGIUM_NO_SKIPS=1 $(BIN)/pytest tests/deploy --ignore=tests/deploy/containers $(PYTEST_ARGS)

CONTAINER_PACKAGES := curl jq podman buildah runc catatonit netavark aardvark-dns iptables iproute2 mmdebstrap postgresql

.PHONY: test-containers
test-containers: setup s3-server $(TOOLS)/.ready ## check the release files and follow the Compose and Kubernetes guides with podman (as root; installs packages)
	$(call require_packages,$(CONTAINER_PACKAGES))
	COLLEGIUM_NO_SKIPS=1 $(BIN)/pytest tests/deploy/containers $(PYTEST_ARGS)

.PHONY: test-hostile
test-hostile: setup ## attack a running demo as an unauthenticated client, a token thief, a network and a hospital; print the resource cost
	COLLEGIUM_NO_SKIPS=1 $(BIN)/pytest tests/hostile $(PYTEST_ARGS)

.PHONY: test-compatibility
test-compatibility: setup s3-server tests/compatibility/hardhat/node_modules/.ready ## test RPC provider quirks, Hardhat, proxies, private CAs and clock skew
	COLLEGIUM_NO_SKIPS=1 $(BIN)/pytest tests/chain/test_providers.py tests/integration/collegium/http/test_client.py tests/compatibility $(PYTEST_ARGS)

.PHONY: test-gpu
test-gpu: setup ## run the tests that need an NVIDIA GPU and PyTorch's CUDA build (not as root)
	$(BIN)/pytest tests/gpu $(PYTEST_ARGS)

.PHONY: test-fast
test-fast: setup ## run only the unit and property tests
	$(BIN)/pytest tests/unit tests/property $(PYTEST_ARGS)

.PHONY: test-contracts
test-contracts: setup ## run the Solidity tests (Forge, with fuzzing)
	cd $(EVM) && $(FORGE) test --offline

.PHONY: bench
bench: setup ## run the benchmarks and compare them with their targets; ONLY=gas,incentives,aggregation,verify,api,artifacts,chain,sse,pages,scale,start,inner,learning,rivals,training,kinds,privacy; DATA=folder of data sets; SEEDS=n; writes var/bench/NAME.json
	DATA=$(DATA) $(BIN)/python -m tests.bench $(if $(ONLY),--only $(ONLY))

.PHONY: rivals-plot
rivals-plot: setup ## draw docs/figures/rivals.png from the result of `make bench ONLY=rivals`
	$(BIN)/python -m tests.bench._rivals_plot var/bench/rivals.json docs/figures/rivals.png

.PHONY: check
check: setup ## check formatting, lint, types and import rules
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	cd $(EVM) && $(FORGE) fmt --check
	$(BIN)/mypy
	$(BIN)/lint-imports

.PHONY: check-deep
check-deep: setup ## run the exhaustive suites (hours): 10,000 fuzz runs, long invariant sequences, 2,000 x 200 differential calls, four model families, hub and fault tests on both databases
	cd $(EVM) && FOUNDRY_PROFILE=deep $(FORGE) test --offline
	COLLEGIUM_DEEP=1 $(BIN)/pytest --timeout=14400 tests/chain/test_protocol_differential.py
	COLLEGIUM_DEEP=1 $(BIN)/pytest tests/integration/orchestrator tests/integration/tier_local/training/test_real_models.py
	COLLEGIUM_DEEP=1 $(MAKE) test-faults

.PHONY: docs
docs: setup ## build the documentation site into var/site; broken links are errors
	$(BIN)/mkdocs build --strict --quiet

.PHONY: coverage
coverage: setup ## run the Python tests with branch coverage (subprocesses are not measured); report in var/coverage
	$(MAKE) test-python PYTEST_ARGS='--cov --cov-report=term --cov-report=html:var/coverage/html $(PYTEST_ARGS)'

.PHONY: coverage-contracts
coverage-contracts: setup ## report branch and line coverage of the contracts
	cd $(EVM) && $(FORGE) coverage --offline --no-match-coverage '^(test|script|node_modules)/' \
	  --no-match-contract 'Gas|Invariants' --report summary

.PHONY: gas-snapshot
gas-snapshot: setup ## measure transactions on Anvil and update the committed gas snapshot
	$(BIN)/python -m tests.bench.gas

.PHONY: slither
slither: setup ## run static analysis on the contracts, in a separate virtual environment
	test -x $(SLITHER)/bin/slither || $(PYTHON) -m venv $(SLITHER)
	$(SLITHER)/bin/pip install --quiet 'slither-analyzer==0.11.6'
	cd $(EVM) && PATH="$(CURDIR)/$(EVM)/node_modules/.bin:$$PATH" $(SLITHER)/bin/slither . --config-file slither.config.json --fail-high

.PHONY: format
format: setup ## format Python and Solidity, and apply ruff's automatic fixes
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .
	cd $(EVM) && $(FORGE) fmt

.PHONY: openapi
openapi: setup ## regenerate docs/openapi.json, the OpenAPI schema of the REST API
	$(BIN)/python -m tests.support.api_description

.PHONY: pictures
pictures: setup ## take screenshots of the dashboard into docs/pictures (needs Chromium; best with the Inter font)
	$(BIN)/python -m tests.browser.pictures

.PHONY: tables
tables: setup ## regenerate the reference pages that are derived from the code
	$(BIN)/python -m tier_local.nvflare.patches.message_rules > docs/reference/nvflare-messages.md
	$(BIN)/python -W ignore::RuntimeWarning -m contracts.task.compatibility > docs/reference/incompatible-settings.md
	$(BIN)/python -m collegium.cli.reference > docs/reference/cli.md
	$(BIN)/python -m deploy.hub.settings_file > docs/reference/hub-settings.md
	$(BIN)/python -m deploy.node.reference > docs/reference/network-settings.md

.PHONY: artifacts
artifacts: setup ## compile the contracts and update the committed ABI and bytecode
	cd $(EVM) && npm run --silent artifacts

.PHONY: explorer-input
explorer-input: setup ## write what a block explorer needs to verify the sources; DEPLOYMENT=file, OUT=dir, COLLEGIUM_RPC_URL in the environment
	$(BIN)/python -m collegium.chain.explorer --deployment '$(DEPLOYMENT)' --out '$(OUT)'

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
	PYTHON=$(PYTHON) $(if $(TORCH_INDEX),PIP_EXTRA_INDEX_URL=$(TORCH_INDEX)) \
	  deploy/bundle.sh $(WHEEL) '$(ROLE)' 'dist/collegium-$(ROLE)' '$(MODEL)'

.PHONY: release
release: $(addprefix sbom-,hub node hospital verify) ## build the wheel and a CycloneDX SBOM for each role into dist/

# The SBOM lists what is actually installed: the wheel with one extra, in an empty environment.
sbom-%: wheel $(TOOLS)/.ready
	$(PYTHON) -m venv --clear --without-pip var/release/$*
	$(TOOLS)/bin/pip --python var/release/$* install --quiet --no-compile \
	  $(if $(TORCH_INDEX),--extra-index-url $(TORCH_INDEX)) -c constraints.txt '$(WHEEL)[$*]'
	$(TOOLS)/bin/cyclonedx-py environment var/release/$* --pyproject pyproject.toml --output-reproducible \
	  --output-file dist/collegium-$(VERSION)-$*.cdx.json

.PHONY: images
images: wheel ## build the hub, node and hospital container images; IMAGES=hub, ENGINE=docker, BUILD_OPTIONS=…
	for role in $(IMAGES); do \
	  $(ENGINE) build $(BUILD_OPTIONS) --file deploy/containers/Containerfile --target $$role \
	    --tag localhost/collegium-$$role:$(VERSION) . || exit; \
	done

.PHONY: clean
clean: ## remove run and build output; keep the virtual environment and the model cache
	rm -rf var/demo var/release dist $(EVM)/out $(EVM)/cache .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
