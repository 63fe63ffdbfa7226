# `make help` shows the targets of everyday work, which are marked with ##.
# CONTRIBUTING.md and docs/internals/ describe the others.
# Each test file runs in a process of its own, JOBS of them at a time. They often wait, so it takes five to keep two cores busy.

# The interpreter is that of .python-version, or else the first of these others that runs.
ifeq ($(origin PYTHON),undefined)
PYTHON := $(shell for each in python$$(cat .python-version) python3.15 python3; do $$each -c '' 2>/dev/null && break; done; echo $$each)
endif
VENV ?= .venv
STATE ?= .run
CLUSTER ?= cluster.example.yml
JOBS ?= 5
ARGS ?=
# NAME comes only from the command line, because some systems have it in their environment.
NAME =

SHELL := /bin/sh
# Without cached bytecode, every process that a test starts compiles lockd again.
unexport PYTHONDONTWRITEBYTECODE

PYTHON_VERSION := $(shell $(PYTHON) -c 'import platform; print(platform.python_version())' 2>/dev/null)
# Each stamp stands for a set of packages that contains the one before it. A target uses the largest set that is installed.
DEMO_STAMP := $(VENV)/set-up-for-demo-with-$(PYTHON_VERSION)
STAMP := $(VENV)/set-up-with-$(PYTHON_VERSION)
FOR_DEMO := $(or $(wildcard $(STAMP)),$(DEMO_STAMP))
BIN := $(VENV)/bin

.PHONY: help
help:
	@awk -F ':.*## ' '/^## / { print "\n" substr($$0, 4) } /^[a-z-]+:.*## / { printf "  make %-13s%s\n", $$1, $$2 }' Makefile
	@printf '\nARGS passes options on, and PYTHON=python3.15 chooses an interpreter.\nCONTRIBUTING.md and docs/internals/ have the other targets.\n'

## Try lockd

.PHONY: run demo
run: $(FOR_DEMO)  ## start three nodes on loopback; Ctrl-C stops them, and their state stays in .run
	@$(BIN)/python scripts/run_cluster --cluster $(CLUSTER) --state $(STATE)

demo: $(FOR_DEMO)  ## show a failover, a database handover and an event; ARGS=--stay keeps the consoles up
	@$(BIN)/python scripts/demo $(ARGS)

## Check a change

PYTEST = -m pytest --jobs=$(JOBS)
QUICK = -m 'not (slow or external)'

.PHONY: test test-slow test-all coverage lint format integration
test coverage: export HYPOTHESIS_PROFILE ?= $(if $(CI),untimed,quick)
# The quick tests wait less.
test: JOBS = 4
test: $(STAMP)  ## run the quick tests, which need only Python: make test ARGS='tests/raft -x'
	@$(BIN)/python $(PYTEST) $(QUICK) $(ARGS)

test-slow: $(STAMP)  ## run the other tests, which are slow or need other programs
	@$(BIN)/python $(PYTEST) -m '(slow or external) and not long_bench' $(ARGS)

test-all: $(STAMP)
	@$(BIN)/python $(PYTEST) $(ARGS)

coverage: $(STAMP)
	@rm -rf build/coverage
	@$(BIN)/coverage run $(PYTEST) $(QUICK) $(ARGS); status=$$?; \
		$(BIN)/coverage combine -q && $(BIN)/coverage html -q -d build/coverage && $(BIN)/coverage report && exit $$status

lint: $(STAMP)  ## check style, types, import rules and generated files
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/mypy
	MYPYPATH=packaging/clients/python $(BIN)/mypy packaging/clients/python
	$(BIN)/lint-imports
	$(BIN)/python scripts/generate_proto --check
	$(BIN)/python scripts/generate_client --check
	$(BIN)/python -m scripts.manual --check

format: $(STAMP)  ## format the sources
	$(BIN)/ruff check --fix
	$(BIN)/ruff format

integration: $(STAMP)  ## crash, pause and restart real nodes, in about three minutes
	@$(BIN)/python scripts/integration $(ARGS)

## Run longer checks

.PHONY: faults suite bench nightly floor newest
faults: $(STAMP)  ## inject faults into a real cluster; NAME=partitions chooses a preset, ARGS=--list lists them
	@$(BIN)/python -m tests.suites.faults.run $(or $(NAME),everything) $(ARGS)

suite: $(STAMP)  ## list the other long suites, or run one: NAME=simulation
	@$(BIN)/python -m tests.suites '$(NAME)' $(ARGS)

bench: $(STAMP)  ## list the benchmarks, or run one: NAME=one-lock
	@$(BIN)/python -m bench '$(NAME)' $(ARGS)

nightly: $(STAMP)  ## run every preset and suite, which takes hours; ARGS=--list lists them
	@$(BIN)/python -m tests.suites.nightly --make 'make PYTHON=$(PYTHON) VENV=$(VENV)' $(NAME) $(ARGS)

floor newest: check-python
	@$(PYTHON) scripts/test_$@ --jobs=$(JOBS) $(ARGS)

## Work on the manual

.PHONY: docs site pictures
docs: $(STAMP)  ## regenerate the reference pages
	@$(BIN)/python -m scripts.manual

site: check-python  ## build the manual as a website in build/site
	@$(PYTHON) scripts/site $(ARGS)

pictures: $(STAMP)
	@$(BIN)/python -m tests.docs.pictures.run $(ARGS)

# Generated code

.PHONY: proto client lock
proto: $(STAMP)
	@$(BIN)/python scripts/generate_proto
	@$(BIN)/python -m scripts.manual

client: $(STAMP)
	@$(BIN)/python scripts/generate_client

lock: check-python
	@$(PYTHON) scripts/lock $(ARGS)

# Releases

.PHONY: release publish deb
release: check-python
	@$(PYTHON) scripts/release $(ARGS)

publish: check-python
	@$(PYTHON) scripts/release --upload '$(INDEX)' $(ARGS)

deb: check-python
	@$(PYTHON) scripts/build_deb

# The virtual environment, which is set up again when the dependencies or the interpreter change

.PHONY: set-up check-python clean
set-up: $(STAMP)

# The scripts cannot say this themselves, because an older Python may not even parse them.
check-python:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 14))' 2>/dev/null || { \
		echo "lockd needs Python 3.14 or newer, but $(PYTHON) $(if $(PYTHON_VERSION),is $(PYTHON_VERSION),does not run)."; \
		echo "docs/install.md says how to get one. To name it, run: make $(MAKECMDGOALS) PYTHON=/path/to/python3"; \
		exit 1; } >&2

$(DEMO_STAMP): SET = demo
$(STAMP): SET = dev
$(DEMO_STAMP) $(STAMP): pyproject.toml pyclient/pyproject.toml scripts/set_up scripts/environments.py \
		$(patsubst %,requirements/%.txt,build demo dev) | check-python
	@$(PYTHON) scripts/set_up --venv $(VENV) --packages $(SET)

clean:
	rm -rf $(VENV) $(STATE) .floor-venv .lock-venv .newest-venv .release-venv .site-venv .pythons .debian .mysql57 .mysql8 .python38 .grpcurl
	rm -rf build dist pyclient/build pyclient/dist *.egg-info pyclient/*.egg-info
	rm -rf .mypy_cache .ruff_cache .pytest_cache .hypothesis .fuzz .import_linter_cache
	find lockd pyclient tests -name __pycache__ -type d -prune -exec rm -rf {} +

# Programs for the external tests. MYSQLD, MYSQLD57 and PYTHON38 can name ones that are installed already.

.PHONY: mysql57 mysql8 python38 grpcurl snakemake uwsgi process-pools
mysql57: $(if $(MYSQLD57),,.mysql57/bin/mysqld)
mysql8: $(if $(MYSQLD),,.mysql8/bin/mysqld)
python38: $(if $(PYTHON38),,.python38/bin/python)
grpcurl: .grpcurl/bin/grpcurl
snakemake: $(VENV)/snakemake/bin/snakemake
uwsgi: $(BIN)/uwsgi
process-pools: $(VENV)/frameworks uwsgi

.mysql57/bin/mysqld: PACKAGES = 'mysql=5.7'
.mysql8/bin/mysqld: PACKAGES = 'mysql-server=8.*' 'mysql-client=8.*'
.python38/bin/python: PACKAGES = 'python=3.8'
.grpcurl/bin/grpcurl: PACKAGES = grpcurl jq
.mysql57/bin/mysqld .mysql8/bin/mysqld .python38/bin/python .grpcurl/bin/grpcurl:
	@command -v micromamba >/dev/null || { echo "$@ is installed with micromamba, which is not in PATH." >&2; exit 1; }
	micromamba create --quiet --yes --prefix $(abspath $(@D)/..) --channel conda-forge $(PACKAGES)

$(VENV)/snakemake/bin/snakemake: | $(STAMP)
	$(BIN)/python -m venv $(VENV)/snakemake
	$(VENV)/snakemake/bin/python -m pip install --quiet 'snakemake>=9,<10'

$(BIN)/uwsgi: | $(STAMP)
	$(BIN)/python -m pip install --quiet uwsgi

$(VENV)/frameworks: | $(STAMP)
	$(BIN)/python -m pip install --quiet --target $@ 'dask[distributed]' joblib mod_wsgi
