# Collegium: every recipe, one line each in `make help`.

SHELL := /bin/bash
PYTHON ?= $(firstword $(foreach name,python3.11 python3.12 python3.13,$(if $(shell $(name) -c 'print(1)' 2> /dev/null),$(name))) python3)
# The CPU or CUDA build of torch comes from the index that pip is set up with; TORCH_INDEX adds another one, for
# example the CPU-only index of the PyTorch project.
TORCH_INDEX ?=
VENV := .venv
BIN := $(VENV)/bin
EVM := contracts/evm
# The launcher that comes with forge ends with 0 whatever forge says: this one passes its end on.
FORGE := node script/forge.mjs

SLITHER := $(CURDIR)/var/slither
DASHBOARD := orchestrator/dashboard
OIDC_PROVIDER := tests/oidc
TOOLS := var/tools
VERSION := $(shell sed -n 's/^version = "\(.*\)"/\1/p' pyproject.toml)
WHEEL := dist/collegium-$(VERSION)-py3-none-any.whl

SEED ?= 1
INNER ?=
# Only from make's command line: many environments define PROXY for another purpose.
PROXY :=
FOLDER ?= var/demo
PYTEST_ARGS ?=
ONLY ?=
DATA ?=
MODEL ?=
COLUMN ?=
DEPLOYMENT ?= deployment.json
OUT ?= var/explorer
ENGINE ?= podman
BUILD_OPTIONS ?=
IMAGES ?= hub node hospital

# Hundreds of processes start in a run; with Python's compiled files kept, none compiles the sources again.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help

.PHONY: help
help: ## show this list
	@grep -hE '^[a-z][a-z0-9-]*:.*## ' $(MAKEFILE_LIST) | awk -F':.*## ' '{printf "  make %-19s %s\n", $$1, $$2}'

$(VENV)/.ready: pyproject.toml constraints.txt
	@test -x $(BIN)/pip || $(PYTHON) -c 'import sys; sys.exit(not (3, 11) <= sys.version_info < (3, 14))' || { \
	  echo "error: Collegium needs Python 3.11, 3.12 or 3.13, and $(PYTHON) is none of them; set PYTHON=/path/to/python" >&2; \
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
  $(OIDC_PROVIDER)/node_modules/.ready ## install everything: .venv and three node_modules

# Installs those of the Debian packages $(1) that are missing.
require_packages = dpkg -s $(1) > /dev/null 2>&1 || { apt-get update -qq && apt-get install -y -qq --no-install-recommends $(1); }

TEST_PACKAGES := acl chromium iproute2 nginx-light pgbouncer postgresql systemd

.PHONY: test-deps
test-deps: s3-server ## install the programs without which some tests are skipped (Debian, as root; MinIO needs micromamba)
	$(call require_packages,$(TEST_PACKAGES))

.PHONY: s3-server
s3-server: ## install MinIO into var/s3 for the tests of S3, with micromamba; without it they are skipped
	test -x var/s3/bin/minio || micromamba create --quiet --yes --prefix $(CURDIR)/var/s3 --channel conda-forge minio-server

.PHONY: demo
demo: setup ## run a whole consortium on this machine; DATA=file, MODEL=folder-or-name, INNER=deployed, POISON=1, MONEY=1, BASELINES=1, PROXY=1, KEEP=1, SEED=n, FOLDER=dir
	$(BIN)/collegium demo --folder $(FOLDER) --seed $(SEED) \
	  $(if $(DATA),--data '$(DATA)') $(if $(MODEL),--model '$(MODEL)') $(foreach column,$(COLUMN),--column '$(column)') \
	  $(if $(INNER),--inner $(INNER)) $(if $(PROXY),--proxy) \
	  $(if $(POISON),--poison) $(if $(MONEY),--money) $(if $(BASELINES),--baselines) $(if $(KEEP),--keep)

.PHONY: test
test: setup ## all checks, and all tests but the long ones below
	$(MAKE) --jobs=2 --output-sync=target check test-contracts
	$(MAKE) test-python

# What takes longest comes first. The tests of a file stay together, because they share what is dear to make.
TESTS := $(addprefix tests/,e2e integration faults chain browser/test_live.py property unit)

.PHONY: test-python
test-python: setup ## all Python tests but the long ones of faults; four side by side, as many of them wait
	$(BIN)/pytest -m 'not fault' --numprocesses 4 --dist loadfile --no-loadscope-reorder $(TESTS) $(PYTEST_ARGS)

.PHONY: test-dashboard
test-dashboard: setup ## people's jobs in Chromium on the real contracts; every page by axe-core, keyboard and at 390 px
	$(BIN)/pytest --numprocesses 2 --dist loadfile tests/browser --ignore=tests/browser/test_live.py $(PYTEST_ARGS)

.PHONY: test-faults
test-faults: setup ## everything killed at every step, reorganisations, faults of RPC, disk, clock, database
	$(MAKE) --jobs=3 --output-sync=target test-faults-of-the-worker test-faults-of-the-api test-faults-around-the-hub
	$(MAKE) test-faults-of-networks
	$(MAKE) test-faults-under-load

# Side by side, because each is a chain of processes that wait for one another.
FAULTS := COLLEGIUM_NO_SKIPS=1 $(BIN)/pytest
FAULTS_OF_THE_WORKER := tests/faults/test_killed_workers.py
FAULTS_OF_THE_API := tests/faults/test_killed_api.py tests/faults/test_reorganisations.py
FAULTS_OF_NETWORKS := tests/e2e/test_misbehaving_networks.py
FAULTS_UNDER_LOAD := tests/faults/test_busy_machine.py

.PHONY: test-faults-of-the-worker
test-faults-of-the-worker: setup ## the worker killed at every commit of a round
	$(FAULTS) $(FAULTS_OF_THE_WORKER) $(PYTEST_ARGS)

.PHONY: test-faults-of-the-api
test-faults-of-the-api: setup ## the API killed at every commit and in every upload; reorganisations
	$(FAULTS) $(FAULTS_OF_THE_API) $(PYTEST_ARGS)

.PHONY: test-faults-around-the-hub
test-faults-around-the-hub: setup ## the other faults: of chain, Flower's daemons, RPC, disk, clock, database, launcher, hospitals
	$(FAULTS) tests/faults $(addprefix --ignore=,$(FAULTS_OF_THE_WORKER) $(FAULTS_OF_THE_API) $(FAULTS_UNDER_LOAD)) $(PYTEST_ARGS)
	$(FAULTS) tests/integration tests/e2e --ignore=$(FAULTS_OF_NETWORKS) -m fault $(PYTEST_ARGS)

.PHONY: test-faults-of-networks
test-faults-of-networks: setup ## networks that poison, are late or send a broken file, through the real tiers
	$(FAULTS) $(FAULTS_OF_NETWORKS) $(PYTEST_ARGS)

.PHONY: test-faults-under-load
test-faults-under-load: setup ## a round while 20 other processes for each core compute; alone, because it slows down all others
	$(FAULTS) $(FAULTS_UNDER_LOAD) $(PYTEST_ARGS)

.PHONY: test-network
test-network: setup ## the whole on hosts of their own (network namespaces, as root), cables cut while a task runs
	COLLEGIUM_NO_SKIPS=1 $(BIN)/pytest tests/network $(PYTEST_ARGS)

DEPLOY_PACKAGES := acl iproute2 nginx-light postgresql python3-venv

.PHONY: test-deploy
test-deploy: setup ## the commands of docs/how-to/deploy-hub.md and deploy-network.md, on machines of their own (namespaces, as root; installs packages)
	$(call require_packages,$(DEPLOY_PACKAGES))
	COLLEGIUM_NO_SKIPS=1 $(BIN)/pytest tests/deploy --ignore=tests/deploy/containers $(PYTEST_ARGS)

CONTAINER_PACKAGES := podman buildah runc catatonit netavark aardvark-dns iptables iproute2 mmdebstrap postgresql

.PHONY: test-containers
test-containers: setup s3-server $(TOOLS)/.ready ## the release's files, and the commands of docs/how-to/containers.md with podman (as root; installs packages)
	$(call require_packages,$(CONTAINER_PACKAGES))
	COLLEGIUM_NO_SKIPS=1 $(BIN)/pytest tests/deploy/containers $(PYTEST_ARGS)

.PHONY: test-hostile
test-hostile: setup ## a running copy under attack by a stranger, a thief, a network and a hospital; says what it cost
	COLLEGIUM_NO_SKIPS=1 $(BIN)/pytest tests/hostile $(PYTEST_ARGS)

.PHONY: test-compatibility
test-compatibility: setup s3-server tests/compatibility/hardhat/node_modules/.ready ## providers with habits, Hardhat's node, proxies, private authorities, wrong clocks
	COLLEGIUM_NO_SKIPS=1 $(BIN)/pytest tests/chain/test_providers.py tests/integration/collegium/http/test_client.py tests/compatibility $(PYTEST_ARGS)

.PHONY: test-fast
test-fast: setup ## unit and property tests only
	$(BIN)/pytest tests/unit tests/property $(PYTEST_ARGS)

.PHONY: test-contracts
test-contracts: setup ## the Solidity tests (Forge, with fuzzing)
	cd $(EVM) && $(FORGE) test --offline

.PHONY: bench
bench: setup ## measure against targets; ONLY=gas,incentives,aggregation,verify,api,artifacts,chain,sse,pages,scale,start,inner,demo,training; DATA=folder for training; writes var/bench/NAME.json
	DATA=$(DATA) $(BIN)/python -m tests.bench $(if $(ONLY),--only $(ONLY))

.PHONY: check
check: setup ## format, lint, types, import directions
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	cd $(EVM) && $(FORGE) fmt --check
	$(BIN)/mypy
	$(BIN)/lint-imports

.PHONY: check-deep
check-deep: setup ## 10,000 fuzz runs, long invariant sequences, 2,000 x 200 calls of the differential test, models of four families, all of the hub and every fault on both databases; hours
	cd $(EVM) && FOUNDRY_PROFILE=deep $(FORGE) test --offline
	COLLEGIUM_DEEP=1 $(BIN)/pytest --timeout=14400 tests/chain/test_protocol_differential.py
	COLLEGIUM_DEEP=1 $(BIN)/pytest tests/integration/test_orchestrator_*.py tests/integration/tier_local/training/test_real_models.py
	COLLEGIUM_DEEP=1 $(MAKE) test-faults

.PHONY: docs
docs: setup ## build the documentation site into var/site; broken links are errors
	$(BIN)/mkdocs build --strict --quiet

.PHONY: coverage
coverage: setup ## run the Python tests with branch coverage (subprocesses are not measured); report in var/coverage
	$(MAKE) test-python PYTEST_ARGS='--cov --cov-report=term --cov-report=html:var/coverage/html $(PYTEST_ARGS)'

.PHONY: coverage-contracts
coverage-contracts: setup ## branch and line coverage of the contracts
	cd $(EVM) && $(FORGE) coverage --offline --no-match-coverage '^(test|script|node_modules)/' \
	  --no-match-contract 'Gas|Invariants' --report summary

.PHONY: gas-snapshot
gas-snapshot: setup ## measure transactions on Anvil and rewrite the committed gas figures
	$(BIN)/python -m tests.bench.gas

.PHONY: slither
slither: setup ## static analysis of the contracts, in an environment of its own
	test -x $(SLITHER)/bin/slither || $(PYTHON) -m venv $(SLITHER)
	$(SLITHER)/bin/pip install --quiet 'slither-analyzer==0.11.6'
	cd $(EVM) && PATH="$(CURDIR)/$(EVM)/node_modules/.bin:$$PATH" $(SLITHER)/bin/slither . --config-file slither.config.json --fail-high

.PHONY: format
format: setup ## format Python and Solidity, fix what ruff can fix
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .
	cd $(EVM) && $(FORGE) fmt

.PHONY: openapi
openapi: setup ## rewrite docs/openapi.json, the committed description of the REST API
	$(BIN)/python -m tests.support.api_description

.PHONY: pictures
pictures: setup ## a picture of every page of the dashboard, into docs/pictures; needs Chromium, and looks best with the font Inter
	$(BIN)/python -m tests.browser.pictures

.PHONY: tables
tables: setup ## write the pages that are made from the code
	$(BIN)/python -m tier_local.nvflare_patches.message_rules > docs/reference/nvflare-messages.md
	$(BIN)/python -m collegium.cli.reference > docs/reference/cli.md
	$(BIN)/python -m deploy.hub.settings_file > docs/reference/hub-settings.md
	$(BIN)/python -m deploy.network.reference > docs/reference/network-settings.md

.PHONY: artifacts
artifacts: setup ## compile the contracts and rewrite the committed ABI and bytecode
	cd $(EVM) && npm run --silent artifacts

.PHONY: explorer-input
explorer-input: setup ## write what a block explorer needs to verify the sources; DEPLOYMENT=file, OUT=dir, COLLEGIUM_RPC_URL in the environment
	$(BIN)/python -m collegium.chain.explorer --deployment '$(DEPLOYMENT)' --out '$(OUT)'

$(TOOLS)/.ready: deploy/tools.txt
	$(PYTHON) -m venv --clear $(TOOLS)
	$(TOOLS)/bin/pip install --quiet -r $<
	touch $@

# setuptools would pack what an older build left in build/. With a fixed date, the same sources give the same file.
.PHONY: wheel
wheel: $(DASHBOARD)/node_modules/.ready ## build the wheel into dist/, with the dashboard's browser libraries
	rm -rf build dist/*.whl
	SOURCE_DATE_EPOCH=315532800 $(PYTHON) -m pip wheel --quiet --no-deps --wheel-dir dist .
	rm -rf build

.PHONY: release
release: $(addprefix sbom-,hub node hospital verify) ## the wheel, and an SBOM (CycloneDX) for each role, in dist/

# Of what is really installed: the wheel with one extra, in an empty environment.
sbom-%: wheel $(TOOLS)/.ready
	$(PYTHON) -m venv --clear --without-pip var/release/$*
	$(TOOLS)/bin/pip --python var/release/$* install --quiet --no-compile \
	  $(if $(TORCH_INDEX),--extra-index-url $(TORCH_INDEX)) -c constraints.txt '$(WHEEL)[$*]'
	$(TOOLS)/bin/cyclonedx-py environment var/release/$* --pyproject pyproject.toml --output-reproducible \
	  --output-file dist/collegium-$(VERSION)-$*.cdx.json

.PHONY: images
images: wheel ## build the images of hub, node and hospital; IMAGES=hub, ENGINE=docker, BUILD_OPTIONS=…
	for role in $(IMAGES); do \
	  $(ENGINE) build $(BUILD_OPTIONS) --file deploy/containers/Containerfile --target $$role \
	    --tag localhost/collegium-$$role:$(VERSION) . || exit; \
	done

.PHONY: clean
clean: ## remove what runs and builds left behind; keeps the environment and the model cache
	rm -rf var/demo var/release dist $(EVM)/out $(EVM)/cache .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
